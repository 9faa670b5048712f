//! Runs the conformance suite for clients and prints a table: `cargo xtask clients`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use clap::{Parser, ValueEnum as _};
use millrace_cluster_tests::conformance::language::{Language, Program};
use millrace_cluster_tests::conformance::scenario::{self, Scenario};
use millrace_cluster_tests::conformance::{self, ScenarioResult};

/// Drives a client in each language through scenarios against real brokers.
#[derive(Parser)]
struct Selection {
    /// Only these clients; all that can be built on this machine without it
    #[arg(long, value_delimiter = ',')]
    language: Vec<Language>,
    /// Only these scenarios
    #[arg(long, value_delimiter = ',')]
    scenario: Vec<String>,
}

/// A column of the table.
struct Column {
    language: Language,
    cells: Vec<String>,
}

#[derive(Default)]
struct Totals {
    passed: u32,
    failed: u32,
    skipped: u32,
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let args = Selection::parse();
    let file = conformance::folder().join("scenarios.yaml");
    let mut scenarios = scenario::read(&file)?;
    for name in &args.scenario {
        if !scenarios.iter().any(|scenario| scenario.name == *name) {
            bail!("there is no scenario {name} in {}", file.display());
        }
    }
    scenarios.retain(|one| args.scenario.is_empty() || args.scenario.contains(&one.name));
    let languages = match args.language.as_slice() {
        [] => Language::value_variants(),
        named => named,
    };
    let (mut columns, mut notes, mut totals) = (Vec::new(), Vec::new(), Totals::default());
    for &language in languages {
        let column = column(language, &scenarios, &mut notes, &mut totals).await;
        columns.push(column.with_context(|| language.to_string())?);
    }
    print(&scenarios, &columns);
    for note in notes {
        println!("{note}");
    }
    let Totals {
        passed,
        failed,
        skipped,
    } = totals;
    println!("cases: {passed} passed, {failed} failed, {skipped} skipped");
    Ok(ExitCode::from(u8::from(failed > 0)))
}

/// Runs scenarios one after the other, and prints failures at once. Returns the results by the
/// index of their scenario.
async fn in_turn(
    language: Language,
    program: &Program,
    scenarios: Vec<(usize, &Scenario)>,
) -> BTreeMap<usize, ScenarioResult> {
    let mut results = BTreeMap::new();
    for (place, scenario) in scenarios {
        let result = conformance::run(scenario, language, program).await;
        if let ScenarioResult::Failed(error) = &result {
            let name = &scenario.name;
            println!("FAILED {language} {name}: {error:#}");
            println!("again: cargo xtask clients --language {language} --scenario {name}");
        }
        results.insert(place, result);
    }
    results
}

/// Runs all scenarios for one client. Those that mostly wait run beside the others.
async fn column(
    language: Language,
    scenarios: &[Scenario],
    notes: &mut Vec<String>,
    totals: &mut Totals,
) -> Result<Column> {
    let program = language.program().await?;
    let all = scenarios.iter().enumerate();
    let (waiting, busy): (Vec<_>, Vec<_>) = all.partition(|(_, one)| one.mostly_waits);
    let (mut results, beside) = tokio::join!(
        in_turn(language, &program, busy),
        in_turn(language, &program, waiting),
    );
    results.extend(beside);
    let mut cells = Vec::new();
    for (scenario, result) in scenarios.iter().zip(results.into_values()) {
        let name = &scenario.name;
        let cell = match result {
            ScenarioResult::Passed(took) => {
                totals.passed += 1;
                format!("{:.1} s", took.as_secs_f32())
            }
            ScenarioResult::Failed(_) => {
                totals.failed += 1;
                "FAILED".to_owned()
            }
            ScenarioResult::Known(reason) => {
                notes.push(format!("{language} fails {name}, as is known: {reason}"));
                totals.skipped += 1;
                "known".to_owned()
            }
            ScenarioResult::Except(reason) => {
                notes.push(format!("{language} does not run {name}: {reason}"));
                totals.skipped += 1;
                "–".to_owned()
            }
        };
        cells.push(cell);
    }
    Ok(Column { language, cells })
}

fn print(scenarios: &[Scenario], columns: &[Column]) {
    let names = scenarios.iter().map(|scenario| scenario.name.len());
    let width = names.max().unwrap_or_default();
    let row = |first: &str, cells: Vec<String>| {
        let cells: String = cells.iter().map(|cell| format!("  {cell:<7}")).collect();
        println!("{}", format!("{first:<width$}{cells}").trim_end());
    };
    let languages = columns.iter().map(|column| column.language.to_string());
    row("", languages.collect());
    for (place, scenario) in scenarios.iter().enumerate() {
        let cells = columns.iter().map(|column| column.cells[place].clone());
        row(&scenario.name, cells.collect());
    }
}
