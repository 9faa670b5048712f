//! Runs all tests: static checks, crates, processes and Kubernetes, and beside them the simulator.
//! If a part fails, the others still run. A part whose inputs are the same as when it last passed
//! is skipped. The last line of the output has the totals.

use std::panic;
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use anyhow::Result;

use crate::house::House;
use crate::inputs::Inputs;
use crate::passed::Passed;
use crate::tally::Tally;
use crate::{crates, failures, kube, processes, released, sim, verify};

/// Packages of the programs that the Kubernetes tests run.
const IN_KUBERNETES: [&str; 4] = [
    "millrace-kube-tests",
    "millrace-operator",
    "millrace",
    "millrace-kubectl",
];

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
// By default, clap would give this group the same name as that of the flattened options.
#[group(skip)]
pub(crate) struct Options {
    /// Run also tests that have passed on this machine with the same files
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    kube: kube::Options,
}

/// Which checks run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    All,
    /// Only checks whose inputs have changed since they passed.
    Changed,
}

/// Result of a part.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) ran: Tally,
    /// Checks that were skipped because they have passed with the same inputs.
    pub(crate) unchanged: Tally,
}

/// Runs all parts. The exit code is a failure if any check has failed.
///
/// # Errors
/// When the files of this clone cannot be read.
pub(crate) fn run(house: &House, options: &Options) -> Result<ExitCode> {
    let inputs = Inputs::open(house)?;
    let passed = Passed::open(house);
    let extent = if options.all {
        Extent::All
    } else {
        Extent::Changed
    };
    let mut parts = Parts::new(extent, &passed);
    let key = inputs.hash(&IN_KUBERNETES, &["charts", "tests/kube"])?;
    let in_kubernetes = format!("{key}-{}", options.kube.suite());
    let test_cluster = parts
        .has_to_run("kubernetes", &in_kubernetes)
        .then(|| kube::EarlyBuild::start(house, &options.kube));
    let everything: Vec<&str> = inputs.packages().collect();
    let key = inputs.hash(&everything, &["charts", "crds", "proto"])?;
    parts.run("verify", &key, || {
        Ok(verify::checks(house, verify::Scope::BesideTests))
    });
    let simulator = inputs.hash(&["millrace-sim"], &[])?;
    let simulated = ["simulation", "costs"];
    if simulated
        .iter()
        .any(|name| parts.has_to_run(name, &simulator))
        && let Err(error) = sim::build(house)
    {
        // The parts that need the simulator fail, too.
        eprintln!("{error:#}");
    }
    let processes = inputs.hash(&["millrace-cluster-tests"], &[])?;
    thread::scope(|scope| {
        let beside = scope.spawn(|| {
            let mut parts = Parts::new(extent, &passed);
            parts.run("simulation", &simulator, || Ok(sim::run_for_test(house)));
            parts.run("costs", &simulator, || sim::costs_for_test(house));
            parts.done
        });
        parts.add("crates", || crates::run(house, extent, &inputs, &passed));
        parts.run("processes", &processes, || {
            processes::run(house, &processes::Options::for_test())
        });
        parts.run("versions", &processes, || released::run(house));
        parts.run("kubernetes", &in_kubernetes, || {
            if let Some(early) = test_cluster {
                early.finish();
            }
            kube::run(house, &options.kube)
        });
        match beside.join() {
            Ok(done) => parts.done.extend(done),
            Err(panicked) => panic::resume_unwind(panicked),
        }
    });
    Ok(parts.finish())
}

/// Runs the parts and keeps their results.
struct Parts<'a> {
    extent: Extent,
    passed: &'a Passed,
    done: Vec<(&'static str, Outcome, u64)>,
}

impl<'a> Parts<'a> {
    fn new(extent: Extent, passed: &'a Passed) -> Self {
        Self {
            extent,
            passed,
            done: Vec::new(),
        }
    }

    /// Whether [`Parts::run`] would run a part with these inputs.
    fn has_to_run(&self, name: &str, inputs: &str) -> bool {
        self.extent == Extent::All || self.passed.find(name, inputs).is_none()
    }

    /// Runs a part, unless it has passed with these inputs.
    fn run(&mut self, name: &'static str, inputs: &str, part: impl FnOnce() -> Result<Tally>) {
        let (extent, passed) = (self.extent, self.passed);
        self.add(name, || {
            if extent == Extent::Changed
                && let Some(unchanged) = passed.find(name, inputs)
            {
                return Ok(Outcome {
                    unchanged,
                    ..Outcome::default()
                });
            }
            let ran = part()?;
            if ran.failed == 0 {
                passed.add(name, inputs, ran)?;
            }
            Ok(Outcome {
                ran,
                ..Outcome::default()
            })
        });
    }

    fn add(&mut self, name: &'static str, part: impl FnOnce() -> Result<Outcome>) {
        println!("== {name}");
        let start = Instant::now();
        let outcome = part().unwrap_or_else(|error| {
            println!("FAILED {name}: {error:#}");
            Outcome {
                ran: Tally::of(false),
                ..Outcome::default()
            }
        });
        let seconds = start.elapsed().as_secs();
        println!("== {name} took {seconds} s");
        self.done.push((name, outcome, seconds));
    }

    fn finish(self) -> ExitCode {
        let (mut ran, mut unchanged) = (Tally::default(), Tally::default());
        println!("== summary");
        for (name, outcome, seconds) in self.done {
            match (outcome.ran.is_empty(), outcome.unchanged.is_empty()) {
                (false, true) => println!("{name}: {} in {seconds} s", outcome.ran),
                (true, _) => println!(
                    "{name}: unchanged since {} passed",
                    outcome.unchanged.passed
                ),
                (false, false) => println!(
                    "{name}: {} in {seconds} s; unchanged since {} others passed",
                    outcome.ran, outcome.unchanged.passed
                ),
            }
            ran += outcome.ran;
            unchanged += outcome.unchanged;
        }
        if !unchanged.is_empty() {
            println!(
                "{} checks passed earlier with the same files; --all runs them again",
                unchanged.passed
            );
        }
        if ran.failed > 0 {
            failures::print();
        }
        println!("{ran}");
        ran.exit_code()
    }
}
