//! The retry policy of all calls: which refusals are temporary, how long a call is repeated after
//! them, and what an attempt with an unknown outcome means for the result.

use std::time::{Duration, Instant};

use millrace_node::LEADER_WAIT;
use millrace_types::{Applied, ErrorCode, Refusal};
use tokio::time::sleep;

use crate::base::caller::Caller;
use crate::base::tasks::Stop;

/// Pause between two attempts.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// What a refused call would have to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// Another node leads the shard, or none does yet.
    Leader,
    /// The shard expects to serve again soon.
    Shard,
    /// The shard names no time after which it may serve again.
    Repair,
    /// The node has too many calls under way.
    Load,
    /// The node stops.
    Drain,
    /// A right could not be decided in time.
    Rights,
    /// The namespace publishes faster than its quota allows.
    Rate,
}

impl Obstacle {
    /// `None` if the refusal is the client's to handle. That includes a full queue or disk, which
    /// each protocol reports in its own way.
    pub(crate) const fn of(refusal: &Refusal) -> Option<Self> {
        use ErrorCode as Code;
        match refusal.code {
            Code::NotLeader => Some(Self::Leader),
            Code::ShardUnavailable if refusal.retry_after_ms.is_some() => Some(Self::Shard),
            Code::ShardUnavailable => Some(Self::Repair),
            Code::Overloaded => Some(Self::Load),
            Code::Draining => Some(Self::Drain),
            Code::AuthorizationUnavailable => Some(Self::Rights),
            Code::QuotaExceeded if refusal.retry_after_ms.is_some() => Some(Self::Rate),
            Code::QuotaExceeded | Code::QueueFull | Code::DiskFull | Code::LimitReached => None,
            Code::Unauthenticated | Code::CredentialExpired | Code::Forbidden => None,
            Code::InvalidArgument | Code::MessageTooLarge | Code::InvalidTag => None,
            Code::WrongKind | Code::WrongCluster | Code::NotAllowed | Code::Unroutable => None,
            Code::NoSuchQueue | Code::NoSuchTopic | Code::NoSuchPartition => None,
            Code::NoSuchNode | Code::NoSuchGroup | Code::NoSuchSession => None,
            Code::Orphaned | Code::Paused | Code::NotEmpty | Code::InUse | Code::NodeInUse => None,
            Code::StaleDelivery | Code::SessionExpired | Code::SessionTakenOver => None,
            Code::OffsetOutOfRange | Code::OutOfSequence | Code::StaleProducer => None,
            Code::RevisionConflict | Code::DeclaredDifferently => None,
            Code::RetryTooLate | Code::Internal => None,
        }
    }
}

/// After which refusals a call is repeated, and for how long. A front sets one if its clients do
/// not find leaders by themselves, or give up before an election is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    outlasts: Outlasts,
    limit: Duration,
    /// The limit while this node stops.
    limit_draining: Duration,
    pub(crate) repeats_unknown: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outlasts {
    Election,
    UnavailableShard,
    AllTemporary,
}

impl RetryPolicy {
    /// Waits for a leader until the caller's deadline, or for an hour if it has none.
    pub const UNTIL_DEADLINE: Self = Self::up_to(Duration::from_secs(3_600));

    /// For clients that repeat their calls by themselves.
    const ELECTION: Self = Self {
        outlasts: Outlasts::Election,
        ..Self::up_to(LEADER_WAIT)
    };

    /// For work that the broker repeats in place of its client, and that does no harm twice. It has
    /// a limit, so that a shard that is lost for good does not hold the node's memory.
    pub(crate) const PATIENT: Self = Self {
        outlasts: Outlasts::AllTemporary,
        limit: Duration::from_secs(300),
        limit_draining: Duration::ZERO,
        repeats_unknown: true,
    };

    /// Waits for `limit` from when a call first misses a leader, and not beyond the caller's
    /// deadline. Only calls that had no effect are repeated.
    #[must_use]
    pub const fn up_to(limit: Duration) -> Self {
        Self {
            outlasts: Outlasts::UnavailableShard,
            limit,
            limit_draining: LEADER_WAIT,
            repeats_unknown: false,
        }
    }

    /// Also repeats calls that a lost leader may have applied. A message without a dedup id can
    /// then be stored twice.
    #[must_use]
    pub const fn at_least_once(mut self) -> Self {
        self.repeats_unknown = true;
        self
    }

    pub(crate) const fn at_most_once(mut self) -> Self {
        self.repeats_unknown = false;
        self
    }

    pub(crate) const fn within(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    pub(crate) const fn while_draining(mut self, limit: Duration) -> Self {
        self.limit_draining = limit;
        self
    }

    /// True if a call with this refusal is repeated while there is time.
    pub(crate) fn covers(self, refusal: &Refusal) -> bool {
        let obstacle = Obstacle::of(refusal);
        match (self.outlasts, refusal.applied) {
            (_, Applied::Unknown) if !self.repeats_unknown => false,
            (Outlasts::AllTemporary, Applied::Unknown) => refusal.code != ErrorCode::RetryTooLate,
            (Outlasts::AllTemporary, _) => obstacle.is_some_and(|it| it != Obstacle::Repair),
            (Outlasts::UnavailableShard, Applied::No) => matches!(
                obstacle,
                Some(Obstacle::Leader | Obstacle::Shard | Obstacle::Repair)
            ),
            (_, Applied::No | Applied::Unknown) => obstacle == Some(Obstacle::Leader),
            (_, Applied::Yes) => false,
        }
    }

    /// The limit of a call with this much time until its deadline. A tenth is left for the refusal
    /// to reach the client, or half if the client will try again.
    fn limit(self, left: Option<Duration>) -> Duration {
        left.map_or(self.limit, |left| match self.outlasts {
            Outlasts::Election => self.limit.min(left / 2),
            _ => self.limit.min(left - left / 10),
        })
    }
}

/// The retries of one call. Its time begins with the first obstacle, so a wait at a leader before
/// that, such as a `Receive` without messages, does not count.
#[derive(Debug)]
pub(crate) struct Retry<'a> {
    pub(crate) policy: RetryPolicy,
    stop: &'a Stop,
    /// The caller whose deadline counts.
    caller: Option<&'a Caller>,
    /// When the time began, and how long it is.
    span: Option<(Instant, Duration)>,
}

impl<'a> Retry<'a> {
    pub(crate) const fn new(policy: RetryPolicy, stop: &'a Stop) -> Self {
        Self {
            policy,
            stop,
            caller: None,
            span: None,
        }
    }

    /// With the policy and the deadline of a caller.
    pub(crate) fn of(caller: &'a Caller, stop: &'a Stop) -> Self {
        Self {
            caller: Some(caller),
            ..Self::new(caller.retry_policy().unwrap_or(RetryPolicy::ELECTION), stop)
        }
    }

    /// Lets the time begin now.
    pub(crate) fn started(mut self) -> Self {
        self.left();
        self
    }

    /// Repeats a step until it succeeds, or the policy ends that.
    pub(crate) async fn run<T, F>(mut self, step: impl Fn() -> F) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        loop {
            let refusal = match step().await {
                Ok(done) => return Ok(done),
                Err(refusal) => refusal,
            };
            if !self.again(&refusal).await {
                return Err(refusal);
            }
        }
    }

    /// Returns true when it is time to repeat a call with this refusal.
    pub(crate) async fn again(&mut self, refusal: &Refusal) -> bool {
        self.policy.covers(refusal) && self.pause().await
    }

    /// Waits before the next attempt. Returns false if the time is over.
    pub(crate) async fn pause(&mut self) -> bool {
        let left = self.left();
        sleep(PAUSE.min(left)).await;
        !left.is_zero()
    }

    /// True if the call waits for its turn, where a client that repeats its calls is refused.
    pub(crate) fn queues_for(&self, refusal: &Refusal) -> bool {
        self.policy.outlasts != Outlasts::Election
            && (Obstacle::of(refusal), refusal.applied) == (Some(Obstacle::Load), Applied::No)
    }

    /// The time that the call may still wait.
    pub(crate) fn left(&mut self) -> Duration {
        let (since, mut limit) = *self.span.get_or_insert_with(|| {
            let left = self.caller.and_then(Caller::left);
            (Instant::now(), self.policy.limit(left))
        });
        if self.stop.is_draining() {
            limit = limit.min(self.policy.limit_draining);
        }
        limit.saturating_sub(since.elapsed())
    }
}

/// True if a refusal says that its queue or topic does not exist.
pub(crate) const fn is_missing(refusal: &Refusal) -> bool {
    matches!(
        refusal.code,
        ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic
    )
}

/// The refusal of a batch after an attempt with an unknown outcome. That stays unknown, unless the
/// target cannot have the batch: a queue recognises a stored one before it looks at its limits.
pub(crate) fn after_unknown(refusal: Refusal) -> Refusal {
    match matches!(refusal.code, ErrorCode::QueueFull | ErrorCode::Paused) || is_missing(&refusal) {
        true => refusal,
        false => refusal.unknown(),
    }
}

#[cfg(test)]
mod tests {
    use millrace_node::Pipeline;

    use super::*;

    #[test]
    fn no_wait_goes_beyond_the_deadline() {
        let seconds = Duration::from_secs;
        let eight = RetryPolicy::up_to(seconds(8));
        for (policy, left, waits) in [
            (RetryPolicy::ELECTION, None, LEADER_WAIT),
            (RetryPolicy::ELECTION, Some(seconds(60)), LEADER_WAIT),
            (RetryPolicy::ELECTION, Some(seconds(1)), seconds(1) / 2),
            (eight, None, seconds(8)),
            (eight, Some(seconds(60)), seconds(8)),
            (eight, Some(seconds(5)), seconds(9) / 2),
            (RetryPolicy::UNTIL_DEADLINE, Some(seconds(60)), seconds(54)),
        ] {
            assert_eq!(policy.limit(left), waits, "{policy:?} {left:?}");
        }
    }

    #[test]
    fn a_call_that_may_have_been_applied_is_repeated_only_on_request() {
        let missed = Refusal::new(ErrorCode::NotLeader, "no leader");
        let (once, lost) = (RetryPolicy::UNTIL_DEADLINE, missed.clone().unknown());
        assert!(once.covers(&missed) && !once.covers(&lost));
        assert!(once.at_least_once().covers(&lost));
        assert!(!once.at_least_once().at_most_once().covers(&lost));
        let full = Refusal::new(ErrorCode::QueueFull, "full");
        assert!(!once.at_least_once().covers(&full));
    }

    /// Otherwise a later batch could be stored before one that is repeated.
    #[test]
    fn the_broker_repeats_the_refusals_at_which_a_leader_holds_later_batches_back() {
        for code in ErrorCode::ALL {
            let plain = Refusal::new(code, "refused");
            let timed = plain.clone().retry_after_millis(1);
            for refusal in [plain.clone().unknown(), timed, plain] {
                let is_repeated = match code {
                    // Rights are decided before a batch is sent.
                    ErrorCode::AuthorizationUnavailable => true,
                    // The leader would not recognise the batch any more.
                    ErrorCode::RetryTooLate => false,
                    _ => Pipeline::is_broken_by(&refusal),
                };
                let covers = RetryPolicy::PATIENT.covers(&refusal);
                assert_eq!(covers, is_repeated, "{refusal:?}");
            }
        }
    }
}
