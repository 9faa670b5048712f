//! A message as the fields of a form. A field that a person has not changed leaves its part of the
//! original as it was, byte for byte, although browsers rewrite line ends.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use maud::{Markup, html};
use millrace_proto::v1;
use millrace_proto::v1::header::Value;

use crate::query::Query;
use crate::reply::Fault;

/// Line ends are `\n` in all fields.
#[derive(Debug, Default)]
pub(super) struct Draft {
    subject: String,
    key: String,
    content_type: String,
    /// `NAME: VALUE` on each line.
    headers: String,
    payload: String,
    is_base64: bool,
}

impl Draft {
    pub(super) fn of(message: &v1::Message) -> Self {
        let is_typed = |c: char| !c.is_control() || "\t\r\n".contains(c);
        let text = std::str::from_utf8(&message.payload).ok();
        let text = text.filter(|text| text.chars().all(is_typed));
        let lines: Vec<String> = message.headers.iter().filter_map(line).collect();
        let one_line = |text: &str| text.replace(char::is_control, "");
        Self {
            subject: one_line(&message.subject),
            key: one_line(&message.key),
            content_type: one_line(&message.content_type),
            headers: lines.join("\n"),
            payload: text.map_or_else(|| STANDARD.encode(&message.payload), newlines),
            is_base64: text.is_none(),
        }
    }

    pub(super) fn typed(form: &Query) -> Self {
        Self {
            subject: form.text("subject").to_owned(),
            key: form.text("key").to_owned(),
            content_type: form.text("type").to_owned(),
            headers: newlines(form.text("headers")),
            payload: newlines(form.text("payload")),
            is_base64: form.get("base64").is_some(),
        }
    }

    /// The original with the changes of this draft, as a client would publish it anew.
    pub(super) fn message(&self, mut message: v1::Message) -> Result<v1::Message, Fault> {
        let shown = Self::of(&message);
        if self.subject != shown.subject {
            message.subject.clone_from(&self.subject);
        }
        if self.key != shown.key {
            (message.key, message.binary_key) = (self.key.clone(), None);
        }
        if self.content_type != shown.content_type {
            message.content_type.clone_from(&self.content_type);
            // The header of another protocol would hide the change from its consumers.
            message.origin = None;
        }
        if self.headers != shown.headers {
            message.headers.retain(|header| line(header).is_none());
            for line in self.headers.lines().filter(|it| !it.trim().is_empty()) {
                message.headers.push(header(line)?);
            }
            message.origin = None;
        }
        if (&self.payload, self.is_base64) != (&shown.payload, shown.is_base64) {
            (message.payload, message.no_payload) = (self.payload_bytes()?.into(), false);
        }
        Ok(v1::Message {
            dedup_id: String::new(),
            deliver_at: None,
            death: None,
            earlier_deaths: Vec::new(),
            ..message
        })
    }

    pub(super) fn fields(&self) -> Markup {
        html! {
            div.fields {
                label { "Subject" input name="subject" value=(self.subject); }
                label { "Key" input name="key" value=(self.key); }
                label { "Content type" input name="type" value=(self.content_type); }
                // A browser drops the first line break of a text area.
                label for="headers" { "Headers" }
                textarea id="headers" name="headers" rows="3" spellcheck="false"
                    placeholder="name: value" { "\n" (self.headers) }
                label for="payload" { "Payload" }
                textarea id="payload" name="payload" rows="12" spellcheck="false" {
                    "\n" (self.payload)
                }
            }
            p.pad { label {
                input type="checkbox" name="base64" checked[self.is_base64];
                " The text is Base64"
            } }
        }
    }

    fn payload_bytes(&self) -> Result<Vec<u8>, Fault> {
        if !self.is_base64 {
            return Ok(self.payload.clone().into_bytes());
        }
        let decoded = STANDARD.decode(self.payload.replace(char::is_whitespace, ""));
        decoded.map_err(|_| Fault::field("payload", "is not Base64"))
    }
}

/// A header as a line; `None` unless the line reads back as the same header.
fn line(original: &v1::Header) -> Option<String> {
    let Some(Value::Text(value)) = &original.value else {
        return None;
    };
    let line = format!("{}: {value}", original.name);
    let is_same = header(&line).is_ok_and(|it| it == *original);
    (is_same && !line.contains(char::is_control)).then_some(line)
}

fn header(line: &str) -> Result<v1::Header, Fault> {
    let wrong = || Fault::field("headers", "each line must be NAME: VALUE");
    let (name, value) = line.split_once(':').ok_or_else(wrong)?;
    Ok(v1::Header {
        name: name.trim().to_owned(),
        value: Some(Value::Text(value.trim().to_owned())),
    })
}

fn newlines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_changes_only_what_was_edited() {
        let number = v1::Header {
            name: "tries".to_owned(),
            value: Some(Value::Integer(3)),
        };
        for payload in [&b"a\r\nb"[..], b"\xff\0"] {
            let original = v1::Message {
                payload: payload.to_vec().into(),
                headers: vec![header("a: 1").unwrap(), number.clone()],
                binary_key: Some(vec![0xff].into()),
                correlation_id: "c".to_owned(),
                ..Default::default()
            };
            let dead = v1::Message {
                death: Some(v1::Death::default()),
                dedup_id: "d".to_owned(),
                ..original.clone()
            };
            let mut draft = Draft::of(&dead);
            assert_eq!(draft.message(dead.clone()).unwrap(), original);

            draft.headers = "a: 2\n".to_owned();
            let repaired = draft.message(dead).unwrap();
            assert_eq!(repaired.headers, [number.clone(), header("a: 2").unwrap()]);
            assert_eq!(repaired.payload, original.payload);
        }
    }
}
