//! Refusals of arguments. Each names the wrong field and the limit that it breaks. Fronts use these
//! functions for fields that only their protocol has.

use std::time::Duration;

use millrace_types::{Address, Expression, ExpressionError, Refusal, Wall};

use crate::base::reply_address::AnswerAddress;

pub(crate) use millrace_types::argument::over;
pub use millrace_types::argument::{invalid, length};

/// Parses an address that a client wrote.
///
/// # Errors
/// `INVALID_ARGUMENT` with the reason why the text is not an address.
pub fn address(text: &str) -> Result<Address, Refusal> {
    text.parse().map_err(|error: millrace_types::AddressError| {
        invalid("address", error.to_string()).with("address", shortened(text))
    })
}

/// What a client publishes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A queue or topic.
    Declared(Address),
    /// A client that waits for answers to its requests.
    Requester(AnswerAddress),
}

/// Parses the address of a publish.
///
/// # Errors
/// `INVALID_ARGUMENT` with the reason why the text is not an address.
pub fn destination(text: &str) -> Result<Destination, Refusal> {
    if !AnswerAddress::is_meant_by(text) {
        return address(text).map(Destination::Declared);
    }
    let parsed = AnswerAddress::parse(text).map(Destination::Requester);
    parsed.ok_or_else(|| {
        let why = "is no reply inbox; use `reply_to` of the request as it is";
        invalid("address", why).with("address", shortened(text))
    })
}

/// A numeric field with an upper bound, in which 0 stands for a default.
#[derive(Clone, Copy, Debug)]
pub struct Bounded {
    /// The field's name on the wire.
    pub field: &'static str,
    /// Value that 0 stands for.
    pub default: u32,
    /// Upper bound, inclusive.
    pub max: u32,
}

pub(crate) const PAGE_SIZE: Bounded = Bounded {
    field: "page_size",
    default: 100,
    max: 1_000,
};

impl Bounded {
    /// Returns the number, or the default in place of 0.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` above the bound.
    pub fn check(&self, value: u32) -> Result<u32, Refusal> {
        match value {
            0 => Ok(self.default),
            value if value > self.max => Err(over(self.field, self.max, value)),
            value => Ok(value),
        }
    }
}

/// Converts a protobuf duration to whole milliseconds.
///
/// # Errors
/// `INVALID_ARGUMENT` if it is negative, malformed or above `max`.
pub fn millis(
    field: &str,
    duration: &prost_types::Duration,
    max: Duration,
) -> Result<u64, Refusal> {
    let parsed =
        Duration::try_from(*duration).map_err(|_| invalid(field, "is negative or no duration"))?;
    if parsed > max {
        return Err(
            invalid(field, format!("is {parsed:?}; want at most {max:?}"))
                .with("limit", format!("{max:?}"))
                .with("actual", format!("{parsed:?}")),
        );
    }
    Ok(u64::try_from(parsed.as_millis()).unwrap_or(u64::MAX))
}

/// Converts a protobuf timestamp to wall time.
///
/// # Errors
/// `INVALID_ARGUMENT` for a time before 1970.
pub fn wall(field: &str, time: prost_types::Timestamp) -> Result<Wall, Refusal> {
    let bad = || invalid(field, "is before 1970 or no timestamp");
    let seconds = u64::try_from(time.seconds).map_err(|_| bad())?;
    let nanos = u64::try_from(time.nanos).map_err(|_| bad())?;
    // Rounded up, so that "stored at this time or later" does not include earlier messages.
    let millis = seconds
        .checked_mul(1_000)
        .and_then(|millis| millis.checked_add(nanos.div_ceil(1_000_000)))
        .ok_or_else(bad)?;
    Ok(Wall::from_millis(millis))
}

/// Parses a selector; `None` if it is blank.
///
/// # Errors
/// `INVALID_ARGUMENT` with the `position` of the mistake.
pub fn selector(field: &str, text: &str) -> Result<Option<Expression>, Refusal> {
    Expression::parse_optional(text).map_err(|error| wrong_selector(field, &error))
}

/// Parses the selector of a consumer, which may be longer than that of a binding.
///
/// # Errors
/// As [`selector`].
pub fn consumer_selector(text: &str) -> Result<Option<Expression>, Refusal> {
    Expression::parse_for_consumer(text).map_err(|error| wrong_selector("selector", &error))
}

fn wrong_selector(field: &str, error: &ExpressionError) -> Refusal {
    invalid(field, format!("is wrong {error}")).with("position", error.position.to_string())
}

/// The beginning of a text from a client, so that error texts have an upper bound.
fn shortened(text: &str) -> String {
    const CHARS_MAX: usize = 200;
    text.chars().take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use millrace_types::ErrorCode;

    use super::*;

    #[test]
    fn an_unreadable_address_is_refused_and_cut() {
        let refusal = address(&"x".repeat(10_000)).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::InvalidArgument);
        assert_eq!(refusal.metadata["address"].len(), 200);
    }

    #[test]
    fn an_address_for_answers_is_told_from_one_that_is_declared() {
        let declared = destination("queue/a/reply").unwrap();
        assert!(matches!(declared, Destination::Declared(_)));
        let text = format!("reply/{:016x}/{:032x}", 1, 2);
        let Destination::Requester(address) = destination(&text).unwrap() else {
            panic!("{text} is a reply inbox");
        };
        assert_eq!(address.to_string(), text);
        let refusal = destination("reply/somebody").unwrap_err();
        assert_eq!(refusal.code, ErrorCode::InvalidArgument);
    }
}
