//! Decides which messages without a route are lost. Many exchanges get subjects that nobody has
//! asked for, so with patterns only a change is a sign of a fault. Pure.

use millrace_engine::catalogue::Topology;
use millrace_engine::exchange::ExchangeType;
use millrace_node::Counted;
use millrace_types::{Address, Wall};

use super::elsewhere::Matches;
use super::observation::{Observation, SampleTime};
use super::queues::Lifetime;

/// Upper bound of the bindings of an exchange that are looked at.
const BINDINGS_MAX: usize = 64;
/// Upper bound of the alternate exchanges that are followed.
const ALTERNATES_MAX: usize = 8;
/// So many samples are more than an accident.
const SAMPLES_MIN: u64 = 3;

/// What the bindings of an exchange say about a message that matches none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Routing {
    /// Its subscribers come and go.
    #[default]
    Broadcast,
    /// It has no subscriber, which is a fault only if it has lately had lasting ones.
    Unbound,
    /// Lasting queues select messages by patterns.
    Patterns,
    /// The key names a lasting queue.
    Direct,
}

/// How the bindings of one exchange have matched on all nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RouteHistory {
    /// Samples with messages since the last one with an unroutable message.
    clean: u64,
    matched: Option<Wall>,
    /// When unroutable messages were last taken to be normal.
    tolerated: Option<Wall>,
    change: Option<RouteChange>,
    /// Its routing when it last had lasting subscribers.
    bound: Option<(Routing, Wall)>,
}

/// Unroutable messages at an exchange that had none.
#[derive(Clone, Copy, Debug)]
struct RouteChange {
    since: Wall,
    clean_before: u64,
    samples: u64,
    /// Messages of this node that do not count as lost yet.
    doubtful: u64,
}

impl Routing {
    /// The last alternate exchange decides. If one is missing, each message that needs it is lost.
    pub(super) fn of(address: &Address, topology: &Topology) -> Self {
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
            topology
                .rules(it)
                .is_none_or(|it| Lifetime::of(it) <= Lifetime::Expiring)
        };
        let all_last = bindings().all(|it| lasts(&it.destination))
            && topology.listeners(address).next().is_none();
        let exchange = topology.exchange(address).filter(|_| all_last);
        match exchange.map(|it| it.kind) {
            // In a fanout, only selectors leave messages out.
            None | Some(ExchangeType::Fanout) => Self::Broadcast,
            Some(_) if bindings().next().is_none() => Self::Unbound,
            Some(ExchangeType::Direct | ExchangeType::ConsistentHash) => Self::Direct,
            Some(ExchangeType::Topic | ExchangeType::Headers) => Self::Patterns,
        }
    }
}

impl RouteHistory {
    /// Takes in a sample, and returns the number of messages that it shows to be lost.
    pub(super) fn add(&mut self, seen: &Observation, time: &SampleTime) -> u64 {
        let Matches { matched, unrouted } = Matches::of(&seen.counts);
        let due = seen.counts[Counted::DueUnroutable];
        if seen.routing != Routing::Unbound {
            self.bound = Some((seen.routing, time.now));
        }
        let is_recent = |at| (time.timing).is_within(time.timing.missed, Some(at), time.now);
        let bound = self.bound.filter(|it| is_recent(it.1));
        match bound.map_or(Routing::Unbound, |it| it.0) {
            Routing::Broadcast | Routing::Unbound => {
                *self = Self::default();
                0
            }
            Routing::Direct => unrouted + due,
            Routing::Patterns => {
                if matched > 0 || seen.elsewhere.matched > 0 {
                    self.add_match(time);
                }
                match unrouted > 0 || seen.elsewhere.unrouted > 0 {
                    true => due + self.add_unrouted(unrouted, time),
                    false => due,
                }
            }
        }
    }

    fn add_match(&mut self, time: &SampleTime) {
        let (now, timing, clean) = (time.now, time.timing, self.clean);
        (self.matched, self.clean) = (Some(now), clean + 1);
        let is_over = |it: &mut RouteChange| {
            timing.has_passed(timing.growth, it.since, now)
                || (it.doubtful == 0 && clean >= SAMPLES_MIN)
        };
        if self
            .change
            .take_if(is_over)
            .is_some_and(|it| it.doubtful > 0)
        {
            self.tolerated = Some(now);
        }
    }

    fn add_unrouted(&mut self, messages: u64, time: &SampleTime) -> u64 {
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
