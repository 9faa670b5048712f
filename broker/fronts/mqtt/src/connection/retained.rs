//! The retained messages that new subscriptions still have to get. They are read page by page as
//! the client takes them, and live messages wait behind them, so an old value never comes last.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use millrace_cluster::{LiveDelivery, LiveMessage};
use millrace_types::{Refusal, SubjectFilter, SubjectSubscription};

use super::client::Client;

type Values = BoxStream<'static, Result<Arc<LiveMessage>, Refusal>>;

/// At most one entry for each subscription.
#[derive(Default)]
pub(super) struct Retained(VecDeque<(SubjectSubscription, Values)>);

impl Retained {
    pub(super) fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    /// The subscription must hold already, or a value could fall between retained and live.
    pub(super) fn add(&mut self, client: &Arc<Client>, subscription: SubjectSubscription) {
        self.remove(&subscription.filter);
        let (client, filter) = (Arc::clone(client), subscription.filter.clone());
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
        let values = stream::once(opening).try_flatten().try_flatten();
        self.0.push_back((subscription, values.boxed()));
    }

    pub(super) fn remove(&mut self, filter: &SubjectFilter) {
        self.0.retain(|(it, _)| it.filter != *filter);
    }

    /// `None` if there are no more.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        client: &Client,
    ) -> Poll<Result<Option<LiveDelivery>, Refusal>> {
        while let Some((subscription, values)) = self.0.front_mut() {
            let Some(message) = ready!(values.poll_next_unpin(context)).transpose()? else {
                self.0.pop_front();
                continue;
            };
            let matched = LiveDelivery::matching(&message, Some(&client.id), [&*subscription]);
            let now = client.cluster.live_time();
            if let Some(mut delivery) = matched.filter(|_| !message.is_expired(now)) {
                delivery.retain = true;
                return Poll::Ready(Ok(Some(delivery)));
            }
        }
        self.0.shrink_to_fit();
        Poll::Ready(Ok(None))
    }
}
