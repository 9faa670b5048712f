//! The marker of a running backup tells pruning what to leave alone. All that it says is in its
//! key, so one listing reads all markers, and none can be half read or damaged.

use std::fmt;

use millrace_types::Wall;

use crate::name::BackupTime;

/// How far the clock of a machine that prunes may be ahead of the broker's.
pub(crate) const CLOCK_SKEW_MS_MAX: u64 = 60 * 60 * 1000;

/// Written as `TIME_RUN_SEQUENCE_DEADLINE_BASE`, with `full` if there is no base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Marker {
    /// The backup that is being written.
    pub(crate) time: BackupTime,
    /// The first half of the ids of its packs.
    pub(crate) run: u64,
    pub(crate) sequence: u64,
    /// It writes no manifest after this time.
    pub(crate) deadline: BackupTime,
    /// The backup whose packs it may use.
    pub(crate) base: Option<BackupTime>,
}

impl Marker {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('_');
        let marker = Self {
            time: BackupTime::parse(fields.next()?)?,
            run: u64::from_str_radix(fields.next()?, 16).ok()?,
            sequence: fields.next()?.parse().ok()?,
            deadline: BackupTime::parse(fields.next()?)?,
            base: BackupTime::parse(fields.next()?),
        };
        (marker.to_string() == text).then_some(marker)
    }

    /// True if the upload has ended. A marker from the future was written with a wrong clock, and
    /// its deadline may never come: it ends when a backup with a later sequence number is complete.
    pub(crate) fn has_expired(&self, now: Wall, sequence_latest: u64) -> bool {
        let is_late = now > self.deadline.wall().plus_millis(CLOCK_SKEW_MS_MAX);
        let is_from_the_future = self.time.wall() > now.plus_millis(CLOCK_SKEW_MS_MAX);
        is_late || (is_from_the_future && sequence_latest > self.sequence)
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{:016x}_", self.time, self.run)?;
        write!(f, "{}_{}_", self.sequence, self.deadline)?;
        match self.base {
            Some(base) => write!(f, "{base}"),
            None => f.write_str("full"),
        }
    }
}
