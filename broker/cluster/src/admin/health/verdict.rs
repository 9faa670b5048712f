//! Decides which verdicts fit an object now, from its figures and its course. Pure. How long a
//! cause has to hold is decided in `hold`, and its sentences are in `evidence`.

use millrace_engine::spec::Paused;
use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use millrace_types::{Offset, Wall};

use super::course::{BacklogGrowth, Course};
use super::groups::StillPartition;
use super::observation::{BindingBlockage, ObjectRole, Observation, SampleTime};
use super::timing::HOUR_MS;

/// The verdicts that have a cause. Of several, the first one is shown.
pub(super) const CAUSES: [Kind; 11] = [
    Kind::Missed,
    Kind::Dropping,
    Kind::Paused,
    Kind::Full,
    Kind::BindingStalled,
    Kind::NobodyConsumes,
    Kind::WaitsForTransaction,
    Kind::ConsumersStuck,
    Kind::Failing,
    Kind::FallsBehind,
    Kind::Rebalancing,
];
/// Fewer failed deliveries say nothing about most of them.
const FAILURES_MIN: u64 = 5;
/// A message that has returned so often makes no progress. This is the default of `maxDeliveries`.
const RETURNS_MIN: u32 = 20;
/// A consumer that holds more messages is taken to buffer some, rather than to work on all.
const AT_WORK_MAX: u64 = 32;
/// Rebalances within a minute, and within five, that are more than the start of some members.
const REBALANCES_MIN: [usize; 2] = [3, 8];

/// Everything that a verdict depends on.
#[derive(Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) seen: &'a Observation,
    pub(super) course: &'a Course,
    pub(super) rates: Option<v1::Rates>,
    pub(super) time: &'a SampleTime,
}

impl Situation<'_> {
    /// True if the cause of a verdict holds now, and the object can have this verdict.
    pub(super) fn fits(&self, kind: Kind) -> bool {
        let (seen, course) = (self.seen, self.course);
        if seen.is_disabled(kind) || (seen.is_standby && kind != Kind::Paused) {
            return false;
        }
        let blockage = course.blockage.as_ref().map(|(blockage, _)| blockage);
        let is_open = !seen.is_frozen && !seen.paused.stops_publishing();
        let delivers = !seen.is_frozen && !seen.is_delivery_stopped() && !seen.is_lag_unknown;
        match kind {
            Kind::Missed => course.missed.is_some() && !course.is_leftover(seen),
            Kind::Dropping => course.losses.last().is_some(),
            Kind::Paused => seen.is_frozen || seen.is_on_hold || seen.paused != Paused::Nothing,
            Kind::Full => is_open && (self.is_at_limit() || self.shortage().is_some()),
            Kind::BindingStalled => blockage.is_some_and(|it| *it != BindingBlockage::Waits),
            Kind::NobodyConsumes => delivers && (self.lacks_consumers() || self.is_unmatched()),
            Kind::WaitsForTransaction => self.waits_for_transaction(),
            Kind::ConsumersStuck => delivers && (self.is_stuck() || self.has_stuck_part()),
            Kind::Failing => seen.parked > 0 || self.fails_mostly() || self.returning().is_some(),
            Kind::FallsBehind => {
                delivers && (self.is_too_old() || self.is_too_long() || self.growth().is_some())
            }
            Kind::Rebalancing => self.keeps_rebalancing(),
            Kind::Unspecified | Kind::NoLeader | Kind::KeepsUp | Kind::Idle => false,
        }
    }

    /// The verdict of an object without a cause.
    pub(super) fn calm(&self) -> Kind {
        let (seen, recent) = (self.seen, self.time.timing.recent);
        let is_working = seen.waiting() + seen.in_flight > 0 && self.has_consumers();
        if seen.is_lag_unknown || self.may_be_stuck() {
            Kind::Unspecified
        } else if is_working || self.is_within(recent, self.course.moved) {
            Kind::KeepsUp
        } else {
            Kind::Idle
        }
    }

    /// True for a group without any commit, which has either skipped old messages or hangs at them.
    pub(super) const fn may_be_stuck(&self) -> bool {
        let seen = self.seen;
        seen.partitions == 0 && seen.doubtful > 0 && !seen.is_disabled(Kind::ConsumersStuck)
    }

    /// The partition in which a group has not moved for too long, whatever it does in the others.
    pub(super) fn stuck_partition(&self) -> Option<&StillPartition> {
        let still = self.seen.still.as_ref();
        still.filter(|it| !self.is_within(self.long_patience_ms(), Some(it.since)))
    }

    fn has_stuck_part(&self) -> bool {
        self.stuck_partition().is_some() || !self.course.holders.stuck.is_empty()
    }

    /// Transactions of a usual length, such as those between Flink's checkpoints, are no cause. And
    /// the warning must not hide consumers that are stuck for another reason.
    fn waits_for_transaction(&self) -> bool {
        let (seen, usual) = (self.seen, &self.course.transactions);
        let since = seen.transaction.as_ref().map(|it| it.since);
        let is_the_cause = match seen.role {
            ObjectRole::Group => self.has_consumers(),
            _ => !self.is_stuck(),
        };
        seen.behind_transactions > 0
            && is_the_cause
            && !self.has_stuck_part()
            && !self.is_within(usual.allowance_ms(self.time.now), since)
    }

    /// A message that keeps returning although no limit of deliveries will end that, and how often.
    pub(super) fn returning(&self) -> Option<(Offset, u32)> {
        self.seen.most_returned.filter(|it| it.1 >= RETURNS_MIN)
    }

    /// True if a consumer is connected, or a client has just polled, settled or committed.
    pub(super) fn has_consumers(&self) -> bool {
        let heard = self.course.polled.max(self.course.settled);
        self.seen.consumers > 0 || self.is_within(self.time.timing.quiet, heard)
    }

    /// True if only other queues bring it messages. These wait for a person, not for a consumer.
    pub(super) fn keeps_dead_letters(&self) -> bool {
        self.seen.role == ObjectRole::DeadLetters && !self.course.is_fed
    }

    /// True for a retry or delay queue: its messages wait for their time, not for a consumer.
    pub(super) const fn is_delay(&self) -> bool {
        self.seen.forwards_expired && self.seen.consumers == 0 && self.course.settled.is_none()
    }

    /// True if its clients come and go, and have not stayed away for longer than usual.
    pub(super) fn expects_visit(&self) -> bool {
        let (course, visiting) = (self.course, &self.course.visiting);
        let exit = course
            .exit
            .as_ref()
            .filter(|it| Some(it.at) > course.polled);
        let has_crashed = exit.is_some_and(|it| it.is_lost) && visiting.usual_ms().is_none();
        visiting.is_pausing(self.time) && !has_crashed && !visiting.is_steady(self.time.timing)
    }

    /// True while the first consumer or poller of a new queue may still be on its way. With the
    /// hold, this is the time for which any client may be silent.
    fn expects_first_visit(&self) -> bool {
        let (course, timing) = (self.course, self.time.timing);
        course.exit.is_none()
            && course.polled.or(course.settled).is_none()
            && self.is_within(timing.patience - timing.hold, course.begun)
    }

    /// The time for which a backlog may grow, or lie in a buffer, before the hold begins.
    fn long_patience_ms(&self) -> u64 {
        let (timing, course) = (self.time.timing, self.course);
        let patience = course
            .settling
            .patience_ms(timing)
            .max(course.visiting.patience_ms(timing));
        patience.max(timing.growth - timing.hold)
    }

    /// The dead letters of other queues that it holds, unless it passes them on or works on them.
    pub(super) fn kept_dead_letters(&self) -> u64 {
        let seen = self.seen;
        let is_passage = seen.forwards_expired || self.course.has_buried || seen.consumers > 0;
        match self.keeps_dead_letters() && !is_passage {
            true => seen.held(),
            false => 0,
        }
    }

    /// The dead letters of the last hour in its own dead-letter queue. If that is empty, those of
    /// other queues that wait here for a person.
    pub(super) fn recent_dead_letters(&self) -> u64 {
        let seen = self.seen;
        if seen.is_standby {
            return 0;
        }
        let is_passage =
            seen.expires || seen.forwards_expired || self.course.has_buried || self.has_consumers();
        if seen.dead_letters > 0 || !self.keeps_dead_letters() || is_passage {
            return seen.recent_dead_letters;
        }
        if self.is_within(HOUR_MS, seen.oldest) {
            return seen.waiting();
        }
        let arrived = self.course.arrivals.iter().map(|(_, count)| count);
        seen.waiting().min(arrived.sum())
    }

    /// True if there have been consumers and messages for `span`, and no settlement.
    pub(super) fn is_silent_for(&self, span: u64) -> bool {
        let (timing, since) = (self.time.timing, self.course.stalled_since);
        since.is_some_and(|since| timing.has_passed(span, since, self.time.now))
    }

    /// True if confirmed copies have just found no room. Their outbox keeps trying.
    pub(super) fn defers_copies(&self) -> bool {
        self.seen.held() > 0 && self.is_within(self.time.timing.quiet, self.course.deferred)
    }

    pub(super) fn is_at_limit(&self) -> bool {
        self.seen.lacks_room
            || self.defers_copies()
            || matches!(self.course.blockage, Some((BindingBlockage::Waits, _)))
            || (self.seen.held() > 0 && self.is_within(self.time.timing.quiet, self.course.refused))
    }

    /// A full quota or disk is shown at the queues whose messages take the room.
    pub(super) fn shortage(&self) -> Option<&str> {
        let shortage = self.seen.shortage.as_deref();
        shortage.filter(|_| self.seen.held() + self.seen.dead_letters > 0)
    }

    pub(super) fn fails_mostly(&self) -> bool {
        (self.course.failures).is_some_and(|streak| streak.failed >= FAILURES_MIN)
    }

    /// For how long the oldest message has been waiting.
    pub(super) fn age_ms(&self) -> Option<u64> {
        let oldest = self.seen.oldest.filter(|_| self.seen.waiting() > 0)?;
        let since = match self.seen.role {
            // The time of a message in a partition is only estimated.
            ObjectRole::Group => oldest.max(self.course.emptied.unwrap_or_default()),
            _ => oldest,
        };
        Some(self.time.now.millis_since(since))
    }

    pub(super) fn is_too_old(&self) -> bool {
        let limit = self.seen.alerts.oldest_ms;
        limit > 0 && self.age_ms().is_some_and(|age| age > limit)
    }

    pub(super) const fn is_too_long(&self) -> bool {
        self.seen.alerts.backlog > 0 && self.seen.waiting() > self.seen.alerts.backlog
    }

    /// The growth of the backlog, if it has lasted so long that holding it makes five minutes.
    pub(super) fn growth(&self) -> Option<BacklogGrowth> {
        let (timing, alerts) = (self.time.timing, self.seen.alerts);
        let counts = alerts.oldest_ms == 0
            && alerts.backlog == 0
            && (self.has_consumers() || self.expects_visit());
        let growth = self.course.growth.filter(|_| counts)?;
        let span = self.long_patience_ms();
        (timing.has_passed(span, growth.since, self.time.now)).then_some(growth)
    }

    /// True if old messages wait although all consumers have room: their selectors leave them out.
    pub(super) fn is_unmatched(&self) -> bool {
        let (seen, quiet) = (self.seen, self.time.timing.quiet);
        seen.waits_for_matches
            && seen.ready > 0
            && !self.is_within(quiet, seen.oldest.max(self.course.polled))
            && !self.keeps_dead_letters()
    }

    /// Messages in flight count if they can only be those of a consumer that is gone.
    fn lacks_consumers(&self) -> bool {
        let is_left_behind = self.course.exit.is_some() && self.course.polled.is_none();
        let has_messages = self.seen.ready > 0 || (is_left_behind && self.seen.in_flight > 0);
        // The settlements of a consumer that has left since are no sign of another one.
        let left = self.course.exit.as_ref().map(|exit| exit.at);
        let left = left.map(|at| at.plus_millis(self.time.step_ms));
        let heard = self.course.settled.filter(|at| Some(*at) > left);
        let is_heard = self.is_within(self.time.timing.quiet, heard.max(self.course.polled));
        let needs_none =
            self.keeps_dead_letters() || self.is_delay() || self.course.is_leftover(self.seen);
        has_messages
            && self.seen.consumers == 0
            && !is_heard
            && !needs_none
            && !self.expects_visit()
            && !self.expects_first_visit()
    }

    /// Long work is no cause as long as no message waits behind it, and no lease lapses. Messages
    /// also wait in the buffer of a consumer. These count later, since a client may hold them on
    /// purpose, as Celery does with tasks that are not due.
    pub(super) fn is_stuck(&self) -> bool {
        let (seen, timing) = (self.seen, self.time.timing);
        // Messages may wait behind one with their key that is parked or delayed.
        let could_move = (seen.in_flight > 0 || seen.delayed == 0) && !seen.waits_for_matches;
        let is_held_up = self.course.lapsed > 0 || (seen.waiting() > 0 && could_move);
        let buffers =
            seen.consumers > 0 && seen.in_flight > AT_WORK_MAX * u64::from(seen.consumers);
        let patience = match self.course.lapsed {
            0 => self.course.settling.patience_ms(timing),
            _ => timing.quiet,
        };
        (is_held_up && self.is_silent_for(patience))
            || (buffers && self.is_silent_for(self.long_patience_ms()))
    }

    fn keeps_rebalancing(&self) -> bool {
        let (timing, all) = (self.time.timing, &self.course.rebalances);
        let is_recent = |at: &&Wall| self.is_within(timing.recent, Some(**at));
        let (recent, last) = (all.iter().filter(is_recent).count(), all.last().copied());
        (recent >= REBALANCES_MIN[0] && self.is_within(timing.quiet, last))
            || (all.len() >= REBALANCES_MIN[1] && recent > 0 && self.is_within(timing.hold, last))
    }

    pub(super) fn is_within(&self, span: u64, at: Option<Wall>) -> bool {
        self.time.timing.is_within(span, at, self.time.now)
    }
}
