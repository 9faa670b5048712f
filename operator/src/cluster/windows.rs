//! The maintenance windows of a cluster: when the operator may disrupt brokers that serve. Pure;
//! the caller passes the time.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use millrace_crds::Window;

use crate::reasons;
use crate::schedule::Schedule;

/// The maintenance windows of a cluster. Without any, disruptions are always allowed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Windows(Vec<Result<Recurring, String>>);

/// A window that opens by a cron schedule and stays open for `duration`.
#[derive(Clone, Debug, PartialEq)]
struct Recurring {
    schedule: Schedule,
    duration: SignedDuration,
}

impl Recurring {
    /// When the window first opens after a given time; `None` if it never does.
    fn begins(&self, after: Timestamp) -> Option<Timestamp> {
        self.schedule.next_after(after)
    }

    fn is_open(&self, now: Timestamp) -> bool {
        let earliest = now.checked_sub(self.duration).unwrap_or(Timestamp::MIN);
        self.begins(earliest).is_some_and(|begun| begun <= now)
    }
}

impl Windows {
    /// Parses the windows of a spec. One that is invalid never opens.
    #[must_use]
    pub fn parse(written: &[Window]) -> Self {
        Self(written.iter().map(parse).collect())
    }

    /// When the next window opens, or `Timestamp::MAX`; `None` if disruptions are allowed now.
    #[must_use]
    pub fn wait(&self, now: Timestamp) -> Option<Timestamp> {
        let valid = self.0.iter().flatten();
        if self.0.is_empty() || valid.clone().any(|window| window.is_open(now)) {
            return None;
        }
        let next = valid.filter_map(|window| window.begins(now)).min();
        Some(next.unwrap_or(Timestamp::MAX))
    }

    /// Reasons and messages for the condition `Warning`.
    pub(super) fn warnings(&self) -> impl Iterator<Item = (&'static str, String)> {
        self.0.iter().enumerate().filter_map(|(at, window)| {
            let (reason, what) = match window {
                Ok(it) => (reasons::SCHEDULE_DIFFERS, it.schedule.difference.clone()?),
                Err(problem) => (reasons::WINDOW_INVALID, format!("stays closed: {problem}")),
            };
            Some((reason, format!("spec.update.windows[{at}] {what}")))
        })
    }
}

fn parse(written: &Window) -> Result<Recurring, String> {
    let Window {
        schedule,
        duration,
        time_zone,
    } = written;
    let wrong = |why: &dyn std::fmt::Display| format!("{schedule:?} in {time_zone}: {why}");
    let duration = duration.duration().map_err(|error| wrong(&error))?;
    Ok(Recurring {
        schedule: Schedule::parse(schedule, time_zone)?,
        duration: SignedDuration::try_from(duration).map_err(|error| wrong(&error))?,
    })
}

#[cfg(test)]
mod tests {
    use millrace_crds::Span;

    use super::*;

    fn window(schedule: &str, duration: &str, time_zone: &str) -> Window {
        Window {
            schedule: schedule.to_owned(),
            duration: Span::new(duration),
            time_zone: time_zone.to_owned(),
        }
    }

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn a_window_is_open_from_its_beginning_for_its_duration_in_its_time_zone() {
        let saturdays = window("0 2 * * 6", "3h", "Europe/Berlin");
        let windows = Windows::parse(&[saturdays]);

        // In winter Berlin is an hour ahead of UTC, in summer two.
        for (now, wait) in [
            ("2026-01-03T00:59:59Z", Some("2026-01-03T01:00:00Z")),
            ("2026-01-03T01:00:00Z", None),
            ("2026-01-03T03:59:59Z", None),
            ("2026-01-03T04:00:00Z", Some("2026-01-10T01:00:00Z")),
            ("2026-07-04T00:00:00Z", None),
            ("2026-07-04T03:00:00Z", Some("2026-07-11T00:00:00Z")),
        ] {
            assert_eq!(windows.wait(at(now)), wait.map(at), "{now}");
        }
    }

    #[test]
    fn of_several_windows_the_first_counts_and_without_any_it_is_always_time() {
        let nights = window("0 22 * * *", "1h", "UTC");
        let days = window("30 12 1 * *", "30m", "UTC");
        let windows = Windows::parse(&[days, nights]);

        let morning = at("2026-05-01T08:00:00Z");
        assert_eq!(windows.wait(morning), Some(at("2026-05-01T12:30:00Z")));
        assert_eq!(windows.wait(at("2026-05-01T12:45:00Z")), None);
        assert_eq!(Windows::default().wait(morning), None);
    }

    #[test]
    fn a_window_that_means_nothing_or_never_comes_stays_closed() {
        for (schedule, time_zone) in [
            ("0 2 * *", "UTC"),
            ("5-1 2 * * *", "UTC"),
            ("0 2 * * *", "Mars/Olympus"),
            ("0 2 30 2 *", "UTC"),
        ] {
            let windows = Windows::parse(&[window(schedule, "1h", time_zone)]);
            assert_eq!(windows.wait(Timestamp::UNIX_EPOCH), Some(Timestamp::MAX));
            let (_, error) = windows.warnings().next().unwrap();
            assert!(error.contains(schedule), "{error}");
        }
    }
}
