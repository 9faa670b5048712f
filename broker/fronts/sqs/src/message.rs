//! Converts between messages of SQS and of Millrace. Properties that headers cannot express are
//! stored in `Message.origin`, so that clients of SQS get back exactly what was sent.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use millrace_cluster::MessageEdit;
use millrace_proto::v1;
use serde::{Deserialize, Serialize};

use crate::attribute::{Attribute, Attributes, Content, WireAttribute};
use crate::fault::{Fault, Shape};
use crate::text::is_allowed;

/// Name of this protocol in `Message.origin`.
const PROTOCOL: &str = "sqs";
/// Message attribute for SQS clients: the body is in Base64, because its bytes are no text.
const ENCODING: &str = "MillraceEncoding";
const BASE64: &str = "base64";
/// Message attribute with the id of a message whose `MessageId` is another one.
const ID: &str = "MillraceId";

/// Properties of an SQS message that headers cannot express, stored in `Message.origin`.
#[derive(Debug, Default, Deserialize, Serialize)]
struct Kept {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<String, WireAttribute>,
    /// The system attribute `AWSTraceHeader`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trace: Option<String>,
    /// The deduplication id that the client has chosen, if the message's own one also covers its
    /// group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dedup_id: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    sns: bool,
}

/// Text and attributes of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Letter {
    pub(crate) body: String,
    pub(crate) attributes: Attributes,
    pub(crate) trace: Option<String>,
    /// The deduplication id that the client has chosen; `None` if the message has the same one.
    pub(crate) dedup_id: Option<String>,
    /// True if it was published with SNS, so that each of its copies needs an id of its own.
    pub(crate) is_notification: bool,
}

impl Letter {
    /// Encodes the message for the cluster.
    ///
    /// # Errors
    /// `InvalidMessageContents` if the body has characters that SQS does not allow.
    pub(crate) fn into_message(mut self) -> Result<v1::Message, Fault> {
        if !is_allowed(&self.body) {
            let text = "Invalid characters found. Valid unicode characters are #x9 | #xA | #xD | \
                        #x20 to #xD7FF | #xE000 to #xFFFD | #x10000 to #x10FFFF";
            return Err(Fault::new(Shape::InvalidMessageContents, text));
        }
        let payload = match self.attributes.get(ENCODING).map(|it| &it.content) {
            Some(Content::Text(encoding)) if encoding == BASE64 => {
                let decoded = STANDARD.decode(&self.body).map_err(|error| {
                    Fault::value("MessageBody", "", &format!("it is no Base64: {error}"))
                })?;
                self.attributes.remove(ENCODING);
                Bytes::from(decoded)
            }
            _ => Bytes::from(self.body),
        };
        let mut kept = Kept {
            trace: self.trace,
            dedup_id: self.dedup_id,
            sns: self.is_notification,
            ..Kept::default()
        };
        let mut headers = Vec::with_capacity(self.attributes.len());
        for (name, attribute) in self.attributes {
            let header = attribute.header(&name);
            if Attribute::of(&header) != attribute {
                kept.attributes.insert(name, attribute.wire());
            }
            headers.push(header);
        }
        let is_plain =
            kept.attributes.is_empty() && kept.trace.is_none() && kept.dedup_id.is_none();
        let origin = (!is_plain || kept.sns).then(|| v1::Origin {
            protocol: PROTOCOL.into(),
            header: serde_json::to_vec(&kept).unwrap_or_default().into(),
        });
        Ok(v1::Message {
            payload,
            headers,
            origin,
            ..v1::Message::default()
        })
    }

    /// Reads a message that any client has sent.
    pub(crate) fn of(message: &v1::Message) -> Self {
        let mut attributes = Attributes::new();
        for header in &message.headers {
            let name = header.name.clone();
            attributes
                .entry(name)
                .or_insert_with(|| Attribute::of(header));
        }
        let origin = message.origin.as_ref().filter(|it| it.protocol == PROTOCOL);
        let kept = origin.and_then(|it| serde_json::from_slice::<Kept>(&it.header).ok());
        let kept = kept.unwrap_or_default();
        for (name, wire) in kept.attributes {
            if let Some(place) = attributes.get_mut(&name)
                && let Ok(attribute) = Attribute::read(&name, wire)
            {
                *place = attribute;
            }
        }
        let text = std::str::from_utf8(&message.payload).ok();
        let body = match text.filter(|text| is_allowed(text)) {
            Some(text) => text.to_owned(),
            None => {
                attributes.insert(ENCODING.into(), string(BASE64));
                STANDARD.encode(&message.payload)
            }
        };
        Self {
            body,
            attributes,
            trace: kept.trace,
            dedup_id: kept.dedup_id,
            is_notification: kept.sns,
        }
    }

    /// Adds the message's own id as an attribute.
    pub(crate) fn add_id(&mut self, id: &str) {
        self.attributes.insert(ID.into(), string(id));
    }

    /// Removes the attributes that a client has not asked for. How the body is encoded is never
    /// left out.
    pub(crate) fn retain(&mut self, wanted: &[String]) {
        self.attributes.retain(|name, _| {
            name == ENCODING || wanted.iter().any(|pattern| is_match(pattern, name))
        });
    }
}

fn string(text: &str) -> Attribute {
    Attribute {
        data_type: "String".into(),
        content: Content::Text(text.into()),
    }
}

/// Makes a message show that it is from SQS, so that its due time replaces its queue's delay.
pub(crate) fn add_origin(message: &mut v1::Message) {
    message.origin.get_or_insert_with(|| v1::Origin {
        protocol: PROTOCOL.into(),
        header: Bytes::from_static(b"{}"),
    });
}

/// The [`millrace_cluster::OriginEditor`] of SQS. An edited text keeps the label of its type.
#[must_use]
pub fn edited_origin(origin: &v1::Origin, edit: MessageEdit<'_>) -> Option<Bytes> {
    let header = (origin.protocol == PROTOCOL).then_some(&origin.header)?;
    let mut kept = serde_json::from_slice::<Kept>(header).ok()?;
    for header in edit.headers {
        if let Some(wire) = kept.attributes.remove(&header.name)
            && let Ok(mut attribute) = Attribute::read(&header.name, wire)
            && let Some(text) = header.new.first()
            && attribute.data_type.starts_with("String")
        {
            attribute.content = Content::Text(text.clone());
            (kept.attributes).insert(header.name.clone(), attribute.wire());
        }
    }
    serde_json::to_vec(&kept).ok().map(Bytes::from)
}

/// Whether a name stands for all attributes. Celery spells it in capitals.
pub(crate) fn is_all(name: &str) -> bool {
    matches!(name, "All" | "ALL")
}

/// Whether a pattern of `MessageAttributeNames` matches the name of an attribute.
fn is_match(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix(".*") {
        _ if is_all(pattern) || pattern == "*" => true,
        Some(prefix) => name.starts_with(prefix),
        None => pattern == name,
    }
}

#[cfg(test)]
mod tests {
    use millrace_cluster::{HeaderEdit, edited};

    use super::*;

    fn text(data_type: &str, text: &str) -> Attribute {
        Attribute {
            data_type: data_type.into(),
            content: Content::Text(text.into()),
        }
    }

    #[test]
    fn a_message_comes_back_as_it_was_sent() {
        let attributes = [
            ("plain", text("String", "a")),
            ("count", text("Number", "42")),
            ("price", text("Number", "1.50")),
            (
                "huge",
                text("Number", "12345678901234567890123456789012345678"),
            ),
            ("label", text("Number.int", "7")),
            (
                "bytes",
                Attribute {
                    data_type: "Binary.png".into(),
                    content: Content::Binary(vec![0, 255].into()),
                },
            ),
        ];
        let letter = Letter {
            body: "héllo".into(),
            attributes: attributes.map(|(name, it)| (name.to_owned(), it)).into(),
            trace: Some("Root=1-2-3".into()),
            dedup_id: Some("7".into()),
            is_notification: true,
        };
        let message = letter.clone().into_message().unwrap();
        assert_eq!(message.headers.len(), 6);
        assert_eq!(Letter::of(&message), letter);
    }

    #[test]
    fn an_edited_message_keeps_its_types_and_its_trace() {
        let letter = |region: &str| Letter {
            body: "a".into(),
            attributes: [
                ("region".to_owned(), text("String.code", region)),
                ("price".to_owned(), text("Number", "1.50")),
            ]
            .into(),
            trace: Some("Root=1-2-3".into()),
            ..Letter::default()
        };
        let before = letter("ue").into_message().unwrap();
        let edit = HeaderEdit {
            name: "region".to_owned(),
            old: vec!["ue".to_owned()],
            new: vec!["eu".to_owned()],
        };
        let after = edited(&before, before.clone(), vec![edit], &[edited_origin]);
        assert_eq!(Letter::of(&after), letter("eu"));
    }

    #[test]
    fn a_plain_message_needs_nothing_beside_it() {
        let letter = Letter {
            body: "a".into(),
            attributes: [("n".to_owned(), text("Number", "1.5"))].into(),
            ..Letter::default()
        };
        assert_eq!(letter.into_message().unwrap().origin, None);
    }

    #[test]
    fn bytes_that_are_no_text_travel_in_base64_both_ways() {
        for payload in [&b"\xff\x00"[..], b"a\x00b"] {
            let message = v1::Message {
                payload: Bytes::from_static(payload),
                ..v1::Message::default()
            };
            let letter = Letter::of(&message);
            assert_eq!(letter.attributes[ENCODING], text("String", "base64"));
            assert_eq!(letter.into_message().unwrap(), message);
        }
    }

    #[test]
    fn characters_that_xml_cannot_have_are_refused() {
        let letter = Letter {
            body: "a\u{1}".into(),
            ..Letter::default()
        };
        let fault = letter.into_message().unwrap_err();
        assert_eq!(fault.shape, Shape::InvalidMessageContents);
    }

    #[test]
    fn clients_get_the_attributes_that_they_name() {
        let all = ["a", "bar.x", "bar.y", "c"].map(|name| (name.to_owned(), text("String", "1")));
        let letter = Letter {
            body: String::new(),
            attributes: all.into(),
            ..Letter::default()
        };
        let table: [(&[&str], usize); 5] = [
            (&["All"], 4),
            (&[".*"], 4),
            (&["bar.*"], 2),
            (&["a", "c", "d"], 2),
            (&[], 0),
        ];
        for (wanted, left) in table {
            let mut letter = letter.clone();
            letter.retain(&wanted.iter().map(ToString::to_string).collect::<Vec<_>>());
            assert_eq!(letter.attributes.len(), left, "{wanted:?}");
        }
    }
}
