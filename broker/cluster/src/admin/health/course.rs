//! What the samples of one object add up to: when things happened last, and for how long they have
//! gone on. Verdicts need it besides the figures of the present.

use millrace_node::{ConsumerExit, Counted, LEFTOVERS_MAX};
use millrace_proto::v1::verdict::Kind;
use millrace_types::Wall;

use super::flows::Flows;
use super::holders::Holders;
use super::losses::RecentLosses;
use super::observation::{BindingBlockage, ObjectRole, Observation, SampleTime};
use super::queues::Lifetime;
use super::rhythm::{EndedWaits, Rhythm};
use super::timing::HOUR_MS;

/// The arrivals of so long a time share an entry.
const ARRIVALS_MS: u64 = 300_000;

/// The recent past of one object, as far as this leader has seen it.
#[derive(Clone, Debug, Default)]
pub(super) struct Course {
    /// When a message has last moved.
    pub(super) moved: Option<Wall>,
    /// When a consumer has last settled a message, or a cursor has moved.
    pub(super) settled: Option<Wall>,
    pub(super) polled: Option<Wall>,
    pub(super) refused: Option<Wall>,
    /// When a confirmed copy has last found no room.
    pub(super) deferred: Option<Wall>,
    pub(super) exit: Option<Box<ConsumerExit>>,
    /// True once clients or bindings have brought messages, as opposed to other queues.
    pub(super) is_fed: bool,
    /// True once a message has left it as a dead letter.
    pub(super) has_buried: bool,
    /// The dead letters that other queues have sent within the last hour, the oldest first.
    pub(super) arrivals: Vec<(Wall, u64)>,
    /// Since when there have been consumers and messages, and no settlement.
    pub(super) stalled_since: Option<Wall>,
    /// Leases that have lapsed in that time.
    pub(super) lapsed: u64,
    /// Of settlements and commits, while there are consumers and messages.
    pub(super) settling: Rhythm,
    /// Of polls, and of consumers that come and go.
    pub(super) visiting: Rhythm,
    pub(super) holders: Holders,
    /// When an empty queue that had never had a consumer got its first messages.
    pub(super) begun: Option<Wall>,
    /// Since when the same transaction has held it up.
    held_since: Option<Wall>,
    pub(super) transactions: EndedWaits,
    /// Messages that have come since a consumer or poller was last there.
    unattended: u64,
    /// Without those that are intended.
    pub(super) losses: RecentLosses,
    pub(super) failures: Option<FailureStreak>,
    /// Messages that were missed with less than an hour between them, and the time of the last.
    pub(super) missed: Option<(u64, Wall)>,
    /// When no message was last seen waiting.
    pub(super) emptied: Option<Wall>,
    pub(super) growth: Option<BacklogGrowth>,
    /// The last reason for which a binding was seen blocked, unless it has moved since.
    pub(super) blockage: Option<(BindingBlockage, Wall)>,
    generation: Option<u32>,
    /// The samples of the last five minutes that have found a new generation.
    pub(super) rebalances: Vec<Wall>,
}

/// The time since the last sample in which most deliveries have succeeded.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailureStreak {
    pub(super) since: Wall,
    pub(super) last: Wall,
    pub(super) failed: u64,
    pub(super) accepted: u64,
}

/// A backlog that has always been larger than it was 30 to 60 seconds before.
#[derive(Clone, Copy, Debug)]
pub(super) struct BacklogGrowth {
    pub(super) since: Wall,
    pub(super) from: u64,
    /// The backlog that the present one is compared with.
    floor: u64,
    /// The next floor, and its time.
    next: (u64, Wall),
}

impl Course {
    pub(super) fn add(&mut self, seen: &Observation, time: &SampleTime) {
        let (now, timing, counts) = (time.now, time.timing, &seen.counts);
        let flows = Flows::of(counts);
        let when = |has_happened: bool| has_happened.then_some(now);
        let failed = counts.sum(&[Counted::Retried, Counted::Rejected]);
        let settled = flows.done + failed + seen.first_commits;
        self.moved = when(flows != Flows::default()).or(self.moved);
        self.settled = when(settled > 0).or(self.settled);
        self.add_visit(seen, flows, time);
        self.polled = self.polled.max(seen.audience.last_poll);
        self.refused = when(counts[Counted::Refused] > 0).or(self.refused);
        self.deferred = when(counts[Counted::Deferred] > 0).or(self.deferred);
        self.emptied = when(seen.waiting() == 0 && !seen.is_lag_unknown).or(self.emptied);
        self.is_fed |= counts.sum(&[Counted::Published, Counted::Copied]) > 0;
        if let Some(exit) = &seen.audience.exit {
            self.exit = Some(Box::new(exit.clone()));
        }
        let is_at_work = seen.consumers > 0 || timing.is_within(timing.quiet, self.polled, now);
        let has_work = seen.waiting() + seen.in_flight > 0 || (self.lapsed > 0 && seen.held() > 0);
        match settled {
            1.. => self.settling.add_sign(time),
            0 if is_at_work && has_work && !seen.is_delivery_stopped() => {
                self.settling.add_silence(time)
            }
            0 => self.settling.add_rest(),
        }
        if !is_at_work || !has_work || seen.is_delivery_stopped() {
            (self.stalled_since, self.lapsed) = (None, 0);
        } else if settled > 0 {
            (self.stalled_since, self.lapsed) = (Some(now), 0);
        } else {
            self.stalled_since.get_or_insert(now);
            self.lapsed += counts[Counted::Lapsed];
        }
        (self.missed).take_if(|(_, last)| timing.has_passed(timing.missed, *last, now));
        let missed = counts[Counted::Missed];
        if missed > 0 || seen.losing > 0 {
            let before = self.missed.map_or(0, |(before, _)| before);
            self.missed = Some((before.saturating_add(missed), now));
        }
        self.add_losses(seen, time);
        self.has_buried |= flows.dead > 0;
        self.add_arrivals(seen, time);
        self.add_failures(seen, flows, time);
        self.add_backlog(seen.waiting(), time);
        self.add_blockage(seen, time);
        (self.holders).add(&seen.audience.sessions, self.settled, time);
        let held_since = seen.transaction.as_ref().map(|it| it.since);
        let before = std::mem::replace(&mut self.held_since, held_since);
        if let Some(since) = before.filter(|_| before != held_since) {
            self.transactions.add(since, time);
        }
        if seen.role == ObjectRole::Group {
            let before = self.generation.replace(seen.generation);
            (self.rebalances).retain(|at| !timing.has_passed(timing.growth, *at, now));
            (self.rebalances).extend(when(before.is_some_and(|it| it != seen.generation)));
        }
    }

    /// True if the one client that it was made for has gone. Limits of its own say that it matters.
    pub(super) fn is_leftover(&self, seen: &Observation) -> bool {
        let is_left = seen.consumers == 0 && seen.audience.pollers == 0;
        let is_wanted = seen.alerts.oldest_ms > 0 || seen.alerts.backlog > 0;
        match seen.lifetime {
            _ if !is_left || is_wanted => false,
            Lifetime::Lasting => false,
            Lifetime::Expiring | Lifetime::Attached => {
                self.unattended.max(seen.held()) <= LEFTOVERS_MAX
            }
            Lifetime::Disposable => true,
        }
    }

    /// A queue that was made for one client is a broadcast without listeners once that has gone.
    fn add_losses(&mut self, seen: &Observation, time: &SampleTime) {
        let is_unheard = seen.lifetime == Lifetime::Disposable && self.is_leftover(seen);
        self.losses = match is_unheard || seen.is_standby || seen.is_disabled(Kind::Dropping) {
            true => RecentLosses::default(),
            false => seen.losses.clone(),
        };
        if time.step_ms == 0 {
            self.missed = seen.losses.missed().max(self.missed);
        }
    }

    fn add_visit(&mut self, seen: &Observation, flows: Flows, time: &SampleTime) {
        let has_come = seen.audience.last_poll > self.polled || seen.audience.exit.is_some();
        if has_come || seen.consumers > 0 || flows.done > 0 {
            self.visiting.add_sign(time);
            self.unattended = 0;
            return;
        }
        self.unattended = self.unattended.saturating_add(flows.received);
        if seen.was_consumed || self.polled.or(self.settled).is_some() {
            self.visiting.add_silence(time);
        } else if seen.role == ObjectRole::Queue && (1..=flows.received).contains(&seen.held()) {
            self.begun.get_or_insert(time.now);
        }
    }

    fn add_arrivals(&mut self, seen: &Observation, time: &SampleTime) {
        let (now, timing, count) = (time.now, time.timing, seen.counts[Counted::Arrived]);
        (self.arrivals).retain(|(at, _)| !timing.has_passed(HOUR_MS, *at, now));
        if count == 0 || seen.role != ObjectRole::DeadLetters {
            return;
        }
        match self.arrivals.last_mut() {
            Some((at, sum)) if !timing.has_passed(ARRIVALS_MS, *at, now) => *sum += count,
            _ => self.arrivals.push((now, count)),
        }
    }

    /// A streak goes on while its messages wait for their next attempt, however long that is.
    fn add_failures(&mut self, seen: &Observation, flows: Flows, time: &SampleTime) {
        let (now, timing) = (time.now, time.timing);
        if flows.done > 0 && flows.done >= flows.failed {
            self.failures = None;
        } else if flows.failed > 0 {
            let streak = self.failures.get_or_insert(FailureStreak {
                since: super::earlier(now, time.step_ms),
                last: now,
                failed: 0,
                accepted: 0,
            });
            streak.last = now;
            streak.failed += flows.failed;
            streak.accepted += flows.done;
        } else if seen.delayed <= seen.parked {
            (self.failures).take_if(|it| timing.has_passed(timing.quiet, it.last, now));
        }
    }

    fn add_backlog(&mut self, backlog: u64, time: &SampleTime) {
        let (now, timing) = (time.now, time.timing);
        match self.growth.as_mut().filter(|it| backlog > it.floor) {
            Some(growth) if timing.has_passed(timing.hold, growth.next.1, now) => {
                (growth.floor, growth.next) = (growth.next.0, (backlog, now));
            }
            Some(_) => {}
            None => {
                self.growth = Some(BacklogGrowth {
                    since: now,
                    from: backlog,
                    floor: backlog,
                    next: (backlog, now),
                });
            }
        }
    }

    /// A pump has no reason for a moment whenever it tries again, which a sample can hit.
    fn add_blockage(&mut self, seen: &Observation, time: &SampleTime) {
        let (now, timing) = (time.now, time.timing);
        if let Some(blockage) = &seen.blockage {
            self.blockage = Some((blockage.clone(), now));
            return;
        }
        let has_moved = seen.counts[Counted::Copied] > 0 || seen.binding_lag() == 0;
        (self.blockage).take_if(|(_, at)| has_moved || timing.has_passed(timing.quiet, *at, now));
    }
}
