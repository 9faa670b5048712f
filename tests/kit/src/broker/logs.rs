//! The log files of a node's processes. Their ends become part of the output of a failed test.
//!
//! A test that returns an error cannot be told from one that passes. So under nextest, which shows
//! the output of failed tests only, the ends are always printed; elsewhere only during a panic.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::{env, io, process, thread};

use tokio::signal::unix::{SignalKind, signal};

/// Number of processes of a node whose logs are shown: the last one, and the one that it replaced.
const STARTS_SHOWN: usize = 2;
/// Number of lines that are shown of each log.
const LINES_SHOWN: usize = 40;
/// Exit code of a process that SIGTERM has ended, as a shell reports it.
const TERMINATED: i32 = 143;

/// Names of the nodes whose logs have not been shown yet, by their directory.
static PENDING: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

/// The logs in the directory of a node, one for each start. Must be dropped before the directory.
#[derive(Debug)]
pub(super) struct Logs {
    dir: PathBuf,
}

impl Logs {
    pub(super) fn new(dir: &Path) -> Self {
        let dir = dir.to_owned();
        Self { dir }
    }

    /// Path of the log of a start, which counts from 1.
    pub(super) fn path(&self, start: u32) -> PathBuf {
        path(&self.dir, start)
    }

    /// Creates the log of a start. `name` stands above it in the output.
    pub(super) fn create(&self, start: u32, name: String) -> io::Result<File> {
        static WATCH: Once = Once::new();
        if is_under_nextest() {
            WATCH.call_once(|| drop(thread::spawn(show_all_at_sigterm)));
        }
        pending().insert(self.dir.clone(), name);
        File::create(self.path(start))
    }
}

impl Drop for Logs {
    fn drop(&mut self) {
        let name = pending().remove(&self.dir);
        if let Some(name) = name
            && (is_under_nextest() || thread::panicking())
        {
            eprint!("{}", ends(&self.dir, &name));
        }
    }
}

/// Reads an open log from its beginning.
pub(super) fn read(mut log: &File) -> String {
    let mut bytes = Vec::new();
    // A part of the log is better than an error about it.
    drop(log.rewind().and_then(|()| log.read_to_end(&mut bytes)));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The last lines of a log.
pub(super) fn tail(log: &str) -> String {
    let skipped = log.lines().count().saturating_sub(LINES_SHOWN);
    log.lines().skip(skipped).collect::<Vec<_>>().join("\n")
}

fn path(dir: &Path, start: u32) -> PathBuf {
    dir.join(format!("log-{start}"))
}

fn pending() -> MutexGuard<'static, BTreeMap<PathBuf, String>> {
    PENDING.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_under_nextest() -> bool {
    env::var_os("NEXTEST").is_some()
}

fn ends(dir: &Path, name: &str) -> String {
    let starts: Vec<u32> = (1..).take_while(|at| path(dir, *at).exists()).collect();
    let mut text = String::new();
    for start in &starts[starts.len().saturating_sub(STARTS_SHOWN)..] {
        let log = fs::read(path(dir, *start)).unwrap_or_default();
        let end = tail(&String::from_utf8_lossy(&log));
        text += &format!("--- end of the log of {name}, start {start} ---\n{end}\n");
    }
    text
}

/// Nextest ends a test that hangs with SIGTERM, which runs no destructors.
fn show_all_at_sigterm() -> io::Result<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_io().build()?.block_on(async {
        signal(SignalKind::terminate())?.recv().await;
        let pending = pending();
        for (dir, name) in pending.iter() {
            eprint!("{}", ends(dir, name));
        }
        process::exit(TERMINATED)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_of_the_last_two_starts_are_shown() {
        let dir = tempfile::tempdir().unwrap();
        let long: String = (0..100).map(|line| format!("line {line}\n")).collect();
        for (start, log) in [(1, "first\n"), (2, "second\n"), (3, &long)] {
            fs::write(path(dir.path(), start), log).unwrap();
        }
        let shown = ends(dir.path(), "node 0");
        let begin = "--- end of the log of node 0, start 2 ---\nsecond\n\
                     --- end of the log of node 0, start 3 ---\nline 60\n";
        assert!(shown.starts_with(begin), "{shown}");
        assert!(shown.ends_with("line 99\n"), "{shown}");
    }
}
