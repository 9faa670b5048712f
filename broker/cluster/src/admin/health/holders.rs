//! Judges each consumer of a queue by itself, so that those that work do not hide one that hangs.
//! Pure.

use std::collections::BTreeMap;

use millrace_node::ConsumerProgress;
use millrace_types::{SessionId, Wall};

use super::observation::SampleTime;
use super::rhythm::EndedWaits;

/// The consumers of one queue that hold messages.
#[derive(Clone, Debug, Default)]
pub(super) struct Holders {
    /// The number of settlements of each, and since when it has held messages without another one.
    silent: BTreeMap<SessionId, (u64, Wall)>,
    ended: EndedWaits,
    /// The consumers that have been silent for too long, the longest first, and since when.
    pub(super) stuck: Vec<(ConsumerProgress, Wall)>,
}

impl Holders {
    /// `settled` is the time of the last settlement of any consumer.
    pub(super) fn add(&mut self, all: &[ConsumerProgress], settled: Option<Wall>, at: &SampleTime) {
        let (now, timing, before) = (at.now, at.timing, std::mem::take(&mut self.silent));
        let allowance = self.ended.allowance_ms(now);
        self.stuck.clear();
        for one in all {
            let since = match before.get(&one.session) {
                Some(&(settlements, since)) if settlements == one.settlements => since,
                Some(&(_, since)) => {
                    self.ended.add(since, at);
                    now
                }
                None => now,
            };
            if one.held == 0 {
                continue;
            }
            self.silent.insert(one.session, (one.settlements, since));
            // A single message may be a long job. Further ones wait behind it, while others work.
            let limit = match one.held > 1 && settled > Some(since) {
                true => timing.growth,
                false => timing.job,
            };
            if timing.has_passed(allowance.max(limit - timing.hold), since, now) {
                self.stuck.push((one.clone(), since));
            }
        }
        self.stuck.sort_by_key(|it| it.1);
    }
}
