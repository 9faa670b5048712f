//! Makes a dead-letter queue forget how many dead letters have arrived from each source (a queue
//! that sends it dead letters), once that source sends no more. This is the case if the source is
//! gone from the catalogue and from every shard. If the dead-letter queue was removed, it is also
//! the case if the source now sends to another queue. A source that is missed now is found in a
//! later run.

use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::command::{Command, is_outbox_source, queue_of_source};
use millrace_types::{LogId, Refusal, ShardId};

use super::PumpEnd;
use crate::node::Node;

/// Upper bound of the sources that are checked between two commands.
const STEP_SOURCES_MAX: usize = 256;

/// Some of the queues that have sent dead letters to a queue.
struct Sources {
    /// True if the dead-letter queue was removed.
    departed: bool,
    logs: Vec<LogId>,
}

/// Checks all sources of a queue once.
pub(super) async fn run(node: &Arc<Node>, shard: ShardId, queue: LogId) -> PumpEnd {
    let mut after = None;
    loop {
        let sources = match ask(node, shard, queue, after).await {
            Ok(sources) => sources,
            Err(refusal) => return PumpEnd::refused(&refusal),
        };
        let Some(last) = sources.logs.last().copied() else {
            return PumpEnd::CaughtUp;
        };
        after = Some(last);
        let mut forgotten = Vec::new();
        for source in sources.logs {
            match sends(node, source, queue, sources.departed).await {
                Ok(true) => {}
                Ok(false) => forgotten.push(source),
                Err(ended) => return ended,
            }
        }
        if forgotten.is_empty() {
            continue;
        }
        let command = Command::ForgetDead {
            queue,
            sources: forgotten,
        };
        if let Err(refusal) = node.start(shard, command, Bytes::new()).answer().await {
            return PumpEnd::refused(&refusal);
        }
    }
}

async fn ask(
    node: &Node,
    shard: ShardId,
    queue: LogId,
    after: Option<LogId>,
) -> Result<Sources, Refusal> {
    node.ask(shard, move |shard| Sources {
        departed: shard.queue(queue).is_none(),
        logs: shard.sources(queue, after, STEP_SOURCES_MAX),
    })
    .await
}

/// Whether a queue still has to record the arrivals of a source, because the source may send it
/// dead letters. True in case of doubt: the source can be forgotten later.
async fn sends(node: &Node, source: LogId, queue: LogId, departed: bool) -> Result<bool, PumpEnd> {
    if is_outbox_source(source) {
        // A shard never goes away, and its outbox asks nothing of a removed queue.
        return Ok(!departed);
    }
    let is_sent_on_request = source != queue_of_source(source);
    let source = queue_of_source(source);
    let view = node.catalogue.view.borrow().clone();
    let topology = view
        .topology()
        .map_err(|refusal| PumpEnd::refused(&refusal))?;
    if topology.applied_revision() < topology.revision() {
        // Some shard may not have applied yet that the source, or the dead-letter queue itself, was
        // removed.
        return Ok(true);
    }
    let home = match node.catalogue.logs.shard(source) {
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
    let answer = node.sends(home, source).await;
    let answer = answer.map_err(|refusal| PumpEnd::refused(&refusal))?;
    // If the answer comes from an older state, the source may have begun to send its dead letters
    // to the queue since.
    Ok(answer.revision < topology.revision() || answer.to == Some(queue))
}
