//! Polls the work of all triggers that have a stream at this node, with one task for each shard. A
//! poll is one call for hundreds of triggers, and publishing costs nothing more. Without streams,
//! no task runs.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use millrace_types::{ErrorCode, Refusal, ShardId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::AdmittedTrigger;
use super::measure::MeasuredWork;
use crate::admin::AdminLayer;
use crate::base::caller::Caller;
use crate::base::tasks::{Kind, draining};

/// Pause between two polls of a shard, and so about the longest time until a message is noticed.
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// Time limit of one poll.
const POLL_WITHIN: Duration = Duration::from_secs(5);
/// Upper bound of the streams on one connection. gRPC allows 1000 open calls there, and KEDA makes
/// all its other calls on the same connection.
const CONNECTION_STREAMS_MAX: usize = 900;
/// Upper bound of the streams at one node, whose polls take a few percent of a core.
const STREAMS_MAX: usize = 10_000;

/// The streams of a node.
#[derive(Debug, Default)]
pub(crate) struct DemandPolls(Mutex<DemandPollTable>);

#[derive(Debug, Default)]
struct DemandPollTable {
    /// The waiters that each task has not taken yet. A shard has an entry while its task runs.
    arrived: BTreeMap<ShardId, Vec<DemandWaiter>>,
    by_client: HashMap<Option<SocketAddr>, usize>,
    streams: usize,
}

#[derive(Debug)]
struct DemandWaiter {
    trigger: Arc<AdmittedTrigger>,
    messages_min: u64,
    reply: oneshot::Sender<Result<MeasuredWork, Refusal>>,
}

/// Counts a stream until it is dropped.
#[derive(Debug)]
pub(super) struct CountedStream {
    cluster: AdminLayer,
    client: Option<SocketAddr>,
}

impl DemandPolls {
    /// Adds the new waiters of a shard to `waiting`. Returns false if its task has to end.
    fn take(&self, shard: ShardId, waiting: &mut Vec<DemandWaiter>) -> bool {
        waiting.retain(|waiter| !waiter.reply.is_closed());
        let mut table = self.0.lock();
        waiting.append(table.arrived.entry(shard).or_default());
        if waiting.is_empty() {
            table.arrived.remove(&shard);
        }
        !waiting.is_empty()
    }

    /// Returns true if the shard has no task.
    fn add(&self, waiter: DemandWaiter) -> bool {
        let (mut table, shard) = (self.0.lock(), waiter.trigger.shard);
        let is_first = !table.arrived.contains_key(&shard);
        table.arrived.entry(shard).or_default().push(waiter);
        is_first
    }
}

impl AdminLayer {
    /// # Errors
    /// `OVERLOADED` if the node or the caller's connection has too many streams.
    pub(super) fn count_demand_stream(&self, caller: &Caller) -> Result<CountedStream, Refusal> {
        let client = caller.source().address;
        let mut table = self.demand_polls().0.lock();
        let own = table.by_client.get(&client).copied().unwrap_or(0);
        for (open, limit, place) in [
            (own, CONNECTION_STREAMS_MAX, "connection"),
            (table.streams, STREAMS_MAX, "broker"),
        ] {
            if open >= limit {
                let text =
                    format!("this {place} has {limit} streams for scaling, and takes no more");
                return Err(
                    Refusal::new(ErrorCode::Overloaded, text).with("limit", limit.to_string())
                );
            }
        }
        table.by_client.insert(client, own + 1);
        table.streams += 1;
        let cluster = self.clone();
        Ok(CountedStream { cluster, client })
    }

    /// Waits for a poll that finds at least so many messages. Polls that get no answer are skipped.
    ///
    /// # Errors
    /// If the queue or topic was removed, or the node drains.
    pub(super) async fn await_work(
        &self,
        trigger: &Arc<AdmittedTrigger>,
        messages_min: u64,
    ) -> Result<MeasuredWork, Refusal> {
        let (reply, replied) = oneshot::channel();
        let waiter = DemandWaiter {
            trigger: Arc::clone(trigger),
            messages_min,
            reply,
        };
        if self.demand_polls().add(waiter) {
            let (cluster, shard) = (self.clone(), trigger.shard);
            self.tasks().spawn(Kind::Stream, "demand", async move {
                tokio::select! {
                    biased;
                    () = cluster.tasks().stop().draining() => {}
                    () = cluster.poll_demand(shard) => {}
                }
                Ok::<(), Infallible>(())
            });
        }
        replied.await.unwrap_or_else(|_| Err(draining()))
    }

    async fn poll_demand(&self, shard: ShardId) {
        let mut waiting = Vec::new();
        while self.demand_polls().take(shard, &mut waiting) {
            let mut triggers: Vec<&AdmittedTrigger> = Vec::new();
            for waiter in &waiting {
                triggers.push(&waiter.trigger);
            }
            let caller = Caller::anyone().within(POLL_WITHIN);
            let results = self.measure_work(&caller, &triggers).await;
            for (waiter, result) in std::mem::take(&mut waiting).into_iter().zip(results) {
                let goes_on = match &result {
                    Ok(measured) => measured.messages < waiter.messages_min,
                    Err(refusal) => refusal.code.is_retryable(),
                };
                if goes_on {
                    waiting.push(waiter);
                } else {
                    // A stream that has ended needs no reply.
                    drop(waiter.reply.send(result));
                }
            }
            sleep(POLL_PAUSE).await;
        }
    }
}

impl Drop for CountedStream {
    fn drop(&mut self) {
        let mut table = self.cluster.demand_polls().0.lock();
        table.streams -= 1;
        if let Some(own) = table.by_client.remove(&self.client).filter(|own| *own > 1) {
            table.by_client.insert(self.client, own - 1);
        }
    }
}
