//! Encodes a stored message for a consumer.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use millrace_proto::v1::{self, header::Value as Native};
use millrace_types::PROPERTY_BYTES_MAX;

use super::headers::{self, write_id, write_text, write_time, write_value};
use super::{
    ANNOTATIONS, APPLICATION_PROPERTIES, Body, DATA, EXPIRY_FIELD, FOOTER, HEADER, Inbound,
    OWN_ANNOTATIONS, PROPERTIES, PROTOCOL, reply_to,
};
use crate::message::{TRACEPARENT, deaths};
use crate::names;
use crate::v1::encoded::{
    BINARY, BYTE, Encoded, LIST, MAP, STRING, SYMBOL, UBYTE, UINT, ULONG, Writer,
};

/// What the header of a delivery says about earlier ones.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(crate) failures: u32,
    /// True if no consumer has had the message before.
    pub(crate) is_first: bool,
}

/// The encoded message in three parts. The second is the payload, which is not copied.
pub(crate) fn outbound(message: v1::Message, namespace: &str, attempt: Attempt) -> [Bytes; 3] {
    // A client of another protocol can write anything into `origin`.
    let origin = message.origin.as_ref().filter(|it| it.protocol == PROTOCOL);
    let sent = origin.and_then(|it| Inbound::parse(it.header.clone()).ok());
    let sent = sent.filter(|it| {
        let fields = it.properties();
        !reply_to::is_forged(it, fields.reply_to, &message.reply_to, namespace)
            && !has_other_user(fields.user.data, &message)
    });
    let mut out = Writer::with_capacity(origin.map_or(0, |it| it.header.len()) + 128);
    out.section(HEADER).compound(LIST, |out| {
        write_header(out, &message, sent.as_ref());
        out.boolean(attempt.is_first);
        out.fixed(UINT, &attempt.failures.to_be_bytes());
    });
    out.section(ANNOTATIONS).compound(MAP, |out| {
        write_annotations(out, &message, sent.as_ref(), namespace);
    });
    let mut footer = Bytes::new();
    if let Some(sent) = sent {
        write_sent(&mut out, &message, &sent);
        footer = sent.bytes.slice_ref(sent.raw(FOOTER));
    } else {
        write_translated(&mut out, &message, namespace);
    }
    [out.finish(), message.payload, footer]
}

/// The time until the `absolute-expiry-time` of a message. Its sender has set that earlier than the
/// queue has begun to count, and by another clock.
pub(crate) fn time_left_as_sent(message: &v1::Message) -> Option<Duration> {
    let origin = message
        .origin
        .as_ref()
        .filter(|it| it.protocol == PROTOCOL)?;
    let sent = Inbound::parse(origin.header.clone()).ok()?;
    let end = sent.properties().expires_at.integer::<i64>();
    let end = end.filter(|it| *it > 0 && !has_died(message))?;
    let left = end.saturating_sub(headers::millis(SystemTime::now().into()));
    Some(Duration::from_millis(left.try_into().unwrap_or(0)))
}

/// True if `origin` names a user other than the one that selectors and other protocols see.
fn has_other_user(user: &[u8], message: &v1::Message) -> bool {
    // The name of a login can be too long for the native field.
    let is_left_out = user.len() > PROPERTY_BYTES_MAX && message.user_id.is_empty();
    !(user.is_empty() || is_left_out || user == message.user_id.as_bytes())
}

/// The fields `durable`, `priority` and `ttl`.
fn write_header(out: &mut Writer, message: &v1::Message, sent: Option<&Inbound>) {
    let (is_durable, priority, ttl): (bool, Option<u8>, Option<u32>) = match sent {
        Some(sent) => {
            let [durable, priority, ttl] = sent.section(HEADER).fields();
            (
                durable.boolean() == Some(true),
                priority.integer(),
                ttl.integer(),
            )
        }
        None => {
            let ttl = message.ttl.and_then(|it| Duration::try_from(it).ok());
            let ttl = ttl.and_then(|it| it.as_millis().try_into().ok());
            (
                true,
                message.priority.and_then(|it| it.try_into().ok()),
                ttl,
            )
        }
    };
    out.boolean(is_durable);
    out.optional(UBYTE, priority.map(u8::to_be_bytes));
    let ttl = ttl.filter(|_| !has_died(message));
    out.optional(UINT, ttl.map(u32::to_be_bytes));
}

fn write_annotations(
    out: &mut Writer,
    message: &v1::Message,
    sent: Option<&Inbound>,
    namespace: &str,
) {
    if let Some(sent) = sent {
        for (name, value) in sent.section(ANNOTATIONS).entries() {
            if !OWN_ANNOTATIONS
                .iter()
                .any(|it| name.bytes() == Some(it.as_bytes()))
            {
                out.copy(name);
                out.copy(value);
            }
        }
        if !message.reply_to.is_empty()
            && let Some(kind) = reply_to::missing_jms_kind(sent)
        {
            out.symbol(reply_to::JMS_KIND).fixed(BYTE, &[kind]);
        }
    } else {
        for header in headers::distinct(&message.headers) {
            if is_annotation(header) && !OWN_ANNOTATIONS.contains(&header.name.as_str()) {
                write_value(out.symbol(&header.name), header);
            }
        }
        let name = reply_to::JMS_KIND;
        if let Some(kind) = reply_to::jms_kind(&message.reply_to, namespace)
            && message.headers.iter().all(|it| it.name != name)
        {
            out.symbol(name).fixed(BYTE, &[kind]);
        }
    }
    let [exchange, routing_key, all_deaths] = OWN_ANNOTATIONS;
    if !message.published_to.is_empty() || !message.subject.is_empty() {
        out.symbol(exchange)
            .string(&names::of_text(&message.published_to));
        out.symbol(routing_key).string(&message.subject);
    }
    if has_died(message) {
        out.symbol(all_deaths).array(MAP, |out| {
            for death in deaths::counts(message) {
                out.compound(MAP, |out| write_death(out, &death));
            }
        });
    }
}

/// An entry of RabbitMQ's `x-opt-deaths`.
fn write_death(out: &mut Writer, death: &v1::DeathCount) {
    out.symbol("queue").string(&names::of_text(&death.queue));
    out.symbol("reason").symbol(deaths::reason(death));
    out.symbol("count").fixed(ULONG, &death.count.to_be_bytes());
    write_time(out.symbol("first-time"), death.died_at);
    out.symbol("exchange")
        .string(&names::of_text(&death.published_to));
    out.symbol("routing-keys").array(STRING, |out| {
        out.string(&death.subject);
    });
}

/// The bare message as it was sent, up to its payload.
fn write_sent(out: &mut Writer, message: &v1::Message, sent: &Inbound) {
    if has_died(message) && sent.properties().expires_at.integer::<i64>() > Some(0) {
        // Qpid JMS discards what has expired, so it could not read such a dead letter.
        out.section(PROPERTIES).compound(LIST, |out| {
            for (index, field) in sent.section(PROPERTIES).items().enumerate() {
                let is_kept = index != EXPIRY_FIELD;
                out.copy(if is_kept { field } else { Encoded::NULL });
            }
        });
    } else {
        out.raw(sent.raw(PROPERTIES));
    }
    out.raw(sent.raw(APPLICATION_PROPERTIES));
    // The payload may have been replaced, for example on the web page.
    let payload = &message.payload;
    let is_text = || std::str::from_utf8(payload).is_ok();
    let is_body = |parsed: Inbound| parsed.raw_body().len() == payload.len();
    match sent.body() {
        Body::Plain { descriptor, value } if value.kind() == BINARY || is_text() => {
            out.raw(descriptor);
            out.prefix(value.code, payload.len());
        }
        Body::Null(section) if payload.is_empty() => out.raw(section),
        Body::Sections(_) if Inbound::parse(payload.clone()).is_ok_and(is_body) => {}
        _ => out.section(DATA).prefix(BINARY, payload.len()),
    }
}

/// The bare message for one from another protocol, up to its payload.
fn write_translated(out: &mut Writer, message: &v1::Message, namespace: &str) {
    out.section(PROPERTIES).compound(LIST, |out| {
        write_id(out, &message.id);
        write_text(out, BINARY, &message.user_id);
        out.null(); // to
        write_text(out, STRING, &message.r#type);
        write_text(
            out,
            STRING,
            &reply_to::address(&message.reply_to, namespace),
        );
        write_id(out, &message.correlation_id);
        write_text(out, SYMBOL, &message.content_type);
        write_text(out, SYMBOL, &message.content_encoding);
        out.null(); // absolute-expiry-time
        write_time(out, message.produced_at);
        let key = message
            .key_bytes()
            .and_then(|it| std::str::from_utf8(it).ok());
        write_text(out, STRING, key.unwrap_or_default());
    });
    out.section(APPLICATION_PROPERTIES).compound(MAP, |out| {
        let is_traced = !message.traceparent.is_empty();
        if is_traced {
            out.string(TRACEPARENT).string(&message.traceparent);
        }
        for header in headers::distinct(&message.headers) {
            // AMQP allows no lists and maps here.
            let is_nested = matches!(header.value, Some(Native::List(_) | Native::Table(_)));
            let is_written = is_annotation(header) || (is_traced && header.name == TRACEPARENT);
            if !is_nested && !is_written {
                write_value(out.string(&header.name), header);
            }
        }
    });
    out.section(DATA).prefix(BINARY, message.payload.len());
}

fn is_annotation(header: &v1::Header) -> bool {
    header.name.starts_with("x-") && header.name.is_ascii()
}

fn has_died(message: &v1::Message) -> bool {
    message.death.is_some()
        || !message.earlier_deaths.is_empty()
        || !message.death_counts.is_empty()
}
