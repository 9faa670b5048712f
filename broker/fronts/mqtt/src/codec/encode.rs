//! Encodes packets, each in its shortest form. It leaves out what the version does not have.

use bytes::{BufMut as _, BytesMut};
use millrace_types::Qos;

use super::properties as list;
use super::publish_body::first_byte;
use super::{Kind, PublishHeader, connect, reasons, writer};
use crate::packet::{
    Ack, Auth, Diagnostics, Disconnect, Packet, Publish, ReasonCode, SubAck, Subscribe,
    SubscribeFilter, Unsubscribe, Version,
};

/// Appends a packet, which has to be smaller than [`super::PACKET_BYTES_MAX`]. A CONNECT is written
/// in its own version.
pub fn encode(packet: &Packet, version: Version, out: &mut BytesMut) {
    let mut write = |kind: Kind, body: &dyn Fn(Kind, &mut BytesMut)| {
        out.put_u8(kind.first_byte());
        writer::with_length(out, |out| body(kind, out));
    };
    match packet {
        Packet::Connect(it) => write(Kind::Connect, &|_, out| connect::encode(it, out)),
        Packet::ConnAck(it) => write(Kind::ConnAck, &|_, to| connect::encode_ack(it, version, to)),
        Packet::Publish(it) => publish(it, version, out),
        Packet::PubAck(it) => write(Kind::PubAck, &|kind, out| ack(kind, it, version, out)),
        Packet::PubRec(it) => write(Kind::PubRec, &|kind, out| ack(kind, it, version, out)),
        Packet::PubRel(it) => write(Kind::PubRel, &|kind, out| ack(kind, it, version, out)),
        Packet::PubComp(it) => write(Kind::PubComp, &|kind, out| ack(kind, it, version, out)),
        Packet::Subscribe(it) => write(Kind::Subscribe, &|_, out| subscribe(it, version, out)),
        Packet::SubAck(it) => write(Kind::SubAck, &|kind, to| sub_ack(kind, it, version, to)),
        Packet::Unsubscribe(it) => write(Kind::Unsubscribe, &|_, to| unsubscribe(it, version, to)),
        Packet::UnsubAck(it) => write(Kind::UnsubAck, &|kind, to| sub_ack(kind, it, version, to)),
        Packet::PingReq => write(Kind::PingReq, &|_, _| {}),
        Packet::PingResp => write(Kind::PingResp, &|_, _| {}),
        Packet::Disconnect(it) => write(Kind::Disconnect, &|_, out| disconnect(it, version, out)),
        Packet::Auth(it) if version == Version::V5 => write(Kind::Auth, &|_, out| auth(it, out)),
        Packet::Auth(_) => {}
    }
}

/// Appends a packet for a receiver with a Maximum Packet Size, if need be without its diagnostics.
/// Returns false, and appends nothing, if it is still too large.
#[must_use]
pub fn encode_within(
    packet: &Packet,
    version: Version,
    bytes_max: usize,
    out: &mut BytesMut,
) -> bool {
    let start = out.len();
    let mut fits = |packet: &Packet| {
        encode(packet, version, out);
        let fits = out.len() - start <= bytes_max;
        if !fits {
            out.truncate(start);
        }
        fits
    };
    fits(packet) || {
        let mut bare = packet.clone();
        let removed = bare.diagnostics_mut().map(std::mem::take);
        removed.is_some_and(|it| !it.is_empty()) && fits(&bare)
    }
}

fn publish(publish: &Publish, version: Version, out: &mut BytesMut) {
    out.put_u8(first_byte(&PublishHeader::of(publish)));
    writer::with_length(out, |out| {
        writer::text(&publish.topic, out);
        if publish.qos != Qos::AtMostOnce {
            out.put_u16(publish.packet_id);
        }
        list::write(version, out, |to| {
            to.short(list::TOPIC_ALIAS, publish.topic_alias);
            to.long(list::MESSAGE_EXPIRY, publish.properties.expiry_s);
            to.subscription_ids(&publish.subscription_ids);
            to.message(&publish.properties);
        });
        out.put_slice(&publish.payload);
    });
}

fn ack(kind: Kind, ack: &Ack, version: Version, out: &mut BytesMut) {
    out.put_u16(ack.packet_id);
    if version == Version::V5 {
        outcome(kind, ack.reason, &ack.diagnostics, out);
    }
}

/// The reason code and the diagnostics at the end of a packet, as far as they say anything.
fn outcome(kind: Kind, reason: ReasonCode, diagnostics: &Diagnostics, out: &mut BytesMut) {
    let number = reasons::encode(kind, Version::V5, reason);
    if number != 0 || !diagnostics.is_empty() {
        out.put_u8(number);
    }
    if !diagnostics.is_empty() {
        list::write(Version::V5, out, |to| to.diagnostics(diagnostics));
    }
}

fn subscribe(subscribe: &Subscribe, version: Version, out: &mut BytesMut) {
    out.put_u16(subscribe.packet_id);
    list::write(version, out, |to| {
        to.subscription_ids(subscribe.subscription_id.as_slice());
        to.user_properties(&subscribe.user_properties);
    });
    for filter in &subscribe.filters {
        writer::text(&filter.filter, out);
        out.put_u8(options(filter, version));
    }
}

fn options(filter: &SubscribeFilter, version: Version) -> u8 {
    let further = (u8::from(filter.no_local) << 2)
        | (u8::from(filter.retain_as_published) << 3)
        | ((filter.retain_handling as u8) << 4);
    filter.qos.number() | if version == Version::V5 { further } else { 0 }
}

fn unsubscribe(unsubscribe: &Unsubscribe, version: Version, out: &mut BytesMut) {
    out.put_u16(unsubscribe.packet_id);
    list::write(version, out, |to| {
        to.user_properties(&unsubscribe.user_properties)
    });
    for filter in &unsubscribe.filters {
        writer::text(filter, out);
    }
}

fn sub_ack(kind: Kind, ack: &SubAck, version: Version, out: &mut BytesMut) {
    out.put_u16(ack.packet_id);
    list::write(version, out, |to| to.diagnostics(&ack.diagnostics));
    if kind == Kind::SubAck || version == Version::V5 {
        out.extend(
            ack.reasons
                .iter()
                .map(|it| reasons::encode(kind, version, *it)),
        );
    }
}

fn disconnect(disconnect: &Disconnect, version: Version, out: &mut BytesMut) {
    if version != Version::V5 {
        return;
    }
    let (kind, reference) = (Kind::Disconnect, disconnect.server_reference.as_deref());
    if disconnect.session_expiry_s.is_none() && reference.is_none() {
        return outcome(kind, disconnect.reason, &disconnect.diagnostics, out);
    }
    out.put_u8(reasons::encode(kind, version, disconnect.reason));
    list::write(version, out, |to| {
        to.long(list::SESSION_EXPIRY, disconnect.session_expiry_s);
        to.text(list::SERVER_REFERENCE, reference);
        to.diagnostics(&disconnect.diagnostics);
    });
}

fn auth(auth: &Auth, out: &mut BytesMut) {
    if *auth != Auth::default() {
        out.put_u8(reasons::encode(Kind::Auth, Version::V5, auth.reason));
        list::write(Version::V5, out, |to| {
            to.authentication(auth.authentication.as_ref());
            to.diagnostics(&auth.diagnostics);
        });
    }
}
