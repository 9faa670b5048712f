//! Parses values that the options of several commands take.

use std::time::{Duration, SystemTime};

use millrace_crds::Span;

/// Parses a duration such as `250ms`, `10s`, `5m` or `1h30m`, in the same form as the Kubernetes
/// resources.
///
/// # Errors
/// With the reason why the text is no duration.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration = Span::new(text).duration();
    duration.map_err(|error| error.to_string())
}

/// Parses a time, for every option that takes one: by RFC 3339, `now`, or a duration for that long
/// ago.
pub(crate) fn time(text: &str) -> Result<SystemTime, String> {
    if let Ok(time) = text.parse::<jiff::Timestamp>() {
        return Ok(time.into());
    }
    let ago = match text {
        "now" => Ok(Duration::ZERO),
        text => duration(text),
    };
    let ago = ago.map_err(|why| {
        // Such as the number of hours for `2d`.
        let hint = why.rsplit_once("; write ");
        let hint = hint.map_or_else(String::new, |(_, hours)| format!("; write {hours}"));
        format!("{text:?} is no time like 2026-01-31T09:30:00Z, or 15m for 15 minutes ago{hint}")
    })?;
    let time = SystemTime::now().checked_sub(ago);
    Ok(time.map_or(SystemTime::UNIX_EPOCH, |it| it.max(SystemTime::UNIX_EPOCH)))
}

/// Checks the option `--selector`.
pub(crate) fn selector(text: &str) -> Result<String, millrace_types::ExpressionError> {
    millrace_types::Expression::parse(text).map(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_absolute_or_a_duration_ago() {
        let epoch = SystemTime::UNIX_EPOCH;
        assert_eq!(time("1970-01-01 01:00:00+01:00"), Ok(epoch));
        assert_eq!(time("999999h"), Ok(epoch));
        for (text, minutes) in [("now", 0), ("15m", 15), ("1h30m", 90)] {
            let ago = time(text).unwrap().elapsed().unwrap_or_default();
            assert_eq!(ago.as_secs() / 60, minutes, "{text}");
        }
        assert!(time("2d").unwrap_err().ends_with("write 48h"));
        // Without a zone, it could be local time or UTC.
        assert!(time("2026-01-31T09:30:00").is_err());
    }

    #[test]
    fn durations_are_read_with_their_units() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        for wrong in ["", "5", "s", "-1s", "99999999999999999999s"] {
            assert!(duration(wrong).is_err(), "{wrong:?} was taken");
        }
    }
}
