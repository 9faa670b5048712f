//! `millrace consume --exec`: runs a shell command for each message. Its exit status decides how
//! the message is settled.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millrace_client::{Delivery, Error, Message, Settle};
use tokio::time::Instant;

use super::{Session, Stop, sleep_until_some};
use crate::exit::Failure;
use crate::output::MessageFormat;
use crate::{input, tell};

/// Exit status for a message that can never be handled: `EX_DATAERR` of `sysexits.h`.
const REJECT: i32 = 65;
/// Exit statuses of a shell that cannot execute the command, or does not find it.
const CANNOT_RUN: [i32; 2] = [126, 127];
/// A shell reports the end of a command by a signal as this value plus the number of the signal.
const SIGNALLED: i32 = 128;

/// Handles messages until there is a reason to stop and every message is settled.
pub(super) async fn run(session: &mut Session<'_>, command: &str) -> Result<(), Failure> {
    let parallel = usize::from(session.args.parallel);
    let mut running = FuturesUnordered::new();
    let mut cannot_run = None;
    loop {
        if session.stop.is_some() && running.is_empty() && session.settling.is_empty() {
            return cannot_run.map_or(Ok(()), Err);
        }
        // `--wait` does not run out while a command runs: the queue may deliver the next message
        // only after that.
        let idle_at = session.idle_at().filter(|_| running.is_empty());
        tokio::select! {
            biased;
            () = session.interrupts.next() => session.interrupted()?,
            Some(settled) = session.settling.next(), if !session.settling.is_empty() => {
                session.tally.settled(settled);
            }
            Some((delivery, ended, answered)) = running.next(), if !running.is_empty() => {
                session.active_at = Instant::now();
                let ended = Ended::of(ended, session.stop.is_some());
                let ended = ended.after_answer(&delivery, answered);
                if let Ended::CannotRun(reason) = &ended {
                    let text = format!("cannot run {command:?}: {reason}");
                    cannot_run.get_or_insert(Failure::failed(text));
                    session.stop.get_or_insert(Stop::Done);
                }
                settle(session, &delivery, ended);
            }
            next = session.consumer.next(),
                if session.stop.is_none() && running.len() < parallel =>
            {
                if let Some(delivery) = session.arrived(next) {
                    let work = work(session, command, &delivery);
                    // Wait for the process on another thread, so that the consumer can extend the
                    // lease in the meantime.
                    let work = tokio::task::spawn_blocking(work);
                    running.push(async move {
                        let ended = work.await.unwrap_or_else(|error| Err(error.into()));
                        let (ended, answer) = ended.map_or_else(
                            |error| (Err(error), None),
                            |(status, answer)| (Ok(status), answer.filter(|_| status.success())),
                        );
                        let answered = match answer {
                            Some(answer) => delivery.reply(answer).await,
                            None => Ok(true),
                        };
                        (delivery, ended, answered)
                    });
                }
            }
            () = sleep_until_some(idle_at) => session.stop = Some(Stop::Idle),
        }
    }
}

fn settle(session: &mut Session<'_>, delivery: &Delivery, ended: Ended) {
    let settle = match ended {
        Ended::Done => Settle::Accept,
        Ended::CannotRun(_) | Ended::Interrupted => Settle::Release {
            delay: Duration::ZERO,
        },
        Ended::Rejected(note) if !session.is_dead => Settle::Reject { note },
        Ended::Failed(note) | Ended::Rejected(note) => {
            session.tally.command_failed(delivery.offset, &note);
            Settle::Retry { delay: None, note }
        }
    };
    session.settle(delivery, settle);
}

/// What the exit status of a command means for its message.
#[derive(Debug, PartialEq, Eq)]
enum Ended {
    Done,
    Rejected(String),
    Failed(String),
    /// The command itself cannot run, so it would fail for every message.
    CannotRun(String),
    /// The command was ended by the signal that also ends this process. That is not a failure of
    /// the message.
    Interrupted,
}

impl Ended {
    fn of(status: io::Result<ExitStatus>, is_stopping: bool) -> Self {
        let status = match status {
            Ok(status) => status,
            Err(error) => return Self::CannotRun(error.to_string()),
        };
        let by_signal = status.signal();
        let by_signal = by_signal.or(status.code().map(|code| code - SIGNALLED));
        let is_ours = matches!(by_signal, Some(libc::SIGINT | libc::SIGTERM));
        match status.code() {
            Some(0) => Self::Done,
            _ if is_ours && is_stopping => Self::Interrupted,
            Some(code) if CANNOT_RUN.contains(&code) => {
                Self::CannotRun(format!("exit status {code}"))
            }
            Some(REJECT) => Self::Rejected(format!("exit status {REJECT}")),
            Some(code) => Self::Failed(format!("exit status {code}")),
            None => Self::Failed(format!("signal {}", by_signal.unwrap_or_default())),
        }
    }

    /// A message whose answer was not sent has failed, unless nobody waits for the answer.
    fn after_answer(self, delivery: &Delivery, answered: Result<bool, Error>) -> Self {
        match answered {
            Ok(true) => self,
            Ok(false) => {
                let offset = delivery.offset;
                tell::line(format_args!("message {offset}: nobody waits for the reply"));
                self
            }
            Err(error) => Self::Failed(format!("the reply was not sent: {error}")),
        }
    }
}

/// Exit status of a command, and the answer that it has printed if the message asks for one.
type Outcome = (ExitStatus, Option<Message>);

/// Prepares the command. The returned function starts it and blocks until it ends.
fn work(
    session: &Session<'_>,
    command: &str,
    delivery: &Delivery,
) -> impl FnOnce() -> io::Result<Outcome> + Send + use<> {
    let has_answer = session.args.reply && !delivery.message.reply_to.is_empty();
    let mut input = session.args.text(delivery);
    if session.args.format == MessageFormat::Json {
        input.push(b'\n');
    }
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(command).stdin(Stdio::piped());
    shell.envs(session.args.connection.environment());
    if let Some(namespace) = &session.args.target.namespace {
        shell.env("MILLRACE_NAMESPACE", namespace);
    }
    shell.envs(environment(delivery));
    if has_answer {
        shell.stdout(Stdio::piped());
    }
    move || {
        let mut child = shell.spawn()?;
        let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
        let answer = std::thread::scope(|scope| {
            // The command may print before it has read everything.
            scope.spawn(move || {
                if let Some(mut stdin) = stdin {
                    // It may also end before that. Only its exit status counts.
                    stdin.write_all(&input).ok();
                }
            });
            stdout.map(answer).transpose()
        })?;
        Ok((child.wait()?, answer))
    }
}

/// Reads an answer to its end. The last line end does not belong to it.
fn answer(stdout: ChildStdout) -> io::Result<Message> {
    let mut bytes = Vec::new();
    // The broker refuses a larger answer.
    let limit = input::MESSAGE_BYTES_MAX as u64 + 2;
    stdout.take(limit).read_to_end(&mut bytes)?;
    if bytes.ends_with(b"\n") {
        bytes.pop();
    }
    Ok(Message {
        payload: bytes.into(),
        ..Message::default()
    })
}

fn environment(delivery: &Delivery) -> impl Iterator<Item = (&'static str, OsString)> {
    let message = &delivery.message;
    let is_last = u8::from(delivery.last_attempt);
    let variables = [
        ("MILLRACE_MESSAGE_KEY", message.key.clone()),
        ("MILLRACE_MESSAGE_SUBJECT", message.subject.clone()),
        ("MILLRACE_MESSAGE_ID", message.id.clone()),
        ("MILLRACE_MESSAGE_OFFSET", delivery.offset.to_string()),
        ("MILLRACE_MESSAGE_ATTEMPTS", delivery.attempts.to_string()),
        ("MILLRACE_MESSAGE_LAST_ATTEMPT", is_last.to_string()),
    ];
    // An environment variable cannot contain a NUL.
    let variables = variables.map(|(name, value)| (name, value.replace('\0', "\u{fffd}")));
    variables
        .into_iter()
        .map(|(name, value)| (name, value.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(raw: i32, is_stopping: bool) -> Ended {
        Ended::of(Ok(ExitStatus::from_raw(raw)), is_stopping)
    }

    #[test]
    fn the_exit_status_settles_the_message() {
        let exit = |code: i32| ended(code << 8, false);
        assert_eq!(exit(0), Ended::Done);
        assert_eq!(exit(1), Ended::Failed("exit status 1".into()));
        assert_eq!(exit(65), Ended::Rejected("exit status 65".into()));
        assert_eq!(exit(127), Ended::CannotRun("exit status 127".into()));
        assert_eq!(ended(9, false), Ended::Failed("signal 9".into()));
    }

    #[test]
    fn a_command_that_is_interrupted_with_us_has_not_failed() {
        assert_eq!(ended(libc::SIGINT, true), Ended::Interrupted);
        assert_eq!(ended((128 + libc::SIGTERM) << 8, true), Ended::Interrupted);
        assert_eq!(
            ended(libc::SIGTERM, false),
            Ended::Failed("signal 15".into())
        );
    }
}
