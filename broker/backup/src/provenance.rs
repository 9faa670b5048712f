//! What a manifest says about where its backup belongs. Pruning and the choice of `latest` read it.

use std::collections::{BTreeMap, BTreeSet};

use millrace_types::{ShardId, Wall};
use serde::{Deserialize, Serialize};

use crate::listing::Survey;
use crate::{BackupManifest, TakeOptions};

/// The series and the history of the cluster that a backup belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// Tells clusters with the same id apart: a hash of the founders' random node ids.
    pub founding: String,
    /// The moment of this founding's first backup in the bucket.
    pub first_moment: Wall,
    /// The backup that the cluster began with.
    pub restored_from: Option<String>,
    /// Name of the series.
    pub series: String,
    /// How many backups the series keeps; 0 for all.
    pub keep_last: u32,
    /// All series whose last success was in this bucket.
    pub series_here: BTreeSet<String>,
    /// Backups without a provenance are of this founding from this sequence number on.
    pub inherits_from: Option<u64>,
    /// The shards that are empty here because they had no leader, with a text that names their
    /// queues and topics, if they have any.
    pub absent: BTreeMap<ShardId, Option<String>>,
    /// Each time that a shard has begun empty after the loss of its only replica.
    pub emptied: BTreeSet<(ShardId, Wall)>,
}

impl Provenance {
    /// Adds the order's series, and what earlier backups of this founding have recorded. `known`
    /// are the backups that the catalogue remembers.
    pub(crate) fn complete(&mut self, options: &TakeOptions, survey: &Survey, known: &[String]) {
        self.series.clone_from(&options.series);
        self.keep_last = options.keep_last;
        let mut own: BTreeSet<&String> = known.iter().collect();
        for (_, manifest) in survey.readable.iter().rev() {
            let inherited = match &manifest.provenance {
                Some(earlier) if earlier.founding == self.founding => {
                    self.first_moment = earlier.first_moment;
                    self.emptied.extend(&earlier.emptied);
                    earlier.inherits_from
                }
                None if own.contains(&manifest.name) => {
                    own.extend(&manifest.base);
                    Some(manifest.sequence)
                }
                _ => None,
            };
            self.inherits_from = self.inherits_from.into_iter().chain(inherited).min();
        }
    }

    /// True if the same founding has made the other backup.
    pub(crate) fn owns(&self, other: &BackupManifest) -> bool {
        match &other.provenance {
            Some(other) => other.founding == self.founding,
            None => self
                .inherits_from
                .is_some_and(|from| from <= other.sequence),
        }
    }
}
