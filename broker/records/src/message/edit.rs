//! Carries the edit of a message to each place that repeats the edited part: fields that are
//! headers too, and `origin`. All other parts stay as they are.

use bytes::Bytes;
use millrace_proto::v1::header::Value;
use millrace_proto::v1::{self, Header};

use super::Kept;
use super::header::FIELDS;
use crate::record::each_header;
use crate::wire::{put_length, put_nullable};

/// The header in which clients of AMQP have the key.
const KEY_HEADER: &str = "x-key";

/// New texts for the headers of one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderEdit {
    /// Compared byte for byte.
    pub name: String,
    /// The texts to replace. If there are none, all headers of the name are replaced.
    pub old: Vec<String>,
    /// Empty to remove the headers.
    pub new: Vec<String>,
}

/// An edit that the native fields have, and `origin` still lacks.
#[derive(Clone, Copy, Debug)]
pub struct MessageEdit<'a> {
    /// The original.
    pub before: &'a v1::Message,
    /// The edited message.
    pub after: &'a v1::Message,
    /// At most one for each name.
    pub headers: &'a [HeaderEdit],
}

/// Returns the header of an origin after an edit; `None` if the origin is of another protocol, or
/// malformed.
pub type OriginEditor = fn(&v1::Origin, MessageEdit<'_>) -> Option<Bytes>;

/// Completes an edit. `after` has the new fields, and still the headers and the origin of `before`.
/// Kafka's origins need no editor. One that no editor reads stays, since no front delivers it.
#[must_use]
pub fn edited(
    before: &v1::Message,
    mut after: v1::Message,
    mut headers: Vec<HeaderEdit>,
    editors: &[OriginEditor],
) -> v1::Message {
    let mut old = before.clone();
    for field in &FIELDS {
        if let Some(repeated) = repeated(before, field.header, (field.of)(&mut old)) {
            align(repeated, (field.of)(&mut after), &mut headers);
        }
    }
    if let Some(repeated) = repeated(before, KEY_HEADER, &before.key) {
        align(repeated, &mut after.key, &mut headers);
    }
    for edit in &headers {
        edit.apply(&mut after.headers, name_and_text, text_header);
    }
    let edit = MessageEdit {
        before,
        after: &after,
        headers: &headers,
    };
    let header = before.origin.as_ref().and_then(|origin| {
        let of_front = || editors.iter().find_map(|editor| editor(origin, edit));
        edited_record(origin, edit).or_else(of_front)
    });
    if let Some((origin, header)) = after.origin.as_mut().zip(header) {
        origin.header = header;
    }
    after
}

impl HeaderEdit {
    /// Edits headers in a protocol's own form. `read` returns the name of one, and its value if
    /// that is a text. The new headers take the place of the first old one.
    pub fn apply<T>(
        &self,
        headers: &mut Vec<T>,
        read: impl Fn(&T) -> (&[u8], Option<&[u8]>),
        write: impl Fn(&str, &str) -> T,
    ) {
        let is_old = |header: &T| {
            let (name, text) = read(header);
            name == self.name.as_bytes()
                && (self.old.is_empty() || self.old.iter().any(|it| Some(it.as_bytes()) == text))
        };
        let at = headers.iter().position(is_old).unwrap_or(headers.len());
        headers.retain(|it| !is_old(it));
        headers.splice(at..at, self.new.iter().map(|it| write(&self.name, it)));
    }
}

impl<'a> MessageEdit<'a> {
    /// The content type, if it has changed.
    #[must_use]
    pub fn content_type(self) -> Option<&'a str> {
        let new = self.after.content_type.as_str();
        (self.before.content_type != new).then_some(new)
    }

    /// The key, if it has changed.
    #[must_use]
    pub fn key(self) -> Option<&'a str> {
        let has_changed = self.before.key_bytes() != self.after.key_bytes();
        has_changed.then_some(self.after.key.as_str())
    }
}

/// The name and text of a header, if the message has it.
fn repeated<'a>(message: &v1::Message, name: &'a str, text: &'a str) -> Option<[&'a str; 2]> {
    let is_there = !text.is_empty() && message.headers.contains(&text_header(name, text));
    is_there.then_some([name, text])
}

/// A field and a header had the same text. If only one of them was edited, the other follows.
fn align([name, old]: [&str; 2], field: &mut String, edits: &mut Vec<HeaderEdit>) {
    match edits.iter().find(|it| it.name == name) {
        Some(edit) if *field == old && !edit.new.contains(field) => {
            *field = edit.new.last().cloned().unwrap_or_default();
        }
        None if *field != old => edits.push(HeaderEdit {
            name: name.to_owned(),
            old: vec![old.to_owned()],
            new: Vec::from_iter((!field.is_empty()).then(|| field.clone())),
        }),
        _ => {}
    }
}

fn name_and_text(header: &Header) -> (&[u8], Option<&[u8]>) {
    match &header.value {
        Some(Value::Text(text)) => (header.name.as_bytes(), Some(text.as_bytes())),
        _ => (header.name.as_bytes(), None),
    }
}

fn text_header(name: &str, text: &str) -> Header {
    Header {
        name: name.to_owned(),
        value: Some(Value::Text(text.to_owned())),
    }
}

/// The editor for Kafka. Its origin has headers only if the message cannot hold them all.
fn edited_record(origin: &v1::Origin, edit: MessageEdit<'_>) -> Option<Bytes> {
    let (mut kept, mut headers) = (Kept::of(origin.clone())?, Vec::new());
    let collect = |name: Bytes, value: Option<Bytes>| headers.push((name, value));
    each_header(kept.headers.take()?, collect).ok()?;
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let write = |name: &str, text: &str| (bytes(name), Some(bytes(text)));
    for one in edit.headers {
        one.apply(&mut headers, |it| (&it.0[..], it.1.as_deref()), write);
    }
    let (mut before, mut after) = (edit.before.clone(), edit.after.clone());
    for field in &FIELDS {
        let (old, new) = ((field.of)(&mut before), (field.of)(&mut after));
        if old != new {
            let stale = write(field.header, old);
            headers.retain(|it| *it != stale);
            if !new.is_empty() && !headers.contains(&write(field.header, new)) {
                headers.push(write(field.header, new));
            }
        }
    }
    let mut out = Vec::new();
    put_length(&mut out, headers.len());
    for (name, value) in &headers {
        put_nullable(&mut out, Some(&name[..]));
        put_nullable(&mut out, value.as_deref());
    }
    kept.headers = Some(out.into());
    Some(kept.into_origin()?.header)
}

#[cfg(test)]
mod tests {
    use millrace_types::Wall;

    use super::*;
    use crate::message::{of_record, to_record};
    use crate::record::Record;

    /// A record without a time, which only `origin` can say.
    fn record(headers: &[(&str, &str)]) -> Record {
        let mut out = Vec::new();
        put_length(&mut out, headers.len());
        for (name, value) in headers {
            put_nullable(&mut out, Some(name.as_bytes()));
            put_nullable(&mut out, Some(value.as_bytes()));
        }
        Record {
            timestamp: -1,
            key: None,
            value: None,
            headers: out.into(),
        }
    }

    fn edit(name: &str, old: &str, new: &str) -> HeaderEdit {
        let texts = |all: &str| all.split_whitespace().map(str::to_owned).collect();
        HeaderEdit {
            name: name.to_owned(),
            old: texts(old),
            new: texts(new),
        }
    }

    #[test]
    fn an_edited_record_differs_only_in_what_was_edited() {
        // A header without a name fits into no message, so the second record has all in `origin`.
        for hidden in [("z", "0"), ("", "0")] {
            let sent = [("a", "1"), ("a", "\n"), ("content-type", "x"), hidden];
            let before = of_record(record(&sent)).unwrap();
            let mut after = before.clone();
            (after.content_type, after.subject) = ("y".to_owned(), "s".to_owned());
            let after = edited(&before, after, vec![edit("a", "1", "2")], &[]);

            let subject = ("millrace-subject", "s");
            let wanted = [("a", "2"), sent[1], ("content-type", "y"), hidden, subject];
            assert_eq!(to_record(after, Wall::from_millis(7)), record(&wanted));
        }
    }

    #[test]
    fn a_field_follows_the_header_that_repeats_it() {
        let before = of_record(record(&[("content-type", "x"), ("traceparent", "t")])).unwrap();
        let edits = vec![edit("content-type", "x", "y"), edit("traceparent", "t", "")];
        let after = edited(&before, before.clone(), edits, &[]);
        let wanted = record(&[("content-type", "y")]);
        assert_eq!(to_record(after, Wall::from_millis(7)), wanted);
    }
}
