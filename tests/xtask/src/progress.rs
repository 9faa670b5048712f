//! Shows that a long command is still working: by cargo's own progress on a terminal, and by a line
//! every minute.

use std::io::{self, IsTerminal as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// Less than a minute, so that the lines stay within one on a busy machine.
const INTERVAL: Duration = Duration::from_secs(55);

/// The option that keeps cargo's line for each package out of a log. A terminal gets them.
pub(crate) fn quiet_in_logs() -> Option<&'static str> {
    (!io::stderr().is_terminal()).then_some("--quiet")
}

/// Runs `work`, and prints a line with its name every minute until it has ended.
pub(crate) fn during<T>(name: &str, work: impl FnOnce() -> T) -> T {
    // Erases cargo's progress bar, which cargo then draws again.
    let erase = io::stdout().is_terminal().then_some("\r\x1b[K");
    let erase = erase.unwrap_or_default();
    let print = |time| println!("{erase}-- {name} has run for {}", minutes(time));
    repeat_during(INTERVAL, print, work)
}

/// A time in minutes and seconds.
pub(crate) fn minutes(time: Duration) -> String {
    let seconds = time.as_secs();
    format!("{} min {:2} s", seconds / 60, seconds % 60)
}

fn repeat_during<T>(
    interval: Duration,
    tick: impl Fn(Duration) + Send,
    work: impl FnOnce() -> T,
) -> T {
    let start = Instant::now();
    thread::scope(|scope| {
        // Dropping the sender ends the thread, also after a panic of `work`.
        let (_working, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                tick(start.elapsed());
            }
        });
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_work_gets_repeated_lines_until_it_ends() {
        let (lines, printed) = mpsc::channel();
        let print = move |time| lines.send(time).unwrap();
        let wait_for_two = || [printed.recv().unwrap(), printed.recv().unwrap()];

        let [first, second] = repeat_during(Duration::from_millis(1), print, wait_for_two);

        assert!(first < second);
        printed.try_iter().for_each(drop);
        assert_eq!(printed.try_recv(), Err(mpsc::TryRecvError::Disconnected));
    }
}
