//! Writes lines to stdout or stderr from a thread of its own, so that a reader that stalls does not
//! stop the node.
//!
//! Promises: while the reader keeps up, a line is written before the call that logs it returns.
//! Otherwise the node waits for a second in twenty at most. Lines then wait in memory, those
//! beyond a limit are dropped, and a line in their place says how many.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// Upper bound for the lines that wait, in bytes: about 10 000 lines.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// Upper bound of the time that all callers together wait in one [`WINDOW`].
const PATIENCE: Duration = Duration::from_secs(1);
const WINDOW: Duration = Duration::from_secs(20);

/// The way to one output. Each `write` has to be a whole line.
pub(super) struct Outlet {
    state: Mutex<WaitingLines>,
    queued: Condvar,
    written: Condvar,
}

struct WaitingLines {
    /// Each line, with the number of lines that were dropped after it.
    waiting: VecDeque<(Vec<u8>, u64)>,
    bytes: usize,
    queued: u64,
    written: u64,
    /// True from a wait in vain until the reader has caught up.
    is_stalled: bool,
    window_start: Instant,
    waited: Duration,
}

impl Outlet {
    /// Starts the thread. `gap` makes the line that stands for a number of dropped ones.
    pub(super) fn start(
        mut output: impl Write + Send + 'static,
        gap: fn(u64) -> String,
    ) -> io::Result<Arc<Self>> {
        let outlet = Arc::new(Self {
            state: Mutex::new(WaitingLines {
                waiting: VecDeque::new(),
                bytes: 0,
                queued: 0,
                written: 0,
                is_stalled: false,
                window_start: Instant::now(),
                waited: Duration::ZERO,
            }),
            queued: Condvar::new(),
            written: Condvar::new(),
        });
        let own = Arc::clone(&outlet);
        let run = move || loop {
            let (mut line, dropped) = own.next();
            if dropped > 0 {
                line.extend(gap(dropped).bytes());
            }
            // An output that is closed leaves no place to say so.
            drop(output.write_all(&line).and_then(|()| output.flush()));
            own.lock().written += 1;
            own.written.notify_all();
        };
        thread::Builder::new().name("log".to_owned()).spawn(run)?;
        Ok(outlet)
    }

    fn lock(&self) -> MutexGuard<'_, WaitingLines> {
        // No code panics while it holds this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next(&self) -> (Vec<u8>, u64) {
        let mut lines = self.lock();
        loop {
            if let Some(next) = lines.waiting.pop_front() {
                lines.bytes -= next.0.len();
                return next;
            }
            lines.is_stalled = false;
            lines = self
                .queued
                .wait(lines)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Write for &Outlet {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut lines = self.lock();
        if lines.bytes + line.len() > WAITING_BYTES_MAX
            && let Some((_, dropped)) = lines.waiting.back_mut()
        {
            *dropped += 1;
            return Ok(line.len());
        }
        lines.waiting.push_back((line.to_vec(), 0));
        lines.bytes += line.len();
        lines.queued += 1;
        self.queued.notify_one();

        let (number, start) = (lines.queued, Instant::now());
        if start >= lines.window_start + WINDOW {
            (lines.window_start, lines.waited) = (start, Duration::ZERO);
        }
        let patience = PATIENCE.saturating_sub(lines.waited);
        if !lines.is_stalled && !patience.is_zero() {
            let is_waiting = |lines: &mut WaitingLines| lines.written < number;
            let waited = self.written.wait_timeout_while(lines, patience, is_waiting);
            let (mut lines, result) = waited.unwrap_or_else(PoisonError::into_inner);
            lines.waited += start.elapsed();
            lines.is_stalled |= result.timed_out();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_reader_that_stalls_blocks_nobody_and_learns_what_it_has_lost() {
        const LINES: usize = 10_000;
        let (reader, writer) = io::pipe().unwrap();
        let outlet = Outlet::start(writer, |count| format!("lost {count}\n")).unwrap();
        let line = format!("{}\n", "x".repeat(999));
        for _ in 0..LINES {
            (&*outlet).write_all(line.as_bytes()).unwrap();
        }

        let (mut read, mut lost) = (0, 0);
        let mut lines = BufReader::new(reader).lines();
        while read + lost < LINES {
            match lines.next().unwrap().unwrap().strip_prefix("lost ") {
                Some(count) => lost += count.parse::<usize>().unwrap(),
                None => read += 1,
            }
        }
        assert!(
            read >= WAITING_BYTES_MAX / 1_000 && lost > 0,
            "{read} {lost}"
        );
    }
}
