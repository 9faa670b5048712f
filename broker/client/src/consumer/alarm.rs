//! A timer for a time that changes with each message. It moves only if that time comes earlier, or
//! when it has run out, because each move takes a lock that all timers of the runtime share.

use std::pin::Pin;

use tokio::time::{Instant, Sleep, sleep_until};

#[derive(Debug, Default)]
pub(super) struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    /// Sleeps until a time; without one, for ever. Cancel-safe.
    pub(super) async fn at(&mut self, time: Option<Instant>) {
        let Some(time) = time else {
            return std::future::pending().await;
        };
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep_until(time)));
        if timer.deadline() < time {
            timer.as_mut().await;
        }
        if timer.deadline() != time {
            timer.as_mut().reset(time);
        }
        timer.as_mut().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_alarm_follows_its_time_in_both_directions() {
        let (mut alarm, now) = (Alarm::default(), Instant::now());
        let later = Some(now + Duration::from_hours(1));

        assert_eq!(alarm.at(later).now_or_never(), None);
        alarm.at(Some(now)).await;
        assert_eq!(alarm.at(None).now_or_never(), None);
        assert_eq!(alarm.at(later).now_or_never(), None);
    }
}
