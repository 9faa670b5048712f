//! What the driver of a link knows. Its tasks meet here, and the status is made of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use millrace_engine::catalogue::{SourceObject, Topology};
use millrace_engine::mirror::{MirrorFault, SourceMark};
use millrace_proto::v1::UncopiedState;
use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, ShardId, Wall};
use tokio::sync::watch;

use super::kafka::KafkaBook;
use super::state::StateBook;
use super::stuck::Stall;
use super::wire::LogSize;

const REGOVERNED: &str = "the policies here would change its settings after a promotion; delete \
                          those that the source lacks, and let the link copy the source's";

pub(super) type SharedBook = watch::Sender<LinkBook>;
/// The source's objects, each with the reason if it is not copied.
pub(super) type ObjectHalts = BTreeMap<Address, Option<Halt>>;

#[derive(Debug, Default)]
pub(super) struct LinkBook {
    /// `None` until the source has been examined.
    pub(super) objects: Option<ObjectHalts>,
    /// The logs that are copied, by their ids here.
    pub(super) logs: BTreeMap<LogId, LogCopy>,
    /// The delayed exchanges that are copied.
    pub(super) delayed: BTreeSet<Address>,
    /// The delayed exchanges that this cluster has handed to the source in a planned promotion.
    pub(super) returning: BTreeSet<Address>,
    /// The topics that the source has taken over from this cluster, each with the time.
    pub(super) returning_topics: BTreeMap<Address, Wall>,
    pub(super) cautions: Cautions,
    pub(super) state: StateBook,
    /// The source's topology revision that `objects` includes.
    pub(super) revision: Option<u64>,
    /// Why objects cannot be followed.
    pub(super) source_problem: Option<String>,
    /// Why rounds or the promotion do not get on.
    pub(super) round_problem: Option<String>,
    pub(super) contact: Option<Wall>,
    /// When the driver began.
    pub(super) started: Option<Instant>,
    /// The start of the last pass that has ended.
    pub(super) synced: Option<Instant>,
    /// The start of the last round that has ended.
    pub(super) progressed: Option<Instant>,
    /// Number of appends that have left a hole in a queue, or have passed trimmed records.
    pub(super) holes: u64,
    /// Number of times that a pass has gone on without something.
    pub(super) skips: u64,
    /// The messages in the source's outboxes that are late, by their targets.
    pub(super) waiting: BTreeMap<Address, (u64, Stall)>,
    /// How many of them this cluster has copied.
    pub(super) waiting_copied: BTreeMap<Address, u64>,
    /// True once it is known that this cluster has no such copies.
    pub(super) has_no_lanes: bool,
    /// The exchanges whose delayed messages this cluster refuses, each with the reason.
    pub(super) refused_delays: BTreeMap<Address, (Refusal, Stall)>,
    /// The numbers of delayed messages that are not copied yet, by exchange and source's shard.
    pub(super) missing_delays: BTreeMap<(Address, ShardId), u64>,
    /// The delayed exchanges, by the source's shard, that were found not to be rolled back since
    /// the source last failed to answer.
    pub(super) checked_delays: BTreeSet<(Address, ShardId)>,
    /// The highest number of a round that the driver has given, or has found in a shard.
    pub(super) last_round: u64,
    pub(super) rounds: u64,
    pub(super) rounds_at_limit: u64,
    pub(super) busy_groups: BTreeSet<String>,
    pub(super) kafka: KafkaBook,
    /// By namespace, when its compacted topics were last measured, and their size at the source
    /// less that of their copies.
    pub(super) growth: BTreeMap<String, (Instant, Option<i64>)>,
}

/// What a promotion would change or miss, although the objects are copied.
#[derive(Debug, Default)]
pub(super) struct Cautions {
    /// The queues to which this cluster's policies would give other settings.
    pub(super) regoverned: BTreeSet<Address>,
    /// The exchanges that also route to objects outside the link.
    pub(super) split: BTreeSet<Address>,
    /// On the way back from a forced promotion, what can hold messages and the source lacks.
    pub(super) only_here: BTreeSet<Address>,
    /// True if the link has lost the permission for an object that it has copied.
    pub(super) has_hidden: bool,
    /// The kinds that are not copied, as far as the declarations show them.
    pub(super) uncopied: Vec<UncopiedState>,
    /// The objects that a third cluster takes over from the source, or has, each with its id.
    pub(super) handed_over: BTreeMap<Address, String>,
    /// Why it is unknown whether what the exchanges hold is from before a restore of the source.
    pub(super) unchecked_keys: Option<Refusal>,
}

/// A log of the source, and its mirror.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogPair {
    /// For an implicit dead-letter queue, that of its queue.
    pub(super) address: Arc<Address>,
    /// The partition's number; 0 for a queue, and 1 for its dead letters.
    pub(super) index: u32,
    pub(super) there: (ShardId, LogId),
    pub(super) here: (ShardId, LogId),
}

#[derive(Debug)]
pub(super) struct LogCopy {
    pub(super) pair: LogPair,
    /// The mirror has all below this offset of the source's `life`.
    pub(super) end: Offset,
    pub(super) life: Option<u64>,
    /// True if the source was found not to be rolled back, and has not failed to answer since.
    pub(super) is_checked: bool,
    pub(super) source: LogSize,
    pub(super) lost: u64,
    /// While the source has more: when it stored the last message that has arrived.
    pub(super) reached: Option<Wall>,
    /// Why the last attempt to copy has failed.
    pub(super) problem: Option<String>,
    /// The end at which the problem arose, if only a person can solve it.
    pub(super) blocked: Option<Offset>,
    /// Set while this cluster refuses the messages for a reason that waiting does not end.
    pub(super) refused: Option<(ErrorCode, Stall)>,
    /// The first offset of the oldest transaction that is open at the source.
    pub(super) open: Option<(Offset, Stall)>,
    /// The mirror may follow the source's trims up to this offset.
    pub(super) first_allowed: Offset,
    /// The source's latest trim, until a round has applied it.
    pub(super) held_trim: Option<SourceMark>,
    /// The first offset of an earlier trim that may still be held, and when it came.
    pub(super) oldest_trim: Option<(Offset, Instant)>,
}

/// Why an object is not copied.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Halt {
    /// Set if only a new copy helps.
    pub(super) fault: Option<MirrorFault>,
    pub(super) text: String,
    /// By `LogPair::index`.
    pub(super) only_here: Vec<(u32, Range<Offset>)>,
    /// True if the source has gone back without a restore, which only logs show.
    pub(super) is_rolled_back: bool,
    /// True if sessions or last values are a reason.
    pub(super) has_keys: bool,
}

impl Cautions {
    /// Says why a planned promotion has to wait for other policies.
    pub(super) fn policy_problem(&self) -> Option<String> {
        Some(format!("{}: {REGOVERNED}", self.regoverned.first()?))
    }

    pub(super) fn of(&self, address: &Address) -> &'static str {
        match (
            self.regoverned.contains(address),
            self.split.contains(address),
        ) {
            (true, _) => REGOVERNED,
            (_, true) => "it also routes to objects outside the link, which get nothing from here",
            _ => "",
        }
    }
}

impl Halt {
    pub(super) fn because(text: String) -> Self {
        Self {
            text,
            ..Self::default()
        }
    }
}

impl LogPair {
    /// The logs that an object has on both sides.
    pub(super) fn all_of(object: &SourceObject, here: &Topology) -> Vec<Self> {
        let address = Arc::new(object.declared.address.clone());
        let both = object.logs.iter().copied().zip(here.logs(&address));
        let pair = |((there, here), index)| Self {
            address: Arc::clone(&address),
            index,
            there,
            here,
        };
        both.zip(0..).map(pair).collect()
    }

    /// The partitions that only this cluster has.
    pub(super) fn beyond(object: &SourceObject, here: &Topology) -> Vec<Self> {
        let own = Self::own(&object.declared.address, here).into_iter();
        own.skip(object.logs.len()).collect()
    }

    /// The logs of an object in this cluster, without a source.
    pub(super) fn own(address: &Address, here: &Topology) -> Vec<Self> {
        let (address, there) = (Arc::new(address.clone()), Default::default());
        let own = here.logs(&address).into_iter().zip(0..);
        own.map(|(here, index)| Self {
            address: Arc::clone(&address),
            index,
            there,
            here,
        })
        .collect()
    }
}

impl LogCopy {
    pub(super) fn is_blocked(&self) -> bool {
        self.problem.is_some() && self.blocked == Some(self.end)
    }

    /// An upper bound where the source's log has gaps.
    pub(super) fn lag(&self) -> u64 {
        self.end.until(self.source.end).min(self.source.messages)
    }
}

impl LinkBook {
    pub(super) fn pairs(&self) -> Vec<LogPair> {
        self.logs.values().map(|it| it.pair.clone()).collect()
    }

    pub(super) fn unchecked(&self) -> Vec<LogPair> {
        let logs = self.logs.values().filter(|it| !it.is_checked);
        logs.map(|it| it.pair.clone()).collect()
    }

    /// Keeps what is known of the logs that stay.
    pub(super) fn set_pairs(&mut self, pairs: Vec<LogPair>) {
        let mut before = std::mem::take(&mut self.logs);
        for pair in pairs {
            let known = before.remove(&pair.here.1).filter(|it| it.pair == pair);
            let copy = known.unwrap_or_else(|| LogCopy {
                pair,
                end: Offset::default(),
                life: None,
                is_checked: false,
                source: LogSize::default(),
                lost: 0,
                reached: None,
                problem: None,
                blocked: None,
                refused: None,
                open: None,
                first_allowed: Offset::default(),
                held_trim: None,
                oldest_trim: None,
            });
            self.logs.insert(copy.pair.here.1, copy);
        }
    }

    /// The numbers of messages that exchanges are known to lack. An exchange can occur repeatedly.
    pub(super) fn missing_in_exchanges(&self) -> impl Iterator<Item = (&Address, u64)> {
        let delayed = self.missing_delays.iter().map(|(of, it)| (&of.0, *it));
        let keyed = self.state.missing.iter();
        delayed.chain(keyed.map(|(of, it)| (&of.0, it.messages)))
    }

    pub(super) fn first_halt(&self) -> Option<&Halt> {
        self.objects.as_ref()?.values().flatten().next()
    }
}
