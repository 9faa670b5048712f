//! Decodes and encodes CONNECT and CONNACK.

use bytes::{BufMut as _, BytesMut};
use millrace_types::Qos;

use super::properties::{self as list, Allowed, Properties};
use super::reader::Reader;
use super::{Kind, Malformed, is_topic_name, reasons, writer};
use crate::packet::{ConnAck, Connect, ReasonCode, Version, Will};

const RESERVED: u8 = 0x01;
const CLEAN_START: u8 = 0x02;
const WILL: u8 = 0x04;
const WILL_QOS: u8 = 0x18;
const WILL_RETAIN: u8 = 0x20;
const PASSWORD: u8 = 0x40;
const USER: u8 = 0x80;
/// A flag in the protocol level.
const BRIDGE: u8 = 0x80;

/// The protocol name with its length, and the protocol level.
const fn signature(version: Version) -> &'static [u8] {
    match version {
        Version::V31 => b"\0\x06MQIsdp\x03",
        Version::V311 => b"\0\x04MQTT\x04",
        Version::V5 => b"\0\x04MQTT\x05",
    }
}

/// The version in which to read or refuse a CONNECT whose body begins with these bytes; `None` if
/// they do not name MQTT.
pub(super) fn peek_version(body: &[u8]) -> Option<Version> {
    match body {
        [0, 4, b'M', b'Q', b'T', b'T', 5, ..] => Some(Version::V5),
        [0, 4, b'M', b'Q', b'T', b'T', _, ..] => Some(Version::V311),
        [0, 6, b'M', b'Q', b'I', b's', b'd', b'p', 3 | 0x83, ..] => Some(Version::V31),
        [0, 6, b'M', b'Q', b'I', b's', b'd', b'p', _, ..] => Some(Version::V311),
        _ => None,
    }
}

/// `version` is the result of [`peek_version`], if that has one.
pub(super) fn decode(version: Version, body: &mut Reader) -> Result<Connect, Malformed> {
    let name = body.binary()?;
    if !matches!(&name[..], b"MQTT" | b"MQIsdp") {
        return Err(Malformed::packet("the protocol is not MQTT"));
    }
    let level = body.byte()?;
    if signature(version)[2..].split_last() != Some((&(level & !BRIDGE), &name[..])) {
        let text = "the protocol version is none of 3.1, 3.1.1 and 5";
        return Err(Malformed::new(ReasonCode::UnsupportedProtocolVersion, text));
    }
    let flags = body.byte()?;
    check_flags(flags, version)?;
    let keep_alive_s = body.short()?;
    let mut properties = Properties::read(body, version, Allowed::CONNECT)?;
    let client_id = body.text()?;
    let will = (flags & WILL != 0).then(|| will(flags, version, body));
    let will = will.transpose()?;
    // In version 3.1 the length of the packet overrules these two flags.
    let has =
        |flag, body: &Reader| flags & flag != 0 && !(version == Version::V31 && body.is_empty());
    let user = has(USER, body).then(|| body.text()).transpose()?;
    let password = has(PASSWORD, body).then(|| body.binary()).transpose()?;
    Ok(Connect {
        version,
        is_bridge: level & BRIDGE != 0,
        client_id,
        clean_start: flags & CLEAN_START != 0,
        keep_alive_s,
        will,
        user,
        password,
        session_expiry_s: properties.session_expiry_s,
        receive_max: properties.receive_max,
        packet_bytes_max: properties.packet_bytes_max,
        topic_alias_max: properties.topic_alias_max,
        wants_response_information: properties.wants_response_information,
        wants_problem_information: properties.wants_problem_information,
        authentication: properties.take_authentication()?,
        user_properties: properties.message.user_properties,
    })
}

fn check_flags(flags: u8, version: Version) -> Result<(), Malformed> {
    // Version 3.1 ignores the flags that it does not use.
    let is_strict = version != Version::V31;
    if is_strict && flags & RESERVED != 0 {
        return Err(Malformed::packet("the reserved flag of CONNECT is set"));
    }
    if is_strict && flags & WILL == 0 && flags & (WILL_QOS | WILL_RETAIN) != 0 {
        return Err(Malformed::packet(
            "CONNECT has flags of a will, and no will",
        ));
    }
    if version != Version::V5 && flags & (USER | PASSWORD) == PASSWORD {
        return Err(Malformed::packet(
            "CONNECT has a password, and no user name",
        ));
    }
    Ok(())
}

fn will(flags: u8, version: Version, body: &mut Reader) -> Result<Will, Malformed> {
    let qos = Qos::from_number((flags & WILL_QOS) >> 3);
    let qos = qos.ok_or(Malformed::packet("the QoS of the will is 3"))?;
    let properties = Properties::read(body, version, Allowed::WILL)?;
    let topic = body.text()?;
    if !is_topic_name(&topic) {
        let text = "the topic of the will is empty or has wildcards";
        return Err(Malformed::new(ReasonCode::TopicNameInvalid, text));
    }
    Ok(Will {
        topic,
        qos,
        retain: flags & WILL_RETAIN != 0,
        delay_s: properties.will_delay_s,
        properties: properties.message,
        payload: body.binary()?,
    })
}

pub(super) fn encode(connect: &Connect, out: &mut BytesMut) {
    let (version, will) = (connect.version, connect.will.as_ref());
    let flags = [
        (connect.clean_start, CLEAN_START),
        (will.is_some(), WILL),
        (will.is_some_and(|it| it.retain), WILL_RETAIN),
        (connect.password.is_some(), PASSWORD),
        (connect.user.is_some(), USER),
    ];
    let flags: u8 = flags.iter().filter(|it| it.0).map(|it| it.1).sum();
    out.put_slice(signature(version));
    if let Some(level) = out.last_mut().filter(|_| connect.is_bridge) {
        *level |= BRIDGE;
    }
    out.put_u8(flags | will.map_or(0, |it| it.qos.number() << 3));
    out.put_u16(connect.keep_alive_s);
    list::write(version, out, |to| {
        to.long(list::SESSION_EXPIRY, connect.session_expiry_s);
        to.short(list::RECEIVE_MAX, connect.receive_max);
        to.long(list::PACKET_BYTES_MAX, connect.packet_bytes_max);
        to.short(list::TOPIC_ALIAS_MAX, connect.topic_alias_max);
        to.byte(
            list::REQUEST_RESPONSE_INFORMATION,
            connect.wants_response_information,
        );
        to.byte(
            list::REQUEST_PROBLEM_INFORMATION,
            connect.wants_problem_information,
        );
        to.user_properties(&connect.user_properties);
        to.authentication(connect.authentication.as_ref());
    });
    writer::text(&connect.client_id, out);
    if let Some(will) = will {
        list::write(version, out, |to| {
            to.long(list::WILL_DELAY, will.delay_s);
            to.long(list::MESSAGE_EXPIRY, will.properties.expiry_s);
            to.message(&will.properties);
        });
        writer::text(&will.topic, out);
        writer::binary(&will.payload, out);
    }
    if let Some(user) = &connect.user {
        writer::text(user, out);
    }
    if let Some(password) = &connect.password {
        writer::binary(password, out);
    }
}

pub(super) fn decode_ack(version: Version, body: &mut Reader) -> Result<ConnAck, Malformed> {
    let flags = body.byte()?;
    if flags > u8::from(version != Version::V31) {
        return Err(Malformed::packet("reserved flags of CONNACK are set"));
    }
    let reason = reasons::decode(Kind::ConnAck, version, body.byte()?)?;
    if flags == 1 && reason.is_failure() {
        return Err(Malformed::protocol("a refused connection has a session"));
    }
    let mut properties = Properties::read(body, version, Allowed::CONNACK)?;
    Ok(ConnAck {
        session_present: flags == 1,
        reason,
        authentication: properties.take_authentication()?,
        diagnostics: properties.take_diagnostics(),
        session_expiry_s: properties.session_expiry_s,
        receive_max: properties.receive_max,
        qos_max: properties.qos_max,
        retain_available: properties.retain_available,
        packet_bytes_max: properties.packet_bytes_max,
        assigned_client_id: properties.assigned_client_id,
        topic_alias_max: properties.topic_alias_max,
        wildcards_available: properties.wildcards_available,
        subscription_ids_available: properties.subscription_ids_available,
        shared_available: properties.shared_available,
        server_keep_alive_s: properties.server_keep_alive_s,
        response_information: properties.response_information,
        server_reference: properties.server_reference,
    })
}

pub(super) fn encode_ack(ack: &ConnAck, version: Version, out: &mut BytesMut) {
    let has_flag = version != Version::V31 && !ack.reason.is_failure();
    out.put_u8((ack.session_present && has_flag).into());
    out.put_u8(reasons::encode(Kind::ConnAck, version, ack.reason));
    list::write(version, out, |to| {
        to.long(list::SESSION_EXPIRY, ack.session_expiry_s);
        to.short(list::RECEIVE_MAX, ack.receive_max);
        let qos_max = ack.qos_max.filter(|it| *it != Qos::ExactlyOnce);
        to.byte(list::QOS_MAX, qos_max.map(Qos::number));
        to.byte(list::RETAIN_AVAILABLE, ack.retain_available);
        to.long(list::PACKET_BYTES_MAX, ack.packet_bytes_max);
        to.text(list::ASSIGNED_CLIENT_ID, ack.assigned_client_id.as_deref());
        to.short(list::TOPIC_ALIAS_MAX, ack.topic_alias_max);
        to.byte(list::WILDCARDS_AVAILABLE, ack.wildcards_available);
        to.byte(
            list::SUBSCRIPTION_IDS_AVAILABLE,
            ack.subscription_ids_available,
        );
        to.byte(list::SHARED_AVAILABLE, ack.shared_available);
        to.short(list::SERVER_KEEP_ALIVE, ack.server_keep_alive_s);
        to.text(
            list::RESPONSE_INFORMATION,
            ack.response_information.as_deref(),
        );
        to.text(list::SERVER_REFERENCE, ack.server_reference.as_deref());
        to.authentication(ack.authentication.as_ref());
        to.diagnostics(&ack.diagnostics);
    });
}
