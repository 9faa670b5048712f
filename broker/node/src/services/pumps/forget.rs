//! Makes a dead-letter queue forget how many dead letters have arrived from each source (a queue
//! that sends it dead letters), once that source sends no more. This is the case if the source is
//! gone from the catalogue and from every shard. If the dead-letter queue was removed, it is also
//! the case if the source now sends to another queue. A source that is missed now is found in a
//! later run. So is every source while a lane has dead letters for the queue, because the lane's
//! pump may still have to ask which of them have arrived.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::SOURCES_MAX;
use millrace_engine::command::{Command, is_outbox_source, queue_of_source};
use millrace_engine::outbox::{LaneTarget, OUTBOX_LEVEL, TargetKind};
use millrace_types::{LogId, Refusal, ShardId};

use super::{PumpEnd, Pumps};
use crate::shards::core::Core;

/// Upper bound of the sources that are checked between two commands.
const STEP_SOURCES_MAX: usize = 256;
/// How often a replica that is behind is asked for its lane, and at which interval.
const LANE_LOOKS_MAX: usize = 20;
const LANE_LOOK_EVERY: Duration = Duration::from_millis(50);

/// Some of the queues that have sent dead letters to a queue.
struct Sources {
    /// True if the dead-letter queue was removed.
    departed: bool,
    logs: Vec<LogId>,
}

/// Checks all sources of a queue once.
pub(super) async fn run(pumps: &Arc<Pumps>, shard: ShardId, queue: LogId) -> PumpEnd {
    let mut after = None;
    loop {
        let sources = match ask(pumps, shard, queue, after).await {
            Ok(sources) => sources,
            Err(refusal) => return PumpEnd::refused(&refusal),
        };
        let Some(last) = sources.logs.last().copied() else {
            return PumpEnd::CaughtUp;
        };
        after = Some(last);
        let mut forgotten = Vec::new();
        for source in sources.logs {
            match sends(pumps, source, queue, sources.departed).await {
                Ok(true) => {}
                Ok(false) => forgotten.push(source),
                Err(ended) => return ended,
            }
        }
        if !forgotten.is_empty() {
            // Ask this before the lanes, into which the letters of a deleted queue may move.
            match pumps.all_deleted_outboxes().await {
                Ok(deleted) => forgotten.retain(|it| deleted.iter().all(|one| one.log != *it)),
                Err(refusal) => return PumpEnd::refused(&refusal),
            }
        }
        if forgotten.is_empty() {
            continue;
        }
        if !sources.departed && pumps.has_level(OUTBOX_LEVEL) {
            match is_awaited(pumps, shard, queue).await {
                Ok(false) => {}
                Ok(true) => return PumpEnd::CaughtUp,
                Err(refusal) => return PumpEnd::refused(&refusal),
            }
        }
        let command = Command::ForgetDead {
            queue,
            sources: forgotten,
        };
        if let Err(refusal) = pumps.start(shard, command, Bytes::new()).answer().await {
            return PumpEnd::refused(&refusal);
        }
    }
}

/// True if a shard may have a lane of dead letters for the queue. A queue with very many sources
/// forgets them anyway, or it could come to refuse the lane as one more.
async fn is_awaited(core: &Core, home: ShardId, log: LogId) -> Result<bool, Refusal> {
    let count = move |shard: &millrace_engine::Shard| shard.sources(log, None, SOURCES_MAX).len();
    if core.ask(home, count).await? >= SOURCES_MAX / 2 {
        return Ok(false);
    }
    let kind = TargetKind::DeadLetters;
    let lane = LaneTarget { log, home, kind }.lane();
    let revision = core.catalogue.view.borrow().applied_revision();
    for shard in (1..=core.data_shards()).map(ShardId::new) {
        let mut answer = core.sends(shard, lane).await?;
        for _ in 0..LANE_LOOKS_MAX {
            if answer.revision >= revision {
                break;
            }
            core.host.sleep(LANE_LOOK_EVERY).await;
            answer = core.sends(shard, lane).await?;
        }
        if answer.revision < revision || answer.to.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn ask(
    core: &Core,
    shard: ShardId,
    queue: LogId,
    after: Option<LogId>,
) -> Result<Sources, Refusal> {
    core.ask(shard, move |shard| Sources {
        departed: shard.queue(queue).is_none(),
        logs: shard.sources(queue, after, STEP_SOURCES_MAX),
    })
    .await
}

/// Whether a queue still has to record the arrivals of a source, because the source may send it
/// dead letters. True in case of doubt: the source can be forgotten later.
async fn sends(core: &Core, source: LogId, queue: LogId, departed: bool) -> Result<bool, PumpEnd> {
    if is_outbox_source(source) {
        // A shard never goes away, and its outbox asks nothing of a removed queue.
        return Ok(!departed);
    }
    let is_sent_on_request = source != queue_of_source(source);
    let source = queue_of_source(source);
    let view = core.view();
    let topology = view
        .topology()
        .map_err(|refusal| PumpEnd::refused(&refusal))?;
    if topology.applied_revision() < topology.revision() {
        // Some shard may not have applied yet that the source, or the dead-letter queue itself, was
        // removed.
        return Ok(true);
    }
    let home = match core.catalogue.logs.shard(source) {
        Some(home) => Some(home),
        None => topology.home(source),
    };
    let Some(home) = home else {
        return Ok(false);
    };
    // Messages that a client moved to a removed queue are recorded until the source is gone, too.
    if !departed || is_sent_on_request {
        return Ok(true);
    }
    let answer = core.sends(home, source).await;
    let answer = answer.map_err(|refusal| PumpEnd::refused(&refusal))?;
    // If the answer comes from an older state, the source may have begun to send its dead letters
    // to the queue since.
    Ok(answer.revision < topology.revision() || answer.to == Some(queue))
}
