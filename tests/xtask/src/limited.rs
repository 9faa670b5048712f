//! Runs a command with a time limit and collects its output. A command that hangs is ended with
//! the processes it has started, and its output so far shows where it hung.

use std::fs::{self, File};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{env, io, process, thread};

/// Interval at which the command is checked for its end.
const POLL: Duration = Duration::from_millis(20);

/// How a command has ended, and what it has written.
pub(crate) struct Transcript {
    pub(crate) status: ExitStatus,
    /// Its stdout, then its stderr, then the processes that were ended at the time limit.
    pub(crate) text: String,
}

/// Runs a command until it ends, or kills it after `limit`.
///
/// # Errors
/// When it cannot be started, or its output cannot be kept.
pub(crate) fn run(command: &mut Command, limit: Duration) -> io::Result<Transcript> {
    // Reading a pipe to its end would also wait for every process that a test has left running.
    let ((stdout, stdout_reader), (stderr, stderr_reader)) = (nameless_file()?, nameless_file()?);
    command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
    let mut child = command.spawn()?;
    let start = Instant::now();
    while child.try_wait()?.is_none() && start.elapsed() < limit {
        thread::sleep(POLL); // polls
    }
    let mut killed = String::new();
    if child.try_wait()?.is_none() {
        let processes = kill_with_descendants(&child)?;
        killed = format!("\nFAILED: still running after {limit:?}, and killed:\n{processes}");
    }
    let status = child.wait()?;
    let text = [read(stdout_reader)?, read(stderr_reader)?, killed].concat();
    Ok(Transcript { status, text })
}

/// Opens a temporary file for writing and for reading. It vanishes when both are closed.
fn nameless_file() -> io::Result<(File, File)> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let path = env::temp_dir().join(format!("millrace-output-{}-{number}", process::id()));
    let ends = (File::create_new(&path)?, File::open(&path)?);
    fs::remove_file(path)?;
    Ok(ends)
}

fn read(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    io::copy(&mut file, &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the command lines of the killed processes. A process group would be simpler, but Ctrl-C
/// in the terminal would not reach it.
fn kill_with_descendants(child: &Child) -> io::Result<String> {
    let family = family(child.id());
    let lines = family.iter().map(|pid| {
        let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        format!("{pid} {}\n", words.replace('\0', " ").trim_end())
    });
    let lines = lines.collect();
    let mut kill = Command::new("sh");
    kill.args(["-c", r#"kill -KILL "$@" 2>/dev/null"#, "sh"]);
    // The status is a failure if one of them has just ended by itself.
    kill.args(family.iter().map(u32::to_string)).status()?;
    Ok(lines)
}

/// The ids of a process and of its descendants.
fn family(root: u32) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let parents: Vec<(u32, Option<u32>)> = pids.map(|pid| (pid, parent(pid))).collect();
    let (mut family, mut waiting) = (Vec::new(), vec![root]);
    while let Some(next) = waiting.pop() {
        family.push(next);
        let children = parents.iter().filter(|(_, parent)| *parent == Some(next));
        waiting.extend(children.map(|(pid, _)| pid));
    }
    family
}

fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, limit_seconds: u64) -> Transcript {
        let limit = Duration::from_secs(limit_seconds);
        run(Command::new("sh").args(["-c", script]), limit).unwrap()
    }

    /// A process that has ended has no command line, also before its parent has waited for it.
    fn is_running(pid: &str) -> bool {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|words| !words.is_empty())
    }

    #[test]
    fn a_command_that_hangs_is_killed_with_its_children_and_its_output_is_kept() {
        let Transcript { status, text } = shell("sleep 100 & echo $!; echo stuck >&2; wait", 2);

        assert!(!status.success());
        assert!(text.contains("\nstuck\n"), "{text}");
        let pid = text.lines().next().unwrap();
        assert!(text.contains(&format!("\n{pid} sleep 100\n")), "{text}");
        let start = Instant::now();
        while is_running(pid) {
            assert!(start.elapsed().as_secs() < 20, "the child is still running");
            thread::yield_now();
        }
    }

    #[test]
    fn a_process_that_a_command_leaves_running_is_not_waited_for() {
        let start = Instant::now();
        let Transcript { status, text } = shell("sleep 100 & echo $!", 200);

        assert!(status.success());
        assert!(start.elapsed().as_secs() < 100);
        assert!(shell(&format!("kill {text}"), 20).status.success());
    }
}
