//! Lets the selectors of an exchange's bindings read a payload in JSON, as the filters of SNS do.
//! The name `$body/a/b` is the JSON Pointer `/a/b`, which also passes through arrays. As at
//! Amazon, a key with a dot is the same as two nested keys.

use std::cell::OnceCell;

use millrace_proto::v1::Message;
use millrace_types::{BODY_FIELD, FieldName, FieldValue, MessageFields};
use serde_json::Value;

use super::selectable::Selectable;

/// Objects and arrays below this level count as empty. `serde_json` refuses 128 levels.
const DEPTH_MAX: usize = 120;

/// A message whose payload is parsed once, when the first selector asks for it.
#[derive(Debug)]
pub struct WithBody<'a> {
    message: &'a Message,
    /// `None` unless the payload is an object.
    body: OnceCell<Option<Value>>,
}

impl<'a> WithBody<'a> {
    /// Parses nothing yet.
    #[must_use]
    pub const fn new(message: &'a Message) -> Self {
        Self {
            message,
            body: OnceCell::new(),
        }
    }

    fn body(&self) -> Option<&Value> {
        let parse = |text: &[u8]| serde_json::from_slice::<Value>(text).ok();
        let body = self.body.get_or_init(|| {
            let text = self.message.payload.trim_ascii_start();
            let text = text.starts_with(b"{").then_some(text)?;
            parse(text).or_else(|| parse(&repaired(text)))
        });
        body.as_ref()
    }
}

impl MessageFields for WithBody<'_> {
    fn value(&self, name: &FieldName) -> FieldValue<'_> {
        let own = Selectable::field(self.message, name);
        let (FieldValue::Null, FieldName::Header(name)) = (&own, name) else {
            return own;
        };
        match name.strip_prefix(BODY_FIELD) {
            Some("") if self.body().is_some() => FieldValue::Boolean(true),
            Some(pointer) if pointer.starts_with('/') => {
                let path = pointer.replace('/', ".");
                let path = path.replace("~1", "/").replace("~0", "~");
                let mut found = Vec::new();
                if let Some(body) = self.body() {
                    add_leaves(body, &path, &mut found);
                }
                match found.is_empty() {
                    true => FieldValue::Null,
                    false => FieldValue::List(found),
                }
            }
            _ => FieldValue::Null,
        }
    }
}

/// `path` has a dot before each key. The parser bounds the depth of a value, and so of this
/// recursion.
fn add_leaves<'a>(value: &'a Value, path: &str, found: &mut Vec<FieldValue<'a>>) {
    match (value, path) {
        (Value::Array(elements), _) => {
            for element in elements {
                add_leaves(element, path, found);
            }
        }
        (Value::Object(fields), _) => {
            let starts = path.match_indices('.').map(|(at, _)| at);
            for end in starts.chain([path.len()]).skip(1) {
                if let Some(inner) = fields.get(&path[1..end]) {
                    add_leaves(inner, &path[end..], found);
                }
            }
        }
        (Value::Null, "") => found.push(FieldValue::Null),
        (Value::Bool(flag), "") => found.push(FieldValue::Boolean(*flag)),
        (Value::String(text), "") => found.push(FieldValue::Text(text.into())),
        (Value::Number(number), "") => {
            let integer = number.as_i64().map(FieldValue::Integer);
            found.extend(integer.or_else(|| number.as_f64().map(FieldValue::Decimal)));
        }
        _ => {}
    }
}

/// Replaces what is valid JSON and too much for `serde_json`: deep nesting, numbers beyond `f64`,
/// and halves of surrogate pairs, which JavaScript writes for a text that was cut.
fn repaired(mut rest: &[u8]) -> Vec<u8> {
    let (mut out, mut depth) = (Vec::with_capacity(rest.len()), 0_usize);
    while let Some(&first) = rest.first() {
        let in_number = |it: &&u8| it.is_ascii_digit() || b"+-.eE".contains(*it);
        let (token, later) = rest.split_at(match first {
            b'"' => string_length(rest),
            b'0'..=b'9' => rest.iter().take_while(in_number).count(),
            _ => 1,
        });
        rest = later;
        depth = depth.saturating_sub(usize::from(matches!(first, b'}' | b']')));
        match first {
            _ if depth > DEPTH_MAX => {}
            b'"' if serde_json::from_slice::<String>(token).is_err() => {
                push_without_surrogates(token, &mut out);
            }
            b'0'..=b'9' if is_infinite(token) => out.extend_from_slice(b"1e308"),
            _ => out.extend_from_slice(token),
        }
        depth += usize::from(matches!(first, b'{' | b'['));
    }
    out
}

/// Length of the string with which `text` begins, including its quotes.
fn string_length(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(&byte) = text.get(at) {
        at += if byte == b'\\' { 2 } else { 1 };
        if byte == b'"' {
            break;
        }
    }
    at.min(text.len())
}

fn push_without_surrogates(mut rest: &[u8], out: &mut Vec<u8>) {
    while !rest.is_empty() {
        let (kept, length) = match rest {
            [b'\\', b'u', b'd' | b'D', b'8'..=b'f', _, _, ..] => (br"\ufffd".as_slice(), 6),
            [b'\\', _, ..] => (&rest[..2], 2),
            _ => (&rest[..1], 1),
        };
        out.extend_from_slice(kept);
        rest = &rest[length..];
    }
}

fn is_infinite(number: &[u8]) -> bool {
    let number = str::from_utf8(number).unwrap_or_default();
    number.parse::<f64>().is_ok_and(f64::is_infinite)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// True if the values at the pointer are just this text.
    fn has(payload: &str, pointer: &str, text: &str) -> bool {
        let message = Message {
            payload: payload.to_owned().into(),
            ..Message::default()
        };
        let (body, name) = (WithBody::new(&message), format!("{BODY_FIELD}{pointer}"));
        let found = body.value(&FieldName::Header(name.as_str().into()));
        let FieldValue::List(found) = found else {
            return false;
        };
        matches!(&found[..], [FieldValue::Text(it)] if **it == *text)
    }

    #[test]
    fn a_key_with_a_dot_is_the_same_as_nested_keys() {
        for pointer in ["/o/n/t", "/o.n.t", "/o.n/t"] {
            for payload in [
                r#"{"o": {"n": {"t": "v"}}}"#,
                r#"{"o.n.t": "v", "o": 1}"#,
                r#" {"o": [{"n.t": "v"}]}"#,
            ] {
                assert!(has(payload, pointer, "v"), "{pointer} in {payload}");
            }
            assert!(!has(r#"{"o": {"n": "v"}, "o.nt": "v"}"#, pointer, "v"));
        }
        assert!(has(r#"{"a/b": {"~": "v"}}"#, "/a~1b/~0", "v"));
    }

    #[test]
    fn no_valid_field_hides_the_others() {
        let deep = format!("{}1{}", r#"{"]": ["#.repeat(200), "]}".repeat(200));
        for other in [deep.as_str(), "-1e400", r#""\"\\\ud83d""#] {
            let payload = format!(r#"{{"other": {other}, "k": "\ud83d\ude00"}}"#);
            assert!(has(&payload, "/k", "\u{1f600}"), "{other}");
        }
        assert!(has(r#"{"k": "cut \uD83D"}"#, "/k", "cut \u{fffd}"));
        for broken in [r#"{"k": "v", "n": 1-2}"#, r#"{"k": "v", "s": "\"#] {
            assert!(!has(broken, "/k", "v"), "{broken}");
        }
    }
}
