//! CEL rules that several fields share. The API server and `check` evaluate the same text.

use kube::core::Rule;

use crate::amount::{CPU_FORM, CPU_SPELLING, SIZE_FORM, SIZE_SPELLING};
use crate::span::{SPAN_FORM, SPAN_SPELLING};

/// Rule: an optional field of `self` cannot be changed, added or removed. It belongs to the parent
/// object, because Kubernetes does not evaluate a rule of the field itself when the field is added
/// or removed.
pub(crate) fn unchangeable(field: &str) -> Rule {
    Rule::new(format!(
        "has(self.{field}) == has(oldSelf.{field}) && \
         (!has(self.{field}) || self.{field} == oldSelf.{field})"
    ))
    .message(format!("{field} cannot be changed, added or removed").as_str())
    .field_path(format!(".{field}"))
}

/// Rule: the number cannot be lowered.
pub(crate) fn only_raised(field: &str) -> Rule {
    Rule::new("self >= oldSelf").message(format!("{field} can be raised, but not lowered").as_str())
}

/// Rule: a duration from `min` to `max`, both included. It checks the form, too, because the API
/// server prints the message of a rule, but only the bare pattern of a schema.
pub(crate) fn between(min: &str, max: &str) -> Rule {
    Rule::new(format!(
        "self.matches('{SPAN_FORM}') && \
         duration(self) >= duration('{min}') && duration(self) <= duration('{max}')"
    ))
    .message(format!("must be {min} to {max}, {SPAN_SPELLING}").as_str())
}

/// Rule: a text must match the pattern `form`. Unlike a pattern of the schema, it has an error
/// message.
pub(crate) fn form(form: &str, message: &str) -> Rule {
    Rule::new(format!("self.matches('{form}')")).message(message)
}

/// Rule: a quantity of at least `min` bytes, and at most 512Pi.
pub(crate) fn bytes_from(min: &str) -> Rule {
    /// Upper bound that still fits into 63 bits.
    const MAX: &str = "512Pi";
    bytes_between(min, MAX)
}

/// Rule: a quantity from `min` to `max` bytes, both included.
pub(crate) fn bytes_between(min: &str, max: &str) -> Rule {
    Rule::new(format!(
        "string(self).matches('{SIZE_FORM}') && \
         quantity(string(self)).compareTo(quantity('{min}')) >= 0 && \
         quantity(string(self)).compareTo(quantity('{max}')) <= 0"
    ))
    .message(format!("must be {min} to {max}, {SIZE_SPELLING}").as_str())
}

/// Rule: an amount of processor time.
pub(crate) fn processors() -> Rule {
    Rule::new(format!("string(self).matches('{CPU_FORM}')")).message(CPU_SPELLING)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Characters that occur in patterns, but not in a readable error message.
    #[test]
    fn messages_name_a_spelling_and_show_no_pattern() {
        for rule in [
            between("1s", "12h"),
            bytes_from("1"),
            bytes_between("1", "16Mi"),
            processors(),
        ] {
            let rule = serde_json::to_value(rule).unwrap();
            let message = rule["message"].as_str().unwrap();
            assert!(message.contains(" like "), "{message}");
            assert!(!message.contains(['^', '[', '\\']), "{message}");
        }
    }
}
