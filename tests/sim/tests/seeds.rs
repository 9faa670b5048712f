//! Runs a few seeds as part of the normal tests. Longer runs use `cargo xtask sim`.

use millrace_sim::plan::{FIRST_BACKUP_SEED, generate};
use millrace_sim::{NodeShares, campaign};

/// Seeds that have failed before.
const FAILED: &str = include_str!("../seeds.txt");

fn failed() -> impl Iterator<Item = u64> {
    let lines = FAILED.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| line.trim().parse().expect("a seed is a number"))
}

#[test]
fn a_seed_that_once_failed_does_not_fail_again() {
    for seed in failed() {
        let report = campaign::one(seed, false);
        assert_eq!(report.violation, None, "cargo xtask sim --seed {seed}");
    }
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
fn nine_nodes_with_uneven_shards_each_do_a_ninth_of_the_work_within_a_half() {
    let is_even = |shares: &NodeShares| {
        let all: u64 = shares.messages.iter().sum();
        let is_ninth = |messages: &u64| (9 * messages).abs_diff(all) <= all / 2;
        shares.messages.len() == 9 && all > 0 && shares.messages.iter().all(is_ninth)
    };

    let report = millrace_sim::balance(1);

    println!("by count: {:?}", report.by_count);
    println!("by load: {:?}", report.by_load);
    println!("idle again: {:?}", report.idle);
    assert_eq!(report.run.violation, None, "{:#?}", report.run.recent);
    assert!(!is_even(&report.by_count));
    assert!(is_even(&report.by_load));
    assert!(report.by_load.shards.iter().all(|shards| *shards > 0));
    assert!(is_even(&report.restarted), "{:?}", report.restarted);
    assert_eq!(report.restarted.shards, report.by_load.shards);
    assert_ne!(report.idle, report.by_load.shards);
}
