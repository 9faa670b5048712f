//! `cargo xtask test`: the checks that every change has to pass. Everything is installed, compiled
//! and linted first. Only the simulator is compiled later, while tests leave a core idle. A part
//! whose inputs are the same as when it last passed is left out.

use std::process::ExitCode;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use clap::ValueEnum;
use clap::builder::NonEmptyStringValueParser;

use crate::house::House;
use crate::inputs::Inputs;
use crate::long::{self, Area};
use crate::machine::Machine;
use crate::needs::Need;
use crate::nextest::{self, Group};
use crate::passed::Passed;
use crate::report::Report;
use crate::tally::Tally;
use crate::test_programs::TestPrograms;
use crate::workspace::Workspace;
use crate::{compile, kube, processes, sim, slow, verify};

/// The suite that runs on Kubernetes.
const STORY: &str = "short";

const TIME: &str = "With empty caches, all parts take about an hour on two cores, half of it to \
                    compile.\n`cargo xtask test --package NAME FILTER` runs single tests.";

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
    /// With --long: spend about this time on the areas that have gone longest without a pass, and
    /// list the state of all. 0 only lists
    #[arg(
        long,
        value_name = "MINUTES",
        requires = "long",
        conflicts_with = "all"
    )]
    stale: Option<u32>,
    /// Build and run only the tests of this package, such as `node` or `millrace-kafka`
    #[arg(short, long, value_name = "NAME", conflicts_with_all = ["all", "only", "long"])]
    package: Option<String>,
    /// With --package: only the tests whose names contain this text, long ones too
    #[arg(requires = "package", value_parser = NonEmptyStringValueParser::new())]
    filter: Option<String>,
}

/// The parts, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Part {
    /// Compile and lint Rust; check format, generated files and examples in comments
    Rust,
    /// Install the test cluster's Kubernetes; runs beside `rust`
    Testbed,
    /// Install, compile and lint everything in other languages; runs beside `rust`
    Languages,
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
    /// The simulator, with fixed seeds and those that once failed
    Simulation,
    /// Instructions, bytes and syncs of a message, against their budgets
    Costs,
}

/// Runs the selected parts or areas. The exit code is a failure if any check has failed.
///
/// # Errors
/// When the files of this clone cannot be read, or the options name something that does not exist.
pub(crate) fn run(house: &House, options: &Options) -> Result<ExitCode> {
    let report = Report::start(house)?;
    match (&options.package, &options.long, options.stale) {
        (Some(name), _, _) => {
            let name = Workspace::open(house)?.package(name)?.name.clone();
            let filter = options.filter.as_deref();
            report.run(&name, &[], || nextest::run_package(house, &name, filter));
        }
        (_, Some(areas), None) => long::run(house, areas, &report)?,
        (_, Some(areas), Some(minutes)) => {
            ensure!(areas.is_empty(), "--stale chooses the areas; name none");
            long::run_stale(house, Duration::from_mins(minutes.into()), &report)?;
        }
        (None, None, _) => Plan::make(house, options, &report)?.run()?,
    }
    Ok(report.finish())
}

/// The parts that a run has to do.
struct Plan<'a> {
    house: &'a House,
    report: &'a Report<'a>,
    /// The selected parts, each with its checks that have to run.
    parts: Vec<(Part, Vec<Check>)>,
    /// The first part that needs the process suite builds it.
    suite: OnceLock<Result<TestPrograms>>,
}

impl<'a> Plan<'a> {
    fn make(house: &'a House, options: &Options, report: &'a Report<'a>) -> Result<Self> {
        let (inputs, passed) = (Inputs::open(house)?, Passed::open(house));
        let is_selected = |part: &&Part| options.only.is_empty() || options.only.contains(part);
        let mut parts = Vec::new();
        for part in Part::value_variants().iter().filter(is_selected) {
            let mut checks = part.checks(&inputs)?;
            if !options.all && options.only.is_empty() {
                checks.retain(|check| !passed.has(&check.name, &check.inputs));
            }
            parts.push((*part, checks));
        }
        Ok(Self {
            house,
            report,
            parts,
            suite: OnceLock::new(),
        })
    }

    fn run(&self) -> Result<()> {
        self.announce();
        // These two mostly wait for registries. They take turns, because both may call apt-get.
        let is_beside = |part| matches!(part, Part::Testbed | Part::Languages);
        thread::scope(|scope| {
            let beside = scope.spawn(|| self.run_parts(is_beside));
            self.run_parts(|part| part == Part::Rust)?;
            beside.join().map_err(|_| anyhow!("a part has panicked"))?
        })?;
        thread::scope(|scope| {
            let due = self.due();
            if due.contains(&Part::Simulation) && due.contains(&Part::Processes) {
                scope.spawn(|| sim::build_when_idle(self.house));
            }
            self.run_parts(|part| (Part::Crates..Part::Simulation).contains(&part))
        })?;
        self.run_parts(|part| part >= Part::Simulation)
    }

    fn due(&self) -> Vec<Part> {
        let due = self.parts.iter().filter(|(_, checks)| !checks.is_empty());
        due.map(|(part, _)| *part).collect()
    }

    /// Says what runs, how long it takes, and what it installs.
    fn announce(&self) {
        let due = self.due();
        if due.is_empty() {
            return;
        }
        let names: Vec<String> = due.iter().map(|part| part.name()).collect();
        println!("These parts run: {}.", names.join(", "));
        println!("{TIME}");
        let cache = self.house.cache().display();
        println!("Builds, Kubernetes and packages of Python and Node.js go to {cache}.");
        let needs = due.iter().flat_map(|part| part.needs()).copied();
        let missing = Machine::of(self.house).missing(needs.chain(nextest::short_needs()));
        if !missing.is_empty() {
            println!("Installed when a part needs it: {}.", missing.join("; "));
        }
        println!("As root, apt-get installs what is not in conda-forge, and containerd and etcd.");
    }

    fn run_parts(&self, is_wanted: impl Fn(Part) -> bool) -> Result<()> {
        let passed = Passed::open(self.house);
        for (part, checks) in self.parts.iter().filter(|(part, _)| is_wanted(*part)) {
            if checks.is_empty() {
                self.report.unchanged(&part.name());
                continue;
            }
            let run = || self.run_part(*part, checks);
            let tally = self.report.run(&part.name(), part.needs(), run);
            for check in checks {
                if tally.has_passed() {
                    passed.add(&check.name, &check.inputs)?;
                } else {
                    passed.remove(&check.name, &check.inputs)?;
                }
            }
        }
        Ok(())
    }

    fn suite(&self) -> Result<&TestPrograms> {
        let built = self
            .suite
            .get_or_init(|| TestPrograms::of_suite(self.house));
        built.as_ref().map_err(|error| anyhow!("{error:#}"))
    }

    fn run_part(&self, part: Part, checks: &[Check]) -> Result<Tally> {
        let house = self.house;
        match part {
            Part::Rust => {
                // First, so that `languages` can begin. The whole build reports a failure.
                let _built = self.suite();
                let mut tally = Tally::check("lints", compile::without_warnings(house));
                tally += verify::files(house);
                let examples = ["test", "--quiet", "--workspace", "--doc"];
                tally += Tally::count(&mut house.cargo_with_lints(examples))?;
                Ok(tally)
            }
            Part::Testbed => {
                kube::install(house, &kube::Options::of_suite(STORY)).map(|()| Tally::of(true))
            }
            Part::Languages => nextest::run_built(house, self.suite()?, Group::Languages),
            Part::Simulation => {
                let mut tally = nextest::run(house, Group::Simulator)?;
                for seeds in [
                    sim::Options::of_seeds(0..50),
                    sim::Options::of_devices(0..8),
                    sim::Options::of_backups(0..3),
                    sim::Options::of_transactions(0..6),
                    sim::Options::of_links(0..2),
                ] {
                    tally += sim::run(house, &seeds)?;
                }
                Ok(tally)
            }
            Part::Costs => sim::costs(house),
            Part::Crates => crates(house, checks),
            Part::Processes => nextest::run(house, Group::Processes),
            Part::Crashes => {
                let mut tally = processes::run(house, &processes::Options::of_one_node(5))?;
                let three = processes::Options::of_three_nodes("kill,pause,cut", 4);
                tally += processes::run(house, &three)?;
                Ok(tally)
            }
            Part::Clients => nextest::run(house, Group::Clients),
            Part::Kubernetes => kube::run(house, &kube::Options::of_suite(STORY)),
        }
    }
}

/// What is remembered as passed: a part, or a package of [`Part::Crates`].
struct Check {
    name: String,
    /// Hash of the files that it depends on.
    inputs: String,
}

impl Part {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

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

    fn checks(self, inputs: &Inputs) -> Result<Vec<Check>> {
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
        Ok(vec![check(&self.name(), packages, files)?])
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
