//! Refusals of arguments. Each names the wrong field and the limit that it breaks.

use alloc::format;
use alloc::string::ToString;
use core::fmt::Display;

use crate::{ErrorCode, Refusal};

/// Refusal of a request because of the value of one field.
#[must_use]
pub fn invalid(field: impl Display, text: impl AsRef<str>) -> Refusal {
    let text = format!("{field}: {}", text.as_ref());
    Refusal::new(ErrorCode::InvalidArgument, text).with("field", field.to_string())
}

/// Refusal of a number that is not between 1 and `limit`.
#[must_use]
pub fn over(field: impl Display, limit: impl ToString, actual: impl ToString) -> Refusal {
    let (limit, actual) = (limit.to_string(), actual.to_string());
    invalid(field, format!("is {actual}; want 1 to {limit}"))
        .with("limit", limit)
        .with("actual", actual)
}

/// Checks the length of a text field.
///
/// # Errors
/// `INVALID_ARGUMENT` if the text has more than `bytes_max` bytes.
pub fn length(field: impl Display, text: &str, bytes_max: usize) -> Result<(), Refusal> {
    if text.len() <= bytes_max {
        Ok(())
    } else {
        Err(over(field, bytes_max, text.len()))
    }
}
