//! The conformance suite for the clients of all languages. For each client, a small program (its
//! driver) executes the commands of a scenario against real brokers, which are killed, stopped, cut
//! off and drained. In the end, the ledger checks all messages. `proto/clients/conformance` has the
//! scenarios and describes the commands.

pub mod action;
mod books;
mod brokers;
mod certificates;
mod driver;
mod forward_proxy;
pub mod language;
mod proxy;
mod run;
pub mod scenario;
mod verdict;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail};

use self::language::{Language, Program};
use self::scenario::Scenario;
use crate::cache;

/// Directory with the scenarios.
#[must_use]
pub fn folder() -> PathBuf {
    cache::source("proto/clients/conformance")
}

/// The result of a scenario for one client.
#[derive(Debug)]
pub enum ScenarioResult {
    /// The client met all requirements, in this time.
    Passed(Duration),
    /// The client violated a requirement, or the scenario could not run.
    Failed(Error),
    /// The client failed as expected: the scenario file has this reason.
    Known(String),
    /// The client cannot run the scenario: the scenario file has this reason.
    Except(String),
}

/// Runs a scenario, and compares the result with the expected one for this client.
pub async fn run(scenario: &Scenario, language: Language, program: &Program) -> ScenarioResult {
    let only = scenario.except.get(&language);
    if let Some(reason) = only {
        return ScenarioResult::Except(reason.clone());
    }
    let start = Instant::now();
    let done = logs(scenario, language);
    let done = match done {
        Ok(folder) => run::run(scenario, program, &folder).await,
        Err(error) => Err(error),
    };
    match (done, scenario.known_failure(language)) {
        (Ok(()), None) => ScenarioResult::Passed(start.elapsed()),
        (Err(error), None) => ScenarioResult::Failed(error),
        (Err(_), Some(reason)) => ScenarioResult::Known(reason.to_owned()),
        (Ok(()), Some(reason)) => ScenarioResult::Failed(Error::msg(format!(
            "passed, although scenarios.yaml says that it fails: {reason}. Remove that line"
        ))),
    }
}

/// Runs the scenarios that a client has to pass on each change of the repository.
///
/// # Errors
/// If a scenario fails.
pub async fn on_each_change(language: Language) -> Result<()> {
    let program = language.program().await?;
    for scenario in scenario::read(&folder().join("scenarios.yaml"))? {
        if !scenario.every_change.contains(&language) {
            continue;
        }
        match run(&scenario, language, &program).await {
            ScenarioResult::Passed(took) => {
                println!("{}: {:.1} s", scenario.name, took.as_secs_f32())
            }
            ScenarioResult::Failed(error) => return Err(error.context(scenario.name)),
            ScenarioResult::Known(reason) | ScenarioResult::Except(reason) => {
                bail!(
                    "{} cannot be required on each change: {reason}",
                    scenario.name
                )
            }
        }
    }
    Ok(())
}

/// Creates an empty directory for the logs of the drivers and brokers of a scenario.
fn logs(scenario: &Scenario, language: Language) -> Result<PathBuf> {
    let runs = cache::directory()?
        .join("conformance")
        .join(language.to_string());
    let folder = runs.join(&scenario.name);
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    std::fs::create_dir_all(&folder)?;
    Ok(folder)
}
