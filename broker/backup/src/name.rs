//! The names of backups, `CLUSTER-ID/TIME`. A name is kept as parsed values and has one spelling,
//! so no text from a bucket or a user becomes part of a key.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use millrace_types::{CLUSTER_ID_BYTES_MAX, Wall};

use crate::BackupError;

/// The latest time that a name can have, late in the year 9999.
const MILLIS_MAX: u64 = 253_400_000_000_000;

/// Identifies a backup within a bucket's prefix, such as `main/20260301T040002.117Z`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackupName {
    pub(crate) cluster: ClusterDirectory,
    pub(crate) time: BackupTime,
}

impl BackupName {
    /// Id of the cluster that made the backup.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.cluster.id()
    }

    /// The time in the name: the backup's moment, or a little later if that name was taken.
    #[must_use]
    pub const fn time(&self) -> Wall {
        self.time.0
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.cluster, self.time)
    }
}

impl FromStr for BackupName {
    type Err = BackupError;

    fn from_str(text: &str) -> Result<Self, BackupError> {
        let parsed = text.split_once('/').and_then(|(cluster, time)| {
            let cluster = ClusterDirectory::parse(cluster)?;
            let time = BackupTime::parse(time)?;
            Some(Self { cluster, time })
        });
        parsed.ok_or_else(|| BackupError::bad_name(text))
    }
}

/// A cluster's id, displayed as the name of its directory. An id may have any printable character,
/// so all but letters, digits, `-`, `_` and inner dots are written as `=` and two hex digits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ClusterDirectory(String);

impl ClusterDirectory {
    pub(crate) fn of(id: &str) -> Option<Self> {
        let fits = (1..=CLUSTER_ID_BYTES_MAX).contains(&id.len());
        (fits && id.bytes().all(|byte| byte.is_ascii_graphic())).then(|| Self(id.to_owned()))
    }

    pub(crate) fn parse(directory: &str) -> Option<Self> {
        let mut parts = directory.split('=');
        let mut id = parts.next()?.to_owned();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            id.push(u8::from_str_radix(digits, 16).ok()?.into());
            id.push_str(rest);
        }
        Self::of(&id).filter(|cluster| cluster.to_string() == directory)
    }

    pub(crate) fn id(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ClusterDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, byte) in self.0.bytes().enumerate() {
            if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) || (byte == b'.' && at > 0) {
                f.write_char(byte.into())?;
            } else {
                write!(f, "={byte:02X}")?;
            }
        }
        Ok(())
    }
}

/// A time in a key: UTC with milliseconds, in the basic format of ISO 8601.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BackupTime(Wall);

impl BackupTime {
    pub(crate) fn at(wall: Wall) -> Self {
        Self(wall.min(Wall::from_millis(MILLIS_MAX)))
    }

    pub(crate) const fn wall(self) -> Wall {
        self.0
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let two = |at: usize| text.get(at..at + 2)?.parse::<i8>().ok();
        let year = text.get(..4)?.parse().ok()?;
        let nanos = text.get(16..19)?.parse::<i32>().ok()? * 1_000_000;
        let civil = DateTime::new(year, two(4)?, two(6)?, two(9)?, two(11)?, two(13)?, nanos);
        let millis = Offset::UTC.to_timestamp(civil.ok()?).ok()?.as_millisecond();
        let time = Self::at(Wall::from_millis(millis.try_into().ok()?));
        (time.to_string() == text).then_some(time)
    }
}

impl fmt::Display for BackupTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0.as_millis();
        let stamp = Timestamp::from_millisecond(millis.cast_signed());
        let stamp = stamp.expect("a time is at most MILLIS_MAX");
        let seconds = stamp.strftime("%Y%m%dT%H%M%S");
        write!(f, "{seconds}.{:03}Z", millis % 1000)
    }
}
