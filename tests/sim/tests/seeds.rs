//! Runs a few seeds as part of the normal tests. Longer runs use `cargo xtask sim`.

use std::num::NonZero;
use std::thread;

use millrace_sim::campaign;
use millrace_sim::plan::{FIRST_BACKUP_SEED, FIRST_SPACE_SEED, FIRST_TRANSACTION_SEED, generate};

/// Seeds that have failed before.
const FAILED: &str = include_str!("../seeds.txt");

fn failed() -> impl Iterator<Item = u64> {
    let lines = FAILED.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| line.trim().parse().expect("a seed is a number"))
}

#[test]
fn a_seed_that_once_failed_does_not_fail_again() {
    let jobs = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        for job in 0..jobs {
            scope.spawn(move || {
                for seed in failed().skip(job).step_by(jobs) {
                    let report = campaign::one(seed, false);
                    assert_eq!(report.violation, None, "cargo xtask sim --seed {seed}");
                }
            });
        }
    });
}

#[test]
fn equal_seeds_give_equal_runs() {
    for seed in 0..6 {
        let report = campaign::one(seed, true);
        assert_eq!(report.violation, None, "cargo xtask sim --seed {seed}");
    }
}

#[test]
fn seeds_with_compacted_topics_keep_every_invariant() {
    let seeds = (0..).filter(|seed| generate::compacts(*seed));
    for seed in seeds.take(4) {
        let report = campaign::one(seed, false);
        assert_eq!(report.violation, None, "cargo xtask sim --seed {seed}");
    }
}

#[test]
fn seeds_with_backups_restore_some_and_repeat_the_same_run() {
    let alone = (FIRST_BACKUP_SEED..).filter(|seed| !generate::has_several_nodes(*seed));
    let mut restores = 0;
    for seed in alone.take(3) {
        let report = campaign::one(seed, true);
        assert_eq!(report.violation, None, "cargo xtask sim --seed {seed}");
        restores += report.restores;
    }
    assert!(restores >= 6, "only {restores} backups were restored");
}

#[test]
fn seeds_with_linked_segments_retain_files_and_keep_every_invariant() {
    let seeds = (0..).filter(|seed| generate::links(*seed) && !generate::has_several_nodes(*seed));
    let mut retained = 0;
    for seed in seeds.take(5) {
        let report = campaign::one(seed, false);
        assert_eq!(report.violation, None, "cargo xtask sim --seed {seed}");
        retained += report.retained;
    }
    assert!(retained > 0);
}

#[test]
fn seeds_with_small_disks_and_missing_files_get_their_space_back() {
    for seed in (FIRST_SPACE_SEED..).take(4) {
        let report = campaign::one(seed, false);
        assert_eq!(report.violation, None, "cargo xtask sim --seed {seed}");
    }
}

#[test]
fn seeds_with_transactions_keep_every_promise_and_repeat_the_same_run() {
    let alone = (FIRST_TRANSACTION_SEED..).filter(|seed| !generate::has_several_nodes(*seed));
    for seed in alone.take(2) {
        let report = campaign::one(seed, true);
        assert_eq!(report.violation, None, "cargo xtask sim --seed {seed}");
    }
}
