//! What a shard tells about a log for a link, and whether one log can follow another.

use alloc::format;
use alloc::string::{String, ToString as _};

use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, mutant};
use serde::{Deserialize, Serialize};

use super::{LinkRole, Promotion};

/// Set in the id of a source's log if that is a partition of Kafka.
pub const KAFKA_LOGS: u64 = 1 << 63;

/// A queue or partition, on either side of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorFacts {
    /// What a mirror of this log has to know with each batch.
    pub mark: SourceMark,
    /// The role that is in force in the shard.
    pub role: LinkRole,
    /// False for a partition.
    pub is_queue: bool,
    /// The offset of the next message. At a mirror, the next `MirrorAppend::from`.
    pub end: Offset,
    /// A link reads up to here. It is below `end` while a transaction is open.
    pub stable_end: Offset,
    /// Number of messages that the log holds.
    pub messages: u64,
    /// True if the log never had a message. As a mirror, it begins at offset 0.
    pub is_unused: bool,
    /// At a mirror, the source's `SourceMark::life`; `None` before the first append.
    pub followed: Option<u64>,
    /// At a mirror, the highest `SourceMark::tombstones` that it has accepted.
    pub tombstones_seen: Offset,
    /// At a mirror, the offsets that the source had trimmed before they were copied.
    pub lost: u64,
    /// Messages that consumers or commits hold.
    pub leased: u64,
    /// True without leases, leaving messages, removed bindings that still copy, an unfinished
    /// purge, and open transactions.
    pub is_drained: bool,
}

/// How far a queue is from dropping or refusing a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leeway {
    /// True if a promotion has stopped its deliveries.
    pub is_stopped: bool,
    /// Percent that are left of its time and of its room; `None` if the end is far.
    pub left: [Option<u64>; 2],
}

impl Leeway {
    /// Of an empty queue.
    pub const WHOLE: Self = Self {
        is_stopped: false,
        left: [Some(100); 2],
    };

    /// A queue that has less than this while it delivers is at its end anyway.
    const PERCENT_MIN: u64 = 10;

    /// Keeps the most that the queue has had since just before its stop, and returns how many
    /// percent of that are used up now. Keeps 0 where no hurry would help.
    pub fn follow(&mut self, now: Self) -> u64 {
        self.is_stopped = now.is_stopped;
        if !now.is_stopped {
            let worth = |left| if left < Self::PERCENT_MIN { 0 } else { left };
            self.left = now.left.map(|it| it.map(worth));
            return 0;
        }
        let used = |(most, left): (&mut Option<u64>, Option<u64>)| {
            if *most != Some(0) {
                *most = left.max(*most);
            }
            ((*most)?.saturating_sub(left?).saturating_mul(100)).checked_div((*most)?)
        };
        let all = self.left.iter_mut().zip(now.left).filter_map(used);
        all.max().unwrap_or(0)
    }
}

/// The state of a source's log. Take it after reading the messages that it goes with, so that it
/// explains all that the read has missed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceMark {
    /// Its id at the source.
    pub log: LogId,
    /// Changes when the log's shard is restored or has lost its data. For Kafka it may change, and
    /// describes the end of the copy.
    pub life: u64,
    /// The first offset of a partition; 0 for a queue.
    pub first: Offset,
    /// Compaction may have removed tombstones below this offset.
    pub tombstones: Offset,
    /// Set if the log is a promoted mirror.
    pub former: Option<FormerSource>,
}

/// The log that a promoted mirror has copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerSource {
    /// Id of its cluster.
    pub cluster: String,
    /// Its id there.
    pub log: LogId,
    /// Its `SourceMark::life`.
    pub life: u64,
    /// Both logs are equal below this offset.
    pub end: Offset,
    /// How the copying ended.
    pub promotion: Promotion,
}

/// Why a log cannot follow a source. Only a new copy helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorFault {
    /// The log has a history of its own. The source has none of its messages from this offset on.
    Diverged(Offset),
    /// The source was restored, or its object was made anew.
    SourceReplaced,
    /// The source may have removed a tombstone that the mirror never got.
    TombstoneMissed,
}

impl MirrorFault {
    /// The `reason` in the metadata of a refusal.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Diverged(_) => "Diverged",
            Self::SourceReplaced => "SourceReplaced",
            Self::TombstoneMissed => "TombstoneMissed",
        }
    }

    /// `DECLARED_DIFFERENTLY`, with words for people.
    #[must_use]
    pub fn refusal(self, address: &Address) -> Refusal {
        let why = match self {
            Self::Diverged(_) => "it has had messages or settlements that the source has not",
            Self::SourceReplaced => "its source was restored, or deleted and declared again",
            Self::TombstoneMissed => "the source has removed tombstones before they were copied",
        };
        Refusal::new(
            ErrorCode::DeclaredDifferently,
            format!("{address} is not copied: {why}"),
        )
        .with("address", address.to_string())
        .with("reason", self.reason())
    }
}

impl MirrorFacts {
    /// Checks that this log of the cluster `own_cluster` can become or stay a source's mirror.
    ///
    /// # Errors
    /// Why it cannot.
    pub fn check_source(&self, source: &SourceMark, own_cluster: &str) -> Result<(), MirrorFault> {
        self.check_history(
            source,
            source
                .former
                .as_ref()
                .filter(|it| it.cluster == own_cluster),
        )
    }

    pub(crate) fn check_history(
        &self,
        source: &SourceMark,
        former: Option<&FormerSource>,
    ) -> Result<(), MirrorFault> {
        let known = self.role.mirror().and_then(|it| it.logs.first());
        let is_restored = self.followed.is_some_and(|life| life != source.life)
            && source.log.get() & KAFKA_LOGS == 0;
        if known.is_some_and(|log| *log != source.log)
            || (is_restored && !mutant!(RestoredSourceFollowed))
        {
            return Err(MirrorFault::SourceReplaced);
        }
        if self.followed.is_none() && !self.is_unused {
            let former = former.filter(|it| it.log == self.mark.log);
            let former = former.ok_or(MirrorFault::Diverged(Offset::default()))?;
            let is_equal = (former.life, former.end) == (self.mark.life, self.end)
                && self.stable_end == self.end
                && (former.promotion == Promotion::Planned || !self.is_queue);
            if !is_equal {
                return Err(MirrorFault::Diverged(former.end.min(self.end)));
            }
        }
        let is_missed = source.tombstones > self.end.max(self.tombstones_seen);
        if is_missed && self.messages > 0 && !mutant!(MissedTombstoneIgnored) {
            return Err(MirrorFault::TombstoneMissed);
        }
        Ok(())
    }
}
