//! Has the catalogue remove a queue that its shard has abandoned. If that fails, the leader's sweep
//! finds the queue again.

use millrace_engine::catalogue::{CatalogueCommand, DeletionStep};
use millrace_types::{Address, LogId, Refusal, ShardId};

use super::{PumpEnd, Pumps};
use crate::shards::core::Core;

pub(super) async fn run(pumps: &Pumps, shard: ShardId, queue: LogId) -> PumpEnd {
    match remove(pumps, shard, queue).await {
        Ok(()) => PumpEnd::CaughtUp,
        Err(refusal) => PumpEnd::refused(&refusal),
    }
}

/// Waits until the dead letters of the queue have left. The caller must hold no permit, because
/// the pump of these letters needs one.
pub(super) async fn await_outbox(core: &Core, shard: ShardId, log: LogId) {
    if let Ok(Some(address)) = abandoned(core, shard, log).await {
        core.await_outboxes(&[address]).await;
    }
}

async fn abandoned(core: &Core, shard: ShardId, log: LogId) -> Result<Option<Address>, Refusal> {
    let address = core.ask(shard, move |shard| {
        let queue = shard.queue(log).filter(|queue| queue.is_abandoned())?;
        Some(queue.address().clone())
    });
    address.await
}

async fn remove(core: &Core, shard: ShardId, log: LogId) -> Result<(), Refusal> {
    let Some(address) = abandoned(core, shard, log).await? else {
        return Ok(());
    };
    tracing::debug!(%address, "a queue that nobody uses is deleted");
    let command = CatalogueCommand::Delete {
        addresses: vec![address],
        step: DeletionStep::RemoveSeen { last: log },
    };
    let removed = core.soon(ShardId::METADATA, core.order_catalogue(command));
    removed.await.map(drop)
}
