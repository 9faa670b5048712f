//! Prints notes and errors to stderr, because stdout is for messages only.

use std::fmt::Display;
use std::io::{self, Write as _};

use crate::terminal;

/// Prints a line. Failures are ignored: there is no other place to report them.
pub fn line(text: impl Display) {
    let text = text.to_string();
    let text = terminal::lines(&text);
    writeln!(io::stderr().lock(), "millrace: {text}").ok();
}

/// Writes the warnings of a broker about declarations, and returns them as JSON.
pub(crate) fn warnings(warnings: &[millrace_proto::v1::Warning]) -> serde_json::Value {
    let told = warnings.iter().map(|warning| {
        let (address, message) = (&warning.address, &warning.message);
        line(format_args!("warning: {address}: {message}"));
        serde_json::json!({"address": address, "reason": warning.reason, "message": message})
    });
    told.collect()
}
