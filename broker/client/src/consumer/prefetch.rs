//! Decides how many messages a consumer requests in advance. With too few, the consumer waits for
//! the server after each message. With too many, other consumers stay idle while leases run out.

use std::time::Duration;

use tokio::time::Instant;

/// The consumer requests as many messages as it handles in this time. It is longer than a round
/// trip to another region, and short compared with a lease.
const AHEAD: Duration = Duration::from_millis(200);

/// Measures how long the program handles a message: the time of a worker's handlers, or without a
/// worker, the time between taking a message and asking for the next one.
#[derive(Debug)]
pub(super) struct Prefetch {
    /// Messages to request beyond those that the program could begin now.
    ahead: u32,
    is_fixed: bool,
    max: u32,
    /// Messages that the program could begin now.
    free: u32,
    taker: Taker,
    /// Messages that were handled since the last adjustment, and the time of their handlers.
    ended: u32,
    busy: Duration,
}

/// The part of the program that takes the messages.
#[derive(Debug)]
enum Taker {
    /// A worker, which reports its handlers.
    Worker { concurrency: u32 },
    /// A loop of the program, with the time at which it took the message that it handles.
    Loop { took_at: Option<Instant> },
}

impl Prefetch {
    /// Starts with one message, and none in advance.
    pub(super) const fn new(max: u32) -> Self {
        Self {
            ahead: 0,
            is_fixed: false,
            max,
            free: 1,
            taker: Taker::Loop { took_at: None },
            ended: 0,
            busy: Duration::ZERO,
        }
    }

    /// Starts with the messages that all handlers can begin, and none in advance.
    pub(super) fn for_worker(max: u32, concurrency: usize, free: usize) -> Self {
        let concurrency = count(concurrency);
        Self {
            free: count(free),
            taker: Taker::Worker { concurrency },
            ..Self::new(max)
        }
    }

    /// Keeps this many messages in advance from now on, however long they take.
    pub(super) const fn fix(&mut self, ahead: u32) {
        (self.ahead, self.is_fixed) = (ahead, true);
    }

    pub(super) const fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    /// Number of messages that the program could begin now.
    pub(super) const fn free(&self) -> u32 {
        self.free
    }

    pub(super) fn set_free(&mut self, free: usize) {
        self.free = count(free);
    }

    /// A handler of these messages has ended. The buffer at most doubles, and may shrink at once.
    pub(super) fn handled(&mut self, Handled { messages, took }: Handled) {
        if self.is_fixed {
            return;
        }
        self.ended = self.ended.saturating_add(count(messages));
        self.busy += took;
        if self.ended < self.ahead / 2 && self.busy < AHEAD {
            return;
        }
        let concurrency = match self.taker {
            Taker::Worker { concurrency } => concurrency,
            Taker::Loop { .. } => 1,
        };
        let ended = u128::from(std::mem::take(&mut self.ended));
        let busy = std::mem::take(&mut self.busy).as_nanos().max(1);
        let ahead = ended * u128::from(concurrency) * AHEAD.as_nanos() / busy;
        let most = self.ahead.saturating_mul(2).max(count(messages));
        self.ahead = u32::try_from(ahead).unwrap_or(u32::MAX);
        self.ahead = self.ahead.min(most).min(self.max);
    }

    /// The jobs have turned long, so earlier measurements are void.
    pub(super) const fn slow_down(&mut self) {
        if !self.is_fixed {
            (self.ahead, self.ended, self.busy) = (0, 0, Duration::ZERO);
        }
    }

    /// Messages have waited in vain. A loop that has asked for one may have stopped waiting.
    pub(super) const fn unused(&mut self) {
        if matches!(self.taker, Taker::Loop { .. }) {
            self.free = 0;
        }
    }

    /// Number of messages that may be in the buffer or on their way to it.
    pub(super) fn size(&self) -> u32 {
        let wanted = self.ahead.saturating_add(self.free);
        wanted.min(self.max).max(self.free)
    }

    /// The program asks for a message.
    pub(super) fn asks(&mut self, now: impl FnOnce() -> Instant) {
        let Taker::Loop { took_at } = &mut self.taker else {
            return;
        };
        self.free = 1;
        if let Some(since) = took_at.take() {
            let took = now().saturating_duration_since(since);
            self.handled(Handled { messages: 1, took });
        }
    }

    /// The program took a message from the buffer.
    pub(super) fn took(&mut self, now: impl FnOnce() -> Instant) {
        self.free = self.free.saturating_sub(1);
        if let Taker::Loop { took_at } = &mut self.taker {
            *took_at = Some(now());
        }
    }
}

/// One call of a handler that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handled {
    pub(super) messages: usize,
    pub(super) took: Duration,
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A loop waits a minute for each of these messages, and handles it for the time `each`.
    fn work(prefetch: &mut Prefetch, messages: u32, each: Duration) {
        let mut now = Instant::now();
        for _ in 0..messages {
            now += 60 * SECOND;
            prefetch.took(|| now);
            now += each;
            prefetch.asks(|| now);
        }
    }

    #[test]
    fn a_fast_consumer_doubles_its_buffer_up_to_its_limit() {
        let mut prefetch = Prefetch::new(1000);
        assert_eq!(prefetch.size(), 1);
        work(&mut prefetch, 3, Duration::ZERO);
        assert_eq!(prefetch.size(), 1 + 4);
        work(&mut prefetch, 1000, Duration::ZERO);
        assert_eq!(prefetch.size(), 1000);
    }

    #[test]
    fn a_slow_consumer_requests_a_message_only_while_it_waits_for_one() {
        let mut prefetch = Prefetch::new(1000);
        work(&mut prefetch, 9, SECOND);
        assert_eq!(prefetch.size(), 1);
        prefetch.took(Instant::now);
        assert_eq!(prefetch.size(), 0);
    }

    #[test]
    fn messages_that_come_rarely_do_not_make_a_consumer_slow() {
        let mut prefetch = Prefetch::new(1000);
        work(&mut prefetch, 500, SECOND / 500);
        assert_eq!(prefetch.size(), 1 + 100);
    }

    #[test]
    fn a_consumer_that_becomes_slow_asks_for_less_at_once() {
        let mut prefetch = Prefetch::new(1000);
        work(&mut prefetch, 1000, Duration::ZERO);
        work(&mut prefetch, 2, SECOND);
        assert_eq!(prefetch.size(), 1);
    }

    #[test]
    fn a_worker_has_nothing_ahead_unless_its_jobs_are_short() {
        let one = |took| Handled { messages: 1, took };
        let mut prefetch = Prefetch::for_worker(1000, 4, 4);
        assert_eq!(prefetch.size(), 4);
        prefetch.set_free(0);
        prefetch.handled(one(SECOND));
        assert_eq!(prefetch.size(), 0);

        (0..200).for_each(|_| prefetch.handled(one(SECOND / 100)));
        assert_eq!(prefetch.size(), 80);
        prefetch.handled(one(60 * SECOND));
        assert_eq!(prefetch.size(), 0);
    }

    #[test]
    fn a_fixed_buffer_keeps_its_size() {
        for each in [Duration::ZERO, SECOND] {
            let mut prefetch = Prefetch::new(1000);
            prefetch.fix(10);
            work(&mut prefetch, 100, each);
            assert_eq!(prefetch.size(), 1 + 10);
        }
    }

    #[test]
    fn without_a_buffer_a_consumer_still_gets_the_message_that_it_waits_for() {
        let mut prefetch = Prefetch::new(0);
        work(&mut prefetch, 3, Duration::ZERO);
        assert_eq!(prefetch.size(), 1);
    }
}
