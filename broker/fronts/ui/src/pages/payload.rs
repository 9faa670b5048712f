//! Turns payloads and headers into text of a bounded size. JSON is indented and not rewritten, so
//! its numbers and the order of its fields stay as they were sent.

use std::fmt::Write as _;

use millrace_proto::v1;
use millrace_proto::v1::header::Value;

use crate::format::exact;
use crate::schemas::Decodings;

/// The bytes of a payload that the page of a message fetches.
pub(super) const FETCHED_BYTES: u32 = 32 * 1_024;

/// Upper bound for a payload in the page, after escaping.
const SHOWN_BYTES_MAX: usize = 40_000;

const HEX_BYTES_MAX: usize = 4_096;

/// A list or table in a header is cut after so many bytes.
const HEADER_BYTES_MAX: usize = 400;

/// The ways to show a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum View {
    Json,
    Text,
    Hex,
}

impl View {
    /// Each view with its name in the query and its label.
    pub(super) const ALL: [(Self, &'static str, &'static str); 3] = [
        (Self::Json, "json", "JSON"),
        (Self::Text, "text", "Text"),
        (Self::Hex, "hex", "Hex"),
    ];

    /// The first view that suits a payload, which may be cut.
    pub(super) fn best(payload: &[u8]) -> Self {
        let Some(text) = as_text(payload) else {
            return Self::Hex;
        };
        let is_json = || match serde_json::from_str::<serde_json::Value>(text) {
            Ok(_) => true,
            Err(error) => error.is_eof() && payload.len() >= FETCHED_BYTES as usize,
        };
        match text.trim_start().starts_with(['{', '[']) && is_json() {
            true => Self::Json,
            false => Self::Text,
        }
    }

    /// The text to show, and whether it has all of these bytes.
    pub(super) fn show(self, payload: &[u8]) -> (String, bool) {
        let text = match self {
            Self::Json => indented(&String::from_utf8_lossy(payload)),
            Self::Text => String::from_utf8_lossy(payload).into_owned(),
            Self::Hex => hex(&payload[..payload.len().min(HEX_BYTES_MAX)]),
        };
        let shown = fitting(&text);
        let is_cut = self == Self::Hex && payload.len() > HEX_BYTES_MAX;
        (shown.to_owned(), !is_cut && shown.len() == text.len())
    }
}

/// The beginning of a text that stays within the page's bound when it is escaped.
pub(super) fn fitting(text: &str) -> &str {
    let mut size = 0;
    for (at, c) in text.char_indices() {
        size += match c {
            '"' | '&' | '<' | '>' => 6,
            '\n' | ' '..='~' => 1,
            _ => 9,
        };
        if size > SHOWN_BYTES_MAX {
            return &text[..at];
        }
    }
    text
}

/// Some bytes on one line: as text, or else in hex.
fn preview(bytes: &[u8]) -> String {
    match as_text(bytes) {
        Some(text) => text.replace(['\n', '\r', '\t'], " "),
        None => {
            let pairs = bytes.iter().take(32).map(|it| format!("{it:02x}"));
            let more = if bytes.len() > 32 { " …" } else { "" };
            pairs.collect::<Vec<String>>().join(" ") + more
        }
    }
}

/// A key or payload in a table: decoded, or else its bytes and why it is not.
pub(super) fn cell(bytes: &[u8], decodings: &Decodings) -> String {
    match decodings.get(bytes).map(|it| &it.json) {
        Some(Ok(json)) => preview(json.as_bytes()),
        Some(Err(why)) => format!("{} (not decoded: {why})", preview(bytes)),
        None => preview(bytes),
    }
}

/// The value of a header on one line.
pub(super) fn header_text(header: &v1::Header) -> String {
    let entries = |list: &v1::HeaderList| {
        let mut text = String::new();
        for entry in &list.entries {
            if text.len() > HEADER_BYTES_MAX {
                return text + ", …";
            }
            let comma = if text.is_empty() { "" } else { ", " };
            let colon = if entry.name.is_empty() { "" } else { ": " };
            write!(text, "{comma}{}{colon}{}", entry.name, header_text(entry)).ok();
        }
        text
    };
    match &header.value {
        None => String::new(),
        Some(Value::Text(text)) => text.clone(),
        Some(Value::Binary(bytes)) => preview(bytes),
        Some(Value::Integer(number)) => number.to_string(),
        Some(Value::Decimal(number)) => number.to_string(),
        Some(Value::Boolean(truth)) => truth.to_string(),
        Some(Value::Time(time)) => exact(*time),
        Some(Value::List(list)) => format!("[{}]", entries(list)),
        Some(Value::Table(table)) => format!("{{{}}}", entries(table)),
    }
}

/// The bytes as text, if they are UTF-8 without a zero. A character that is cut at the end is
/// left out.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) if error.error_len().is_none() && error.valid_up_to() > 0 => {
            std::str::from_utf8(&bytes[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    (!text.contains('\0')).then_some(text)
}

fn indented(json: &str) -> String {
    let mut text = String::new();
    let (mut depth, mut is_string, mut is_escaped, mut has_opened) = (0_usize, false, false, false);
    let new_line = |text: &mut String, depth: usize| {
        text.push('\n');
        text.push_str(&"  ".repeat(depth.min(20)));
    };
    for c in json.chars() {
        if is_string {
            text.push(c);
            is_string = is_escaped || c != '"';
            is_escaped = !is_escaped && c == '\\';
            continue;
        }
        if c.is_ascii_whitespace() {
            continue;
        }
        let closes = matches!(c, '}' | ']');
        depth = depth.saturating_sub(usize::from(closes));
        if closes != has_opened {
            new_line(&mut text, depth);
        }
        text.push(c);
        has_opened = matches!(c, '{' | '[');
        depth += usize::from(has_opened);
        match c {
            '"' => is_string = true,
            ':' => text.push(' '),
            ',' => new_line(&mut text, depth),
            _ => {}
        }
    }
    text
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (index, line) in bytes.chunks(16).enumerate() {
        let pairs: Vec<String> = line.iter().map(|it| format!("{it:02x}")).collect();
        let letter = |byte: &u8| match byte {
            b' '..=b'~' => char::from(*byte),
            _ => '.',
        };
        let letters: String = line.iter().map(letter).collect();
        writeln!(
            text,
            "{:04x}  {:<47}  {letters}",
            index * 16,
            pairs.join(" ")
        )
        .ok();
    }
    text
}

#[cfg(test)]
mod tests {
    use maud::ToHtml as _;

    use super::*;
    use crate::text::Lines;

    #[test]
    fn json_is_indented_and_not_changed() {
        let json = br#"{"n":12345678901234567890123, "s":"a\",{ \\","e":[],"o":{"n":1.10}}"#;
        assert_eq!(View::best(json), View::Json);
        let lines = [
            "{",
            r#"  "n": 12345678901234567890123,"#,
            r#"  "s": "a\",{ \\","#,
            r#"  "e": [],"#,
            r#"  "o": {"#,
            r#"    "n": 1.10"#,
            "  }",
            "}",
        ];
        assert_eq!(View::Json.show(json), (lines.join("\n"), true));
    }

    #[test]
    fn only_json_is_shown_as_json_and_only_text_as_text() {
        let payloads: [&[u8]; 5] = [b"{a b", b"{\"a\": 1", b"gr\xc3", b"\xff\xfe", b"a\0"];
        let views = [View::Text, View::Text, View::Text, View::Hex, View::Hex];
        assert_eq!(payloads.map(View::best), views);
    }

    #[test]
    fn a_huge_payload_is_cut_whatever_its_escaping_costs() {
        for byte in [b'"', b'[', 0x1b, 0xff] {
            for (view, ..) in View::ALL {
                let (text, is_whole) = view.show(&vec![byte; SHOWN_BYTES_MAX + 1]);
                assert!(!is_whole, "{byte} as {view:?}");
                assert!(Lines(&text).to_html().into_string().len() <= SHOWN_BYTES_MAX);
            }
        }
    }
}
