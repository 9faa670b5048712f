//! Whole numbers in requests. The Query protocol and some clients of the JSON protocol write them
//! as texts.

use serde::{Deserialize, Deserializer};

use crate::fault::Fault;

/// A number that the client sent as a number or as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Number(pub(crate) i64);

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Either {
            Number(i64),
            Text(String),
        }
        match Either::deserialize(deserializer)? {
            Either::Number(number) => Ok(Self(number)),
            Either::Text(text) => text
                .parse()
                .map(Self)
                .map_err(|_| serde::de::Error::custom(format!("{text:?} is no whole number"))),
        }
    }
}

/// Checks a number that a request may have.
///
/// # Errors
/// `InvalidParameterValue` outside of `min..=max`.
pub(crate) fn within(
    parameter: &str,
    number: Option<Number>,
    (min, max): (u32, u32),
) -> Result<Option<u32>, Fault> {
    let Some(Number(number)) = number else {
        return Ok(None);
    };
    let checked = u32::try_from(number).ok();
    match checked.filter(|number| (min..=max).contains(number)) {
        Some(number) => Ok(Some(number)),
        None => {
            let reason = match parameter {
                "DelaySeconds" => format!("{parameter} must be >= {min} and <= {max}."),
                _ => format!("Must be between {min} and {max}, if provided."),
            };
            Err(Fault::value(parameter, number, &reason))
        }
    }
}
