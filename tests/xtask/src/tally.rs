//! Counts passed, failed and skipped checks in the output of a command: the summaries of nextest
//! and libtest, and the line `cases:` of our own suites. The output is also printed.

use std::fmt;
use std::io::{self, BufRead as _, BufReader};
use std::ops::AddAssign;
use std::process::{Command, ExitCode, ExitStatus, Stdio};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::failures;
use crate::house::show;

/// Beginning of the line with the totals of nextest.
const SUMMARY: &str = "Summary [";

/// Numbers of passed, failed and skipped checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Tally {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    pub(crate) skipped: u64,
}

impl Tally {
    /// The result of a single check.
    pub(crate) fn of(ok: bool) -> Self {
        Self {
            passed: u64::from(ok),
            failed: u64::from(!ok),
            skipped: 0,
        }
    }

    /// Prints and counts the result of a single check.
    pub(crate) fn check(name: &str, result: Result<()>) -> Self {
        match &result {
            Ok(()) => println!("ok {name}"),
            Err(error) => {
                let line = format!("FAILED {name}: {error:#}");
                println!("{line}");
                failures::keep(line);
            }
        }
        Self::of(result.is_ok())
    }

    /// Whether there are no results.
    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// True if no check has failed. What was skipped has not passed either.
    pub(crate) fn has_passed(self) -> bool {
        self.failed == 0 && self.skipped == 0
    }

    /// The exit code: a failure if any check has failed.
    pub(crate) fn exit_code(self) -> ExitCode {
        if self.failed == 0 {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        }
    }

    /// Parses a line of output; `None` if it has no totals.
    fn parse(line: &str) -> Option<Self> {
        if let Some(summary) = line.trim_start().strip_prefix(SUMMARY) {
            // What nextest calls skipped belongs to other parts.
            let (run, counts) = summary.split_once(" run: ")?;
            let (run, passed) = (
                number_before(run, " test")?,
                number_before(counts, " passed")?,
            );
            return Some(Self {
                passed,
                failed: run - passed,
                skipped: 0,
            });
        }
        if let Some(rest) = line.strip_prefix("test result: ") {
            let counts = rest.split_once(". ")?.1;
            let ignored = number_before(counts, " ignored")?;
            return Some(Self {
                skipped: ignored,
                ..Self::passed_failed(counts)?
            });
        }
        let counts = line.strip_prefix("cases: ")?;
        let skipped = number_before(counts, " skipped")?;
        Some(Self {
            skipped,
            ..Self::passed_failed(counts)?
        })
    }

    fn passed_failed(counts: &str) -> Option<Self> {
        let passed = number_before(counts, " passed")?;
        let failed = number_before(counts, " failed")?;
        Some(Self {
            passed,
            failed,
            skipped: 0,
        })
    }

    /// Runs a command, prints its output and adds up all totals in it. A command without totals
    /// counts as one check, and one that fails without a failed check counts as one more.
    ///
    /// # Errors
    /// When the command cannot be started, or its output cannot be read.
    pub(crate) fn count(command: &mut Command) -> Result<Self> {
        let shown = show(command);
        let (output, writer) = io::pipe()?;
        let child = command.stdout(writer.try_clone()?).stderr(writer).spawn();
        // The command must not keep the pipe open.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = child.with_context(|| format!("cannot start {shown}"))?;
        let mut text = String::new();
        for line in BufReader::new(output).split(b'\n') {
            let line = line.with_context(|| format!("cannot read the output of {shown}"))?;
            let line = String::from_utf8_lossy(&line);
            println!("{line}");
            text.extend([&line, "\n"]);
        }
        let status = child
            .wait()
            .with_context(|| format!("cannot wait for {shown}"))?;
        if !status.success() {
            failures::note(&text);
            failures::keep(format!("{shown}: {status}"));
        }
        Ok(Self::of_ended(&text, status))
    }

    /// Adds the totals of a line, if it has any.
    fn add_totals(sum: Option<Self>, line: &str) -> Option<Self> {
        let Some(totals) = Self::parse(line) else {
            return sum;
        };
        let mut sum = sum.unwrap_or_default();
        sum += totals;
        Some(sum)
    }

    /// Adds up the totals in the output of a command. Adds a check for the command itself, if it
    /// has reported no totals, or has failed without a failed check.
    fn of_ended(output: &str, status: ExitStatus) -> Self {
        // Nextest shows the output of a failed test, which has totals of its own.
        let is_summary = |line: &&str| line.trim_start().starts_with(SUMMARY);
        let totals = match output.lines().rfind(is_summary) {
            Some(summary) => Self::parse(summary),
            None => output.lines().fold(None, Self::add_totals),
        };
        let mut sum = totals.unwrap_or_default();
        if totals.is_none() || (!status.success() && sum.failed == 0) {
            sum += Self::of(status.success());
        }
        sum
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} passed, {} failed, {} skipped",
            self.passed, self.failed, self.skipped
        )
    }
}

fn number_before(text: &str, what: &str) -> Option<u64> {
    let before = &text[..text.find(what)?];
    let digits = before.rsplit(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_of_nextest_libtest_and_suites_are_understood() {
        let libtest = "test result: ok. 12 passed; 0 failed; 3 ignored; 0 measured; 0 filtered out";
        let table = [
            (libtest, Some((12, 0, 3))),
            (
                "test result: FAILED. 1 passed; 2 failed; 0 ignored; 0 measured",
                Some((1, 2, 0)),
            ),
            ("cases: 7 passed, 1 failed, 2 skipped", Some((7, 1, 2))),
            (
                "     Summary [   2.5s] 1 test run: 1 passed, 80 skipped",
                Some((1, 0, 0)),
            ),
            (
                "     Summary [ 301.0s] 9 tests run: 6 passed (1 slow), 2 failed, 1 timed out",
                Some((6, 3, 0)),
            ),
            ("test engine::routing ... ok", None),
            ("cases: none", None),
        ];
        for (line, expected) in table {
            let expected = expected.map(|(passed, failed, skipped)| Tally {
                passed,
                failed,
                skipped,
            });
            assert_eq!(Tally::parse(line), expected, "{line}");
        }
    }

    #[test]
    fn a_test_that_fails_under_nextest_counts_once() {
        let script = "echo 'test result: FAILED. 0 passed; 1 failed; 0 ignored'; \
                      echo ' Summary [ 1s] 3 tests run: 2 passed, 1 failed' >&2; exit 100";
        let sum = Tally::count(Command::new("sh").args(["-c", script])).unwrap();
        assert_eq!((sum.passed, sum.failed), (2, 1));
    }

    #[test]
    fn a_command_that_dies_silently_counts_as_one_failure() {
        let sum = Tally::count(Command::new("sh").args(["-c", "exit 3"])).unwrap();
        assert_eq!(sum, Tally::of(false));
    }

    #[test]
    fn a_command_that_dies_after_good_totals_is_still_a_failure() {
        let script = "echo 'cases: 4 passed, 0 failed, 0 skipped'; exit 1";
        let sum = Tally::count(Command::new("sh").args(["-c", script])).unwrap();
        assert_eq!(
            sum,
            Tally {
                passed: 4,
                failed: 1,
                skipped: 0
            }
        );
    }
}
