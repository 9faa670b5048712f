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

/// Writes the warnings of a broker about declarations.
pub(crate) fn warnings(warnings: &[millrace_proto::v1::Warning]) {
    for warning in warnings {
        line(format_args!(
            "warning: {}: {}",
            warning.address, warning.message
        ));
    }
}
