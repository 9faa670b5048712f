//! Carries the decisions of transactions to their participants, and aborts writes whose transaction
//! its coordinator does not know. The sweep starts both jobs again while there is work for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::Shard;
use millrace_engine::transaction::{Decision, Ticket, TransactionChange, TransactionStage};
use millrace_types::{DedupKey, ShardId, mutant};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use super::PumpEnd;
use crate::node::Node;
use crate::node::options::{ANSWER_WAIT_MAX, RETRY_AFTER_MS};

/// A participant asks about a transaction that has stayed open for this long.
const OVERDUE: Duration = Duration::from_secs(2);
/// Time after which a finish is sent again, since the participant's leader may be frozen. It
/// doubles each time, since its disk may be slow.
const REPLY_WAIT: Duration = Duration::from_secs(1);
/// Upper bound of the pause after a refusal.
const PAUSE_MAX: Duration = Duration::from_millis(500);

type WaitersByKey = BTreeMap<DedupKey, Vec<mpsc::UnboundedSender<Ticket>>>;

/// The calls that wait until a transaction of their transactional id is finished.
#[derive(Default)]
pub(crate) struct FinishWaiters(Mutex<WaitersByKey>);

/// Receives the finishes of one transactional id on this node.
pub(crate) struct FinishWatch<'a> {
    all: &'a FinishWaiters,
    key: DedupKey,
    finished: mpsc::UnboundedReceiver<Ticket>,
}

impl FinishWaiters {
    pub(crate) fn watch(&self, key: DedupKey) -> FinishWatch<'_> {
        let (sender, finished) = mpsc::unbounded_channel();
        self.lock().entry(key).or_default().push(sender);
        FinishWatch {
            all: self,
            key,
            finished,
        }
    }

    fn tell(&self, ticket: Ticket) {
        for waiter in self.lock().get(&ticket.key).into_iter().flatten() {
            waiter.send(ticket).ok();
        }
    }

    fn lock(&self) -> MutexGuard<'_, WaitersByKey> {
        self.0.lock()
    }
}

impl FinishWatch<'_> {
    /// Waits until all participants have finished a transaction, but not beyond `limit`.
    pub(crate) async fn wait(&mut self, node: &Node, ticket: Ticket, limit: Duration) {
        let finished = async { while self.finished.recv().await.is_some_and(|it| it != ticket) {} };
        node.host.within(limit, finished).await;
    }
}

impl Drop for FinishWatch<'_> {
    fn drop(&mut self) {
        self.finished.close();
        let mut all = self.all.lock();
        let waiters = all.entry(self.key).or_default();
        waiters.retain(|it| !it.is_closed());
        if waiters.is_empty() {
            all.remove(&self.key);
        }
    }
}

/// Runs until all participants have finished a decided transaction.
pub(super) async fn finish(node: &Node, ticket: Ticket) -> PumpEnd {
    let decided = move |shard: &Shard| {
        let known = shard.transactions().unfinished(ticket)?;
        Some((known.stage, known.shards.clone()))
    };
    let decided = node.ask(ticket.coordinator, decided).await;
    if let Ok(Some((TransactionStage::Finishing(decision), shards))) = decided {
        let tell = |shard| finish_in(node, shard, ticket, decision);
        join_all(shards.into_iter().map(tell)).await;
        let complete = TransactionChange::Complete(ticket).into();
        let completed = node.start(ticket.coordinator, complete, Bytes::new());
        // The producer need not wait for this sync: its next command follows in the same log.
        node.pumps.finishes.tell(ticket);
        completed.answer().await.ok();
    }
    PumpEnd::CaughtUp
}

async fn finish_in(node: &Node, shard: ShardId, ticket: Ticket, decision: Decision) {
    let (mut patience, mut pause) = (REPLY_WAIT, Duration::from_millis(RETRY_AFTER_MS));
    loop {
        let command = TransactionChange::Finish(ticket, decision).into();
        let finish = node.order(shard, command, Bytes::new());
        match node.host.within(patience, finish).await {
            Some(Ok(_)) => return,
            Some(Err(refusal)) => {
                tracing::debug!(%ticket, %shard, %refusal, "a finish is repeated")
            }
            None => patience = ANSWER_WAIT_MAX.min(2 * patience),
        }
        node.host.sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Asks once about the transactions that stay open in a shard.
pub(super) async fn check_overdue(node: &Node, shard: ShardId) -> PumpEnd {
    let before = open_in(node, shard).await;
    node.host.sleep(OVERDUE).await;
    let now = open_in(node, shard).await;
    let mut by_coordinator: BTreeMap<ShardId, Vec<Ticket>> = BTreeMap::new();
    for ticket in now.intersection(&before) {
        by_coordinator
            .entry(ticket.coordinator)
            .or_default()
            .push(*ticket);
    }
    let abort = |(coordinator, tickets)| abort_unknown(node, shard, coordinator, tickets);
    join_all(by_coordinator.into_iter().map(abort)).await;
    PumpEnd::CaughtUp
}

async fn open_in(node: &Node, shard: ShardId) -> BTreeSet<Ticket> {
    let open = node.ask(shard, |it| it.participations().tickets().collect());
    open.await.unwrap_or_default()
}

/// A transaction that has committed meanwhile is unknown too, but the shard has finished it by
/// then.
async fn abort_unknown(node: &Node, shard: ShardId, coordinator: ShardId, tickets: Vec<Ticket>) {
    let unknown = match mutant!(ParticipantAbortsAlone) {
        true => Ok(tickets),
        false => node.unknown_transactions(coordinator, shard, tickets).await,
    };
    let abort = |ticket| TransactionChange::Finish(ticket, Decision::Abort).into();
    let commands = unknown.unwrap_or_default().into_iter().map(abort).collect();
    node.propose_all(shard, commands).await.ok();
}
