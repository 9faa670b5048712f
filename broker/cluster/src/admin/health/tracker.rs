//! Follows one object from sample to sample, and makes the value that callers see. Pure.

use std::sync::Arc;

use millrace_node::Counted;
use millrace_proto::v1;
use millrace_proto::v1::verdict::{Kind, Severity};
use millrace_types::{Address, LogId, Wall};

use super::course::Course;
use super::flows::{Flows, rate};
use super::hold::HeldCauses;
use super::object::{WatchedName, WatchedObject};
use super::observation::{ObjectRole, Observation, SampleTime};
use super::timing::HOUR_MS;
use super::trend::{Trend, TrendLevels};
use super::verdict::Situation;
use super::words;
use crate::base::wire::timestamp;

/// One object that is not idle, or was used within the hour.
#[derive(Debug)]
pub(super) struct ObjectTracker {
    pub(super) object: Arc<WatchedObject>,
    pub(super) log: Option<LogId>,
    /// When it was last used; `None` if this leader has only found it.
    pub(super) used: Option<Wall>,
    /// True if it has something to show, even if nothing happens to it.
    pub(super) is_occupied: bool,
    /// True if the next sample can change it without an event.
    pub(super) is_restless: bool,
    /// When it becomes idle unless messages move.
    pub(super) idle_at: Option<Wall>,
    /// What has moved since the sample before, and what clients have published of it.
    step: Flows,
    published: u64,
    /// The messages of each inflow in that time.
    copied: Vec<u64>,
    /// When it was first or last seen with events.
    changed: Wall,
    course: Course,
    causes: HeldCauses,
}

impl ObjectTracker {
    /// Begins with an object that has been idle so far.
    pub(super) fn new(object: WatchedObject, log: Option<LogId>, now: Wall) -> Self {
        Self {
            object: Arc::new(object),
            log,
            used: None,
            is_occupied: false,
            is_restless: true,
            idle_at: None,
            step: Flows::default(),
            published: 0,
            copied: Vec::new(),
            changed: now,
            course: Course::default(),
            causes: HeldCauses::default(),
        }
    }

    /// What the last sample adds to the totals.
    pub(super) const fn share(&self) -> Flows {
        Flows {
            received: self.published,
            ..self.step
        }
    }

    pub(super) fn observe(&mut self, mut seen: Observation, time: &SampleTime) {
        let (now, timing) = (time.now, time.timing);
        let consumers = seen.consumers.saturating_add(seen.audience.pollers);
        let has_changed = time.step_ms > 0 && consumers != self.object.consumers;
        let has_lost = timing.is_within(timing.quiet, seen.losses.last(), now);
        let has_events = !seen.counts.is_empty() || has_lost;
        if has_events || seen.audience.exit.is_some() || has_changed {
            (self.used, self.changed) = (Some(now), now);
        }
        let (rates, published) = self.take_step(&seen, time);
        self.add_inflows(&mut seen.inflows, time);
        self.course.add(&seen, time);
        let situation = Situation {
            seen: &seen,
            course: &self.course,
            rates,
            time,
        };
        let judgement = self.causes.judge(&situation);
        let kept_dead_letters = situation.kept_dead_letters();
        let is_group = seen.role == ObjectRole::Group;
        let lag = (is_group && !seen.is_lag_unknown).then_some(seen.ready);
        let is_current = lag == Some(0) && seen.partitions > 0;
        let late_by_ms = lag.and(situation.age_ms()).or(is_current.then_some(0));
        let late_since = lag
            .and(situation.age_ms())
            .map(|it| super::earlier(now, it));
        let recent_dead_letters = match self.object.name {
            // These letters count at the queue in which they died.
            WatchedName::Address(Address::DeadLetter { .. }) => 0,
            _ => situation.recent_dead_letters(),
        };
        self.plan(&seen, judgement.kind, time);
        let before = &self.object;
        let mut object = WatchedObject {
            name: before.name.clone(),
            verdict: judgement.kind,
            rates,
            ready: if is_group { 0 } else { seen.ready },
            in_flight: seen.in_flight,
            delayed: seen.delayed,
            dead_letters: seen.dead_letters,
            recent_dead_letters,
            lag,
            consumers,
            is_recent: timing.is_within(HOUR_MS, self.used, now),
            losses: self.course.losses.wire(),
            drop_policy: seen.drop_policy,
            oldest: seen.first_stored.or(late_since),
            kept_dead_letters,
            evidence: judgement.evidence,
            since: judgement.since,
            published,
            counts: before.counts,
            counted_since: before.counted_since,
            trend: before.trend.clone(),
            late_by_ms,
            inflows: seen.inflows,
            further_sources: seen.further_sources,
            kinds: seen.audience.kinds,
            departure: self.departure(),
        };
        object.counts += &seen.counts;
        self.add_to_trend(&mut object, seen.role, time);
        self.object = Arc::new(object);
    }

    /// Decides when a sample has to look at the object again, if it has no events until then.
    fn plan(&mut self, seen: &Observation, verdict: Kind, time: &SampleTime) {
        let (now, timing) = (time.now, time.timing);
        let is_good = verdict.severity() == Severity::Good;
        self.is_occupied = seen.is_occupied() || !is_good;
        self.is_restless = self.causes.is_changing()
            || self.step != Flows::default()
            || seen.audience.pollers > 0
            || seen.transaction.is_some()
            || self.course.settling.is_pausing(time)
            || (seen.waiting() > 0 && self.course.visiting.is_pausing(time))
            || (is_good && seen.alerts.oldest_ms > 0 && seen.waiting() > 0)
            || !timing.has_passed(timing.quiet + timing.every, self.changed, now);
        let idle_at = self.course.moved.map(|at| at.plus_millis(timing.recent));
        self.idle_at = idle_at.filter(|at| *at > now);
    }

    /// Returns the rates, and that of the messages which clients publish directly.
    fn take_step(&mut self, seen: &Observation, time: &SampleTime) -> (Option<v1::Rates>, f64) {
        // The events before the first sample have no known duration.
        if time.step_ms == 0 {
            return (None, 0.0);
        }
        let step = Flows::of(&seen.counts);
        let published = match seen.gets_routed {
            true => 0,
            false => seen.counts[Counted::Published],
        };
        let rates = (step + self.step).rates(time.window_ms);
        let direct = rate(published + self.published, time.window_ms);
        (self.step, self.published) = (step, published);
        (Some(rates), direct)
    }

    /// Turns the counts of one step into rates and running counts.
    fn add_inflows(&mut self, inflows: &mut [v1::Inflow], time: &SampleTime) {
        let steps = inflows.iter().map(|it| it.copied * time.step_ms.min(1));
        let steps = std::mem::replace(&mut self.copied, steps.collect());
        for inflow in inflows {
            let mut before = self.object.inflows.iter().zip(&steps);
            let before = before.find(|(it, _)| it.topic == inflow.topic);
            let (copied, step) = before.map_or((0, 0), |(it, step)| (it.copied, *step));
            let known = inflow.rate.filter(|_| time.step_ms > 0);
            inflow.rate = known.map(|_| rate(inflow.copied + step, time.window_ms));
            inflow.copied += copied;
        }
    }

    fn add_to_trend(&self, object: &mut WatchedObject, role: ObjectRole, time: &SampleTime) {
        let (before, now) = (&self.object, time.now);
        if object.trend.is_none() && self.used == Some(now) {
            object.trend = Some(Box::new(Trend::new(now, now)));
        }
        let Some(trend) = &mut object.trend else {
            return;
        };
        let levels = TrendLevels {
            backlog: match role {
                ObjectRole::Group => object.lag,
                _ => Some(object.ready),
            },
            consumers: object.consumers.into(),
        };
        trend.add(now, time.step_ms, self.step, levels);
        let is_group = role == ObjectRole::Group;
        let consumers = match (before.consumers, object.consumers) {
            _ if time.step_ms == 0 => None,
            (0, 1..) if is_group => Some("first member joined"),
            (1.., 0) if is_group => Some("last member left"),
            (0, 1..) => Some("first consumer came"),
            (1.., 0) => Some("last consumer left"),
            _ => None,
        };
        let verdict = match (before.verdict, object.verdict) {
            (before, now) if before == now || time.step_ms == 0 => None,
            (Kind::Paused, _) => Some("resumed"),
            (_, Kind::Unspecified | Kind::KeepsUp | Kind::Idle) => None,
            (_, kind) => Some(event_of(kind)),
        };
        for event in consumers.into_iter().chain(verdict) {
            trend.note(now, event);
        }
    }

    fn departure(&self) -> Option<Box<v1::Departure>> {
        let exit = self.course.exit.as_deref()?;
        Some(Box::new(v1::Departure {
            name: words::plain(&exit.name),
            principal: exit.client.principal.clone(),
            protocol: exit.client.protocol.clone(),
            at: Some(timestamp(exit.at)),
            lost: exit.is_lost,
        }))
    }
}

const fn event_of(kind: Kind) -> &'static str {
    match kind {
        Kind::Missed => "missed messages",
        Kind::Dropping => "drops messages",
        Kind::Paused => "paused",
        Kind::Full => "full",
        Kind::BindingStalled => "binding stalled",
        Kind::NobodyConsumes => "nobody consumes",
        Kind::ConsumersStuck => "consumers stuck",
        Kind::WaitsForTransaction => "waits for a transaction",
        Kind::Failing => "failing",
        Kind::FallsBehind => "falls behind",
        Kind::Rebalancing => "rebalancing",
        Kind::Unspecified | Kind::NoLeader | Kind::KeepsUp | Kind::Idle => kind.words(),
    }
}
