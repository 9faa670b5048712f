//! Converts the patterns of watches and last values, and the messages that they get.

use std::fmt::Display;

use millrace_cluster::LiveMessage;
use millrace_cluster::argument::invalid;
use millrace_proto::v1;
use millrace_types::{Qos, Refusal, SubjectFilter};

use super::time::timestamp;

/// Upper bound for the patterns of one watch, as for the subscriptions of a client session.
const PATTERNS_MAX: usize = 100;
/// The pattern of a request that names none.
const EVERYTHING: &str = "#";

/// Where a message for a watcher comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Publish,
    LastValues,
}

pub(crate) fn filters(patterns: &[String]) -> Result<Vec<SubjectFilter>, Refusal> {
    if patterns.len() > PATTERNS_MAX {
        let text = format!("has {}; want at most {PATTERNS_MAX}", patterns.len());
        return Err(invalid("patterns", text).with("limit", PATTERNS_MAX.to_string()));
    }
    if patterns.is_empty() {
        return Ok(vec![filter("patterns", EVERYTHING)?]);
    }
    let numbered = patterns.iter().enumerate();
    (numbered.map(|(at, pattern)| filter(format_args!("patterns[{at}]"), pattern))).collect()
}

/// Reads the field `pattern`, which may be empty.
pub(crate) fn optional_filter(pattern: &str) -> Result<SubjectFilter, Refusal> {
    match pattern {
        "" => filter("pattern", EVERYTHING),
        pattern => filter("pattern", pattern),
    }
}

pub(crate) fn qos(number: Option<u32>) -> Result<Qos, Refusal> {
    let Some(number) = number else {
        return Ok(Qos::AtLeastOnce);
    };
    let qos = u8::try_from(number).ok().and_then(Qos::from_number);
    qos.ok_or_else(|| invalid("qos", format!("is {number}; want 0, 1 or 2")))
}

/// Encodes a message.
///
/// # Errors
/// `INTERNAL` if its record is damaged.
pub(crate) fn watched(live: &LiveMessage, source: Source) -> Result<v1::WatchedMessage, Refusal> {
    Ok(v1::WatchedMessage {
        message: Some(live.message()?),
        qos: live.qos.number().into(),
        retain: live.retain,
        stored: source == Source::LastValues,
        client_id: live.sender.clone().unwrap_or_default(),
        published_at: Some(timestamp(live.published_at)),
        expires_at: live.expires_at().map(timestamp),
    })
}

fn filter(field: impl Display, pattern: &str) -> Result<SubjectFilter, Refusal> {
    SubjectFilter::parse_pattern(pattern).map_err(|error| invalid(field, error.to_string()))
}
