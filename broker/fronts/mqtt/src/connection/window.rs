//! How many deliveries may wait for their acknowledgements.
//!
//! PINGRESP comes behind them. A client that reads a packet only after it has handled the last one,
//! as MQTT.js does, disconnects if they take half its keep-alive. So a client that states no
//! Receive Maximum gets as many as it acknowledges in a twelfth of that time.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// Upper bound of any window.
const SIZE_MAX: u16 = 1_024;
/// The first and smallest size of a window that adapts. Mosquitto has this one by default.
const SIZE_MIN: u16 = 20;
/// A window that has needed no more than `SIZE_MIN` for this time starts again, since the next
/// messages may be slower.
const IDLE: Duration = Duration::from_secs(10);
/// A client that waits this long, and then acknowledges all at once, gets `SIZE_MAX` in one step.
const FLUSH_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Upper bound of the time after which a full window doubles without an acknowledgement.
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Window {
    size: u16,
    /// The time that a full window should take; `None` if the size is fixed.
    target: Option<Duration>,
    measurement: Option<Measurement>,
    idle_since: Option<Instant>,
    /// Runs while the window is full and can grow.
    pause: Option<Pin<Box<Sleep>>>,
}

/// Times a full window. Its longest wait does not count: that is the network's delay, or the
/// interval of a client that reads at once and acknowledges together, as Telegraf does.
struct Measurement {
    count: u128,
    acknowledged: u128,
    began: Instant,
    last_ack: Instant,
    longest_wait: Duration,
}

impl Window {
    pub(super) fn new(receive_max: Option<u16>, keep_alive_s: u16) -> Self {
        let adapts = receive_max.is_none() && keep_alive_s > 0;
        Self {
            size: match adapts {
                true => SIZE_MIN,
                false => receive_max.unwrap_or(SIZE_MAX).min(SIZE_MAX),
            },
            target: adapts.then(|| Duration::from_secs(keep_alive_s.into()) / 12),
            measurement: None,
            idle_since: None,
            pause: None,
        }
    }

    /// The largest size that this window can have.
    pub(super) fn max(&self) -> u16 {
        self.target.map_or(self.size, |_| SIZE_MAX)
    }

    pub(super) fn has_room(&self, open: usize) -> bool {
        open < self.size.into()
    }

    /// Notes a delivery, which is one of `open`.
    pub(super) fn sent(&mut self, open: usize, now: impl Fn() -> Instant) {
        let is_busy = open >= SIZE_MIN.into();
        if (self.idle_since.take_if(|_| is_busy)).is_some_and(|it| now() - it >= IDLE) {
            self.size = SIZE_MIN;
        }
        if self.target.is_some() && self.measurement.is_none() && !self.has_room(open) {
            let began = now();
            self.measurement = Some(Measurement {
                count: open as u128,
                acknowledged: 0,
                began,
                last_ack: began,
                longest_wait: Duration::ZERO,
            });
        }
    }

    /// Notes the end of a delivery, after which `open` are left.
    pub(super) fn finished(&mut self, open: usize, now: impl Fn() -> Instant) {
        let Some(target) = self.target else {
            return;
        };
        self.pause = None;
        if let Some(it) = &mut self.measurement {
            let now = now();
            it.acknowledged += 1;
            (it.longest_wait, it.last_ack) = (it.longest_wait.max(now - it.last_ack), now);
        }
        if let Some(it) = self.measurement.take_if(|it| it.acknowledged == it.count) {
            let took = (it.last_ack - it.began).saturating_sub(it.longest_wait);
            let fitting = (it.count - 1) * target.as_micros() / took.as_micros().max(1);
            let fitting = u16::try_from(fitting).unwrap_or(u16::MAX);
            let flushes = it.longest_wait >= FLUSH_INTERVAL_MIN && fitting >= SIZE_MAX;
            let most = if flushes { SIZE_MAX } else { self.doubled() };
            self.size = fitting.clamp(SIZE_MIN, most);
        }
        if open < SIZE_MIN.into() && self.size > SIZE_MIN {
            self.idle_since.get_or_insert_with(now);
        }
    }

    /// Doubles a full window whose client acknowledges nothing, since it may be collecting a batch.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, open: usize, now: impl Fn() -> Instant) {
        while let Some(target) = self.target
            && !self.has_room(open)
            && self.size < SIZE_MAX
        {
            let start = || Box::pin(sleep_until(now() + PAUSE_MAX.min(target * 2)));
            if (self.pause.get_or_insert_with(start).as_mut().poll(cx)).is_pending() {
                return;
            }
            (self.pause, self.size) = (None, self.doubled());
        }
    }

    fn doubled(&self) -> u16 {
        SIZE_MAX.min(self.size * 2)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::{Poll, Waker};

    use super::*;

    /// Lets a client handle 5000 messages in order. Returns the most that were open.
    fn burst(window: &mut Window, now: &mut Instant, each_ms: u64) -> usize {
        let (mut open, mut left, mut most) = (0, 5_000, 0);
        while open + left > 0 {
            while left > 0 && window.has_room(open) {
                (open, left) = (open + 1, left - 1);
                window.sent(open, || *now);
            }
            (most, open) = (open.max(most), open - 1);
            *now += Duration::from_millis(each_ms);
            window.finished(open, || *now);
        }
        most
    }

    #[test]
    fn a_window_holds_five_seconds_of_work_at_the_usual_keep_alive() {
        for (each_ms, expected) in [(0, 1_024), (1, 1_024), (20, 250), (100, 50), (400, 20)] {
            let most = burst(&mut Window::new(None, 60), &mut Instant::now(), each_ms);
            assert_eq!(most, expected, "{each_ms} ms each");
        }
    }

    #[test]
    fn a_client_that_was_fast_starts_again_after_a_pause() {
        let (mut window, mut now) = (Window::new(None, 60), Instant::now());
        burst(&mut window, &mut now, 1);
        for _ in 0..3 {
            now += IDLE / 2;
            window.sent(1, || now);
            window.finished(0, || now);
        }

        assert_eq!(burst(&mut window, &mut now, 100), 50);
    }

    #[test]
    fn a_client_that_acknowledges_every_nine_seconds_gets_the_largest_window() {
        let (mut window, mut now) = (Window::new(None, 60), Instant::now());
        for _ in 0..3 {
            let ids = 1..=window.size;
            for id in ids.clone() {
                window.sent(id.into(), || now);
            }
            now += Duration::from_secs(9);
            for id in ids.clone() {
                now += Duration::from_micros(50);
                window.finished((ids.end() - id).into(), || now);
            }
            assert_eq!(window.size, SIZE_MAX);
        }
    }

    #[tokio::test]
    async fn a_client_that_collects_a_batch_gets_it_after_some_pauses() {
        let mut window = Window::new(None, 60);
        window.advance(&mut Context::from_waker(Waker::noop()), 20, Instant::now);
        assert_eq!(window.size, 20);

        let (mut window, earlier) = (Window::new(None, 60), Instant::now() - PAUSE_MAX);
        poll_fn(|context| {
            window.advance(context, 99, || earlier);
            match window.has_room(99) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
        assert_eq!(window.size, 160);
    }

    #[test]
    fn a_receive_maximum_or_no_keep_alive_fixes_the_size() {
        for (stated, keep_alive_s, size) in [(Some(999), 60, 999), (None, 0, 1_024)] {
            let mut window = Window::new(stated, keep_alive_s);
            assert_eq!(burst(&mut window, &mut Instant::now(), 400), size);
        }
    }
}
