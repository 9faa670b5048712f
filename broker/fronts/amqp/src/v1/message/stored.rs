//! Makes the native message of one that a client has sent.

use std::time::SystemTime;

use bytes::Bytes;
use millrace_cluster::{ReplySubject, fitted_dedup_id};
use millrace_proto::v1::{self, header::Value as Native};
use millrace_types::{HEADERS_MAX, NON_DURABLE_HEADER, PROPERTY_BYTES_MAX, TEXT_BYTES_MAX};

use super::{
    ANNOTATIONS, APPLICATION_PROPERTIES, Body, COPY_HEADER, DEFAULT_PRIORITY, FOOTER, HEADER,
    Inbound, OWN_ANNOTATIONS, PROPERTIES, PROTOCOL, PropertyList, SENDER_HEADER, headers, reply_to,
};
use crate::fault::Fault;
use crate::message::{DEDUP_ID, KEY, TRACEPARENT, TTL_MS_MAX, duration, limit_headers};
use crate::v1::encoded::{Encoded, NULL, STRING, Writer};

/// The dedup id of ActiveMQ Artemis. Unlike `x-dedup-id`, it is a valid name of a JMS property.
const JMS_DEDUP_ID: &str = "_AMQ_DUPL_ID";

/// Where a message comes from, and how it is addressed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route<'a> {
    pub(crate) namespace: &'a str,
    /// The only `user-id` that the message may have.
    pub(crate) user: &'a str,
    /// The routing key, if the address has one.
    pub(crate) key: Option<&'a str>,
    /// The value of [`SENDER_HEADER`].
    pub(crate) sender: Option<&'a str>,
}

impl Inbound {
    pub(crate) fn stored(&self, route: &Route<'_>) -> Result<v1::Message, Fault> {
        let properties = self.properties();
        check_user(properties.user, route.user)?;
        let short = |field: Encoded<'_>| {
            let text = headers::id_text(field).filter(|it| it.len() <= PROPERTY_BYTES_MAX);
            text.unwrap_or_default()
        };
        let maps = [APPLICATION_PROPERTIES, ANNOTATIONS].map(|code| self.section(code));
        let named = |name: &str| maps.iter().find_map(|map| map.get(name).bytes());
        let traceparent = named(TRACEPARENT).filter(|it| it.len() <= TEXT_BYTES_MAX);
        let traceparent = traceparent.and_then(|it| std::str::from_utf8(it).ok());
        let dedup_id = named(DEDUP_ID).or_else(|| named(JMS_DEDUP_ID));
        let mut message = v1::Message {
            subject: route
                .key
                .map_or_else(|| short(properties.subject), str::to_owned),
            headers: self.native_headers(&properties, route),
            id: short(properties.id),
            content_type: short(properties.content_type),
            content_encoding: short(properties.content_encoding),
            correlation_id: short(properties.correlation_id),
            reply_to: self.native_reply_to(properties.reply_to, route.namespace)?,
            traceparent: traceparent.unwrap_or_default().to_owned(),
            dedup_id: dedup_id.map(fitted_dedup_id).unwrap_or_default(),
            priority: self.priority().map(u32::from),
            produced_at: positive(properties.created_at).and_then(headers::time),
            r#type: short(properties.subject),
            user_id: short(properties.user),
            ..v1::Message::default()
        };
        limit_headers(&mut message);
        keep_long_texts(&mut message, &properties);
        let group = properties.group.bytes().filter(|it| !it.is_empty());
        if let Some(key) = group.or_else(|| named(KEY)) {
            message.set_key(Bytes::copy_from_slice(key));
        }
        let now_ms = headers::millis(SystemTime::now().into());
        self.set_times(&mut message, properties.expires_at, now_ms)?;
        self.set_content(&mut message);
        Ok(message)
    }

    /// Divides the message into payload and `origin`.
    fn set_content(&self, message: &mut v1::Message) {
        let mut origin = Writer::with_capacity(self.bytes.len() - self.raw_body().len() + 8);
        for code in [HEADER, ANNOTATIONS, PROPERTIES, APPLICATION_PROPERTIES] {
            origin.raw(self.raw(code));
        }
        match self.body() {
            Body::Plain { descriptor, value } => {
                origin.raw(descriptor);
                origin.prefix(value.code, 0);
                message.payload = self.bytes.slice_ref(value.data);
                if value.kind() == STRING && message.content_type.is_empty() {
                    message.content_type = "text/plain".to_owned();
                }
            }
            Body::Null(section) => origin.raw(section),
            Body::Sections(sections) => message.payload = self.bytes.slice_ref(sections),
        }
        origin.raw(self.raw(FOOTER));
        message.origin = Some(v1::Origin {
            protocol: PROTOCOL.to_owned(),
            header: origin.finish(),
        });
    }

    /// The time to live of AMQP begins at the send, the native one at the end of a delay.
    pub(super) fn set_times(
        &self,
        message: &mut v1::Message,
        expires_at: Encoded<'_>,
        now_ms: i64,
    ) -> Result<(), Fault> {
        let annotations = self.section(ANNOTATIONS);
        let delay = || positive(annotations.get("x-opt-delivery-delay"));
        let due = positive(annotations.get("x-opt-delivery-time"));
        let due = due.or_else(|| Some(now_ms.saturating_add(delay()?)));
        let late = || Fault::precondition("the delivery time is after the year 9999");
        let deliver_at = due.map(|it| headers::time(it).ok_or_else(late));
        message.deliver_at = deliver_at.transpose()?;

        let [_, _, ttl] = self.section(HEADER).fields();
        let end = positive(ttl).map(|ttl| now_ms.saturating_add(ttl));
        let end = end.or_else(|| positive(expires_at));
        let start = due.unwrap_or(now_ms).max(now_ms);
        let left = end.map(|end| u64::try_from(end.saturating_sub(start)).unwrap_or(0));
        message.ttl = left.map(|left| duration(left.min(TTL_MS_MAX)));
        Ok(())
    }

    fn priority(&self) -> Option<u8> {
        let [_, priority] = self.section(HEADER).fields();
        let priority = priority.integer::<u8>();
        match self.section(ANNOTATIONS).get("x-opt-jms-msg-type").code {
            NULL => priority,
            _ => priority.or(Some(DEFAULT_PRIORITY)),
        }
    }

    fn native_reply_to(&self, field: Encoded<'_>, namespace: &str) -> Result<String, Fault> {
        match reply_to::native(self, field, namespace) {
            Some(address) if address.len() <= PROPERTY_BYTES_MAX => Ok(address),
            // Left in `origin` alone, it would escape the check of rights by subject.
            Some(address) if ReplySubject::parse(&address).is_some() => {
                let length = address.len();
                let text =
                    format!("reply-to takes {length} bytes; the limit is {PROPERTY_BYTES_MAX}");
                Err(Fault::precondition(text))
            }
            _ => Ok(String::new()),
        }
    }

    fn native_headers(&self, properties: &PropertyList<'_>, route: &Route<'_>) -> Vec<v1::Header> {
        let [durable] = self.section(HEADER).fields();
        let transient = (durable.boolean() != Some(true)).then_some(Native::Boolean(true));
        let sender = route.sender.map(|it| Native::Text(it.to_owned()));
        let sequence = positive(properties.group_sequence).map(Native::Integer);
        let own = [
            (NON_DURABLE_HEADER, transient),
            (SENDER_HEADER, sender),
            ("JMSXGroupSeq", sequence),
        ];
        let own = own.into_iter().filter(|(_, value)| value.is_some());
        let own = own.map(|(name, value)| v1::Header {
            name: name.to_owned(),
            value,
        });
        let annotations = self.section(ANNOTATIONS).entries();
        let annotations = annotations.filter(|(name, _)| name.text().is_some_and(is_header));
        let sent = self.section(APPLICATION_PROPERTIES).entries();
        let sent = headers::native(sent.chain(annotations));
        let sent = sent
            .filter(|it| ![NON_DURABLE_HEADER, SENDER_HEADER, COPY_HEADER].contains(&&*it.name));
        own.chain(sent).collect()
    }
}

/// Lets selectors see the texts that are too long for their native fields.
fn keep_long_texts(message: &mut v1::Message, properties: &PropertyList<'_>) {
    for (name, field) in [
        ("JMSMessageID", properties.id),
        ("JMSCorrelationID", properties.correlation_id),
        ("JMSType", properties.subject),
    ] {
        if field.data.len() > PROPERTY_BYTES_MAX
            && let Some(text) = field.text()
        {
            message.routing_headers.push(v1::Header {
                name: name.to_owned(),
                value: Some(Native::Text(text.to_owned())),
            });
        }
    }
}

/// The copy of a message for `amq.topic`, beside the one for a Topic resource.
pub(crate) fn marked_copy(message: &v1::Message) -> v1::Message {
    let mut copy = message.clone();
    // Without routing headers, the cluster may be below their feature level.
    let last = copy
        .headers
        .split_off(copy.headers.len().min(HEADERS_MAX - 1));
    if !copy.routing_headers.is_empty() {
        copy.routing_headers.extend(last);
    }
    copy.headers.push(v1::Header {
        name: COPY_HEADER.to_owned(),
        value: Some(Native::Boolean(true)),
    });
    copy
}

/// True for an annotation that means something to other protocols, and has no native field.
fn is_header(annotation: &str) -> bool {
    annotation.starts_with("x-")
        && !annotation.starts_with("x-opt-jms-")
        && !annotation.starts_with("x-opt-delivery-")
        && !OWN_ANNOTATIONS.contains(&annotation)
}

/// Some clients send 0 for a number or time that is not set.
fn positive(field: Encoded<'_>) -> Option<i64> {
    field.integer::<i64>().filter(|it| *it > 0)
}

fn check_user(claimed: Encoded<'_>, user: &str) -> Result<(), Fault> {
    if claimed.data.is_empty() || claimed.bytes() == Some(user.as_bytes()) {
        return Ok(());
    }
    let text = format!("the message's user-id is not that of the authenticated user '{user}'");
    Err(Fault::precondition(text))
}
