//! The last hour of one object or namespace, by minute. Copies share the minutes that are over, so
//! a sample copies a few numbers.

use std::sync::Arc;

use millrace_proto::v1;
use millrace_types::Wall;

use super::flows::{Flows, rate};
use super::timing::HOUR_MS;
use super::{earlier, wall_now};
use crate::base::wire::timestamp;

const MINUTE_MS: u64 = 60_000;
const MINUTES_MAX: u64 = HOUR_MS / MINUTE_MS;
const EVENTS_MAX: usize = 16;
/// An object that was not sampled for this long is at rest: its rates are 0.
const REST_MS: u64 = 15_000;

/// Received, done, failed and dead in a second, then backlog and consumers.
type MinuteRow = [f32; 6];

/// The figures of an object that are not rates.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TrendLevels {
    /// `None` if it is not known.
    pub(super) backlog: Option<u64>,
    pub(super) consumers: u64,
}

/// Up to an hour of minutes and events.
#[derive(Clone, Debug)]
pub(super) struct Trend {
    /// Nothing has happened from this time up to the first of the minutes.
    known_since: Wall,
    /// The minutes just before the open one, the oldest first.
    closed: Arc<[MinuteRow]>,
    /// The time of the last sample, which lies in the open minute.
    at: Wall,
    /// The beginning of the time that `flows` covers.
    opened: Wall,
    flows: Flows,
    levels: TrendLevels,
    events: Arc<[(Wall, &'static str)]>,
}

impl Trend {
    /// The trend of an object that was idle from `known_since` until `now`.
    pub(super) fn new(known_since: Wall, now: Wall) -> Self {
        Self {
            known_since,
            closed: Arc::default(),
            at: now,
            opened: known_since.max(start_of(minute(now))),
            flows: Flows::default(),
            levels: TrendLevels {
                backlog: Some(0),
                consumers: 0,
            },
            events: Arc::default(),
        }
    }

    /// Adds a sample, with what has moved in the `step_ms` before it.
    pub(super) fn add(&mut self, now: Wall, step_ms: u64, flows: Flows, levels: TrendLevels) {
        let before = earlier(now, step_ms);
        self.advance(now, before);
        if step_ms > 0 {
            self.opened = self.opened.min(before);
            self.flows = self.flows + flows;
        }
        self.levels = levels;
    }

    pub(super) fn note(&mut self, at: Wall, event: &'static str) {
        let kept = &self.events[self.events.len().saturating_sub(EVENTS_MAX - 1)..];
        self.events = kept.iter().copied().chain([(at, event)]).collect();
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.closed) + size_of_val(&*self.events)
    }

    pub(super) fn history(&self) -> v1::History {
        self.history_at(wall_now())
    }

    pub(super) fn history_at(&self, now: Wall) -> v1::History {
        let (mut trend, upto) = (self.clone(), earlier(now, REST_MS));
        trend.advance(upto, upto);
        let last = minute(trend.at);
        let first = minute(trend.known_since).clamp(last.saturating_sub(MINUTES_MAX - 1), last);
        let length = usize::try_from(last - first + 1).unwrap_or(1);
        let newest = trend.closed.iter().rev().copied();
        let newest = [trend.row(trend.at)].into_iter().chain(newest);
        let idle = std::iter::repeat([0.0; 6]);
        let rows: Vec<MinuteRow> = newest.chain(idle).take(length).collect();
        let column = |at: usize| rows.iter().rev().map(|row| row[at]).collect();
        let events = trend.events.iter().filter(|(at, _)| minute(*at) >= first);
        let events = events.map(|(at, text)| v1::history::Event {
            at: Some(timestamp(*at)),
            text: (*text).to_owned(),
        });
        v1::History {
            start: Some(timestamp(start_of(first))),
            received: column(0),
            done: column(1),
            failed: column(2),
            dead: column(3),
            backlog: column(4),
            consumers: column(5),
            events: events.collect(),
        }
    }

    /// Closes the minutes before that of `now`. Nothing has moved from the last sample to `calm`.
    fn advance(&mut self, now: Wall, calm: Wall) {
        let (open, next) = (minute(self.at), minute(now));
        if next > open {
            let ended = self.row(calm.clamp(self.at, start_of(open + 1)));
            let resting = [0.0, 0.0, 0.0, 0.0, ended[4], ended[5]];
            let skipped = (1..(next - open).min(MINUTES_MAX)).map(|_| resting);
            let all = self.closed.iter().copied().chain([ended]).chain(skipped);
            let all: Vec<MinuteRow> = all.collect();
            let kept = usize::try_from(MINUTES_MAX - 1).unwrap_or(0);
            self.closed = all[all.len().saturating_sub(kept)..].into();
            (self.opened, self.flows) = (start_of(next), Flows::default());
        }
        self.at = self.at.max(now);
    }

    #[expect(clippy::cast_possible_truncation, reason = "a chart needs few digits")]
    fn row(&self, upto: Wall) -> MinuteRow {
        let rate = |messages| match upto.millis_since(self.opened) {
            0 if upto <= self.known_since => f32::NAN,
            within_ms => rate(messages, within_ms) as f32,
        };
        let flows = self.flows;
        [
            rate(flows.received),
            rate(flows.done),
            rate(flows.failed),
            rate(flows.dead),
            (self.levels.backlog).map_or(f32::NAN, |backlog| backlog as f32),
            self.levels.consumers as f32,
        ]
    }
}

const fn minute(time: Wall) -> u64 {
    time.as_millis() / MINUTE_MS
}

const fn start_of(minute: u64) -> Wall {
    Wall::from_millis(minute * MINUTE_MS)
}
