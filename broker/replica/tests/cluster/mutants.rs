//! Proof that the simulation finds bugs. Each known bug of replication is switched on, and some
//! seed has to find it by its effects: lost or different entries, or wrong answers to clients.
//! Only `CommitOfOldTerm` is found by the rule that it breaks, because its effect is too rare.

use millrace_types::mutant::{Mutant, switch_on};

use crate::judge::Promises;
use crate::simulation::run;

/// Number of seeds that may be tried to find a bug.
const SEEDS_MAX: u64 = 4_000;

/// Whether to test this bug: all of them, or the one that `MILLRACE_REPLICA_MUTANT=NAME` names.
fn is_wanted(mutant: &Mutant) -> bool {
    let wanted = std::env::var("MILLRACE_REPLICA_MUTANT").ok();
    wanted.is_none_or(|name| name == format!("{mutant:?}"))
}

#[test]
fn every_known_bug_is_found() {
    let mut missed = Vec::new();
    for mutant in Mutant::REPLICA.into_iter().filter(is_wanted) {
        switch_on(Some(mutant));
        let broken = |seed| run(seed, Promises::Ignored).1.map(|broken| (seed, broken));
        match (0..SEEDS_MAX).find_map(broken) {
            Some((seed, broken)) => println!("{mutant:?}: found by seed {seed}: {broken}"),
            None => missed.push(mutant),
        }
        switch_on(None);
    }
    assert!(
        missed.is_empty(),
        "not found within {SEEDS_MAX} seeds: {missed:?}"
    );
}
