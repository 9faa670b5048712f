//! Tests the simulation itself: each known bug is switched on, and must be found within a limited
//! number of seeds. A bug that is not found shows a gap in the simulation.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use millrace_types::mutant::{Mutant, switch_on};

use crate::campaign;
use crate::guard;
use crate::plan::{
    FIRST_BACKUP_SEED, FIRST_DEVICE_SEED, FIRST_LINK_SEED, FIRST_TRANSACTION_SEED, generate,
};
use crate::watch::Violation;

/// Number of seeds within which a bug must be found.
const SEEDS_MAX: u64 = 400;
/// Number of seeds within which a bug must be found that only shows after a certain bit flip, or a
/// crash at a certain moment.
const SEEDS_MAX_RARE: u64 = 4_000;

/// Range of seeds from which suitable ones are chosen.
const SEEDS_LOOKED_AT: u64 = 100_000;

/// Bugs that the seeds with transactions find.
const OF_TRANSACTIONS: [Mutant; 11] = [
    Mutant::OpenRangesForgotten,
    Mutant::WriteAfterAbort,
    Mutant::LateEndAccepted,
    Mutant::PumpPassesStableEnd,
    Mutant::CompactionPassesStableEnd,
    Mutant::ParticipantAbortsAlone,
    Mutant::PendingCursorRead,
    Mutant::CommitDespiteStaleTag,
    Mutant::CommitIdsForgotten,
    Mutant::PinnedLeaseExpires,
    Mutant::RestoreReleasesPin,
];

/// Bugs that the seeds with two clusters find.
const OF_LINKS: [Mutant; 10] = [
    Mutant::MirroredTwice,
    Mutant::ProgressBeforeMessages,
    Mutant::OnePassDespiteHoles,
    Mutant::LanesNotAwaited,
    Mutant::OpenRecordMirrored,
    Mutant::OldEpochAccepted,
    Mutant::PromotedWithoutJump,
    Mutant::StandbyExpires,
    Mutant::MissedTombstoneIgnored,
    Mutant::RestoredSourceFollowed,
];

const fn bound(mutant: Mutant) -> u64 {
    match mutant {
        Mutant::ChecksumSkipped | Mutant::DamageSpreads | Mutant::RecallSkipped => SEEDS_MAX_RARE,
        _ => SEEDS_MAX,
    }
}

/// Selects the seeds for a bug of a single node: only those that can provoke it.
const fn seeds_alone(mutant: Mutant) -> fn(u64) -> bool {
    match mutant {
        Mutant::ParkedYields => |seed| !generate::has_several_nodes(seed) && generate::parks(seed),
        Mutant::TombstoneRemovedEarly => {
            |seed| !generate::has_several_nodes(seed) && generate::compacts(seed)
        }
        Mutant::StartForgotten => {
            |seed| !generate::has_several_nodes(seed) && generate::starts_later(seed)
        }
        _ => |seed| !generate::has_several_nodes(seed),
    }
}

/// Selects the seeds for a bug of clusters.
const fn seeds(mutant: Mutant) -> fn(u64) -> bool {
    match mutant {
        Mutant::QuarantinedVotes => generate::loses_a_replica,
        Mutant::RestoredVotes => generate::rolls_a_disk_back,
        Mutant::ChunkNotVerified => generate::flips_snapshots,
        Mutant::InstallBeforeSync | Mutant::KeptSegmentRemoved | Mutant::PartlyKeptNotSent => {
            generate::needs_snapshots
        }
        Mutant::RoutedByOutdatedView => generate::routes_at_several_nodes,
        _ => generate::has_several_nodes,
    }
}

/// Selects the seeds for a bug of transactions. A single node finds each, and is faster.
const fn seeds_of_transactions(mutant: Mutant) -> fn(u64) -> bool {
    match mutant {
        Mutant::RestoreReleasesPin => |seed| {
            !generate::has_several_nodes(seed) && crate::plan::transactions::has_backups(seed)
        },
        _ => |seed| !generate::has_several_nodes(seed),
    }
}

/// Selects the seeds for a bug of links. Only calls between nodes arrive twice; for the other bugs,
/// two single nodes are faster.
const fn seeds_of_links(mutant: Mutant) -> fn(u64) -> bool {
    match mutant {
        Mutant::MirroredTwice | Mutant::OldEpochAccepted => {
            |seed| generate::has_several_nodes(seed + 1)
        }
        _ => |seed| !generate::has_several_nodes(seed) && !generate::has_several_nodes(seed + 1),
    }
}

const fn any_seed(_seed: u64) -> bool {
    true
}

/// The seeds among which those for a bug are chosen.
fn candidates(mutant: Mutant) -> Range<u64> {
    let first = match mutant {
        _ if Mutant::CLIENTS.contains(&mutant) => FIRST_DEVICE_SEED,
        _ if Mutant::BACKUPS.contains(&mutant) => FIRST_BACKUP_SEED,
        _ if OF_TRANSACTIONS.contains(&mutant) => FIRST_TRANSACTION_SEED,
        _ if OF_LINKS.contains(&mutant) => FIRST_LINK_SEED,
        _ => 0,
    };
    first..first + SEEDS_LOOKED_AT
}

/// Searches for all known bugs, only for those of clusters, or only for the named ones. Returns
/// whether all were found.
#[must_use]
pub fn run(jobs: usize, only_several: bool, only: &[String]) -> bool {
    guard::install();
    let alone = Mutant::ALL.iter().filter(|_| !only_several);
    let alone = alone.map(|mutant| (*mutant, seeds_alone(*mutant)));
    let of_groups = Mutant::GROUPS.iter();
    let of_groups = of_groups.map(|mutant| (*mutant, generate::has_groups as fn(u64) -> bool));
    let alone = alone.chain(of_groups.filter(|_| !only_several));
    let several = Mutant::CLUSTER.iter();
    let several = several.map(|mutant| (*mutant, seeds(*mutant)));
    let of_own_seeds = Mutant::CLIENTS.iter().chain(&Mutant::BACKUPS);
    let several = several.chain(of_own_seeds.map(|mutant| (*mutant, any_seed as fn(u64) -> bool)));
    let several = several.chain(OF_TRANSACTIONS.map(|it| (it, seeds_of_transactions(it))));
    let several = several.chain(OF_LINKS.map(|it| (it, seeds_of_links(it))));
    let (mut found, mut missed, mut skipped) = (0, 0, 0);
    let is_wanted = |mutant: Mutant| only.is_empty() || only.contains(&format!("{mutant:?}"));
    for (mutant, seeds) in alone
        .chain(several)
        .filter(|(mutant, _)| is_wanted(*mutant))
    {
        if !candidates(mutant).any(seeds) {
            skipped += 1;
            println!("mutant {mutant:?}: SKIPPED, no seed has the nodes that it takes");
            continue;
        }
        let bound = bound(mutant);
        match find(mutant, bound, jobs, seeds) {
            Some((seeds, violation)) => {
                found += 1;
                let Violation { invariant, what } = violation;
                println!("mutant {mutant:?}: found by {invariant} after {seeds} seeds ({what})");
            }
            None => {
                missed += 1;
                println!("mutant {mutant:?}: NOT FOUND within {bound} seeds");
            }
        }
    }
    println!("mutants: {found} found, {missed} missed, {skipped} skipped");
    missed == 0
}

/// Runs one seed with each of the named bugs in turn, and prints all events.
#[must_use]
pub fn replay(seed: u64, only: &[String]) -> bool {
    let all = Mutant::ALL
        .iter()
        .chain(&Mutant::CLUSTER)
        .chain(&Mutant::GROUPS)
        .chain(&Mutant::CLIENTS)
        .chain(&Mutant::BACKUPS)
        .chain(&OF_TRANSACTIONS)
        .chain(&OF_LINKS);
    let wanted = all.filter(|mutant| only.contains(&format!("{mutant:?}")));
    wanted.fold(true, |ok, mutant| {
        switch_on(Some(*mutant));
        campaign::replay(seed) && ok
    })
}

/// Returns how many seeds were needed, and what was violated.
fn find(
    mutant: Mutant,
    bound: u64,
    jobs: usize,
    seeds: fn(u64) -> bool,
) -> Option<(u64, Violation)> {
    let bound = usize::try_from(bound).unwrap_or(usize::MAX);
    let seeds: Vec<u64> = candidates(mutant)
        .filter(|seed| seeds(*seed))
        .take(bound)
        .collect();
    let (next, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let found: Mutex<Option<(u64, Violation)>> = Mutex::new(None);
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                switch_on(Some(mutant));
                while !done.load(Ordering::Relaxed) {
                    let place = next.fetch_add(1, Ordering::Relaxed);
                    let Some(seed) = seeds.get(place).copied() else {
                        return;
                    };
                    if let Some(violation) = campaign::one(seed, false).violation {
                        done.store(true, Ordering::Relaxed);
                        let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
                        let earlier = found.as_ref().is_some_and(|(at, _)| *at <= place as u64);
                        if !earlier {
                            *found = Some((place as u64 + 1, violation));
                        }
                    }
                }
            });
        }
    });
    found.into_inner().unwrap_or_else(PoisonError::into_inner)
}
