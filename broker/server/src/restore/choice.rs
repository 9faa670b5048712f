//! Chooses the copy from which each shard continues after a restore. Pure.

use std::collections::{BTreeMap, BTreeSet};

use millrace_node::TERMS_SKIPPED;
use millrace_storage::Reached;
use millrace_types::{NodeId, ShardId};

/// The copy of a shard on one node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShardCopy {
    pub(crate) node: NodeId,
    pub(crate) shard: ShardId,
    pub(crate) reached: Reached,
    /// True if the replica does not vote, because its disk is damaged or older than what the
    /// replica had synced.
    pub(crate) is_outdated: bool,
    /// True if the node knows a leader of the shard.
    pub(crate) is_led: bool,
}

/// How a shard continues after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// The shard has a leader, or can elect one by itself, so it needs no order. Contains its
    /// latest copy, for information.
    Led(ShardCopy),
    /// The shard continues from this copy alone if a person orders it.
    From(ShardCopy),
}

impl Choice {
    /// The copy of the shard that has the most entries.
    pub(crate) const fn copy(&self) -> &ShardCopy {
        match self {
            Self::Led(copy) | Self::From(copy) => copy,
        }
    }
}

/// Decides for each shard how it continues. `silent` is the number of nodes that do not answer;
/// each of them may have a replica of any shard.
pub(crate) fn choose(copies: &[ShardCopy], silent: usize) -> BTreeMap<ShardId, Choice> {
    let shards: BTreeSet<ShardId> = copies.iter().map(|copy| copy.shard).collect();
    let choose = |shard: ShardId| {
        let of_shard = || copies.iter().filter(|copy| copy.shard == shard);
        let best = of_shard().max_by_key(|copy| (copy.reached, !copy.is_outdated))?;
        let sound = of_shard().filter(|copy| !copy.is_outdated).count();
        let has_majority = 2 * sound > of_shard().count() + silent;
        let is_led = of_shard().any(|copy| copy.is_led && !copy.is_outdated);
        Some(if is_led || has_majority {
            Choice::Led(*best)
        } else {
            Choice::From(*best)
        })
    };
    let chosen = shards.into_iter();
    chosen
        .filter_map(|shard| Some((shard, choose(shard)?)))
        .collect()
}

/// The shards that need an order, because they would have no majority even if all silent nodes came
/// back.
pub(crate) fn waiting(copies: &[ShardCopy], silent: usize) -> Vec<ShardId> {
    let helps = |shard: &ShardId| {
        let of_shard = copies.iter().filter(|copy| copy.shard == *shard);
        let (all, outdated) = of_shard.fold((0, 0), |(all, outdated), copy| {
            (all + 1, outdated + usize::from(copy.is_outdated))
        });
        all - outdated + silent > outdated
    };
    let chosen = choose(copies, silent).into_iter();
    let ordered = chosen.filter_map(|(shard, choice)| match choice {
        Choice::From(_) => Some(shard),
        Choice::Led(_) => None,
    });
    ordered.filter(|shard| !helps(shard)).collect()
}

/// The sound copy on another node from which a shard has to continue instead of `own`. Outdated
/// metadata would delete queues and replicas that the other shards still have, so it gives way also
/// if it is sound.
pub(crate) fn better(own: &ShardCopy, copies: &[ShardCopy]) -> Option<ShardCopy> {
    let end = |it: &ShardCopy| (it.reached.term, it.reached.last);
    let is_sound = |it: &&ShardCopy| it.shard == own.shard && !it.is_outdated;
    let best = copies.iter().filter(is_sound).max_by_key(|it| it.reached)?;
    let is_better = match own.is_outdated {
        true => best.reached >= own.reached,
        false => own.shard == ShardId::METADATA && end(best) > end(own),
    };
    is_better.then_some(*best)
}

/// Whether the metadata has been recovered without node `own`: it has a leader, in a term that is
/// further ahead than elections would explain.
pub(crate) fn has_missed_recovery(own: NodeId, copies: &[ShardCopy]) -> bool {
    let metadata = || copies.iter().filter(|it| it.shard == ShardId::METADATA);
    let term = |copy: &ShardCopy| copy.reached.term.get();
    let Some(own) = metadata().find(|it| it.node == own && term(it) > 0) else {
        return false;
    };
    metadata().any(|it| it.is_led && term(it).saturating_sub(term(own)) > TERMS_SKIPPED / 2)
}

#[cfg(test)]
mod tests {
    use millrace_types::{LogIndex, Term, Wall};

    use super::*;

    const SHARD: ShardId = ShardId::new(1);

    fn copy(node: u64, term: u64, last: u64, is_outdated: bool) -> ShardCopy {
        ShardCopy {
            node: NodeId::new(node),
            shard: SHARD,
            reached: Reached {
                term: Term::new(term),
                last: LogIndex::new(last),
                at: Wall::default(),
            },
            is_outdated,
            is_led: false,
        }
    }

    fn chosen(copies: &[ShardCopy], silent: usize) -> Choice {
        choose(copies, silent)[&SHARD]
    }

    #[test]
    fn the_copy_with_the_latest_entry_counts() {
        let copies = [
            copy(1, 2, 90, true),
            copy(2, 3, 40, true),
            copy(3, 3, 50, true),
        ];
        assert_eq!(chosen(&copies, 0), Choice::From(copies[2]));
        assert_eq!(waiting(&copies, 0), [SHARD]);
    }

    #[test]
    fn a_replica_that_has_everything_is_preferred_to_old_ones() {
        let copies = [
            copy(1, 3, 50, true),
            copy(2, 3, 50, false),
            copy(3, 3, 50, true),
        ];
        assert_eq!(chosen(&copies, 0), Choice::From(copies[1]));
        assert_eq!(waiting(&copies, 0), [SHARD]);
    }

    #[test]
    fn a_shard_with_a_majority_or_a_leader_needs_no_order() {
        let copies = [
            copy(1, 3, 50, false),
            copy(2, 3, 50, false),
            copy(3, 2, 9, true),
        ];
        assert!(matches!(chosen(&copies, 0), Choice::Led(_)));
        assert_eq!(waiting(&copies, 0), []);
        let led = ShardCopy {
            is_led: true,
            ..copies[0]
        };
        assert_eq!(chosen(&[led], 2), Choice::Led(led));
    }

    #[test]
    fn an_outdated_copy_gives_way_to_a_sound_one_that_has_as_much() {
        let [own, sound] = [copy(1, 3, 50, true), copy(2, 3, 50, false)];
        assert_eq!(better(&own, &[own, sound]), Some(sound));
        let less = [own, copy(2, 3, 49, false), copy(3, 3, 60, true)];
        assert_eq!(better(&own, &less), None);
    }

    #[test]
    fn only_metadata_that_is_sound_gives_way_to_a_later_copy() {
        let mut copies = [(1, 40), (2, 50), (3, 50)].map(|(node, last)| copy(node, 3, last, false));
        assert_eq!(better(&copies[0], &copies), None);
        for copy in &mut copies {
            copy.shard = ShardId::METADATA;
        }
        // Both have the same entries, and one has applied more of them.
        copies[2].reached.at = Wall::from_millis(1);
        assert_eq!(better(&copies[0], &copies), Some(copies[2]));
        assert_eq!(better(&copies[1], &copies), None);
        assert_eq!(better(&copies[2], &copies), None);
    }

    #[test]
    fn a_recovery_shows_in_a_leader_whose_term_is_far_ahead() {
        let has_missed = |own_term, term, is_led| {
            let mut copies = [copy(1, own_term, 9, false), copy(2, term, 9, false)];
            copies[1].is_led = is_led;
            let shard = ShardId::METADATA;
            has_missed_recovery(NodeId::new(1), &copies.map(|it| ShardCopy { shard, ..it }))
        };
        assert!(has_missed(4, 3 + TERMS_SKIPPED, true));
        assert!(!has_missed(4, 3 + TERMS_SKIPPED, false));
        assert!(!has_missed(4, 40, true));
        assert!(!has_missed(0, 3 + TERMS_SKIPPED, true), "a new replica");
    }

    #[test]
    fn silent_nodes_may_return_and_vote() {
        let one = [copy(1, 3, 50, false)];
        assert_eq!(chosen(&one, 2), Choice::From(one[0]));
        assert_eq!(waiting(&one, 2), []);
        let old = [copy(1, 3, 50, true), copy(2, 3, 50, true)];
        assert_eq!(waiting(&old, 1), [SHARD], "the third one has no majority");
    }
}
