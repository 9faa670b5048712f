//! The schedule of a CronJob in a time zone. Pure; the caller passes the time.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff_zoned::tz::{TimeZone, TimeZoneDatabase};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// The value at which `START/STEP` ends in each field of a CronJob.
const FIELD_ENDS: [u8; 5] = [59, 23, 31, 12, 6];
/// Shortest interval of `@every`, as of five fields.
const INTERVAL_S_MIN: i64 = 60;

/// Times that recur, as in a CronJob.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Schedule {
    times: Recurrence,
    /// How a CronJob would understand the text, if otherwise.
    pub(crate) difference: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
enum Recurrence {
    Fields(Box<Cron>, TimeZone),
    /// Multiples of these seconds since 1970, so that a restart of the operator shifts nothing.
    Interval(i64),
}

impl Schedule {
    /// Parses a schedule and a name of the time zone database.
    ///
    /// # Errors
    /// The text names the schedule, and says what is invalid or that it never comes.
    pub(crate) fn parse(cron: &str, time_zone: &str) -> Result<Self, String> {
        let wrong = |why: &dyn std::fmt::Display| format!("{cron:?} in {time_zone}: {why}");
        let zone = TimeZoneDatabase::bundled().get(time_zone);
        let zone = zone.map_err(|_| wrong(&"no such time zone"))?;
        let fields = fields(&cron.replace("@midnight", "@daily"));
        let times = if let Some(interval) = cron.strip_prefix("@every ") {
            let interval: SignedDuration = interval.parse().map_err(|error| wrong(&error))?;
            Recurrence::Interval(interval.as_secs().max(INTERVAL_S_MIN))
        } else {
            let parser = CronParser::builder();
            let parser = parser.seconds(Seconds::Disallowed).year(Year::Disallowed);
            let parsed = parser.build().parse(&fields.join(" "));
            Recurrence::Fields(Box::new(parsed.map_err(|error| wrong(&error))?), zone)
        };
        let difference = is_daily_only_here(&fields).then(|| {
            format!(
                "{cron:?} means every day here, but a CronJob reads `*/1` as `*` and heeds the \
                 other day field: write `*` for that, or `*` in both for every day"
            )
        });
        let schedule = Self { times, difference };
        match schedule.next_after(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(schedule),
            None => Err(wrong(&"never comes")),
        }
    }

    /// The first time of the schedule after a given one; `None` if there is none.
    pub(crate) fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let after = after.as_second();
        let next = match &self.times {
            Recurrence::Interval(step) => (after.div_euclid(*step) + 1).checked_mul(*step)?,
            Recurrence::Fields(cron, zone) => {
                let after = jiff_zoned::Timestamp::from_second(after).ok()?;
                let after = after.to_zoned_datetime(zone.clone());
                let next = cron.find_next_occurrence(&after, false);
                next.ok()?.timestamp().as_second()
            }
        };
        Timestamp::from_second(next).ok()
    }
}

/// Rewrites what a CronJob accepts and croner does not: `?`, `START/STEP` and empty list items.
fn fields(cron: &str) -> Vec<String> {
    let field = |(text, end): (&str, u8)| {
        let item = |item: &str| match item.split_once('/') {
            None if item.starts_with(['*', '?']) => "*".to_owned(),
            Some((_, step)) if item.starts_with(['*', '?']) => format!("*/{step}"),
            Some((start, step)) if !start.contains('-') => format!("{start}-{end}/{step}"),
            _ => item.to_owned(),
        };
        let items = text.split(',').filter(|it| !it.is_empty());
        let mut items: Vec<String> = items.map(item).collect();
        // croner takes a day field for unrestricted only if the star comes first.
        items.sort_by_key(|it| it != "*");
        items.join(",")
    };
    let ends = FIELD_ENDS.into_iter().cycle();
    cron.split_whitespace().zip(ends).map(field).collect()
}

/// True if one day field has `*/1` and the other one is restricted. Such a schedule stays daily, so
/// that no backup of a released version runs less often.
fn is_daily_only_here(fields: &[String]) -> bool {
    let [_, _, day, _, weekday] = fields else {
        return false;
    };
    let has = |field: &str, items: &[&str]| field.split(',').any(|it| items.contains(&it));
    let stepped = ["*/1", "*/01"];
    !has(day, &["*"]) && !has(weekday, &["*"]) && has(day, &stepped) != has(weekday, &stepped)
}

#[cfg(test)]
mod tests {
    use millrace_crds::Checker;
    use serde_json::json;

    use super::*;

    fn is_in_schema(checker: &mut Checker, schedule: &str) -> bool {
        let cluster = json!({
            "apiVersion": "millrace.dev/v1alpha1", "kind": "BrokerCluster",
            "metadata": { "name": "a" },
            "spec": { "update": { "windows": [{ "schedule": schedule, "duration": "1h" }] } },
        });
        checker.check(&cluster.to_string(), "a").errors.is_empty()
    }

    fn first_times(schedule: &Schedule) -> String {
        let start: Timestamp = "2027-01-01T00:00:00Z".parse().unwrap();
        let times = std::iter::successors(Some(start), |it| schedule.next_after(*it));
        let times = times
            .skip(1)
            .take(4)
            .map(|it| it.strftime("%y-%m-%dT%H:%M").to_string());
        times.collect::<Vec<_>>().join(" ")
    }

    /// `tests/kube/oracles` checks the same table with the parser of Kubernetes.
    #[test]
    fn schema_and_parser_agree_with_a_cron_job() {
        let mut checker = Checker::new();
        for line in include_str!("../tests/golden/schedules.txt").lines() {
            let (text, expected) = line.split_once(" => ").unwrap();
            let parsed = Schedule::parse(text, "UTC");
            assert_eq!(
                is_in_schema(&mut checker, text),
                parsed.is_ok(),
                "{text}: {parsed:?}"
            );
            let found = parsed.as_ref().map(first_times);
            assert_eq!(found.as_deref().unwrap_or("invalid"), expected, "{text}");
            assert_eq!(parsed.ok().and_then(|it| it.difference), None);
        }
    }

    #[test]
    fn a_schedule_that_was_daily_stays_so_with_a_warning() {
        let daily = first_times(&Schedule::parse("0 2 * * *", "UTC").unwrap());
        for text in ["0 2 */1 * 6", "0 2 15 * */1"] {
            let schedule = Schedule::parse(text, "UTC").unwrap();
            assert_eq!(first_times(&schedule), daily);
            assert!(schedule.difference.unwrap().contains(text));
        }
    }

    #[test]
    fn vancouver_keeps_its_summer_time_in_2027() {
        let times = first_times(&Schedule::parse("@daily", "America/Vancouver").unwrap());
        assert!(times.starts_with("27-01-01T07:00"), "{times}");
    }
}
