//! Runs the tests of the workspace's packages. All packages are built together: a single package
//! would need other features, and compile its dependencies again. Several test programs run at the
//! same time, because most of them wait for processes, disks or clocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::house::{House, output, succeed};
use crate::inputs::Inputs;
use crate::passed::Passed;
use crate::suite::{Extent, Outcome};
use crate::tally::Tally;
use crate::verify;

/// Number of test programs that run at the same time while a developer waits. Each has a thread for
/// every core. A complete run starts them one by one: there, a correct result is more important
/// than speed, and tests that share the cores reach their time limits sooner.
const SIDE_BY_SIDE: usize = 2;
/// Time limit for a test program: several times what the slowest one needs on two cores.
const PROGRAM_LIMIT: Duration = Duration::from_mins(25);
/// Its tests run separately, in the optimised build of the simulator.
const SIMULATOR: &str = "millrace-sim";

/// What a build has made.
#[derive(Default)]
struct Build {
    programs: Vec<Program>,
    /// Warnings of the compiler and of clippy. Several targets can have the same one.
    warnings: BTreeSet<String>,
}

/// A test program and its package.
struct Program {
    package: String,
    path: PathBuf,
    directory: PathBuf,
}

/// Runs the tests of all packages, or only of those whose inputs have changed since they passed.
///
/// # Errors
/// When something does not build.
pub(crate) fn run(
    house: &House,
    extent: Extent,
    inputs: &Inputs,
    passed: &Passed,
) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    let mut changed = BTreeMap::new();
    for package in inputs.packages().filter(|name| *name != SIMULATOR) {
        let hash = inputs.hash(&[package], &[])?;
        match passed.find(package, &hash) {
            Some(tally) if extent == Extent::Changed => outcome.unchanged += tally,
            _ => _ = changed.insert(package.to_owned(), hash),
        }
    }
    if changed.is_empty() {
        return Ok(outcome);
    }
    let Build {
        mut programs,
        warnings,
    } = build(house)?;
    outcome.ran += verify::check("lints", none_of(&warnings));
    programs.retain(|program| changed.contains_key(&program.package));
    // Start with the slowest programs, those that run other programs, so that no core is idle at
    // the end.
    programs.sort_by_key(|program| !inputs.runs_programs(&program.package));
    let at_once = match extent {
        Extent::All => 1,
        Extent::Changed => SIDE_BY_SIDE,
    };
    let tallies = run_side_by_side(house, programs.into(), at_once);
    for (package, hash) in changed {
        let tally = tallies.get(&package).copied().unwrap_or_default();
        outcome.ran += tally;
        if tally.failed == 0 {
            passed.add(&package, &hash, tally)?;
        }
    }
    let mut examples = house.cargo_with_lints(["test", "--quiet", "--workspace", "--doc"]);
    let examples = Tally::count(&mut examples)?;
    outcome.ran += examples;
    Ok(outcome)
}

/// # Errors
/// When there are warnings. The build has printed them.
fn none_of(warnings: &BTreeSet<String>) -> Result<()> {
    ensure!(warnings.is_empty(), "{} warnings", warnings.len());
    Ok(())
}

/// Builds all test programs, and the broker that some of them need.
fn build(house: &House) -> Result<Build> {
    let arguments = ["test", "--workspace", "--no-run", "--quiet"];
    succeed(&mut house.cargo_with_lints(arguments))?;
    // Cargo repeats the warnings of packages that it does not build again.
    let mut again = house.cargo_with_lints(arguments);
    let told = output(again.arg("--message-format=json"))?;
    let mut build = Build::default();
    for line in told.lines().filter(|line| line.starts_with('{')) {
        let message: Value = serde_json::from_str(line).context("cargo wrote something else")?;
        build.warnings.extend(warning(&message));
        let (Some(path), Some(manifest)) = (
            message["executable"].as_str(),
            message["manifest_path"].as_str(),
        ) else {
            continue;
        };
        if message["profile"]["test"] == true {
            let directory = Path::new(manifest).parent().context("no directory")?;
            build.programs.push(Program {
                package: package_name(&message)?,
                path: path.into(),
                directory: directory.to_path_buf(),
            });
        }
    }
    Ok(build)
}

/// The text of a message of cargo, if it is a warning. A summary of warnings has no code.
fn warning(message: &Value) -> Option<String> {
    let diagnostic = &message["message"];
    let is_warning = diagnostic["level"] == "warning" && !diagnostic["code"].is_null();
    let text = diagnostic["rendered"].as_str()?;
    is_warning.then(|| text.to_owned())
}

/// The name in a package id: `…#name@version`, or the last directory of `…/name#version`.
fn package_name(message: &Value) -> Result<String> {
    let id = message["package_id"].as_str().context("no package id")?;
    let (place, rest) = id
        .rsplit_once('#')
        .context("an unknown kind of package id")?;
    let name = match rest.split_once('@') {
        Some((name, _)) => name,
        None => place.rsplit('/').next().unwrap_or(place),
    };
    Ok(name.to_owned())
}

/// Runs the programs and adds up the results of each package.
fn run_side_by_side(
    house: &House,
    programs: VecDeque<Program>,
    at_once: usize,
) -> BTreeMap<String, Tally> {
    let waiting = Mutex::new(programs);
    let tallies: Mutex<BTreeMap<String, Tally>> = Mutex::default();
    thread::scope(|scope| {
        for _ in 0..at_once {
            scope.spawn(|| {
                loop {
                    let next = waiting
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .pop_front();
                    let Some(program) = next else { return };
                    let mut command = command(house, &program);
                    let tally = Tally::of_block(&program.package, &mut command, PROGRAM_LIMIT);
                    let mut tallies = tallies.lock().unwrap_or_else(PoisonError::into_inner);
                    *tallies.entry(program.package).or_default() += tally;
                }
            });
        }
    });
    tallies.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn command(house: &House, program: &Program) -> Command {
    let mut command = house.command(&program.path);
    command.current_dir(&program.directory);
    command.env("MILLRACE_BIN", house.binary("millrace"));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_told_from_their_summary() {
        let message = |code: Value| {
            let diagnostic = serde_json::json!({
                "level": "warning", "code": code, "rendered": "warning: unused import",
            });
            serde_json::json!({ "reason": "compiler-message", "message": diagnostic })
        };
        let lint = message(serde_json::json!({ "code": "unused_imports" }));
        assert_eq!(warning(&lint).as_deref(), Some("warning: unused import"));
        assert_eq!(warning(&message(Value::Null)), None);
        assert_eq!(warning(&serde_json::json!({ "reason": "x" })), None);
    }

    #[test]
    fn packages_are_named_in_both_kinds_of_ids() {
        for (id, name) in [
            (
                "path+file:///clone/broker/engine#millrace-engine@0.2.0",
                "millrace-engine",
            ),
            ("path+file:///clone/millrace#0.2.0", "millrace"),
        ] {
            let message = serde_json::json!({ "package_id": id });
            assert_eq!(package_name(&message).unwrap(), name);
        }
    }
}
