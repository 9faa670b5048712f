//! Subscribers to a retained value. Each subscribes, reads the last value, and then follows the
//! live messages. One that gets a live message starts another, which is the closest possible race.

use millrace_node::{Takes, WatchOptions};
use millrace_types::{Qos, Refusal};

use super::{exchange, number_of, subscription};
use crate::client::Client;
use crate::event::DeviceEvent;

/// Length of a chain of subscribers that start each other.
pub(super) const GENERATIONS: u32 = 2;

impl Client {
    pub(super) fn observe(&self, subject: u64, generations: u32) {
        let mut devices = self.state.devices();
        let (client, observer) = (self.clone(), devices.number());
        devices.observers.insert(observer, self.place.node);
        self.run(async move {
            // A subscriber that is told of its end is owed nothing.
            client
                .follow_value(observer, subject, generations)
                .await
                .ok();
            client.state.devices().observers.remove(&observer);
            (client.state).tell_of_device(DeviceEvent::ObserverEnded { observer });
        });
    }

    async fn follow_value(
        &self,
        observer: u64,
        subject: u64,
        generations: u32,
    ) -> Result<(), Refusal> {
        let options = WatchOptions {
            client_id: None,
            takes: Takes::All,
        };
        let wanted = subscription(&format!("state.{subject}"), Qos::AtLeastOnce);
        let watcher = self.broker.watcher(&exchange(), options);
        watcher.subscribe(wanted.clone()).await?;
        let (mut pages, mut value) = (self.broker.last_values(&exchange(), wanted.filter), None);
        while let Some(page) = pages.next_page().await? {
            value = page.last().map(|it| number_of(it)).or(value);
        }
        loop {
            self.state.tell_of_device(DeviceEvent::Observed {
                observer,
                subject,
                value,
            });
            value = Some(number_of(&watcher.next().await?.message));
            if generations > 1 {
                self.observe(subject, generations - 1);
            }
        }
    }
}
