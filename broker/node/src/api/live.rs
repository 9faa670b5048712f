//! The calls for messages that exchanges pass to connected subscribers, and for last values.

use std::sync::Arc;

use futures::future::join_all;
use millrace_proto::v1;
use millrace_types::{Address, Refusal, ShardId, SubjectFilter, Wall};

use super::Broker;
use crate::services::last_values::keeper::LastValueConfirm;
use crate::services::last_values::reader::LastValues;
use crate::services::live::confirm::LiveConfirm;
use crate::services::live::figures::LiveFigures;
use crate::services::live::message::LiveMessage;
use crate::services::live::publishing::LiveExchange;
use crate::services::live::watcher::{WatchOptions, Watcher};
use crate::view::catalogue_view::CatalogueView;
use crate::view::leaders::Led;

/// The last values of a shard that this node leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastValueFigures {
    /// Id of the shard.
    pub shard: ShardId,
    /// Number of subjects with a value.
    pub count: u64,
    /// Size of these values.
    pub bytes: u64,
    /// Size of all bodies that the shard holds, also for inboxes, wills and its outbox.
    pub held_bytes: u64,
}

impl Broker {
    /// The handle for publishes to an exchange, which need not exist.
    #[must_use]
    pub fn live_exchange(&self, exchange: &Address) -> LiveExchange {
        LiveExchange::new(&self.services().live, exchange)
    }

    /// The time for `LiveMessage::new`.
    #[must_use]
    pub fn live_time(&self) -> Wall {
        self.core.system_time()
    }

    /// As `LiveExchange::publish`, by the view that `routing_view` returns.
    pub async fn publish_live(&self, exchange: &Address, message: Arc<LiveMessage>) -> LiveConfirm {
        match self.routing_view().await {
            Ok(view) => {
                self.live_exchange(exchange)
                    .publish(&view, message, None)
                    .await
            }
            Err(refusal) => LiveConfirm::ready(Err(refusal)),
        }
    }

    /// Gives a message of another protocol to the subscribers of the exchanges that it has passed,
    /// with QoS 1. A message that is due later reaches none. The confirm waits for inboxes that
    /// lack disk space, so the caller has to pass `check_inboxes` first, or bound its messages.
    pub async fn pass_to_listeners(
        &self,
        view: &CatalogueView,
        exchanges: &[&Address],
        message: &v1::Message,
    ) -> LiveConfirm {
        let live = &self.services().live;
        live.pass_to_listeners(view, exchanges, message).await
    }

    /// Creates a watcher without subscriptions.
    #[must_use]
    pub fn watcher(&self, exchange: &Address, options: WatchOptions) -> Watcher {
        Watcher::new(&self.services().live, exchange, options)
    }

    /// Makes sure that this node knows an exchange, and that subscribers can use it.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`, `WRONG_KIND`; otherwise as `find`.
    pub async fn find_watchable(&self, exchange: &Address) -> Result<(), Refusal> {
        self.services().live.find_watchable(exchange).await
    }

    /// Figures of this node's watchers. Asks no shard and no other node.
    #[must_use]
    pub fn live_figures(&self) -> LiveFigures {
        self.services().live.live_figures()
    }

    /// Stores a message as the last value of its subject; one without payload deletes the value.
    /// Waits only for memory. Values take effect in the order of the calls, also if their
    /// confirmations are dropped.
    pub async fn keep_last_value(
        &self,
        exchange: &Address,
        message: Arc<LiveMessage>,
    ) -> LastValueConfirm {
        let store = &self.services().last_values;
        store.keep_last_value(exchange, message).await
    }

    /// Waits while the shard of a last value is known to lack disk space. Only an attempt tells
    /// when that ends, so the value may be stored afterwards.
    pub async fn wait_to_keep(&self, exchange: &Address, message: &Arc<LiveMessage>) {
        let store = &self.services().last_values;
        store.wait_to_keep(exchange, message).await;
    }

    /// The figures of the shards that this node leads. A shard that does not answer is left out.
    pub async fn last_value_figures(&self) -> Vec<LastValueFigures> {
        let shards = (1..=self.core.data_shards()).map(ShardId::new);
        let led = shards.filter(|shard| self.core.led(*shard) == Led::Here);
        let asked = led.map(|id| {
            self.core.ask(id, |shard| LastValueFigures {
                shard: shard.id(),
                count: shard.last_values().total().count,
                bytes: shard.last_values().total().bytes,
                held_bytes: shard.held().bytes(),
            })
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Prepares a read of the last values that match a filter. An unknown exchange has none.
    #[must_use]
    pub fn last_values(&self, exchange: &Address, filter: SubjectFilter) -> LastValues {
        self.services().last_values.last_values(exchange, filter)
    }
}
