//! The last value of each subject of an exchange, which MQTT calls its retained message. A value
//! lives in the ordinary data shard that its subject hashes to.
//!
//! Promises: a read that begins after a value was confirmed finds that value or a newer one. So a
//! publisher that stores first and routes afterwards, and a subscriber that subscribes first and
//! reads afterwards, never miss each other.

mod barrier;
mod batch;
mod keeper;
pub(crate) mod page;
mod reader;

use std::sync::Arc;

use futures::future::join_all;
use millrace_engine::last_values::ExchangeLife;
use millrace_types::{Address, ErrorCode, LiveSource, Refusal, ShardId};

use crate::node::Node;
use crate::node::options::RETRY_AFTER_MS;
use crate::peers::leaders::Led;
use crate::{Broker, LiveMessage};

pub(crate) use barrier::ReadBarriers;
pub use batch::{NAMESPACE_VALUE_BYTES_MAX, NAMESPACE_VALUES_MAX};
pub use keeper::LastValueConfirm;
pub(crate) use keeper::ValueKeeper;
pub use reader::LastValues;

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
    /// Stores a message as the last value of its subject; one without payload deletes the value.
    /// Waits only for memory. Values take effect in the order of the calls, also if their
    /// confirmations are dropped.
    pub async fn keep_last_value(
        &self,
        exchange: &Address,
        message: Arc<LiveMessage>,
    ) -> LastValueConfirm {
        self.node.keep_last_value(exchange, message).await
    }

    /// Stores the retained ones of these messages, whose numbers ascend. Each shard skips the
    /// numbers that it has passed for the source, so any node may repeat the call. A value that
    /// exceeds a limit is not stored.
    ///
    /// # Errors
    /// If a shard has not confirmed its values. The caller repeats them.
    pub async fn keep_numbered(
        &self,
        source: LiveSource,
        exchange: &Address,
        messages: Vec<(u64, Arc<LiveMessage>)>,
    ) -> Result<(), Refusal> {
        self.node.keep_numbered(source, exchange, messages).await
    }

    /// The figures of the shards that this node leads. A shard that does not answer is left out.
    pub async fn last_value_figures(&self) -> Vec<LastValueFigures> {
        let shards = (1..=self.node.data_shards()).map(ShardId::new);
        let led = shards.filter(|shard| self.node.led(*shard) == Led::Here);
        let asked = led.map(|id| {
            self.node.ask(id, |shard| LastValueFigures {
                shard: shard.id(),
                count: shard.last_values().total().count,
                bytes: shard.last_values().total().bytes,
                held_bytes: shard.held().bytes(),
            })
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

impl Node {
    /// The present life of an exchange in this node's view; `None` if it has no such exchange.
    fn exchange_life(&self, address: &Address) -> Result<Option<Arc<ExchangeLife>>, Refusal> {
        let born = self.catalogue.view.borrow().topology()?.born(address);
        Ok(born.map(|born| {
            let address = address.clone();
            Arc::new(ExchangeLife { address, born })
        }))
    }

    /// Number of the data shards with which the cluster was founded. It never changes.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` while this node does not know it.
    pub(crate) fn ordinary_shards(&self) -> Result<u32, Refusal> {
        match self.disk.data_dir.data_shards() {
            0 => Err(unavailable("this node does not know its cluster yet")),
            shards => Ok(shards),
        }
    }
}

/// The shard with the last value of a subject. Stored values depend on this function.
pub(crate) fn shard_of(subject: &str, shards: u32) -> ShardId {
    // A checksum alone is linear, so subjects of one layout could all have the same remainder.
    let hash = crc32c::crc32c(subject.as_bytes()).wrapping_mul(0x9e37_79b1);
    let place = (u64::from(hash) * u64::from(shards)) >> 32;
    ShardId::new(1 + u32::try_from(place).expect("less than the number of shards"))
}

fn unavailable(text: &str) -> Refusal {
    Refusal::new(ErrorCode::ShardUnavailable, text).retry_after_millis(RETRY_AFTER_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_spread_evenly_and_keep_their_shards() {
        let mut counts = [0; 4];
        for device in 0..4_000 {
            counts[shard_of(&format!("devices.{device}.state"), 4).get() as usize - 1] += 1;
        }
        assert!(
            counts.iter().all(|it| (900..1_100).contains(it)),
            "{counts:?}"
        );
        // The checksum of this text is 0xe3069283.
        assert_eq!(shard_of("123456789", 256), ShardId::new(103));
    }
}
