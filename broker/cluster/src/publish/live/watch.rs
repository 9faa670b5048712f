//! A watcher for a client without a session. It gets only the subjects that it may receive.

use millrace_access::Verb;
use millrace_engine::client_sessions::subscription_memory_bytes;
use millrace_node::{LiveDelivery, WatchOptions, Watcher, cluster_held};
use millrace_types::{Address, Qos, Refusal, SubjectFilter, SubjectSubscription};

use crate::auth::authorize::Lapse;
use crate::auth::authorize::subjects::SubjectRights;
use crate::base::caller::Caller;
use crate::base::memory::Reservation;
use crate::publish::PublishLayer;

/// The messages of an exchange from now on, each with the QoS and the retain flag of its publish.
/// It ends as a [`Watcher`] does, and when the right `consume` or the credential ends.
#[derive(Debug)]
pub struct SubjectWatch {
    watcher: Watcher,
    rights: SubjectRights,
    lapse: Lapse,
    _memory: Option<Reservation>,
    /// The next message, while its right is being decided.
    undecided: Option<LiveDelivery>,
}

impl PublishLayer {
    /// Subscribes to filters. When this returns, they hold for the publishes at all nodes.
    ///
    /// # Errors
    /// `FORBIDDEN`, `LIMIT_REACHED`; `PAUSED` while a restored cluster is held; otherwise
    /// as `live_exchange`.
    #[crate::boxed]
    pub async fn watch_subjects(
        &self,
        caller: &Caller,
        exchange: &Address,
        filters: Vec<SubjectFilter>,
    ) -> Result<SubjectWatch, Refusal> {
        let lapse = self.lapse(caller, Some((&[Verb::Consume], exchange.clone())));
        self.admit(caller, Verb::Consume, exchange).await?;
        self.find_live_exchange(caller, exchange).await?;
        if self.broker().is_held() {
            return Err(cluster_held());
        }
        let mut rights = self.subject_rights(caller, exchange);
        for filter in &filters {
            rights.check_filter(filter).await?;
        }
        let bytes = filters.iter().map(subscription_memory_bytes).sum();
        let memory = caller.keep("these filters", bytes)?;
        let watcher = self.broker().watcher(exchange, WatchOptions::default());
        for filter in filters {
            let subscription = SubjectSubscription {
                retain_as_published: true,
                ..SubjectSubscription::new(filter, Qos::ExactlyOnce)
            };
            watcher.subscribe(subscription).await?;
        }
        Ok(SubjectWatch {
            watcher,
            rights,
            lapse,
            _memory: memory,
            undecided: None,
        })
    }
}

impl SubjectWatch {
    /// Waits for the next message. Cancel-safe.
    ///
    /// # Errors
    /// The end of the watch.
    #[crate::boxed]
    pub async fn next(&mut self) -> Result<LiveDelivery, Refusal> {
        loop {
            if let Some(delivery) = self.try_next()? {
                return Ok(delivery);
            }
            let Some(delivery) = &self.undecided else {
                self.undecided = Some(tokio::select! {
                    biased;
                    refusal = self.lapse.ended() => return Err(refusal),
                    delivery = self.watcher.next() => delivery?,
                });
                continue;
            };
            let is_allowed = self.rights.may_receive(&delivery.message.subject).await?;
            if let Some(delivery) = self.undecided.take().filter(|_| is_allowed) {
                return Ok(delivery);
            }
        }
    }

    /// Like `next`; `None` if that would wait.
    ///
    /// # Errors
    /// As `next`.
    pub fn try_next(&mut self) -> Result<Option<LiveDelivery>, Refusal> {
        loop {
            if self.undecided.is_none() {
                self.undecided = self.watcher.try_next()?;
            }
            let subject = self.undecided.as_ref().map(|it| &it.message.subject);
            match subject.and_then(|subject| self.rights.receives_now(subject)) {
                Some(true) => return Ok(self.undecided.take()),
                Some(false) => self.undecided = None,
                None => return Ok(None),
            }
        }
    }

    /// Number of messages with QoS 0 that were dropped because the client read too slowly.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.watcher.dropped()
    }
}
