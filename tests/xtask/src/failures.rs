//! Remembers the failed tests in the output of all commands, so that a long run can repeat them at
//! its end. The log of a CI service often shows nothing but the end.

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

/// Prints all failures that were noted.
pub(crate) fn print() {
    let failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    for failure in failures.iter() {
        println!("{failure}");
    }
}

/// The first lines of each panic that libtest reports, and of each failed case of our own suites.
fn find(output: &str) -> Vec<String> {
    let lines: Vec<&str> = output.lines().filter(|line| !line.is_empty()).collect();
    let begins = |line: &str| {
        line.starts_with("FAILED ")
            || line.ends_with("... FAILED")
            || (line.starts_with("thread '") && line.contains(" panicked at "))
    };
    let ends = |line: &str| {
        let others = ["stack backtrace:", "note: ", "test ", "ok ", "failures:"];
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
        let output = "test a ... ok\ntest b ... FAILED\n\nfailures:\n\n---- b stdout ----\n\n\
            thread 'b' (7) panicked at b.rs:3:5:\n\nnever: a leader\nstack backtrace:\n  0: b\n\
            FAILED pods restart (3 s): no pod\nok disks grow (1 s)\n";
        assert_eq!(
            find(output),
            [
                "test b ... FAILED",
                "thread 'b' (7) panicked at b.rs:3:5:\nnever: a leader",
                "FAILED pods restart (3 s): no pod",
            ]
        );
    }
}
