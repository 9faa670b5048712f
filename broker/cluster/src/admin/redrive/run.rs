//! Runs one redrive. Before each step, the owner's credential and rights are checked again, and the
//! queues have to be those that the task began with.
//!
//! Letters of one queue can have many targets. A target that refuses its first letters is skipped,
//! so that it does not hold back the others. Any other refusal ends the task.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use millrace_access::Verb;
use millrace_engine::SENT_MAX;
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal};
use tokio::time::{Instant, timeout_at};

use super::choose::{ChooseLetters, Page, PageRequest};
use super::table::Task;
use crate::admin::AdminLayer;
use crate::auth::authorize::SENDING;
use crate::base::argument;
use crate::base::caller::Caller;
use crate::base::failed::error;
use crate::base::retry::RetryPolicy;
use crate::base::tasks::Kind;
use crate::forward::operation::{Operation as _, Place, operate};

/// A task with a rate divides the messages of each second into this many steps.
const STEPS_IN_SECOND: u64 = 10;
/// Upper bound for the targets of a task, which its report lists.
const TARGETS_MAX: usize = 1000;

/// A running task.
pub(super) struct Run {
    cluster: AdminLayer,
    task: Arc<Task>,
    request: v1::StartRedriveRequest,
    source: Address,
    source_log: LogId,
    /// The log of each target that has got letters; `None` for a target that is skipped.
    targets: BTreeMap<String, Option<LogId>>,
}

impl Run {
    pub(super) fn start(cluster: &AdminLayer, task: Arc<Task>, source: Address, source_log: LogId) {
        let mut run = Self {
            cluster: cluster.clone(),
            request: task.report().request.unwrap_or_default(),
            task,
            source,
            source_log,
            targets: BTreeMap::new(),
        };
        let stop = cluster.tasks().stop().clone();
        cluster.tasks().spawn(Kind::Stream, "redrive", async move {
            let ended = tokio::select! {
                biased;
                () = stop.draining() => {
                    let text = "the broker that ran the redrive has stopped; start it again";
                    Err(Refusal::new(ErrorCode::Draining, text))
                }
                ended = run.send_all() => ended,
            };
            run.task.end(ended.err().map(error));
            Ok::<(), Infallible>(())
        });
    }

    async fn send_all(&mut self) -> Result<(), Refusal> {
        let mut unseen = self.task.update(|report| report.total);
        let mut left = self.request.messages_max.unwrap_or(u64::MAX);
        let (mut next, mut held_keys, mut blocked) = (Some(0), BTreeSet::new(), 0_u64);
        while let Some(from) = next.filter(|_| unseen > 0 && left > 0)
            && !self.task.cancelled.is_cancelled()
        {
            let page = self.repeating(|| self.choose(from)).await?;
            let mut routes: BTreeMap<String, Vec<Offset>> = BTreeMap::new();
            let mut staying = 0;
            for letter in page.letters {
                if unseen == 0 || left == 0 {
                    break;
                }
                unseen -= 1;
                held_keys.extend(letter.key.filter(|_| letter.is_held));
                let would_overtake =
                    letter.to.is_some() && letter.key.is_some_and(|it| held_keys.contains(&it));
                blocked += u64::from(would_overtake);
                let to = letter.to.filter(|_| !would_overtake);
                match to.filter(|to| self.targets.get(to) != Some(&None)) {
                    Some(to) => {
                        routes
                            .entry(to)
                            .or_default()
                            .push(Offset::new(letter.offset));
                        left -= 1;
                    }
                    None => staying += 1,
                }
            }
            self.task.update(|report| report.examined += staying);
            for (to, offsets) in routes {
                self.send_paced(&to, &offsets).await?;
            }
            next = page.next.filter(|next| *next > from);
        }
        if blocked > 0 {
            let text = format!(
                "{blocked} messages stay in {}, because a consumer holds an earlier one with their \
                 key; run the redrive again when that lease has ended",
                self.source
            );
            return Err(Refusal::new(ErrorCode::InUse, text));
        }
        Ok(())
    }

    /// Sends letters to one target, at the rate of the task.
    async fn send_paced(&mut self, to: &str, offsets: &[Offset]) -> Result<(), Refusal> {
        if self.targets.len() >= TARGETS_MAX && !self.targets.contains_key(to) {
            let text =
                format!("the dead letters come from more than {TARGETS_MAX} queues; run it again");
            let refusal = Refusal::new(ErrorCode::LimitReached, text);
            return Err(refusal.with("limit", TARGETS_MAX.to_string()));
        }
        let rate = self.request.messages_per_second;
        let step = match usize::try_from(rate / STEPS_IN_SECOND) {
            Ok(step) if rate > 0 => step.clamp(1, SENT_MAX),
            _ => SENT_MAX,
        };
        for some in offsets.chunks(step) {
            if self.task.cancelled.is_cancelled() {
                break;
            }
            let (began, count) = (Instant::now(), some.len() as u64);
            match self.repeating(|| self.send(to, some)).await {
                Ok((log, sent)) => {
                    self.targets.insert(to.to_owned(), Some(log));
                    self.record(to, count, |target| target.sent += sent);
                }
                Err(refusal) if self.request.to.is_empty() && !self.targets.contains_key(to) => {
                    // The fault may lie with the owner or the source, and not with the target.
                    self.repeating(|| self.admitted()).await?;
                    self.targets.insert(to.to_owned(), None);
                    let skip = |target: &mut v1::RedriveTarget| target.error = Some(error(refusal));
                    self.record(to, offsets.len() as u64, skip);
                    break;
                }
                Err(refusal) => return Err(refusal),
            }
            if let Some(micros) = (count * 1_000_000).checked_div(rate) {
                self.pause(began + Duration::from_micros(micros)).await;
            }
        }
        Ok(())
    }

    /// The owner, if it may still manage the source.
    async fn admitted(&self) -> Result<Caller, Refusal> {
        let (cluster, owner) = (&self.cluster, self.task.owner());
        let caller = cluster.admit(&owner, Verb::Manage, &self.source).await?;
        let log = cluster.live_queue(&caller, &self.source).await?;
        check_same(&self.source, self.source_log, log)?;
        Ok(caller.into_owned())
    }

    async fn choose(&self, from: u64) -> Result<Page, Refusal> {
        let (cluster, caller) = (&self.cluster, &self.admitted().await?);
        let redrive = self.request.clone();
        let request = PageRequest { redrive, from };
        if !cluster.has_operations() {
            return ChooseLetters::run(cluster, caller, request).await;
        }
        let place = Place::LeaderOf(cluster.queue_shard(caller, &self.source).await?);
        operate::<ChooseLetters>(cluster, caller, place, request).await
    }

    /// Returns the log of the target, and how many letters are on their way.
    async fn send(&self, to: &str, offsets: &[Offset]) -> Result<(LogId, u64), Refusal> {
        let (cluster, caller) = (&self.cluster, &self.admitted().await?);
        let (target, owner) = (argument::address(to)?, self.task.owner());
        cluster.admit_by(&owner, &SENDING, &target).await?;
        let log = cluster.live_queue(caller, &target).await?;
        if let Some(Some(before)) = self.targets.get(to) {
            check_same(&target, *before, log)?;
        }
        let sent = cluster.send_on(caller, &self.source, &target, offsets.to_vec());
        Ok((log, sent.await?))
    }

    /// Repeats a step while its refusal is temporary. No step does harm if it is applied twice.
    async fn repeating<T, F>(&self, step: impl Fn() -> F) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let mut retry = self.cluster.retries(RetryPolicy::REDRIVE).started();
        loop {
            let refusal = match step().await {
                Ok(done) => return Ok(done),
                Err(refusal) => refusal,
            };
            let again = self
                .task
                .cancelled
                .run_until_cancelled(retry.again(&refusal));
            if again.await != Some(true) {
                return Err(refusal);
            }
        }
    }

    /// Waits until then, or until the task is cancelled.
    async fn pause(&self, until: Instant) {
        timeout_at(until, self.task.cancelled.cancelled())
            .await
            .ok();
    }

    fn record(&self, to: &str, examined: u64, change: impl FnOnce(&mut v1::RedriveTarget)) {
        self.task.update(|report| {
            report.examined += examined;
            let targets = &mut report.targets;
            let found = targets.binary_search_by(|it| it.address.as_str().cmp(to));
            let at = found.unwrap_or_else(|at| {
                let target = v1::RedriveTarget {
                    address: to.to_owned(),
                    ..v1::RedriveTarget::default()
                };
                targets.insert(at, target);
                at
            });
            change(&mut targets[at]);
        });
    }
}

impl AdminLayer {
    /// The log of a queue that is no orphan. Letters for an orphan would wait without end.
    pub(super) async fn live_queue(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<LogId, Refusal> {
        self.queue_shard(caller, address).await?;
        let view = self.broker().catalogue().borrow().clone();
        if view.require(address)?.orphaned {
            let text = format!("{address} is an orphan: its declaration was removed");
            return Err(
                Refusal::new(ErrorCode::Orphaned, text).with("address", address.to_string())
            );
        }
        view.require_queue(address).map(|(_, log)| log)
    }
}

/// Refuses a queue that was deleted and declared again.
fn check_same(address: &Address, before: LogId, now: LogId) -> Result<(), Refusal> {
    if before == now {
        return Ok(());
    }
    let text = format!("{address} was deleted during the redrive");
    Err(Refusal::new(ErrorCode::NoSuchQueue, text).with("address", address.to_string()))
}
