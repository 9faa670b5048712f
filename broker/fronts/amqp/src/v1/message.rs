//! Converts messages between AMQP 1.0 and the broker's own form.
//!
//! `origin` holds the message without its payload, so consumers of AMQP 1.0 get the bare message
//! back byte for byte. For other consumers, the native fields are filled as far as their limits
//! allow.

mod edit;
pub(super) mod headers;
mod outbound;
mod reply_to;
mod stored;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use serde_amqp::serde::de::DeserializeOwned;

use super::encoded::{BINARY, Encoded, LIST, MAP, NULL, STRING, malformed};
use crate::fault::Fault;

pub(crate) use edit::edited_origin;
pub(super) use outbound::{Attempt, outbound, time_left_as_sent};
pub(super) use stored::{Route, marked_copy};

/// The header by which a subscription with `noLocal` knows the messages of its own client.
pub(super) const SENDER_HEADER: &str = "x-jms-sender";
/// Marks the copy of a message at `amq.topic` that a Topic resource has got, too.
pub(super) const COPY_HEADER: &str = "x-jms-copy";
/// The priority that clients leave out.
pub(super) const DEFAULT_PRIORITY: u8 = 4;
/// The protocol's name in `origin`.
const PROTOCOL: &str = "amqp-1.0";
/// The annotations that the broker writes for each delivery.
const OWN_ANNOTATIONS: [&str; 3] = ["x-exchange", "x-routing-key", "x-opt-deaths"];
/// Values in a section other than the body. An array can announce any number in a few bytes.
const SECTION_VALUES_MAX: usize = 32_768;

// Positions in the section `properties`.
const CONTENT_TYPE_FIELD: usize = 6;
const EXPIRY_FIELD: usize = 8;
const GROUP_FIELD: usize = 10;

// The descriptors of the sections, in the order that a message has them.
const HEADER: u8 = 0x70;
const ANNOTATIONS: u8 = 0x72;
pub(super) const PROPERTIES: u8 = 0x73;
pub(super) const APPLICATION_PROPERTIES: u8 = 0x74;
const DATA: u8 = 0x75;
const SEQUENCE: u8 = 0x76;
pub(super) const VALUE: u8 = 0x77;
pub(super) const FOOTER: u8 = 0x78;
/// The symbolic descriptor and the type of each section, from `HEADER` on.
const SECTIONS: [(&str, Option<u8>); 9] = [
    ("amqp:header:list", Some(LIST)),
    ("amqp:delivery-annotations:map", Some(MAP)),
    ("amqp:message-annotations:map", Some(MAP)),
    ("amqp:properties:list", Some(LIST)),
    ("amqp:application-properties:map", Some(MAP)),
    ("amqp:data:binary", Some(BINARY)),
    ("amqp:amqp-sequence:list", Some(LIST)),
    ("amqp:amqp-value:*", None),
    ("amqp:footer:map", Some(MAP)),
];

/// An encoded message whose sections are checked. The values inside its body are not.
#[derive(Clone, Debug)]
pub(super) struct Inbound {
    bytes: Bytes,
    sections: [SectionPlace; SECTIONS.len()],
}

/// Where the sections of one kind are in a message.
#[derive(Clone, Debug)]
struct SectionPlace {
    /// Empty if there is none.
    all: Range<usize>,
    /// The format code and the data of the first one's value.
    code: u8,
    data: Range<usize>,
}

const NO_SECTION: SectionPlace = SectionPlace {
    all: 0..0,
    code: NULL,
    data: 0..0,
};

/// The fields of the section `properties`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PropertyList<'a> {
    pub(super) id: Encoded<'a>,
    user: Encoded<'a>,
    to: Encoded<'a>,
    pub(super) subject: Encoded<'a>,
    reply_to: Encoded<'a>,
    correlation_id: Encoded<'a>,
    content_type: Encoded<'a>,
    content_encoding: Encoded<'a>,
    expires_at: Encoded<'a>,
    created_at: Encoded<'a>,
    group: Encoded<'a>,
    group_sequence: Encoded<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Body<'a> {
    /// One section with a binary or a string, whose content is the payload.
    Plain {
        descriptor: &'a [u8],
        value: Encoded<'a>,
    },
    /// One section with null. The payload is empty.
    Null(&'a [u8]),
    /// Any other sections, or none. They are the payload.
    Sections(&'a [u8]),
}

impl Inbound {
    pub(super) fn parse(mut bytes: Bytes) -> Result<Self, Fault> {
        // RabbitMQ's client for Python puts a null body before the properties.
        if bytes.starts_with(&[0, 0x53, VALUE, NULL, 0, 0x53, PROPERTIES]) {
            bytes = bytes.slice(4..);
        }
        let mut sections = [NO_SECTION; SECTIONS.len()];
        let (mut rest, mut last) = (&bytes[..], 0);
        while !rest.is_empty() {
            let start = bytes.len() - rest.len();
            let (code, value) = check_section(Encoded::split(&mut rest)?)?;
            let (index, end) = (usize::from(code - HEADER), bytes.len() - rest.len());
            if code != last || !matches!(code, DATA | SEQUENCE) {
                if code <= last || (last >= DATA && code != FOOTER) {
                    let (name, _) = SECTIONS[index];
                    return Err(malformed(format!("the section {name} is out of order")));
                }
                sections[index] = SectionPlace {
                    all: start..end,
                    code: value.code,
                    data: end - value.data.len()..end,
                };
            }
            sections[index].all.end = end;
            last = code;
        }
        Ok(Self { bytes, sections })
    }

    pub(super) fn to(&self) -> Option<&str> {
        self.properties().to.text()
    }

    /// True if a JMS client says that `to` is a topic.
    pub(super) fn is_for_topic(&self) -> bool {
        self.names_topic("x-opt-jms-dest")
    }

    /// True if a JMS client says that `to` is a queue, and not a temporary one.
    pub(super) fn is_for_queue(&self) -> bool {
        self.section(ANNOTATIONS).get("x-opt-jms-dest").integer() == Some(0_u8)
    }

    /// True if a JMS client says that `to` is a temporary queue.
    pub(super) fn is_for_temporary_queue(&self) -> bool {
        self.section(ANNOTATIONS).get("x-opt-jms-dest").integer() == Some(2_u8)
    }

    /// Decodes a body that is an `amqp-value`.
    pub(super) fn value<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        self.section(VALUE).decode()
    }

    /// The value of a section; null if the message has none.
    pub(super) fn section(&self, code: u8) -> Encoded<'_> {
        let place = &self.sections[usize::from(code - HEADER)];
        Encoded {
            code: place.code,
            data: &self.bytes[place.data.clone()],
        }
    }

    pub(super) fn properties(&self) -> PropertyList<'_> {
        let mut fields = self.section(PROPERTIES).items();
        let mut next = || fields.next().unwrap_or(Encoded::NULL);
        PropertyList {
            id: next(),
            user: next(),
            to: next(),
            subject: next(),
            reply_to: next(),
            correlation_id: next(),
            content_type: next(),
            content_encoding: next(),
            expires_at: next(),
            created_at: next(),
            group: next(),
            group_sequence: next(),
        }
    }

    /// JMS numbers its destinations: queue, topic, temporary queue, temporary topic.
    fn names_topic(&self, annotation: &str) -> bool {
        let kind = self.section(ANNOTATIONS).get(annotation);
        matches!(kind.integer::<u8>(), Some(1 | 3))
    }

    pub(super) fn raw(&self, code: u8) -> &[u8] {
        &self.bytes[self.sections[usize::from(code - HEADER)].all.clone()]
    }

    /// The sections of the body, encoded.
    fn raw_body(&self) -> &[u8] {
        self.body_code().map(|it| self.raw(it)).unwrap_or_default()
    }

    fn body_code(&self) -> Option<u8> {
        (DATA..=VALUE).find(|code| !self.raw(*code).is_empty())
    }

    fn body(&self) -> Body<'_> {
        let Some(code) = self.body_code() else {
            return Body::Sections(&[]);
        };
        let (sections, value) = (self.raw(code), self.section(code));
        let place = &self.sections[usize::from(code - HEADER)];
        let is_alone = place.data.end == place.all.end;
        match value.kind() {
            BINARY | STRING if is_alone => {
                let length = sections.len() - value.data.len() - value.prefix_length();
                let descriptor = &sections[..length];
                Body::Plain { descriptor, value }
            }
            NULL if is_alone => Body::Null(sections),
            _ => Body::Sections(sections),
        }
    }
}

/// Returns the numeric descriptor of the section, and its value.
fn check_section(section: Encoded<'_>) -> Result<(u8, Encoded<'_>), Fault> {
    let unknown = || malformed("a part of the message is not a known section");
    let [descriptor, value] = section.described().ok_or_else(unknown)?;
    let (number, symbol) = (descriptor.integer::<u8>(), descriptor.text());
    let mut known = (HEADER..).zip(SECTIONS);
    let found = known.find(|(code, (name, _))| number == Some(*code) || symbol == Some(*name));
    let (code, (name, kind)) = found.ok_or_else(unknown)?;
    if value.code != NULL && kind.is_some_and(|kind| kind != value.kind()) {
        return Err(malformed(format!("the section {name} has another type")));
    }
    if !(DATA..=VALUE).contains(&code) || value.kind() == STRING {
        value.check(SECTION_VALUES_MAX)?;
    }
    Ok((code, value))
}
