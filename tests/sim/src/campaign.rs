//! Runs many seeds on several threads, and prints the violations and totals. Each seed runs in one
//! thread.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use crate::plan::generate;
use crate::watch::Violation;
use crate::world::{self, Report};
use crate::{guard, shrink};

/// Number of violations that are shrunk and printed in full. For further ones, only the seed is
/// printed.
const SHOWN_MAX: usize = 3;
/// Number of seeds after which the progress is printed.
const PROGRESS_EVERY: u64 = 1_000;

/// Options of a campaign.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The seeds to run.
    pub seeds: Range<u64>,
    /// Number of threads.
    pub jobs: usize,
    /// Whether each seed runs twice, to check that both runs are equal.
    pub twice: bool,
    /// Whether violations are printed without shrinking their plans.
    pub quick: bool,
    /// Whether only seeds with several nodes run.
    pub several: bool,
}

/// Sums over all seeds of a campaign.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Number of seeds that ran.
    pub seeds: u64,
    /// Calls of clients and of the operator.
    pub operations: u64,
    /// Crashes of processes.
    pub crashes: u64,
    /// Faults of disks.
    pub faults: u64,
    /// Backups that were restored and checked.
    pub restores: u64,
    /// Journal files that were retained for linked segments.
    pub retained: u64,
    /// Number of seeds with a violation.
    pub violations: u64,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.operations += report.operations;
        self.crashes += report.crashes;
        self.faults += report.faults;
        self.restores += report.restores;
        self.retained += report.retained;
        self.violations += u64::from(report.violation.is_some());
    }

    /// The summary in one line.
    #[must_use]
    pub fn line(&self) -> String {
        let Self {
            seeds,
            operations,
            crashes,
            faults,
            restores,
            retained,
            violations,
        } = self;
        format!(
            "sim: {seeds} seeds, {operations} operations, {crashes} crashes, {faults} faults, \
             {restores} restores, {retained} retained files, {violations} violations"
        )
    }
}

/// Runs the seeds of a campaign. Prints violations and the progress.
#[must_use]
pub fn run(campaign: &Campaign) -> Totals {
    guard::install();
    let next = AtomicU64::new(campaign.seeds.start);
    let shown = AtomicUsize::new(0);
    let totals = Mutex::new(Totals::default());
    let start = Instant::now();
    thread::scope(|scope| {
        for _ in 0..campaign.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= campaign.seeds.end {
                        return;
                    }
                    if campaign.several && !generate::has_several_nodes(seed) {
                        continue;
                    }
                    let report = one(seed, campaign.twice);
                    if let Some(violation) = &report.violation {
                        let full =
                            !campaign.quick && shown.fetch_add(1, Ordering::Relaxed) < SHOWN_MAX;
                        tell(seed, violation, full);
                    }
                    let mut totals = totals.lock().unwrap_or_else(PoisonError::into_inner);
                    totals.add(&report);
                    if totals.seeds.is_multiple_of(PROGRESS_EVERY) {
                        let seconds = start.elapsed().as_secs();
                        eprintln!("after {seconds} s: {}", totals.line());
                    }
                }
            });
        }
    });
    totals.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// Runs one seed; if `twice`, a second time to compare the traces.
#[must_use]
pub fn one(seed: u64, twice: bool) -> Report {
    let plan = generate::plan(seed);
    let mut report = world::run(&plan, false);
    if twice && report.violation.is_none() {
        let again = world::run(&plan, false);
        if again.trace != report.trace {
            report.violation = Some(Violation {
                invariant: "determinism",
                what: "two runs of the seed differ".into(),
            });
        }
    }
    report
}

/// Runs one seed and prints all events. Returns whether no invariant was violated.
#[must_use]
pub fn replay(seed: u64) -> bool {
    guard::install();
    let plan = generate::plan(seed);
    print!("{plan}");
    let report = world::run(&plan, true);
    match report.violation {
        None => true,
        Some(violation) => {
            tell(seed, &violation, true);
            false
        }
    }
}

/// Runs the scenario in which nine nodes have uneven loads. Prints their shares, and a violation.
#[must_use]
pub fn balance(seed: u64) -> Totals {
    guard::install();
    let report = world::balance::run(seed);
    if let Some(Violation { invariant, what }) = &report.violation {
        println!(
            "VIOLATION seed {seed}: {invariant}: {what}\n  cargo xtask sim --balance {seed}\n  \
             last events:\n    {}",
            report.recent.join("\n    ")
        );
    }
    let mut totals = Totals::default();
    totals.add(&report);
    totals
}

fn tell(seed: u64, violation: &Violation, full: bool) {
    let Violation { invariant, what } = violation;
    let head = format!("VIOLATION seed {seed}: {invariant}: {what}");
    if !full {
        println!("{head}\n  cargo xtask sim --seed {seed}");
        return;
    }
    let plan = generate::plan(seed);
    let small = shrink::shrink(&plan, invariant);
    let report = world::run(&small, false);
    let what = report.violation.map(|violation| violation.what);
    println!(
        "{head}\n  cargo xtask sim --seed {seed}\n  cut down from {} to {} steps: {}\n{small}  \
         last events:\n    {}",
        plan.steps.len(),
        small.steps.len(),
        what.unwrap_or_default(),
        report.recent.join("\n    ")
    );
}
