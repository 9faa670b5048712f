//! Carries the decisions of transactions to their participants, and aborts writes whose transaction
//! its coordinator does not know. The sweep starts both jobs again while there is work for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::Shard;
use millrace_engine::outcome::Outcome;
use millrace_engine::transaction::{Decision, Ticket, TransactionChange, TransactionStage};
use millrace_types::{ShardId, mutant};

use super::{PumpEnd, Pumps};
use crate::base::options::{ANSWER_WAIT_MAX, RETRY_AFTER_MS};
use crate::shards::core::Core;

/// A participant asks about a transaction that has stayed open for this long.
const OVERDUE: Duration = Duration::from_secs(2);
/// Time after which a finish is sent again, since the participant's leader may be frozen. It
/// doubles each time, since its disk may be slow.
const REPLY_WAIT: Duration = Duration::from_secs(1);
/// Upper bound of the pause after a refusal.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Runs until all participants have finished a decided transaction.
pub(super) async fn finish(pumps: &Pumps, ticket: Ticket) -> PumpEnd {
    let decided = move |shard: &Shard| {
        let known = shard.transactions().unfinished(ticket)?;
        Some((known.stage, known.shards.clone()))
    };
    let decided = pumps.ask(ticket.coordinator, decided).await;
    if let Ok(Some((TransactionStage::Finishing(decision), shards))) = decided {
        let tell = |shard| finish_in(pumps, shard, ticket, decision);
        join_all(shards.into_iter().map(tell)).await;
        let complete = TransactionChange::Complete(ticket).into();
        let completed = pumps.start(ticket.coordinator, complete, Bytes::new());
        // The producer need not wait for this sync: its next command follows in the same log.
        pumps.transactions.finishes.tell(ticket);
        completed.answer().await.ok();
    }
    PumpEnd::CaughtUp
}

async fn finish_in(core: &Core, shard: ShardId, ticket: Ticket, decision: Decision) {
    let (mut patience, mut pause) = (REPLY_WAIT, Duration::from_millis(RETRY_AFTER_MS));
    loop {
        let command = TransactionChange::Finish(ticket, decision).into();
        let finish = core.order(shard, command, Bytes::new());
        match core.host.within(patience, finish).await {
            Some(Ok(Outcome::Numbered(_))) => continue,
            Some(Ok(_)) => return,
            Some(Err(refusal)) => {
                tracing::debug!(%ticket, %shard, %refusal, "a finish is repeated")
            }
            None => patience = ANSWER_WAIT_MAX.min(2 * patience),
        }
        core.host.sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Asks once about the transactions that stay open in a shard.
pub(super) async fn check_overdue(pumps: &Pumps, shard: ShardId) -> PumpEnd {
    let before = open_in(pumps, shard).await;
    pumps.host.sleep(OVERDUE).await;
    let now = open_in(pumps, shard).await;
    let mut by_coordinator: BTreeMap<ShardId, Vec<Ticket>> = BTreeMap::new();
    for ticket in now.intersection(&before) {
        by_coordinator
            .entry(ticket.coordinator)
            .or_default()
            .push(*ticket);
    }
    let abort = |(coordinator, tickets)| abort_unknown(pumps, shard, coordinator, tickets);
    join_all(by_coordinator.into_iter().map(abort)).await;
    PumpEnd::CaughtUp
}

async fn open_in(core: &Core, shard: ShardId) -> BTreeSet<Ticket> {
    let open = core.ask(shard, |it| it.participations().tickets().collect());
    open.await.unwrap_or_default()
}

/// A transaction that has committed meanwhile is unknown too, but the shard has finished it by
/// then.
async fn abort_unknown(pumps: &Pumps, shard: ShardId, coordinator: ShardId, tickets: Vec<Ticket>) {
    let unknown = match mutant!(ParticipantAbortsAlone) {
        true => Ok(tickets),
        false => {
            pumps
                .transactions
                .unknown_transactions(coordinator, shard, tickets)
                .await
        }
    };
    let abort = |ticket| TransactionChange::Finish(ticket, Decision::Abort).into();
    let commands = unknown.unwrap_or_default().into_iter().map(abort).collect();
    pumps.propose_all(shard, commands).await.ok();
}
