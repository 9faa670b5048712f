//! A cron schedule in a time zone. Pure; the caller passes the time.

use chrono::DateTime;
use chrono_tz::Tz;
use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use k8s_openapi::jiff::Timestamp;

/// Times that recur, as in a CronJob.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Schedule {
    cron: Cron,
    time_zone: Tz,
}

impl Schedule {
    /// Parses five cron fields and a name of the time zone database.
    ///
    /// # Errors
    /// The text names the schedule, and says what is invalid or that it never comes.
    pub(crate) fn parse(cron: &str, time_zone: &str) -> Result<Self, String> {
        let wrong = |why: &dyn std::fmt::Display| format!("{cron:?} in {time_zone}: {why}");
        let parser = CronParser::builder();
        let parser = parser.seconds(Seconds::Disallowed).year(Year::Disallowed);
        let schedule = Self {
            cron: parser.build().parse(cron).map_err(|error| wrong(&error))?,
            time_zone: time_zone.parse().map_err(|_| wrong(&"no such time zone"))?,
        };
        match schedule.next_after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(schedule),
            None => Err(wrong(&"never comes")),
        }
    }

    /// The first time of the schedule after a given one; `None` if there is none.
    pub(crate) fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let after = DateTime::from_timestamp(after.as_second(), 0)?;
        let after = after.with_timezone(&self.time_zone);
        let next = self.cron.find_next_occurrence(&after, false).ok()?;
        Timestamp::from_second(next.timestamp()).ok()
    }
}
