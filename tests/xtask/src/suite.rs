//! `cargo xtask test`: the checks that every change has to pass. Everything is installed, compiled
//! and linted first. The parts that depend on time come last, with nothing beside them. A part
//! whose inputs are the same as when it last passed is left out.

use std::process::ExitCode;

use anyhow::Result;
use clap::ValueEnum;

use crate::house::House;
use crate::inputs::Inputs;
use crate::long::{self, Area};
use crate::needs::Need;
use crate::nextest::{self, Group};
use crate::passed::Passed;
use crate::report::Report;
use crate::tally::Tally;
use crate::{compile, kube, processes, sim, slow, verify};

/// The suite that runs on Kubernetes.
const STORY: &str = "short";

/// Options of `cargo xtask test`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run also parts that have passed on this machine with the same files
    #[arg(long)]
    all: bool,
    /// Run only these parts, whether they have passed before or not
    #[arg(long, value_name = "PART,PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Run the long tests of these areas instead; without an area, of all. Each takes up to 30
    /// minutes
    #[arg(long, value_name = "AREA", num_args = 0.., conflicts_with = "only")]
    long: Option<Vec<Area>>,
}

/// The parts, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Compile and lint Rust; check format, generated files and examples in comments
    Rust,
    /// Install, compile and lint everything in other languages
    Languages,
    /// Install the test cluster's Kubernetes, and pack the image
    Testbed,
    /// The simulator, with fixed seeds and those that once failed
    Simulation,
    /// Instructions, bytes and syncs of a message, against their budgets
    Costs,
    /// Tests in process, with golden formats and the data of released versions
    Crates,
    /// Real brokers: the command line, faulty disks, three nodes, each front with a real client
    Processes,
    /// One broker and three under load and faults, with the ledger
    Crashes,
    /// The five client libraries
    Clients,
    /// A short story on a real Kubernetes
    Kubernetes,
}

/// Runs the selected parts or areas. The exit code is a failure if any check has failed.
///
/// # Errors
/// When the files of this clone cannot be read.
pub(crate) fn run(house: &House, options: &Options) -> Result<ExitCode> {
    let mut report = Report::start(house)?;
    if let Some(areas) = &options.long {
        long::run(house, areas, &mut report);
        return Ok(report.finish());
    }
    let inputs = Inputs::open(house)?;
    let passed = Passed::open(house);
    let is_selected = |part: &&Part| options.only.is_empty() || options.only.contains(part);
    for part in Part::value_variants().iter().filter(is_selected) {
        let name = format!("{part:?}").to_lowercase();
        let mut checks = part.checks(&name, &inputs)?;
        if !options.all && options.only.is_empty() {
            checks.retain(|check| !passed.has(&check.name, &check.inputs));
        }
        if checks.is_empty() {
            report.unchanged(&name);
            continue;
        }
        let tally = report.run(&name, part.needs(), || part.run(house, &checks));
        for check in checks {
            // What was skipped has not passed.
            if tally.failed == 0 && tally.skipped == 0 {
                passed.add(&check.name, &check.inputs)?;
            } else {
                passed.remove(&check.name, &check.inputs)?;
            }
        }
    }
    Ok(report.finish())
}

/// What is remembered as passed: a part, or a package of [`Part::Crates`].
struct Check {
    name: String,
    /// Hash of the files that it depends on.
    inputs: String,
}

impl Part {
    /// What the part as a whole needs. The needs of single tests are in `nextest.rs`.
    fn needs(self) -> &'static [Need] {
        match self {
            Self::Rust => &[Need::RustComponents],
            Self::Testbed | Self::Kubernetes => &kube::NEEDS,
            Self::Costs => &[Need::Valgrind],
            Self::Crashes => &[Need::Go],
            _ => &[],
        }
    }

    fn checks(self, name: &str, inputs: &Inputs) -> Result<Vec<Check>> {
        let check = |name: &str, packages: &[&str], files: &[&str]| {
            let (name, inputs) = (name.to_owned(), inputs.hash(packages, files)?);
            Ok(Check { name, inputs })
        };
        let (packages, files): (&[&str], &[&str]) = match self {
            Self::Crates => {
                let packages = inputs.packages();
                return packages.map(|name| check(name, &[name], &[])).collect();
            }
            Self::Rust | Self::Languages => (&[], &["."]),
            Self::Simulation | Self::Costs => (&["millrace-sim"], &[]),
            Self::Processes => (&["millrace", "millrace-cluster-tests"], &[]),
            Self::Crashes | Self::Clients => (&["millrace-cluster-tests"], &[]),
            Self::Testbed | Self::Kubernetes => (
                &[
                    "millrace-kube-tests",
                    "millrace-operator",
                    "millrace-kubectl",
                ],
                &["Dockerfile"],
            ),
        };
        Ok(vec![check(name, packages, files)?])
    }

    fn run(self, house: &House, checks: &[Check]) -> Result<Tally> {
        match self {
            Self::Rust => {
                let mut tally = Tally::check("lints", compile::without_warnings(house));
                tally += verify::files(house);
                let examples = ["test", "--quiet", "--workspace", "--doc"];
                tally += Tally::count(&mut house.cargo_with_lints(examples))?;
                Ok(tally)
            }
            Self::Languages => nextest::run(house, Group::Languages),
            Self::Testbed => {
                kube::prepare(house, &kube::Options::of_suite(STORY)).map(|()| Tally::of(true))
            }
            Self::Simulation => {
                let mut tally = nextest::run(house, Group::Simulator)?;
                tally += sim::run(house, &sim::Options::of_seeds(0..50))?;
                tally += sim::run(house, &sim::Options::of_devices(0..8))?;
                tally += sim::run(house, &sim::Options::of_backups(0..3))?;
                Ok(tally)
            }
            Self::Costs => sim::costs(house),
            Self::Crates => crates(house, checks),
            Self::Processes => nextest::run(house, Group::Processes),
            Self::Crashes => {
                let mut tally = processes::run(house, &processes::Options::of_one_node(5))?;
                let three = processes::Options::of_three_nodes("kill,pause,cut", 4);
                tally += processes::run(house, &three)?;
                Ok(tally)
            }
            Self::Clients => nextest::run(house, Group::Clients),
            Self::Kubernetes => kube::run(house, &kube::Options::of_suite(STORY)),
        }
    }
}

/// Runs the tests in process of these packages, and the slow property tests with few cases.
fn crates(house: &House, packages: &[Check]) -> Result<Tally> {
    let filter = |check: &Check| format!("package(={})", check.name);
    let filters: Vec<String> = packages.iter().map(filter).collect();
    let only = filters.join(" | ");
    let mut tally = nextest::run_with(house, Group::Crates, &only, |_| {})?;
    tally += nextest::run_with(house, Group::Properties, &only, |tests| {
        slow::shorten(tests);
        // Most packages have no slow property test.
        tests.arg("--no-tests=pass");
    })?;
    Ok(tally)
}
