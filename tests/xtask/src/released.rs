//! Builds the released brokers from the history of this clone, and runs the tests in which each
//! works together with the present one: on one disk, in one cluster, and with each other's
//! snapshots. Also records the data of a new release, for the tests that need no released broker.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::slice;

use anyhow::{Context as _, Result, ensure};

use crate::builds;
use crate::house::{House, succeed};
use crate::nextest::{self, Group};
use crate::tally::Tally;

/// All released versions, the latest first.
const RELEASES: [Release; 4] = [
    Release {
        version: "0.4.0",
        commit: "d0b4ecaad05567cc44c5b33c030e2b605e149c3a",
    },
    Release {
        version: "0.3.0",
        commit: "edf6ce0c487b9c8c3ed14cf815e4f3f10db8623b",
    },
    Release {
        version: "0.2.0",
        commit: "e8e1a0a65bcfd8c790b6fa03dc1c318834fb1e35",
    },
    Release {
        version: "0.1.0",
        commit: "9c78c3ea5336453c34c5567e4e4d402c63b57566",
    },
];
/// Rounds in which a cluster under load goes from a released version to the present one.
const ROUNDS: &str = "6";
/// Directory with the recordings of each version.
const RECORDINGS: &str = "broker/node/golden/released";
/// The example that computes the checksums of a recording.
const CHECKSUMS: &str = "broker/node/examples/checksums";

/// Options of `cargo xtask released`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run no tests, and record the data directories of each release that has none yet
    #[arg(long)]
    pub(crate) record: bool,
    /// Test with this release only, such as 0.4.0
    #[arg(long, conflicts_with = "record")]
    version: Option<String>,
}

/// Runs the tests with each release.
///
/// # Errors
/// When the clone lacks the commit of a release, or something does not build or start.
pub(crate) fn run(house: &House) -> Result<Tally> {
    test_with(house, &RELEASES)
}

/// Runs the tests with the releases that the options choose.
///
/// # Errors
/// As `run`, and when no release has the version.
pub(crate) fn run_chosen(house: &House, options: &Options) -> Result<Tally> {
    match &options.version {
        Some(version) => test_with(house, slice::from_ref(Release::named(version)?)),
        None => run(house),
    }
}

fn test_with(house: &House, releases: &[Release]) -> Result<Tally> {
    let mut brokers = Vec::new();
    for release in releases {
        release.build(house, Wanted::Broker)?;
        brokers.push((release.version, release.place(house).join("millrace")));
    }
    house.build(&["millrace", "millrace-cluster-tests"])?;
    let mut tally = Tally::default();
    for (version, released) in brokers {
        println!("together with version {version}:");
        tally += nextest::run_with(house, Group::Released, "all()", |cases| {
            cases.env("MILLRACE_RELEASED_BIN", &released);
        })?;
        let mut upgrade = house.command(house.binary("millrace-cluster-tests"));
        upgrade.env("MILLRACE_BIN", house.binary("millrace"));
        upgrade.args(["--nodes", "3", "--seed", "1", "--rounds", ROUNDS]);
        tally += Tally::count(upgrade.arg("--other").arg(released))?;
    }
    Ok(tally)
}

/// Records the data of each release that has no recordings. Existing ones are never replaced.
///
/// # Errors
/// As `run`, and when a step of the recording fails.
pub(crate) fn record(house: &House) -> Result<()> {
    for release in &RELEASES {
        let into = house.root().join(RECORDINGS).join(release.version);
        if into.exists() {
            println!("{RECORDINGS}/{} exists", release.version);
            continue;
        }
        release.build(house, Wanted::BrokerAndChecksums)?;
        house.build(&["millrace-record"])?;
        let place = release.place(house);
        let mut record = house.command(house.binary("millrace-record"));
        record.arg("--broker").arg(place.join("millrace"));
        record.arg("--checksums").arg(place.join("checksums"));
        succeed(record.arg("--into").arg(into))?;
        println!("{RECORDINGS}/{} is recorded", release.version);
    }
    Ok(())
}

/// Builds the broker of a released version in the optimised profile, unless the cache has it.
///
/// # Errors
/// When no release has this version, the clone lacks its commit, or it does not build.
pub(crate) fn optimised(house: &House, version: &str) -> Result<PathBuf> {
    let release = Release::named(version)?;
    release.build(house, Wanted::OptimisedBroker)?;
    let place = release.place(house).join(house.optimised_profile());
    Ok(place.join("millrace"))
}

/// The programs and the operator's chart of a release.
pub(crate) struct Shipped {
    pub(crate) version: &'static str,
    pub(crate) broker: PathBuf,
    pub(crate) operator: PathBuf,
    pub(crate) chart: PathBuf,
}

/// Builds broker and operator of the last release, unless the cache has them.
///
/// # Errors
/// When the clone lacks its commit, or it does not build.
pub(crate) fn last(house: &House) -> Result<Shipped> {
    let release = &RELEASES[0];
    release.build(house, Wanted::BrokerAndOperator)?;
    let place = release.place(house);
    let chart = place.join("charts");
    if !chart.exists() {
        let source = place.join("source");
        release.unpack(house, &source)?;
        fs::rename(source.join("charts"), &chart)?;
        fs::remove_dir_all(&source)?;
    }
    Ok(Shipped {
        version: release.version,
        broker: place.join("millrace"),
        operator: place.join("millrace-operator"),
        chart: chart.join("millrace"),
    })
}

struct Release {
    version: &'static str,
    commit: &'static str,
}

/// The programs to build from the sources of a release.
#[derive(Clone, Copy)]
enum Wanted {
    Broker,
    OptimisedBroker,
    BrokerAndOperator,
    /// The example is that of this clone, so it may not compile with the sources of old releases.
    BrokerAndChecksums,
}

impl Release {
    fn named(version: &str) -> Result<&'static Self> {
        let release = RELEASES.iter().find(|it| it.version == version);
        release.with_context(|| {
            let known = RELEASES.map(|it| it.version).join(", ");
            format!("version {version} is not released; these are: {known}")
        })
    }

    /// The directory in the cache that keeps the programs of this release.
    fn place(&self, house: &House) -> PathBuf {
        house.cache().join("released").join(self.commit)
    }

    /// Builds the programs, unless the cache has them.
    fn build(&self, house: &House, wanted: Wanted) -> Result<()> {
        let optimised = house.optimised_profile();
        let (place, profile) = match wanted {
            Wanted::OptimisedBroker => (self.place(house).join(optimised), optimised),
            _ => (self.place(house), "debug"),
        };
        let programs: &[&str] = match wanted {
            Wanted::Broker | Wanted::OptimisedBroker => &["millrace"],
            Wanted::BrokerAndOperator => &["millrace", "millrace-operator"],
            Wanted::BrokerAndChecksums => &["millrace", "examples/checksums"],
        };
        let kept = |program: &str| place.join(program.trim_start_matches("examples/"));
        if programs.iter().all(|program| kept(program).exists()) {
            return Ok(());
        }
        let source = place.join("source");
        self.unpack(house, &source)?;
        // The build directory starts with the dependencies that this clone has compiled.
        let target = builds::directory(house.cache(), &source)?;
        let mut build = house.cargo(["build", "--quiet", "--bin", "millrace"]);
        if let Wanted::OptimisedBroker = wanted {
            build.args(["--profile", optimised, "--package", "millrace"]);
        } else {
            // The workspace and a test are selected for the same reason as in `House::build`.
            build.args(["--workspace", "--test", "rules"]);
        }
        if let Wanted::BrokerAndOperator = wanted {
            build.args(["--bin", "millrace-operator"]);
        }
        if let Wanted::BrokerAndChecksums = wanted {
            let mut copy = house.command("cp");
            copy.args(["--recursive", "--no-target-directory", CHECKSUMS]);
            succeed(copy.arg(source.join(CHECKSUMS)))?;
            build.args(["--example", "checksums"]);
        }
        eprintln!("building version {} (once, takes minutes)", self.version);
        succeed(build.current_dir(&source).env("CARGO_TARGET_DIR", &target))?;
        for program in programs {
            let built = target.join(house.triple()).join(profile).join(program);
            // Renamed when it is complete, so that an interrupted run leaves no half of it.
            let part = place.join("part");
            fs::copy(&built, &part).with_context(|| format!("cannot copy {}", built.display()))?;
            fs::rename(&part, kept(program))?;
        }
        fs::remove_dir_all(&target)?;
        Ok(fs::remove_dir_all(&source)?)
    }

    fn unpack(&self, house: &House, source: &Path) -> Result<()> {
        let Self { version, commit } = self;
        let mut known = house.command("git");
        known.args(["cat-file", "-e", &format!("{commit}^{{commit}}")]);
        let known = known.stderr(Stdio::null()).status();
        ensure!(
            known.context("cannot start git")?.success(),
            "this clone lacks the commit of version {version}: fetch it with \
             `git fetch origin {commit}`, or the whole history with `git fetch --unshallow`"
        );
        fs::create_dir_all(source).with_context(|| format!("cannot make {}", source.display()))?;
        let archive = source.join("source.tar");
        let mut pack = house.command("git");
        pack.arg("archive").arg("--output").arg(&archive);
        succeed(pack.arg(commit))?;
        let mut unpack = Command::new("tar");
        unpack.arg("--extract").arg("--file").arg(&archive);
        succeed(unpack.arg("--directory").arg(source))?;
        share_profiles(&house.root().join("Cargo.toml"), &source.join("Cargo.toml"))
    }
}

/// Gives the released manifest the profiles of the present one, which stand at the end of both.
/// Compiled dependencies fit both versions only if their profiles are the same.
fn share_profiles(present: &Path, released: &Path) -> Result<()> {
    let read = |path: &Path| {
        let text = fs::read_to_string(path);
        text.with_context(|| format!("cannot read {}", path.display()))
    };
    let (present, old) = (read(present)?, read(released)?);
    let profiles = |text: &str| {
        text.find("\n[profile.")
            .context("a manifest without profiles")
    };
    let text = [&old[..profiles(&old)?], &present[profiles(&present)?..]].concat();
    fs::write(released, text).with_context(|| format!("cannot write {}", released.display()))
}
