//! Runs the parts of a test run one after the other, and prints the time and the result of each. If
//! a part fails, the others still run. The last line of the output has the totals.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::failures;
use crate::house::{House, output};
use crate::machine::Machine;
use crate::needs::Need;
use crate::tally::Tally;

/// The results of the parts that have run.
pub(crate) struct Report<'a> {
    house: &'a House,
    /// The commit under test, as it was at the start.
    commit: String,
    rows: Vec<Row>,
}

struct Row {
    name: String,
    /// `None` if the part has passed earlier with the same files.
    tally: Option<Tally>,
    took: Duration,
}

impl<'a> Report<'a> {
    /// # Errors
    /// When the clone is no git checkout.
    pub(crate) fn start(house: &'a House) -> Result<Self> {
        let git = |arguments: &str| output(house.command("git").args(arguments.split(' ')));
        let mut commit = git("rev-parse --short HEAD")?.trim_end().to_owned();
        if !git("status --porcelain")?.is_empty() {
            commit += " with uncommitted changes";
        }
        Ok(Self {
            house,
            commit,
            rows: Vec::new(),
        })
    }

    /// Runs a part, if the machine has or gets what it needs.
    pub(crate) fn run(
        &mut self,
        name: &str,
        needs: &[Need],
        part: impl FnOnce() -> Result<Tally>,
    ) -> Tally {
        println!("== {name}");
        let start = Instant::now();
        let machine = Machine::of(self.house);
        let tally = match needs.iter().find_map(|need| machine.lack(*need)) {
            Some(lack) => lack.report(name),
            None => part().unwrap_or_else(|error| Tally::check(name, Err(error))),
        };
        let took = start.elapsed();
        println!("== {name} took {}", minutes(took));
        let name = name.to_owned();
        self.rows.push(Row {
            name,
            tally: Some(tally),
            took,
        });
        tally
    }

    /// Notes that a part does not run, because it has passed with the same files.
    pub(crate) fn unchanged(&mut self, name: &str) {
        self.rows.push(Row {
            name: name.to_owned(),
            tally: None,
            took: Duration::ZERO,
        });
    }

    /// Prints the summary. The exit code is a failure if any check has failed.
    pub(crate) fn finish(self) -> ExitCode {
        failures::print();
        println!("== summary of commit {}", self.commit);
        let width = self.rows.iter().map(|row| row.name.len()).max();
        let width = width.unwrap_or_default().max("total".len());
        let (mut total, mut sum) = (Tally::default(), Duration::ZERO);
        for Row { name, tally, took } in self.rows {
            let unchanged = || "passed earlier with the same files; --all runs it".to_owned();
            let result = tally.map_or_else(unchanged, |tally| tally.to_string());
            println!("{name:width$} {:>11}   {result}", minutes(took));
            total += tally.unwrap_or_default();
            sum += took;
        }
        println!("{:width$} {:>11}", "total", minutes(sum));
        println!("{total}");
        total.exit_code()
    }
}

fn minutes(time: Duration) -> String {
    let seconds = time.as_secs();
    format!("{} min {:2} s", seconds / 60, seconds % 60)
}
