//! Decides how many messages a consumer requests in advance. With too few, the consumer waits for
//! the server after each message. With too many, other consumers stay idle while leases run out.

use std::time::Duration;

use tokio::time::Instant;

/// The consumer requests as many messages as it handles in this time. It is longer than a round
/// trip to another region, and short compared with a lease.
const AHEAD: Duration = Duration::from_millis(200);
/// Lower bound, however slow the consumer is: one message arrives while another is handled.
const MESSAGES_MIN: u32 = 2;

/// Measures how long the consumer handles a message: the time between taking it and asking for the
/// next one, or the time of a worker's handlers.
#[derive(Debug)]
pub(super) struct Prefetch {
    size: u32,
    max: u32,
    /// Start of the measurement: when the consumer took a message.
    since: Option<Instant>,
    /// Messages taken since then.
    taken: u32,
    /// Time since then that the consumer spent waiting for messages.
    idle: Duration,
    idle_since: Option<Instant>,
    handlers: Option<Handlers>,
}

/// The handlers of a worker.
#[derive(Debug, Default)]
struct Handlers {
    concurrency: u32,
    /// Handlers that could begin a message now.
    free: u32,
    /// Handlers that have ended since the last adjustment, and the sum of their times.
    ended: u32,
    busy: Duration,
}

impl Prefetch {
    /// Starts with [`MESSAGES_MIN`], because the speed of the consumer is not known yet.
    pub(super) fn new(max: u32) -> Self {
        Self {
            size: MESSAGES_MIN.min(max),
            max,
            since: None,
            taken: 0,
            idle: Duration::ZERO,
            idle_since: None,
            handlers: None,
        }
    }

    /// Starts with a message for each handler, and none in advance.
    pub(super) fn for_worker(max: u32, concurrency: usize) -> Self {
        let concurrency = u32::try_from(concurrency).unwrap_or(u32::MAX);
        let handlers = Some(Handlers {
            concurrency,
            free: concurrency,
            ..Handlers::default()
        });
        Self {
            size: 0,
            handlers,
            ..Self::new(max)
        }
    }

    pub(super) const fn is_for_worker(&self) -> bool {
        self.handlers.is_some()
    }

    /// Number of a worker's handlers that wait for a message.
    pub(super) fn free(&self) -> u32 {
        self.handlers.as_ref().map_or(0, |handlers| handlers.free)
    }

    pub(super) fn set_free(&mut self, free: usize) {
        if let Some(handlers) = &mut self.handlers {
            handlers.free = u32::try_from(free).unwrap_or(u32::MAX);
        }
    }

    /// A handler of the worker has ended after this time.
    pub(super) fn handled(&mut self, took: Duration) {
        let Some(handlers) = &mut self.handlers else {
            return;
        };
        handlers.ended += 1;
        handlers.busy += took;
        if handlers.ended < self.size / 2 && handlers.busy < AHEAD {
            return;
        }
        let ended = u128::from(std::mem::take(&mut handlers.ended));
        let busy = std::mem::take(&mut handlers.busy).as_nanos().max(1);
        let ahead = ended * u128::from(handlers.concurrency) * AHEAD.as_nanos() / busy;
        let most = self.size.saturating_mul(2).max(1).min(self.max);
        self.size = u32::try_from(ahead).unwrap_or(u32::MAX).min(most);
    }

    /// The worker's jobs have turned long, so earlier measurements are void.
    pub(super) fn slow_down(&mut self) {
        if let Some(handlers) = &mut self.handlers {
            (self.size, handlers.ended, handlers.busy) = (0, 0, Duration::ZERO);
        }
    }

    /// Number of messages that may be in the buffer or on their way to it.
    pub(super) fn size(&self) -> u32 {
        self.size.saturating_add(self.free())
    }

    /// The consumer asks for a message while the buffer is empty.
    pub(super) fn waits(&mut self, now: impl FnOnce() -> Instant) {
        self.idle_since.get_or_insert_with(now);
    }

    /// The consumer took a message from the buffer.
    pub(super) fn took(&mut self, now: impl Fn() -> Instant) {
        if let Some(handlers) = &mut self.handlers {
            handlers.free = handlers.free.saturating_sub(1);
            return;
        }
        if let Some(since) = self.idle_since.take() {
            self.idle += now().saturating_duration_since(since);
        }
        match self.since {
            Some(_) => self.taken = self.taken.saturating_add(1),
            None => self.restart(now()),
        }
    }

    /// Computes a new size from the measurement, and starts the next one. The size grows at most to
    /// twice the old one, but may shrink at once.
    pub(super) fn adjust(&mut self, now: Instant) {
        let (Some(since), 1..) = (self.since, self.taken) else {
            return;
        };
        let busy = now.saturating_duration_since(since);
        let busy = busy.saturating_sub(self.idle).as_nanos().max(1);
        let ahead = u128::from(self.taken) * AHEAD.as_nanos() / busy;
        let ahead = u32::try_from(ahead).unwrap_or(u32::MAX);
        let least = MESSAGES_MIN.min(self.max);
        let most = self.size.saturating_mul(2).min(self.max);
        self.size = ahead.min(most).max(least);
        self.restart(now);
    }

    fn restart(&mut self, now: Instant) {
        self.since = Some(now);
        self.taken = 0;
        self.idle = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a consumer that takes all requested messages, `rounds` times. It handles each
    /// message for `each`, and before each round it waits for `idle`.
    fn work(
        prefetch: &mut Prefetch,
        now: &mut Instant,
        rounds: u32,
        each: Duration,
        wait: Duration,
    ) {
        for _ in 0..rounds {
            for _ in 0..prefetch.size().div_ceil(2) {
                prefetch.waits(|| *now);
                *now += wait;
                prefetch.took(|| *now);
                *now += each;
            }
            prefetch.adjust(*now);
        }
    }

    #[test]
    fn a_fast_consumer_has_more_ahead_with_each_round_up_to_its_limit() {
        let mut now = Instant::now();
        let mut prefetch = Prefetch::new(1000);
        assert_eq!(prefetch.size(), MESSAGES_MIN);
        let each = Duration::from_micros(10);
        // The first message only starts the measurement.
        work(&mut prefetch, &mut now, 1 + 3, each, Duration::ZERO);
        assert_eq!(prefetch.size(), MESSAGES_MIN * 8);
        work(&mut prefetch, &mut now, 10, each, Duration::ZERO);
        assert_eq!(prefetch.size(), 1000);
    }

    #[test]
    fn a_slow_consumer_has_one_message_ahead_of_the_next_however_rarely_they_come() {
        let mut now = Instant::now();
        let mut prefetch = Prefetch::new(1000);
        let each = Duration::from_secs(1);
        work(&mut prefetch, &mut now, 9, each, Duration::from_secs(60));
        assert_eq!(prefetch.size(), MESSAGES_MIN);
    }

    #[test]
    fn messages_that_come_rarely_do_not_make_a_consumer_slow() {
        let mut now = Instant::now();
        let mut prefetch = Prefetch::new(1000);
        let each = Duration::from_millis(2);
        work(&mut prefetch, &mut now, 10, each, Duration::from_secs(60));
        assert_eq!(prefetch.size(), 100);
    }

    #[test]
    fn a_consumer_that_becomes_slow_asks_for_less_at_once() {
        let mut now = Instant::now();
        let mut prefetch = Prefetch::new(1000);
        work(&mut prefetch, &mut now, 12, Duration::ZERO, Duration::ZERO);
        assert_eq!(prefetch.size(), 1000);
        work(
            &mut prefetch,
            &mut now,
            1,
            Duration::from_millis(20),
            Duration::ZERO,
        );
        assert_eq!(prefetch.size(), 10);
    }

    #[test]
    fn a_worker_has_nothing_ahead_unless_its_jobs_are_short() {
        let mut prefetch = Prefetch::for_worker(1000, 4);
        assert_eq!(prefetch.size(), 4);
        prefetch.set_free(0);
        prefetch.handled(Duration::from_secs(1));
        assert_eq!(prefetch.size(), 0);

        (0..200).for_each(|_| prefetch.handled(Duration::from_millis(10)));
        assert_eq!(prefetch.size(), 80);
        prefetch.handled(Duration::from_secs(60));
        assert_eq!(prefetch.size(), 0);
    }

    #[test]
    fn a_limit_below_the_least_holds() {
        let mut now = Instant::now();
        for max in [0, 1] {
            let mut prefetch = Prefetch::new(max);
            work(&mut prefetch, &mut now, 3, Duration::ZERO, Duration::ZERO);
            assert_eq!(prefetch.size(), max);
        }
    }
}
