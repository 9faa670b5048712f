//! Remembers the failed and skipped tests in the output of all commands, so that a long run can
//! repeat them at its end. The log of a CI service often shows only the end.

use std::sync::{Mutex, PoisonError};

/// Upper bound of the lines that are kept of one failure.
const LINES_MAX: usize = 5;
/// Upper bound of the characters that are kept of a line.
const CHARACTERS_MAX: usize = 400;

static FAILURES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Remembers the failures in the output of a command.
pub(crate) fn note(output: &str) {
    let mut failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    failures.extend(find(output));
}

/// Remembers a message about a check that has failed or was skipped.
pub(crate) fn keep(message: String) {
    let mut failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    failures.push(message);
}

/// Prints everything that was remembered.
pub(crate) fn print() {
    let failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    if !failures.is_empty() {
        println!("== what has failed or was skipped");
    }
    for failure in failures.iter() {
        println!("{failure}");
    }
}

/// Each test that nextest reports as failed, and the first lines of each error, panic and failed
/// case of our own suites.
fn find(output: &str) -> Vec<String> {
    let lines: Vec<&str> = output.lines().map(str::trim).collect();
    let lines: Vec<&str> = lines.into_iter().filter(|line| !line.is_empty()).collect();
    let begins = |line: &str| {
        let starts = ["FAILED ", "FAIL [", "TIMEOUT [", "SIG", "Error: ", "error"];
        starts.iter().any(|start| line.starts_with(start))
            || (line.starts_with("thread '") && line.contains(" panicked at "))
    };
    let ends = |line: &str| {
        let others = [
            "stack backtrace:",
            "Stack backtrace:",
            "note: ",
            "ok ",
            "──",
            "PASS [",
            "SLOW [",
        ];
        begins(line) || others.iter().any(|other| line.starts_with(other))
    };
    let cut = |line: &&str| line.chars().take(CHARACTERS_MAX).collect::<String>();
    let mut found = Vec::new();
    for (at, first) in lines.iter().enumerate().filter(|(_, line)| begins(line)) {
        let rest = lines[at + 1..].iter().take_while(|line| !ends(line));
        let kept = [first].into_iter().chain(rest).take(LINES_MAX);
        found.push(kept.map(cut).collect::<Vec<_>>().join("\n"));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panics_and_failed_cases_are_found_with_their_reasons() {
        let output = "   PASS [ 0.1s] (1/3) node a\n   FAIL [ 0.2s] (2/3) node b\n\
            ── stderr: ──\nthread 'b' (7) panicked at b.rs:3:5:\n\nnever: a leader\n\
            stack backtrace:\n  0: b\n   FAIL [ 0.2s] (3/3) node c\n── stderr: ──\n\
            Error: 2 lost\n\nStack backtrace:\n  0: c\n\
            FAILED pods restart (3 s): no pod\nok disks grow (1 s)\n";
        assert_eq!(
            find(output),
            [
                "FAIL [ 0.2s] (2/3) node b",
                "thread 'b' (7) panicked at b.rs:3:5:\nnever: a leader",
                "FAIL [ 0.2s] (3/3) node c",
                "Error: 2 lost",
                "FAILED pods restart (3 s): no pod",
            ]
        );
    }
}
