//! Runs the parts of a test run, and prints the time and the result of each. If a part fails, the
//! others still run. The last line of the output has the totals.

use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::failures;
use crate::house::{House, output};
use crate::machine::Machine;
use crate::needs::Need;
use crate::progress::{self, minutes};
use crate::tally::Tally;

/// The results of the parts that have run.
pub(crate) struct Report<'a> {
    house: &'a House,
    /// The commit under test, as it was at the start.
    commit: String,
    start: Instant,
    rows: Mutex<Vec<Row>>,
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
            start: Instant::now(),
            rows: Mutex::default(),
        })
    }

    /// The commit under test, with a remark if files differ from it.
    pub(crate) fn commit(&self) -> &str {
        &self.commit
    }

    /// The sum of the parts that run within `parts`.
    pub(crate) fn sum_of(&self, parts: impl FnOnce()) -> Tally {
        let earlier = self.rows().len();
        parts();
        let mut sum = Tally::default();
        for row in &self.rows()[earlier..] {
            sum += row.tally.unwrap_or_default();
        }
        sum
    }

    /// Runs a part, if the machine has or gets what it needs.
    pub(crate) fn run(
        &self,
        name: &str,
        needs: &[Need],
        part: impl FnOnce() -> Result<Tally>,
    ) -> Tally {
        println!("== {name}");
        let start = Instant::now();
        let machine = Machine::of(self.house);
        let tally = progress::during(name, || {
            match needs.iter().find_map(|need| machine.lack(*need)) {
                Some(lack) => lack.report(name),
                None => part().unwrap_or_else(|error| Tally::check(name, Err(error))),
            }
        });
        let took = start.elapsed();
        println!("== {name} took {}", minutes(took));
        let name = name.to_owned();
        self.rows().push(Row {
            name,
            tally: Some(tally),
            took,
        });
        tally
    }

    /// Notes that a part does not run, because it has passed with the same files.
    pub(crate) fn unchanged(&self, name: &str) {
        self.rows().push(Row {
            name: name.to_owned(),
            tally: None,
            took: Duration::ZERO,
        });
    }

    /// Prints the summary. The exit code is a failure if any check has failed.
    pub(crate) fn finish(self) -> ExitCode {
        failures::print();
        println!("== summary of commit {}", self.commit);
        let rows = std::mem::take(&mut *self.rows());
        let width = rows.iter().map(|row| row.name.len()).max();
        let width = width.unwrap_or_default().max("total".len());
        let mut total = Tally::default();
        for Row { name, tally, took } in rows {
            let unchanged = || "passed earlier with the same files; --all runs it".to_owned();
            let result = tally.map_or_else(unchanged, |tally| tally.to_string());
            println!("{name:width$} {:>11}   {result}", minutes(took));
            total += tally.unwrap_or_default();
        }
        println!("{:width$} {:>11}", "total", minutes(self.start.elapsed()));
        println!("{total}");
        total.exit_code()
    }

    fn rows(&self) -> MutexGuard<'_, Vec<Row>> {
        self.rows.lock().expect("no code panics under this lock")
    }
}
