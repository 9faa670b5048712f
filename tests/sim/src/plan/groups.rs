//! Consumer groups and ordered producers. Only some seeds have them; the plans of all others do not
//! depend on this file.

use super::Step;
use crate::random::{Random, mix};

/// Determines which seeds have them. Chosen so that none of the older seeds in `seeds.txt` does.
const SALT: u64 = 3_000_277;
/// One of this many seeds has them.
const ONE_OF: u64 = 8;
/// Number of clients in each group.
pub const MEMBERS: usize = 3;
/// Smallest and largest number of bursts in a plan, and of calls in a burst.
const BURSTS: (u64, u64) = (4, 10);
const CALLS: (u64, u64) = (3, 12);

/// What a member of a group does, or an ordered producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupCall {
    /// A heartbeat in the group that the broker assigns, which joins if necessary.
    Beat,
    /// The same, after releasing the partitions that were revoked.
    Release,
    /// Joins again with its partitions, as a native reader does on a new stream.
    Reconnect,
    /// Leaves that group.
    Leave,
    /// Commits for a partition that it has lost.
    CommitLost,
    /// Joins the group that a member assigns, and syncs.
    Join,
    /// Commits there with an earlier generation.
    CommitOld,
    /// Sends the last acknowledged batch of an ordered producer again.
    Repeat,
}

pub(super) const fn has_groups(seed: u64) -> bool {
    mix(seed ^ SALT).is_multiple_of(ONE_OF)
}

/// Adds the calls to the plan of a seed. They come in bursts, so that handovers finish before
/// sessions end, and some wait for their replies.
pub(super) fn add(seed: u64, steps: &mut Vec<Step>) {
    use GroupCall::{Beat, CommitLost, CommitOld, Join, Leave, Reconnect, Release, Repeat};
    if !has_groups(seed) {
        return;
    }
    let mut random = Random::new(mix(seed ^ SALT));
    for _ in 0..random.within(BURSTS.0, BURSTS.1) {
        let mut burst = Vec::new();
        for _ in 0..random.within(CALLS.0, CALLS.1) {
            let call = *random.pick(&[
                Beat, Beat, Beat, Release, Release, Release, Reconnect, Leave, CommitLost, Join,
                Join, CommitOld, Repeat,
            ]);
            let member = random.below(MEMBERS);
            burst.push(Step::Group { member, call });
            if random.percent(75) {
                burst.push(Step::Wait { millis: 30 });
            }
        }
        let at = random.below(steps.len() + 1);
        steps.splice(at..at, burst);
    }
}
