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
/// An empty window starts again after this time, since the next messages may be slower.
const IDLE: Duration = Duration::from_secs(10);
/// Upper bound of the time after which a full window doubles without an acknowledgement.
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Window {
    size: u16,
    /// The time that a full window should take; `None` if the size is fixed.
    target: Option<Duration>,
    measurement: Option<Measurement>,
    empty_since: Option<Instant>,
    /// Runs while the window is full and can grow.
    pause: Option<Pin<Box<Sleep>>>,
}

/// Times a full window. Its longest wait does not count: that is the network's delay, or the
/// interval of a client that reads at once and acknowledges together, as Telegraf does.
struct Measurement {
    /// The delivery that has filled the window, which is the last of `count`.
    packet_id: u16,
    count: u128,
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
            empty_since: None,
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
    pub(super) fn sent(&mut self, packet_id: u16, open: usize, now: impl Fn() -> Instant) {
        if (self.empty_since.take()).is_some_and(|it| now() - it >= IDLE) {
            self.size = SIZE_MIN;
        }
        if self.target.is_some() && self.measurement.is_none() && !self.has_room(open) {
            let began = now();
            self.measurement = Some(Measurement {
                packet_id,
                count: open as u128,
                began,
                last_ack: began,
                longest_wait: Duration::ZERO,
            });
        }
    }

    /// Notes the end of a delivery, after which `open` are left.
    pub(super) fn finished(&mut self, packet_id: u16, open: usize, now: impl Fn() -> Instant) {
        let Some(target) = self.target else {
            return;
        };
        self.pause = None;
        if let Some(it) = &mut self.measurement {
            let now = now();
            (it.longest_wait, it.last_ack) = (it.longest_wait.max(now - it.last_ack), now);
        }
        if let Some(it) = self.measurement.take_if(|it| it.packet_id == packet_id) {
            let took = (it.last_ack - it.began).saturating_sub(it.longest_wait);
            self.resize((it.count - 1) * target.as_micros() / took.as_micros().max(1));
        }
        if open == 0 && self.size > SIZE_MIN {
            self.empty_since = Some(now());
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
            (self.pause, self.measurement) = (None, None);
            self.resize(u128::MAX);
        }
    }

    fn resize(&mut self, wanted: u128) {
        let wanted = u16::try_from(wanted).unwrap_or(u16::MAX);
        self.size = wanted.min(self.size * 2).clamp(SIZE_MIN, SIZE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::poll_fn;
    use std::task::{Poll, Waker};

    use super::*;

    /// Lets a client handle 5000 messages in order. Returns the most that were open.
    fn burst(window: &mut Window, now: &mut Instant, each_ms: u64) -> usize {
        let (mut open, mut ids, mut most) = (VecDeque::new(), 0..5_000, 0);
        loop {
            while window.has_room(open.len())
                && let Some(id) = ids.next()
            {
                open.push_back(id);
                window.sent(id, open.len(), || *now);
            }
            most = most.max(open.len());
            let Some(id) = open.pop_front() else {
                return most;
            };
            *now += Duration::from_millis(each_ms);
            window.finished(id, open.len(), || *now);
        }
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
        now += IDLE;

        assert_eq!(burst(&mut window, &mut now, 100), 50);
    }

    #[test]
    fn a_client_that_acknowledges_every_nine_seconds_gets_the_largest_window() {
        let (mut window, mut now) = (Window::new(None, 60), Instant::now());
        for _ in 0..6 {
            let ids = 1..=window.size;
            for id in ids.clone() {
                window.sent(id, id.into(), || now);
            }
            now += Duration::from_secs(9);
            for id in ids.clone() {
                now += Duration::from_micros(50);
                window.finished(id, (ids.end() - id).into(), || now);
            }
        }
        assert_eq!(window.size, SIZE_MAX);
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
