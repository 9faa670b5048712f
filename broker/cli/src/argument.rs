//! Parses values that the options of several commands take.

use std::time::Duration;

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

/// Checks the option `--selector`.
pub(crate) fn selector(text: &str) -> Result<String, millrace_types::ExpressionError> {
    millrace_types::Expression::parse(text).map(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_with_their_units() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        for wrong in ["", "5", "s", "-1s", "99999999999999999999s"] {
            assert!(duration(wrong).is_err(), "{wrong:?} was taken");
        }
    }
}
