//! Builds the broker that is shipped, with profile-guided optimisation: one build counts which code
//! `tests/bench/train` runs, and the second one is optimised by these counts.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::package::Scratch;
use crate::progress;

/// The script that loads the broker.
const LOADS: &str = "tests/bench/train";
/// What the training needs.
const NEEDS: [Need; 4] = [Need::Cxx, Need::Go, Need::LlvmProfdata, Need::Python];
/// Both builds leave out the counts of values, which only a process that ends in order writes.
const NO_VALUES: &str = "-Cllvm-args=-disable-vp";
/// The loads kill their brokers, so the counters have to be in a mapped file.
const COUNTING: [&str; 2] = [
    "-Cprofile-generate",
    "-Cllvm-args=-runtime-counter-relocation",
];
/// Silences a warning for each function of the last crate, which counted without optimisation. They
/// are then optimised as if there were no profile.
const UNCOUNTED: &str = "-Cllvm-args=-no-pgo-warn-mismatch";

/// Builds the broker in the profile `dist`, and then these other packages, which share its
/// dependencies. The training is repeated only if the broker or the script has changed.
///
/// # Errors
/// When something does not build, or a load of the training fails.
pub(crate) fn build(house: &House, others: &[&str]) -> Result<()> {
    for need in NEEDS {
        Machine::of(house).require(need)?;
    }
    let mut isolate = house.command(house.root().join("tests/cluster/rabbitmq/isolate"));
    succeed(isolate.arg("true")).context("the training has to make a network namespace")?;
    // Without optimisation in the last crate, linking takes a fraction of the time.
    let mut counting = cargo(house, "rustc", "millrace", &COUNTING);
    counting.args(["--bin", "millrace", "--", "-Copt-level=0"]);
    step("the build for training", &mut counting)?;

    let broker = house.binary_of("dist", "millrace");
    let profile = house.binary_of("dist", "millrace.profdata");
    let written = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
    if written(&profile) < written(&broker).max(written(&house.root().join(LOADS))) {
        train(house, &broker, &profile)?;
    }
    let using = format!("-Cprofile-use={}", profile.display());
    // One at a time: other features would give the functions other names than the profile has.
    for package in ["millrace"].iter().chain(others) {
        let name = format!("the optimised build of {package}");
        step(
            &name,
            &mut cargo(house, "build", package, &[&using, UNCOUNTED]),
        )?;
    }
    Ok(())
}

/// Unlike `RUSTFLAGS`, a setting adds to the flags of `.cargo/config.toml`.
fn cargo(house: &House, verb: &str, package: &str, flags: &[&str]) -> Command {
    let flags = serde_json::json!([&[NO_VALUES], flags].concat());
    let setting = format!("target.'cfg(all())'.rustflags={flags}");
    let mut cargo = house.cargo([verb, "--locked", "--profile", "dist", "--package", package]);
    cargo.args(progress::quiet_in_logs());
    cargo.args(["--config", &setting]);
    cargo
}

fn train(house: &House, broker: &Path, profile: &Path) -> Result<()> {
    let mut bench = house.cargo(["build", "--locked", "--package", "millrace-bench"]);
    bench.args(progress::quiet_in_logs());
    step(
        "the build of the loads",
        bench.args(["--features", "peers"]),
    )?;

    let scratch = Scratch::new("training")?;
    let mut train = house.command(house.root().join(LOADS));
    train.arg(broker).arg(house.binary("millrace-bench"));
    step("the training", train.arg(scratch.path()))?;
    // Renamed when it is whole, since its time says that the training is done.
    let merged = profile.with_extension("new");
    let mut merge = house.command("llvm-profdata");
    merge.args(["merge", "--output"]).arg(&merged);
    succeed(merge.arg(scratch.path().join("counts")))?;
    fs::rename(merged, profile).with_context(|| format!("cannot write {}", profile.display()))
}

fn step(name: &str, command: &mut Command) -> Result<()> {
    eprintln!("starting {name}");
    progress::during(name, || succeed(command))
}
