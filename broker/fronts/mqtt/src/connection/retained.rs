//! The retained messages that new subscriptions still have to get. They are read page by page as
//! the client takes them, and live messages wait behind them, so an old value never comes last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use millrace_cluster::{LiveDelivery, LiveMessage};
use millrace_types::{Refusal, SubjectFilter, SubjectSubscription};

use super::client::Client;
use crate::reserved;

type Values = BoxStream<'static, Result<Arc<LiveMessage>, Refusal>>;

/// At most one entry for each subscription.
#[derive(Default)]
pub(super) struct Retained {
    /// By numbers that grow in the order of the subscriptions.
    waiting: BTreeMap<u64, SubjectSubscription>,
    numbers: BTreeMap<SubjectFilter, u64>,
    /// The subscription whose turn it is.
    reading: Option<(SubjectSubscription, Values)>,
}

impl Retained {
    pub(super) fn is_done(&self) -> bool {
        self.reading.is_none() && self.waiting.is_empty()
    }

    /// The subscription must hold already, or a value could fall between retained and live.
    pub(super) fn add(&mut self, subscription: SubjectSubscription) {
        self.remove(&subscription.filter);
        let number = self.waiting.last_key_value().map_or(0, |last| last.0 + 1);
        self.numbers.insert(subscription.filter.clone(), number);
        self.waiting.insert(number, subscription);
    }

    pub(super) fn remove(&mut self, filter: &SubjectFilter) {
        self.reading.take_if(|(it, _)| it.filter == *filter);
        if let Some(number) = self.numbers.remove(filter) {
            self.waiting.remove(&number);
        }
    }

    /// `None` if there are no more.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        client: &Arc<Client>,
    ) -> Poll<Result<Option<LiveDelivery>, Refusal>> {
        while let Some((subscription, values)) = self.current(client) {
            let Some(message) = ready!(values.poll_next_unpin(context)).transpose()? else {
                self.reading = None;
                continue;
            };
            let matched = LiveDelivery::matching(&message, Some(&client.id), [&*subscription]);
            let now = client.cluster.live_time();
            if let Some(mut delivery) = matched.filter(|_| !message.is_expired(now)) {
                delivery.retain = true;
                return Poll::Ready(Ok(Some(delivery)));
            }
        }
        // An empty map keeps its first node.
        *self = Self::default();
        Poll::Ready(Ok(None))
    }

    fn current(&mut self, client: &Arc<Client>) -> Option<&mut (SubjectSubscription, Values)> {
        if self.reading.is_none() {
            let (_, next) = self.waiting.pop_first()?;
            let (filter, _) = self.numbers.remove_entry(&next.filter)?;
            self.reading = Some((next, values(Arc::clone(client), filter)));
        }
        self.reading.as_mut()
    }
}

fn values(client: Arc<Client>, filter: SubjectFilter) -> Values {
    let own = stream::iter(reserved::values(&filter, client.cluster.live_time()));
    let opening = async move {
        let (cluster, exchange) = (&client.cluster, &client.exchange);
        let values = cluster
            .last_values_to_deliver(&client.caller, exchange, filter)
            .await?;
        Ok::<_, Refusal>(stream::try_unfold(values, |mut values| async move {
            let page = values.next_page().await?;
            let page = page.map(|page| stream::iter(page).map(Ok::<_, Refusal>));
            Ok::<_, Refusal>(page.map(|page| (page, values)))
        }))
    };
    let stored = stream::once(opening).try_flatten().try_flatten();
    own.map(Ok::<_, Refusal>).chain(stored).boxed()
}
