//! Ties a child process to its owner, so that a test that fails, reaches its time limit or is
//! killed does not leave the process running. Processes that the child has started are not killed.

use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus};
use std::sync::{LazyLock, mpsc};
use std::time::Duration;
use std::{io, mem, thread};

use anyhow::{Context as _, Result};
use rustix::io::Errno;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

/// Pause between two checks whether the process has ended.
const PAUSE: Duration = Duration::from_millis(5);

/// A child process that is killed with SIGKILL when this value is dropped, or this process ends.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Starts a command without waiting for its end.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn spawn(command: &mut Command) -> Result<Self> {
        die_with_this_process(command);
        let child = spawn_on_lasting_thread(command);
        let child = child.with_context(|| format!("cannot start {command:?}"))?;
        Ok(Self(child))
    }

    /// Waits for the end of the process without blocking the thread. There is no time limit.
    ///
    /// # Errors
    /// When the system cannot tell whether the process has ended.
    pub async fn ended(&mut self) -> Result<ExitStatus> {
        loop {
            if let Some(status) = self.0.try_wait()? {
                return Ok(status);
            }
            tokio::time::sleep(PAUSE).await; // polls
        }
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has ended already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[allow(unsafe_code, reason = "only the child can ask for the signal")]
fn die_with_this_process(command: &mut Command) {
    let parent = getpid();
    let ask = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // No signal comes if the parent has ended before that call.
        if getppid() != Some(parent) {
            return Err(Errno::SRCH.into());
        }
        Ok(())
    };
    // SAFETY: between fork and exec, the closure makes two system calls and does not allocate.
    unsafe { command.pre_exec(ask) };
}

/// The kernel sends the parent-death signal when the thread ends that has started the child. So all
/// children are started by one thread, which lives as long as the process.
fn spawn_on_lasting_thread(command: &mut Command) -> io::Result<Child> {
    type Job = Box<dyn FnOnce() + Send>;
    static JOBS: LazyLock<mpsc::Sender<Job>> = LazyLock::new(|| {
        let (sender, jobs) = mpsc::channel::<Job>();
        thread::spawn(move || jobs.into_iter().for_each(|job| job()));
        sender
    });
    let (reply, replies) = mpsc::channel();
    let mut lent = mem::replace(command, Command::new(""));
    let job = move || drop(reply.send((lent.spawn(), lent)));
    JOBS.send(Box::new(job)).expect("the thread never ends");
    let (child, returned) = replies.recv().expect("every job replies");
    *command = returned;
    child
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::process::Stdio;

    use super::*;

    #[test]
    fn a_child_outlives_the_thread_that_started_it() {
        let mut cat = Command::new("cat");
        cat.stdin(Stdio::piped());
        let starting = thread::spawn(move || Process::spawn(&mut cat).unwrap());
        let mut child = starting.join().unwrap();
        // `wait` closes stdin, which ends `cat`.
        assert!(child.wait().unwrap().success());
    }

    #[test]
    fn a_child_ends_with_a_test_that_is_killed() {
        const IS_OWNER: &str = "MILLRACE_TEST_IS_OWNER";
        if std::env::var_os(IS_OWNER).is_some() {
            let mut child = Command::new("sh");
            child.args(["-c", "echo started >&2; read -r line; echo survived >&2"]);
            Process::spawn(&mut child).unwrap().wait().unwrap();
            return;
        }
        let mut owner = Command::new(std::env::current_exe().unwrap());
        owner.arg("a_child_ends_with_a_test_that_is_killed");
        owner.env(IS_OWNER, "").stdin(Stdio::piped());
        owner.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut owner = Process::spawn(&mut owner).unwrap();
        let mut input = owner.stdin.take().unwrap();
        let mut output = BufReader::new(owner.stderr.take().unwrap());
        let mut said = String::new();
        output.read_line(&mut said).unwrap();

        drop(owner);
        // Writing fails if the child is gone already.
        drop(input.write_all(b"\n"));
        output.read_to_string(&mut said).unwrap();
        assert_eq!(said, "started\n");
    }
}
