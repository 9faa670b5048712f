//! Keeps the text of users from controlling a terminal: names, labels, notes and payloads can
//! contain escape sequences, line ends, and marks that turn the direction of writing around.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};

/// Escapes a text that stands within one line.
pub(crate) fn inline(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// Escapes a text, and keeps its line feeds and tabs.
pub(crate) fn lines(text: &str) -> Cow<'_, str> {
    escape(text, |c| is_control(c) && !matches!(c, '\n' | '\t'))
}

/// The bytes for stdout: escaped for a terminal, and unchanged for a pipe or file.
pub(crate) fn for_stdout(bytes: &[u8]) -> Cow<'_, [u8]> {
    // Printable ASCII needs no system call.
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~' | b'\n');
    if bytes.iter().all(is_plain) || !io::stdout().is_terminal() {
        return Cow::Borrowed(bytes);
    }
    Cow::Owned(lines(&String::from_utf8_lossy(bytes)).into_owned().into())
}

/// The control characters of ASCII and Latin-1, and Unicode's controls for lines and direction.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes characters as JSON does, so that a JSON document keeps its meaning.
fn escape(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) {
            // Writing to a string cannot fail.
            write!(escaped, "\\u{:04x}", u32::from(c)).ok();
        } else {
            escaped.push(c);
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_become_text_and_letters_stay() {
        let text = "Zoë\x1b[2J\u{9b}\u{202e}\r\n語";
        assert_eq!(inline(text), r"Zoë\u001b[2J\u009b\u202e\u000d\u000a語");
        assert_eq!(lines("a\x07\n\tb"), "a\\u0007\n\tb");
    }

    #[test]
    fn an_escaped_json_document_has_the_same_value() {
        let value = serde_json::json!({"name": "a\u{9b}\u{7f}\x1b\u{2066}\n"});
        let shown = lines(&format!("{value:#}")).into_owned();
        assert!(shown.is_ascii());
        assert_eq!(shown.parse::<serde_json::Value>().unwrap(), value);
    }
}
