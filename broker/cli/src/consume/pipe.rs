//! `millrace consume` without `--exec`: writes messages to stdout. A message is settled when the
//! reader has taken its bytes, and goes back to the queue if the reader ends before that.
//!
//! The kernel does not notify a writer when a pipe is read. Therefore this module checks every few
//! milliseconds while there are unread messages. A slow reader gets few messages in advance, so
//! that other consumers are not left without work.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt as _;
use millrace_client::{Delivery, Settle};
use tokio::time::Instant;

use super::{Session, Stop, sleep_until_some};
use crate::exit::Failure;
use crate::stdout::Stdout;

/// Shortest pause between two checks, while the reader keeps up.
const CHECK_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Longest pause between two checks, while the reader takes nothing.
const CHECK_PAUSE_MAX: Duration = Duration::from_millis(50);
/// A reader counts as slow when a message stays in the pipe for longer than this.
const SLOW_AFTER: Duration = Duration::from_millis(200);
/// Upper bound for the number of unread messages: a pipe holds no more, however small they are.
const UNREAD_MAX: usize = 16 << 10;
/// Upper bound for the bytes of unread messages. A single message may exceed it.
const UNREAD_BYTES_MAX: u64 = 1 << 20;
/// After an interrupt, the reader has this time to take what is in the pipe.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Writes messages until there is a reason to stop and every message is settled.
pub(super) async fn run(session: &mut Session<'_>) -> Result<(), Failure> {
    let mut stdout = Stdout::open()?;
    let mut unread = Unread::new();
    let mut give_up_at = None;
    loop {
        if session.stop.is_some() && unread.is_empty() && session.settling.is_empty() {
            return Ok(());
        }
        let has_room = unread.has_room();
        if !has_room {
            session.active_at = Instant::now();
        }
        let idle_at = session.idle_at();
        tokio::select! {
            biased;
            () = session.interrupts.next() => {
                session.interrupted()?;
                give_up_at = Some(Instant::now() + GRACE_PERIOD);
            }
            Some(settled) = session.settling.next(), if !session.settling.is_empty() => {
                session.tally.settled(settled);
            }
            () = stdout.changed() => unread.check_reader(session, &mut stdout)?,
            () = sleep_until_some(unread.check_at()) => unread.check_reader(session, &mut stdout)?,
            () = sleep_until_some(give_up_at), if !unread.is_empty() => unread.release_all(session),
            next = session.consumer.next(), if session.stop.is_none() && has_room => {
                if let Some(delivery) = session.arrived(next) {
                    let mut line = session.args.text(&delivery);
                    line.push(b'\n');
                    unread.push(stdout.write(line), delivery);
                }
            }
            () = sleep_until_some(idle_at) => session.stop = Some(Stop::Idle),
        }
    }
}

/// Messages that were written, but perhaps not read yet.
struct Unread {
    /// Each message with the position of its end in the output, and the time at which it was
    /// written.
    messages: VecDeque<(u64, Instant, Delivery)>,
    /// Position in the output up to which the reader has taken everything.
    taken: u64,
    /// Number of messages that may be unread. It grows while the reader keeps up.
    window: usize,
    check_at: Instant,
    pause: Duration,
}

impl Unread {
    fn new() -> Self {
        Self {
            messages: VecDeque::new(),
            taken: 0,
            window: 1,
            check_at: Instant::now(),
            pause: CHECK_PAUSE_MIN,
        }
    }

    fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    fn has_room(&self) -> bool {
        let end = self.messages.back().map_or(self.taken, |(end, ..)| *end);
        self.is_empty()
            || (self.messages.len() < self.window && end - self.taken < UNREAD_BYTES_MAX)
    }

    fn push(&mut self, end: u64, delivery: Delivery) {
        let now = Instant::now();
        if self.is_empty() {
            self.pause = CHECK_PAUSE_MIN;
            self.check_at = now + self.pause;
        }
        self.messages.push_back((end, now, delivery));
    }

    /// When to check the pipe again; `None` if nothing is unread.
    fn check_at(&self) -> Option<Instant> {
        (!self.is_empty()).then_some(self.check_at)
    }

    /// Settles the messages that the reader has taken. If the reader has ended, releases the
    /// others.
    fn check_reader(
        &mut self,
        session: &mut Session<'_>,
        stdout: &mut Stdout,
    ) -> Result<(), Failure> {
        // Check this first: what the reader took before it ended still counts.
        let is_closed = stdout.is_closed();
        let taken = stdout.taken();
        let before = self.messages.len();
        while let Some((_, _, delivery)) = self.messages.pop_front_if(|(end, ..)| *end <= taken) {
            session.settle(&delivery, session.args.outcome());
        }
        self.taken = self.taken.max(taken);
        self.adjust(before > self.messages.len());
        if is_closed {
            self.release_all(session);
            session.stop.get_or_insert(Stop::Done);
        }
        stdout.check()
    }

    fn adjust(&mut self, has_taken: bool) {
        let now = Instant::now();
        self.pause = match has_taken {
            true => CHECK_PAUSE_MIN,
            false => (self.pause * 2).min(CHECK_PAUSE_MAX),
        };
        self.check_at = now + self.pause;
        match self.messages.front() {
            None if has_taken => self.window = (self.window * 2).min(UNREAD_MAX),
            Some((_, since, _)) if now - *since > SLOW_AFTER => {
                self.window = (self.window / 2).max(1)
            }
            Some(_) | None => {}
        }
    }

    fn release_all(&mut self, session: &mut Session<'_>) {
        let delay = Duration::ZERO;
        for (_, _, delivery) in self.messages.drain(..) {
            session.settle(&delivery, Settle::Release { delay });
        }
    }
}
