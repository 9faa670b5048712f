//! A worker that takes a message from one or two queues, and commits its results near the end of
//! the leases. Some calls are cancelled halfway, so that leases stay pinned until a sweep.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use millrace_engine::command::{DedupId, Settle};
use millrace_engine::commit::CommitId;
use millrace_engine::outbox::{LaneTarget, TargetKind};
use millrace_node::{
    CommitCopies, Committed, Delivered, FailurePolicy, ObjectKind, PlannedCommit, Receive,
    SettleTag, WhenFull,
};
use millrace_types::{ErrorCode, Refusal};

use super::Script;
use super::history::{Piece, Told, Unit};
use crate::plan::LEASE_MS_MIN;
use crate::plan::transactions::{INPUTS, OUTPUT, TOPIC};

/// A worker repeats its commit after this time, as if it had missed the reply.
const REPEAT_MS: u64 = 8_000;
/// Percentage of commits whose first attempt is cancelled.
const CANCELLED_PERCENT: u64 = 50;
/// Upper bound for the polls before that: about those of a whole commit.
const POLLS_MAX: u64 = 8;
/// After this time, the leases of a commit near their end would have expired.
const RIVAL_AFTER_MS: u64 = 100;

impl Script {
    pub(super) async fn work(&mut self) -> Result<(), Refusal> {
        let mut taken = Vec::new();
        for queue in INPUTS.take(*self.random.pick(&[1, 2, 2, 2])) {
            self.feed(queue).await?;
            taken.extend(self.take(queue, 1).await?);
        }
        // The last lease decides, so that the pinned one ends first.
        taken.reverse();
        let near_end = LEASE_MS_MIN - self.random.within(0, 40);
        let millis = *self
            .random
            .pick(&[0, 0, near_end, near_end, 2 * LEASE_MS_MIN]);
        self.sleep(millis).await;
        let unit = Unit {
            outputs: vec![OUTPUT, TOPIC],
            inputs: taken.iter().map(|it| Piece::of(&it.message)).collect(),
            told: Told::Unknown,
            ..Unit::default()
        };
        let (unit, began) = (self.history(|it| it.add(unit)), self.time.millis());
        self.maybe_back_up().await;
        let is_cancelled = self.random.percent(CANCELLED_PERCENT);
        let polls_max = is_cancelled.then(|| self.random.within(1, POLLS_MAX));
        let reply = self.commit(unit, &taken, None, polls_max).await;
        self.history(|it| it.units[unit].told = Told::of(&reply));
        if reply?.is_duplicate {
            // A message whose pin has ended too early is lost to the commit only if a restore has
            // released it, or another consumer takes it.
            self.maybe_back_up().await;
            self.sleep(RIVAL_AFTER_MS).await;
            self.take(INPUTS.start, 100).await?;
        }
        self.sleep(REPEAT_MS).await;
        let again = self
            .commit(unit, &taken, Some(self.time.millis() - began), None)
            .await;
        if Told::of(&again) == Told::NotApplied {
            self.broken(format!(
                "{unit} has committed, and its retry gets {again:?}"
            ));
        }
        again.map(drop)
    }

    async fn feed(&self, queue: usize) -> Result<(), Refusal> {
        let unit = Unit {
            outputs: vec![queue],
            told: Told::Unknown,
            ..Unit::default()
        };
        let unit = self.history(|it| it.add(unit));
        let id = DedupId::of_message(&unit.to_string());
        let reply = self.publish((queue, 0), Piece(unit, 0), id).await;
        self.history(|it| it.units[unit].told = Told::of(&reply));
        reply
    }

    async fn take(&self, queue: usize, messages_max: u32) -> Result<Vec<Delivered>, Refusal> {
        let receive = Receive {
            address: self.address(queue),
            messages_max,
            bytes_max: 1 << 20,
            wait: Duration::ZERO,
            lease: None,
            id: None,
            policy: FailurePolicy::Requeue,
        };
        self.call(move |broker, _| async move { broker.receive(receive).await })
            .await
    }

    async fn commit(
        &self,
        unit: usize,
        taken: &[Delivered],
        age_ms: Option<u64>,
        polls_max: Option<u64>,
    ) -> Result<Committed, Refusal> {
        let accept = |it: &Delivered| SettleTag {
            tag: it.tag.clone(),
            settle: Settle::Accept,
            lease: None,
        };
        let settlements: Vec<SettleTag> = taken.iter().map(accept).collect();
        let outputs = [
            (0, OUTPUT, TargetKind::Queue),
            (1, TOPIC, TargetKind::Partition),
        ];
        let outputs = outputs.map(|(place, object, kind)| {
            (
                self.address(object),
                kind,
                self.history(|it| it.encode(Piece(unit, place))),
            )
        });
        let reply = self.call(move |broker, doubted_ms| async move {
            let id = CommitId {
                key: DedupId::of_message(&unit.to_string()).key(),
                account: "sim".into(),
                age_ms: age_ms.max(doubted_ms),
            };
            // Before the node has looked for the id, a refusal says nothing about a retry.
            let mut copies = CommitCopies::default();
            for (address, kind, message) in outputs {
                let view = broker.catalogue().borrow().clone();
                let object = view.require(&address).map_err(Refusal::unknown)?;
                let (home, log) = match object.kind {
                    ObjectKind::Queue { shard, log, .. } => (shard, log),
                    ObjectKind::Topic { partitions } => partitions[0],
                };
                copies.add(&address, LaneTarget { log, home, kind }, message)?;
            }
            let home = broker.commit_home(None, &settlements, "worker").await;
            let commit = PlannedCommit {
                id,
                home: home.map_err(Refusal::unknown)?,
                settlements,
                cursors: None,
                copies,
                when_full: WhenFull::Refuse,
                patience: Duration::from_secs(1),
                arrival_wait: Duration::from_secs(1),
            };
            let polls_max = polls_max.filter(|_| doubted_ms.is_none());
            cancel_after(polls_max.unwrap_or(u64::MAX), broker.commit(commit)).await
        });
        let reply = reply.await;
        self.note(&(unit, &reply));
        reply
    }
}

/// Drops a call that is still pending after some polls, as a server does when its client is gone.
async fn cancel_after<T>(
    mut polls: u64,
    call: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let mut call = pin!(call);
    poll_fn(|context| {
        polls -= 1;
        match call.as_mut().poll(context) {
            Poll::Pending if polls == 0 => {
                let refusal = Refusal::new(ErrorCode::ShardUnavailable, "cancelled");
                Poll::Ready(Err(refusal.unknown()))
            }
            polled => polled,
        }
    })
    .await
}
