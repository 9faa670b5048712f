//! The retry policies of all calls: which refusals are temporary, and how long a call is repeated
//! after them.

use std::fmt;
use std::time::{Duration, Instant};

use millrace_host::Host;
use millrace_types::{Applied, ErrorCode, Refusal};

use super::options::{LEADER_WAIT, RETRY_AFTER_MS};

/// Pause between two attempts.
pub const RETRY_PAUSE: Duration = Duration::from_millis(RETRY_AFTER_MS);

/// What a refused call would have to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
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
    #[must_use]
    pub const fn of(refusal: &Refusal) -> Option<Self> {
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
    pause: Duration,
    repeats_unknown: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outlasts {
    Election,
    UnavailableShard,
    BusyLeader,
    AllTemporary,
    FullDisk,
    FullQueue,
}

impl RetryPolicy {
    /// Waits for a leader until the caller's deadline, or for an hour if it has none.
    pub const UNTIL_DEADLINE: Self = Self::up_to(Duration::from_secs(3_600));

    /// For clients that repeat their calls by themselves, and for calls that a node passes on to a
    /// leader. A draining leader is left to the client, which has more time.
    pub const ELECTION: Self = Self {
        outlasts: Outlasts::Election,
        ..Self::up_to(LEADER_WAIT)
    };

    /// For work that the broker repeats in place of its client, and that does no harm twice. It has
    /// a limit, so that a shard that is lost for good does not hold the node's memory.
    pub const PATIENT: Self = Self {
        outlasts: Outlasts::AllTemporary,
        limit: Duration::from_secs(300),
        limit_draining: Duration::ZERO,
        pause: RETRY_PAUSE,
        repeats_unknown: true,
    };

    /// For a commit or a change of the catalogue, which does no harm twice. It covers all refusals
    /// that say nothing about the call itself. Damage is one of them, because another replica may
    /// take over.
    pub const DECISION: Self = Self {
        outlasts: Outlasts::BusyLeader,
        limit: Duration::from_secs(10),
        ..Self::PATIENT
    };

    /// For pumps. They move confirmed messages, and have no client that could handle a full disk.
    /// Damage is not covered, so that it is reported to a person.
    pub(crate) const PUMP: Self = Self {
        outlasts: Outlasts::FullDisk,
        limit: Duration::MAX,
        ..Self::PATIENT
    };

    /// For the steps of a redrive, which also wait for capacity. The limit is longer than a broker
    /// needs to restart.
    pub const REDRIVE: Self = Self {
        outlasts: Outlasts::FullQueue,
        limit: Duration::from_secs(60),
        limit_draining: Duration::MAX,
        pause: Duration::from_millis(200),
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
            pause: RETRY_PAUSE,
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

    /// Repeats only calls that had no effect.
    #[must_use]
    pub const fn at_most_once(mut self) -> Self {
        self.repeats_unknown = false;
        self
    }

    /// The same policy with another limit.
    #[must_use]
    pub const fn within(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// The same policy with another limit for the time in which the node stops.
    #[must_use]
    pub const fn while_draining(mut self, limit: Duration) -> Self {
        self.limit_draining = limit;
        self
    }

    /// True if a call may be repeated although it may have been applied.
    #[must_use]
    pub const fn repeats_unknown(self) -> bool {
        self.repeats_unknown
    }

    /// True if a call with this refusal is repeated while there is time.
    #[must_use]
    pub fn covers(self, refusal: &Refusal) -> bool {
        let obstacle = Obstacle::of(refusal);
        match (self.outlasts, refusal.applied) {
            (_, Applied::Unknown) if !self.repeats_unknown => false,
            (Outlasts::FullQueue, _) => refusal.code.is_retryable(),
            (Outlasts::FullDisk, _) if refusal.code == ErrorCode::DiskFull => true,
            (Outlasts::AllTemporary | Outlasts::FullDisk, applied) => match applied {
                Applied::Unknown => refusal.code != ErrorCode::RetryTooLate,
                Applied::No | Applied::Yes => obstacle.is_some_and(|it| it != Obstacle::Repair),
            },
            (Outlasts::BusyLeader, _) => {
                obstacle.is_some_and(|it| !matches!(it, Obstacle::Rights | Obstacle::Rate))
            }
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

/// Tells a [`Retry`] that its node stops, which shortens its limit.
pub trait Drain: Sync {
    /// True from the beginning of the stop.
    fn is_draining(&self) -> bool;
}

/// The retries of one call. Its time begins with the first obstacle, so a wait at a leader before
/// that, such as a `Receive` without messages, does not count.
#[derive(Clone)]
pub struct Retry<'a> {
    /// A change of its limit has no effect once the time has begun.
    pub policy: RetryPolicy,
    host: &'a dyn Host,
    drain: &'a dyn Drain,
    deadline: Option<Instant>,
    /// When the time began, and how long it is.
    span: Option<(Instant, Duration)>,
}

impl<'a> Retry<'a> {
    pub(crate) const fn new(policy: RetryPolicy, host: &'a dyn Host, drain: &'a dyn Drain) -> Self {
        Self {
            policy,
            host,
            drain,
            deadline: None,
            span: None,
        }
    }

    /// Ends the retries in time for the refusal to reach a caller with this deadline.
    #[must_use]
    pub const fn before(mut self, deadline: Option<Instant>) -> Self {
        self.deadline = deadline;
        self
    }

    /// Lets the time begin now.
    #[must_use]
    pub fn started(mut self) -> Self {
        self.left();
        self
    }

    /// Repeats a step until it succeeds, or the policy ends that.
    ///
    /// # Errors
    /// The last refusal.
    pub async fn run<T, F>(mut self, step: impl Fn() -> F) -> Result<T, Refusal>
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
    pub async fn again(&mut self, refusal: &Refusal) -> bool {
        self.policy.covers(refusal) && self.pause().await
    }

    /// Waits before the next attempt. Returns false if the time is over.
    pub async fn pause(&mut self) -> bool {
        let left = self.left();
        self.host.sleep(self.policy.pause.min(left)).await;
        !left.is_zero()
    }

    /// True if the call waits for its turn, where a client that repeats its calls is refused.
    #[must_use]
    pub fn queues_for(&self, refusal: &Refusal) -> bool {
        self.policy.outlasts != Outlasts::Election
            && (Obstacle::of(refusal), refusal.applied) == (Some(Obstacle::Load), Applied::No)
    }

    /// The time that the call may still wait.
    pub fn left(&mut self) -> Duration {
        let now = self.host.now();
        let (since, mut limit) = *self.span.get_or_insert_with(|| {
            let left = self.deadline.map(|it| it.saturating_duration_since(now));
            (now, self.policy.limit(left))
        });
        if self.drain.is_draining() {
            limit = limit.min(self.policy.limit_draining);
        }
        limit.saturating_sub(now.saturating_duration_since(since))
    }
}

impl fmt::Debug for Retry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Retry")
            .field("policy", &self.policy)
            .field("span", &self.span)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn each_policy_repeats_what_its_column_says() {
        use ErrorCode as Code;
        let policies = [
            RetryPolicy::ELECTION,
            RetryPolicy::UNTIL_DEADLINE,
            RetryPolicy::DECISION,
            RetryPolicy::PATIENT,
            RetryPolicy::PUMP,
            RetryPolicy::REDRIVE,
        ];
        let plain = |code| Refusal::new(code, "refused");
        let timed = |code| plain(code).retry_after_millis(1);
        // A letter for each policy that repeats the call.
        for (refusal, expected) in [
            (plain(Code::NotLeader), "EUDAPR"),
            (timed(Code::ShardUnavailable), "-UDAPR"),
            (plain(Code::ShardUnavailable), "-UD--R"),
            (timed(Code::Draining), "--DAPR"),
            (timed(Code::Overloaded), "--DAPR"),
            (plain(Code::AuthorizationUnavailable), "---APR"),
            (timed(Code::QuotaExceeded), "---APR"),
            (plain(Code::DiskFull), "----PR"),
            (plain(Code::QuotaExceeded), "-----R"),
            (timed(Code::QueueFull), "-----R"),
            (plain(Code::Paused), "-----R"),
            (plain(Code::NoSuchQueue), "------"),
            (plain(Code::NotLeader).unknown(), "--DAPR"),
            (plain(Code::ShardUnavailable).unknown(), "--DAPR"),
            (plain(Code::Internal).unknown(), "---AP-"),
            (plain(Code::RetryTooLate).unknown(), "------"),
        ] {
            let columns = policies.iter().zip("EUDAPR".chars());
            let found = columns.map(|(it, letter)| if it.covers(&refusal) { letter } else { '-' });
            assert_eq!(found.collect::<String>(), expected, "{refusal:?}");
        }
    }
}
