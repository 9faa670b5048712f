//! A message as the fields of a form. A field that a person has not changed leaves its part of the
//! original as it was, byte for byte, although browsers rewrite line ends.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use maud::{Html, html};
use millrace_cluster::{HeaderEdit, OriginEditor, edited};
use millrace_proto::v1;
use millrace_proto::v1::header::Value;
use millrace_types::HEADERS_MAX;

use crate::actions::editor::Editable::{Flag, Lasting, Optional, Text, Time};
use crate::actions::editor::Editor;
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
    pub(super) fn message(
        &self,
        original: &v1::Message,
        form: &Query,
        editors: &[OriginEditor],
    ) -> Result<v1::Message, Fault> {
        let (shown, mut message) = (Self::of(original), original.clone());
        if self.subject != shown.subject {
            message.subject.clone_from(&self.subject);
        }
        if self.key != shown.key {
            (message.key, message.binary_key) = (self.key.clone(), None);
        }
        if self.content_type != shown.content_type {
            message.content_type.clone_from(&self.content_type);
        }
        if (&self.payload, self.is_base64) != (&shown.payload, shown.is_base64) {
            (message.payload, message.no_payload) = (self.payload_bytes()?.into(), false);
        }
        let headers = header_edits(&shown.headers, &self.headers)?;
        properties(&mut message, form).1?;
        Ok(v1::Message {
            death: None,
            earlier_deaths: Vec::new(),
            ..edited(original, message, headers, editors)
        })
    }

    pub(super) fn fields(&self) -> Html {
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

/// The fields for all other properties, which get what `form` has for them. A copy begins without
/// a deduplication id and a delay, so that it is delivered.
pub(super) fn properties(it: &mut v1::Message, form: &Query) -> (Html, Result<(), Fault>) {
    let (mut editor, mut delay) = (Editor::new(form), None);
    (it.dedup_id, it.deliver_at) = (String::new(), None);
    editor.field("delay", "Delay, such as 15m", Lasting(&mut delay));
    editor.field(
        "deliver_at",
        "Or not before, as 2030-01-31T09:30:00Z",
        Time(&mut it.deliver_at),
    );
    if let Some(delay) = delay.and_then(|span| Duration::try_from(span).ok()) {
        it.deliver_at = SystemTime::now().checked_add(delay).map(Into::into);
    }
    editor.field("dedup_id", "Deduplication id", Text(&mut it.dedup_id));
    editor.field(
        "no_payload",
        "Tombstone, which deletes its key",
        Flag(&mut it.no_payload),
    );
    // Consumers of the sender's protocol get these from `origin`, and would not see an edit.
    editor.lock = it
        .origin
        .as_ref()
        .map(|_| "stays as the sender's protocol has it");
    for (name, label, value) in [
        ("id", "Id", Text(&mut it.id)),
        (
            "correlation_id",
            "Correlation id",
            Text(&mut it.correlation_id),
        ),
        (
            "reply_to",
            "Reply to, as queue/NS/NAME",
            Text(&mut it.reply_to),
        ),
        ("message_type", "Type", Text(&mut it.r#type)),
        (
            "content_encoding",
            "Encoding",
            Text(&mut it.content_encoding),
        ),
        ("priority", "Priority", Optional(&mut it.priority)),
        ("ttl", "Time to live, such as 1h", Lasting(&mut it.ttl)),
        ("produced_at", "Produced at", Time(&mut it.produced_at)),
        ("app_id", "App", Text(&mut it.app_id)),
        ("user_id", "User", Text(&mut it.user_id)),
        (
            "traceparent",
            "Trace, as traceparent",
            Text(&mut it.traceparent),
        ),
    ] {
        editor.field(name, label, value);
    }
    (editor.group(), editor.finish())
}

/// A header as a line; `None` unless the line reads back as the same header.
fn line(original: &v1::Header) -> Option<String> {
    let Some(Value::Text(value)) = &original.value else {
        return None;
    };
    let line = format!("{}: {value}", original.name);
    let is_same = split(&line).is_ok_and(|it| it == (&*original.name, &**value));
    (is_same && !line.contains(char::is_control)).then_some(line)
}

/// The name and the value of a header.
fn split(line: &str) -> Result<(&str, &str), Fault> {
    let wrong = || Fault::field("headers", "each line must be NAME: VALUE");
    let (name, value) = line.split_once(':').ok_or_else(wrong)?;
    Ok((name.trim(), value.trim()))
}

/// The names whose lines differ, in the order in which they first appear.
fn header_edits(shown: &str, typed: &str) -> Result<Vec<HeaderEdit>, Fault> {
    let (old, new) = (pairs(shown)?, pairs(typed)?);
    let texts = |pairs: &[(&str, &str)], name: &str| -> Vec<String> {
        let named = pairs.iter().filter(|it| it.0 == name);
        named.map(|it| it.1.to_owned()).collect()
    };
    let mut edits: Vec<HeaderEdit> = Vec::new();
    for (name, _) in old.iter().chain(&new) {
        let (old, new) = (texts(&old, name), texts(&new, name));
        if old != new && edits.iter().all(|it| it.name != *name) {
            let name = (*name).to_owned();
            edits.push(HeaderEdit { name, old, new });
        }
    }
    Ok(edits)
}

fn pairs(lines: &str) -> Result<Vec<(&str, &str)>, Fault> {
    let lines = lines.lines().filter(|it| !it.trim().is_empty());
    if lines.clone().count() > HEADERS_MAX {
        let text = format!("there are more than {HEADERS_MAX}");
        return Err(Fault::field("headers", text));
    }
    lines.map(split).collect()
}

fn newlines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(line: &str) -> v1::Header {
        let (name, value) = split(line).unwrap();
        v1::Header {
            name: name.to_owned(),
            value: Some(Value::Text(value.to_owned())),
        }
    }

    #[test]
    fn a_typed_name_replaces_a_header_that_is_not_shown() {
        let mut original = v1::Message {
            headers: vec![header("tries: x"), header("a: 1"), header("b: 1")],
            ..Default::default()
        };
        original.headers[0].value = Some(Value::Integer(3));
        let mut draft = Draft::of(&original);
        draft.headers = "b: 1\nz: 1\ntries: 0\nc: 1\nc: 2".to_owned();
        let wanted = ["tries: 0", "b: 1", "z: 1", "c: 1", "c: 2"].map(header);
        assert_eq!(
            draft
                .message(&original, &Query::default(), &[])
                .unwrap()
                .headers,
            wanted
        );
    }

    #[test]
    fn a_property_is_edited_only_where_all_consumers_see_it() {
        let mut original = v1::Message {
            id: "old".to_owned(),
            headers: vec![header("millrace-id: old")],
            ..Default::default()
        };
        let (draft, form) = (Draft::of(&original), Query::parse(b"id=new&delay=1h"));
        let copy = draft.message(&original, &form, &[]).unwrap();
        assert_eq!(copy.headers, [header("millrace-id: new")]);
        assert_eq!((copy.id.as_str(), copy.deliver_at.is_some()), ("new", true));

        original.origin = Some(v1::Origin::default());
        let fault = draft.message(&original, &form, &[]).unwrap_err();
        assert!(fault.text.starts_with("id: stays"), "{fault:?}");
    }

    #[test]
    fn a_repair_changes_only_what_was_edited() {
        let number = v1::Header {
            name: "tries".to_owned(),
            value: Some(Value::Integer(3)),
        };
        for payload in [&b"a\r\nb"[..], b"\xff\0"] {
            let original = v1::Message {
                payload: payload.to_vec().into(),
                headers: vec![header("a: 1"), number.clone()],
                binary_key: Some(vec![0xff].into()),
                correlation_id: "c".to_owned(),
                origin: Some(v1::Origin::default()),
                ..Default::default()
            };
            let dead = v1::Message {
                death: Some(v1::Death::default()),
                dedup_id: "d".to_owned(),
                ..original.clone()
            };
            let mut draft = Draft::of(&dead);
            assert_eq!(
                draft.message(&dead, &Query::default(), &[]).unwrap(),
                original
            );

            draft.headers = "a: 2\n".to_owned();
            let editor: OriginEditor = |_, edit| Some(edit.headers[0].new.concat().into());
            let repaired = draft.message(&dead, &Query::default(), &[editor]).unwrap();
            assert_eq!(repaired.headers, [header("a: 2"), number.clone()]);
            assert_eq!(repaired.origin.unwrap().header, "2");
            assert_eq!(repaired.payload, original.payload);
        }
    }
}
