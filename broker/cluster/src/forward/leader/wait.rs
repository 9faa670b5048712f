//! Decides how long a call waits for a leader, and after which refusals it is repeated.

use std::time::{Duration, Instant};

use millrace_node::{LEADER_WAIT, is_elsewhere};
use millrace_types::{Address, Applied, ErrorCode, Refusal, ShardId};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use super::PAUSE;
use crate::base::caller::Caller;
use crate::base::leader_wait::LeaderWait;
use crate::forward::ForwardLayer;

/// A call with a deadline stops waiting when this part of its time is left, so that the refusal
/// reaches the client.
const ANSWER_PARTS: u32 = 10;

/// Upper bound for the calls that try again at once after the catalogue was overloaded. It is half
/// of those that a node lets ask for the current revision.
const CATALOGUE_TURNS: usize = 128;

/// The queue of calls that found the catalogue overloaded, as when all clients return at once.
#[derive(Debug)]
pub(crate) struct CatalogueTurns(Semaphore);

impl Default for CatalogueTurns {
    fn default() -> Self {
        Self(Semaphore::new(CATALOGUE_TURNS))
    }
}

/// The time for which one call waits for a leader. The time that the call has spent at a leader
/// before, such as a `Receive` without messages, does not count.
#[derive(Debug)]
pub(crate) struct WaitTimer<'a> {
    cluster: &'a ForwardLayer,
    caller: &'a Caller,
    /// When the call first missed a leader, and how long it waits from then on.
    span: Option<(Instant, Duration)>,
}

impl<'a> WaitTimer<'a> {
    pub(crate) const fn new(cluster: &'a ForwardLayer, caller: &'a Caller) -> Self {
        Self {
            cluster,
            caller,
            span: None,
        }
    }

    /// Leaves no time to wait.
    pub(super) fn end(&mut self) {
        self.span = Some((Instant::now(), Duration::ZERO));
    }

    pub(super) fn is_repeated(&self, refusal: &Refusal) -> bool {
        match self.caller.leader_wait() {
            Some(wait) => wait.covers(refusal),
            None => is_elsewhere(refusal),
        }
    }

    /// True if the call waits for its turn, where a client that repeats its calls is refused.
    pub(super) fn queues_for(&self, refusal: &Refusal) -> bool {
        self.caller.leader_wait().is_some()
            && (refusal.code, refusal.applied) == (ErrorCode::Overloaded, Applied::No)
    }

    /// The time that the call may still wait. On a node that drains, no call waits for longer than
    /// an election takes.
    pub(super) fn left(&mut self) -> Duration {
        let (since, limit) = *self.span.get_or_insert_with(|| {
            let limit = limit(self.caller.leader_wait(), self.caller.left());
            (Instant::now(), limit)
        });
        match self.cluster.tasks().stop().is_draining() {
            true => limit.min(LEADER_WAIT).saturating_sub(since.elapsed()),
            false => limit.saturating_sub(since.elapsed()),
        }
    }

    /// Decides about a call that the node passes on by itself, and for which it has already waited
    /// as long as an election takes. Returns true when it is time to repeat the call.
    pub(crate) async fn again(&mut self, refusal: &Refusal) -> bool {
        self.is_extended(refusal) && self.pause().await
    }

    /// Waits before the next attempt. Returns false if the time is over.
    async fn pause(&mut self) -> bool {
        let left = self.left();
        sleep(PAUSE.min(left)).await;
        !left.is_zero()
    }

    /// True if the caller's [`LeaderWait`] covers this refusal.
    pub(crate) fn is_extended(&self, refusal: &Refusal) -> bool {
        self.caller.leader_wait().is_some() && self.is_repeated(refusal)
    }
}

/// How long a call waits that has this much time left until its deadline.
fn limit(wait: Option<LeaderWait>, left: Option<Duration>) -> Duration {
    match (wait, left) {
        (None, None) => LEADER_WAIT,
        (None, Some(left)) => LEADER_WAIT.min(left / 2),
        (Some(wait), None) => wait.limit,
        (Some(wait), Some(left)) => wait.limit.min(left - left / ANSWER_PARTS),
    }
}

/// True if a change of the catalogue may be stored, and its caller takes repetitions. The next
/// attempt finds the change, and waits again until the shards have applied it.
fn is_unconfirmed(refusal: &Refusal, caller: &Caller) -> bool {
    refusal.code == ErrorCode::ShardUnavailable
        && caller
            .leader_wait()
            .is_some_and(|wait| wait.repeats_unknown)
}

impl ForwardLayer {
    /// Makes a call that needs the leader of the catalogue, and repeats it as the caller's
    /// [`LeaderWait`] says.
    ///
    /// # Errors
    /// The last refusal.
    pub(crate) async fn awaiting_catalogue<T, F>(
        &self,
        caller: &Caller,
        call: impl Fn() -> F,
    ) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let (mut waiting, mut turn) = (WaitTimer::new(self, caller), None);
        loop {
            let refusal = match call().await {
                Ok(answer) => return Ok(answer),
                Err(refusal) => refusal,
            };
            let is_repeated = match waiting.queues_for(&refusal) {
                true => Box::pin(self.await_turn(&mut turn, waiting.left())).await,
                false if is_unconfirmed(&refusal, caller) => waiting.pause().await,
                false => waiting.again(&refusal).await,
            };
            if !is_repeated {
                return Err(refusal);
            }
        }
    }

    /// Waits until a call that found the catalogue overloaded may try again. Only a few do so at a
    /// time, in the order of their arrival. Returns false if `left` is over.
    async fn await_turn<'a>(
        &'a self,
        turn: &mut Option<SemaphorePermit<'a>>,
        left: Duration,
    ) -> bool {
        match turn {
            Some(_) => sleep(PAUSE.min(left)).await,
            None => {
                let acquired = timeout(left, self.catalogue_turns().0.acquire()).await;
                *turn = acquired.ok().and_then(Result::ok);
            }
        }
        turn.is_some() && !left.is_zero()
    }

    /// The shard of a queue.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `WRONG_KIND`; a retryable refusal if the catalogue cannot be read now.
    pub(crate) async fn queue_shard(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<ShardId, Refusal> {
        let find = || self.broker().queue_shard(address);
        self.awaiting_catalogue(caller, find).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_wait_goes_beyond_the_deadline() {
        let seconds = Duration::from_secs;
        let eight = Some(LeaderWait::up_to(seconds(8)));
        for (wait, left, waits) in [
            (None, None, LEADER_WAIT),
            (None, Some(seconds(60)), LEADER_WAIT),
            (None, Some(seconds(1)), seconds(1) / 2),
            (eight, None, seconds(8)),
            (eight, Some(seconds(60)), seconds(8)),
            (eight, Some(seconds(5)), seconds(9) / 2),
            (
                Some(LeaderWait::UNTIL_DEADLINE),
                Some(seconds(60)),
                seconds(54),
            ),
        ] {
            assert_eq!(limit(wait, left), waits, "{wait:?} {left:?}");
        }
    }

    #[test]
    fn a_call_that_may_have_been_applied_is_repeated_only_on_request() {
        let missed = Refusal::new(ErrorCode::NotLeader, "no leader");
        let (once, lost) = (LeaderWait::UNTIL_DEADLINE, missed.clone().unknown());
        assert!(once.covers(&missed) && !once.covers(&lost));
        assert!(once.at_least_once().covers(&lost));
        assert!(!once.at_least_once().at_most_once().covers(&lost));
        let full = Refusal::new(ErrorCode::QueueFull, "full");
        assert!(!once.at_least_once().covers(&full));
    }
}
