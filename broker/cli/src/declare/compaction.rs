//! The options of `declare` and `change` that make a topic compacted.

use std::time::Duration;

use millrace_proto::v1::topic_spec::Compaction;

use super::setting::{Setting, older_flag, span_text};
use super::span;
use crate::argument::duration;

/// Each of the options switches compaction on.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Compaction of topics; each option implies --compact")]
pub(crate) struct CompactionOptions {
    /// Keep only the newest message of each key, and refuse messages without a key
    #[arg(long)]
    compact: bool,
    /// Keep a message without a payload this long after the older ones of its key are removed; at
    /// first 24h
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    tombstones: Option<Duration>,
    /// Leave messages alone that are younger than this
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    min_compaction_lag: Option<Duration>,
    /// Remove the older messages of a key after this time at the latest; 0s: no limit
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_compaction_lag: Option<Duration>,
    /// Compact a partition when this percentage of its bytes is new; at first 50
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=100))]
    dirty_percent: Option<u32>,
}

impl CompactionOptions {
    /// The given options as fields of a Topic.
    pub(super) fn settings(&self) -> Vec<Setting> {
        let span = |option, path, it: Option<Duration>| older_flag(option, path, it.map(span_text));
        let all = [
            older_flag("--compact", "compaction", self.compact.then_some("{}")),
            span("--tombstones", "compaction.tombstones", self.tombstones),
            span(
                "--min-compaction-lag",
                "compaction.minLag",
                self.min_compaction_lag,
            ),
            span(
                "--max-compaction-lag",
                "compaction.maxLag",
                self.max_compaction_lag,
            ),
            older_flag(
                "--dirty-percent",
                "compaction.dirtyPercent",
                self.dirty_percent,
            ),
        ];
        all.into_iter().flatten().collect()
    }

    /// `None` if no option is given.
    pub(crate) fn wire(&self) -> Option<Compaction> {
        let wire = Compaction {
            tombstones: self.tombstones.map(span),
            min_lag: self.min_compaction_lag.map(span),
            max_lag: self.max_compaction_lag.map(span),
            dirty_percent: self.dirty_percent,
        };
        (self.compact || wire != Compaction::default()).then_some(wire)
    }
}
