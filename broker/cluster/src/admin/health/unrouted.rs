//! Decides which messages without a route are lost, below the feature level of the balance. No
//! policy for exchanges can be stored there, and many exchanges get subjects that no binding is
//! meant to match. So with patterns only a change is a sign of a fault. Pure.

use std::collections::BTreeMap;

use millrace_engine::catalogue::Topology;
use millrace_engine::exchange::ExchangeType;
use millrace_node::{Counted, EventCounts, has_lasting_bindings};
use millrace_types::{Address, Wall};

use super::observation::SampleTime;
use super::queues::Lifetime;

/// Upper bound of the bindings of an exchange that are looked at.
const BINDINGS_MAX: usize = 64;
/// Upper bound of the alternate exchanges that are followed.
const ALTERNATES_MAX: usize = 8;
/// So many samples are more than an accident.
const SAMPLES_MIN: u64 = 3;

/// The exchanges that have had lasting bindings within the last hour.
#[derive(Debug, Default)]
pub(super) struct RouteHistories(BTreeMap<(Address, u64), RouteHistory>);

/// What the bindings of an exchange say about a message that matches none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Routing {
    /// Its subscribers come and go.
    Broadcast,
    /// It has no subscriber, which is a fault only if it has lately had lasting ones.
    Unbound,
    /// Lasting queues select messages by patterns.
    Patterns,
    /// The key names a lasting queue.
    Direct,
}

/// How the bindings of one exchange have matched on this node.
#[derive(Clone, Copy, Debug, Default)]
struct RouteHistory {
    /// Samples with messages since the last one with an unroutable message.
    clean: u64,
    matched: Option<Wall>,
    /// When unroutable messages were last taken to be normal.
    tolerated: Option<Wall>,
    change: Option<RouteChange>,
    /// Its routing when it last had subscribers.
    bound: Option<(Routing, Wall)>,
}

/// Unroutable messages at an exchange that had none.
#[derive(Clone, Copy, Debug)]
struct RouteChange {
    since: Wall,
    clean_before: u64,
    samples: u64,
    /// Messages that do not count as lost yet.
    doubtful: u64,
}

impl RouteHistories {
    /// Takes in a sample of an exchange, and returns the number of messages that it shows as lost.
    pub(super) fn lost(
        &mut self,
        exchange: &Address,
        counts: &EventCounts,
        topology: &Topology,
        time: &SampleTime,
    ) -> u64 {
        let Some(born) = topology.born(exchange) else {
            return 0;
        };
        let history = self.0.entry((exchange.clone(), born)).or_default();
        counts[Counted::DueUnroutable] + history.add(Routing::of(exchange, topology), counts, time)
    }

    pub(super) fn forget_old(&mut self, time: &SampleTime) {
        let (timing, now) = (time.timing, time.now);
        (self.0).retain(|_, it| timing.is_within(timing.missed, it.bound.map(|it| it.1), now));
    }
}

impl Routing {
    /// The last alternate exchange decides. If one is missing, each message that needs it is lost.
    fn of(address: &Address, topology: &Topology) -> Self {
        let mut last = address;
        for _ in 0..ALTERNATES_MAX {
            match topology.exchange(last).and_then(|it| it.alternate.as_ref()) {
                None => return Self::of_bindings(last, topology),
                Some(next) if topology.exchange(next).is_some() => last = next,
                Some(_) => break,
            }
        }
        Self::Direct
    }

    fn of_bindings(address: &Address, topology: &Topology) -> Self {
        let bindings = || topology.exchange_bindings().of(address).take(BINDINGS_MAX);
        let lasts = |it: &Address| {
            let rules = topology.rules(it);
            rules.is_none_or(|it| Lifetime::of(it) <= Lifetime::Expiring)
        };
        let all_last = bindings().all(|it| lasts(&it.destination))
            && topology.listeners(address).next().is_none();
        let kind = topology.exchange(address).map(|it| it.kind);
        let is_direct = matches!(
            kind,
            Some(ExchangeType::Direct | ExchangeType::ConsistentHash)
        );
        if is_direct && has_lasting_bindings(topology, address) {
            Self::Direct
        } else if !all_last || kind == Some(ExchangeType::Fanout) {
            Self::Broadcast
        } else if bindings().next().is_none() {
            Self::Unbound
        } else if is_direct {
            Self::Direct
        } else {
            Self::Patterns
        }
    }
}

impl RouteHistory {
    fn add(&mut self, routing: Routing, counts: &EventCounts, time: &SampleTime) -> u64 {
        let unroutable = counts[Counted::Unroutable];
        let dropped = unroutable.saturating_sub(counts[Counted::Refused]);
        if routing != Routing::Unbound {
            self.bound = Some((routing, time.now));
        }
        match self.bound.map_or(Routing::Unbound, |it| it.0) {
            Routing::Broadcast | Routing::Unbound => {
                *self = Self::default();
                0
            }
            Routing::Direct => dropped,
            Routing::Patterns => {
                if counts[Counted::Published] > unroutable {
                    self.add_match(time);
                }
                match dropped {
                    0 => 0,
                    _ => self.add_dropped(dropped, time),
                }
            }
        }
    }

    fn add_match(&mut self, time: &SampleTime) {
        let (now, timing, clean) = (time.now, time.timing, self.clean);
        (self.matched, self.clean) = (Some(now), clean + 1);
        let over = self.change.take_if(|it| {
            timing.has_passed(timing.growth, it.since, now)
                || (it.doubtful == 0 && clean >= SAMPLES_MIN)
        });
        if over.is_some_and(|it| it.doubtful > 0) {
            self.tolerated = Some(now);
        }
    }

    fn add_dropped(&mut self, messages: u64, time: &SampleTime) -> u64 {
        let (now, timing, clean) = (time.now, time.timing, std::mem::take(&mut self.clean));
        let is_usual = clean < SAMPLES_MIN || timing.is_within(timing.missed, self.tolerated, now);
        if is_usual && self.change.is_none() {
            self.tolerated = Some(now);
            return 0;
        }
        let change = self.change.get_or_insert(RouteChange {
            since: now,
            clean_before: clean,
            samples: 0,
            doubtful: 0,
        });
        change.samples += 1;
        change.doubtful += messages;
        // While other messages still match, it takes a longer past to call this a change.
        let is_clear = change.clean_before * timing.every >= timing.growth
            || !timing.is_within(timing.patience, self.matched, now);
        match is_clear && change.samples >= SAMPLES_MIN {
            true => std::mem::take(&mut change.doubtful),
            false => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::timing::Timing;
    use super::*;

    /// The second and the number of the first losses. Each sample has ten messages, of which the
    /// function tells the routing and how many have no route.
    fn first_loss(sample: impl Fn(u64) -> (Routing, u64)) -> Option<(u64, u64)> {
        let mut history = RouteHistory::default();
        (0..3_600).step_by(5).find_map(|second| {
            let (routing, unroutable) = sample(second);
            let mut counts = EventCounts::default();
            (counts[Counted::Published], counts[Counted::Unroutable]) = (10, unroutable);
            let time = SampleTime {
                timing: Timing::default(),
                now: Wall::from_millis(second * 1_000),
                step_ms: 5_000,
                window_ms: 10_000,
                first: Wall::from_millis(0),
            };
            Some((second, history.add(routing, &counts, &time))).filter(|it| it.1 > 0)
        })
    }

    #[test]
    fn an_exchange_loses_messages_when_its_bindings_go_or_stop_matching() {
        use Routing::{Broadcast, Direct, Patterns, Unbound};
        for (before, after, expected) in [
            ((Direct, 0), (Unbound, 10), Some((600, 10))),
            ((Direct, 0), (Direct, 1), Some((600, 1))),
            ((Patterns, 0), (Unbound, 10), Some((610, 30))),
            ((Patterns, 0), (Patterns, 3), Some((610, 9))),
            ((Patterns, 3), (Patterns, 9), None),
            ((Broadcast, 0), (Unbound, 10), None),
            ((Unbound, 10), (Unbound, 10), None),
        ] {
            let found = first_loss(|second| if second < 600 { before } else { after });
            assert_eq!(found, expected, "{before:?} {after:?}");
        }
    }

    #[test]
    fn events_that_nobody_wants_are_calm_between_bursts_of_wanted_ones() {
        let unwanted = |second: u64| if second % 60 < 15 { 0 } else { 10 };
        assert_eq!(first_loss(|it| (Routing::Patterns, unwanted(it))), None);
    }
}
