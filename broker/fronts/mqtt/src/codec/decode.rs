//! Decodes the body of a complete packet.

use millrace_types::Qos;

use super::properties::{Allowed, Properties};
use super::reader::Reader;
use super::{FILTERS_MAX, Head, Kind, Malformed, Sender, connect, is_topic_name, reasons};
use crate::packet::{
    Ack, Auth, Disconnect, Packet, Publish, ReasonCode, RetainHandling, SubAck, Subscribe,
    SubscribeFilter, Unsubscribe, Version,
};

pub(super) fn packet(head: Head, mut body: Reader) -> Result<Packet, Malformed> {
    let (version, body) = (head.version, &mut body);
    let packet = match head.kind {
        Kind::Connect => Packet::Connect(connect::decode(version, body)?.into()),
        Kind::ConnAck => Packet::ConnAck(connect::decode_ack(version, body)?.into()),
        Kind::Publish => Packet::Publish(publish(head, body)?),
        Kind::PubAck => Packet::PubAck(ack(head, body)?),
        Kind::PubRec => Packet::PubRec(ack(head, body)?),
        Kind::PubRel => Packet::PubRel(ack(head, body)?),
        Kind::PubComp => Packet::PubComp(ack(head, body)?),
        Kind::Subscribe => Packet::Subscribe(subscribe(version, body)?),
        Kind::SubAck => Packet::SubAck(sub_ack(head, body)?),
        Kind::Unsubscribe => Packet::Unsubscribe(unsubscribe(version, body)?),
        Kind::UnsubAck => Packet::UnsubAck(sub_ack(head, body)?),
        Kind::PingReq => Packet::PingReq,
        Kind::PingResp => Packet::PingResp,
        Kind::Disconnect => Packet::Disconnect(disconnect(head, body)?),
        Kind::Auth => Packet::Auth(auth(head, body)?.into()),
    };
    match body.is_empty() {
        true => Ok(packet),
        false => Err(Malformed::packet(
            "the packet has bytes after its last field",
        )),
    }
}

fn publish(head: Head, body: &mut Reader) -> Result<Publish, Malformed> {
    let qos = Qos::from_number((head.flags >> 1) & 0b11);
    let qos = qos.ok_or(Malformed::packet("the QoS of PUBLISH is 3"))?;
    let is_repeat = head.flags & Head::DUP != 0;
    if is_repeat && qos == Qos::AtMostOnce && head.version != Version::V31 {
        return Err(Malformed::protocol("a PUBLISH with QoS 0 has the flag DUP"));
    }
    let topic = body.text()?;
    let packet_id = match qos {
        Qos::AtMostOnce => 0,
        _ => body.packet_id()?,
    };
    let properties = Properties::read(body, head.version, Allowed::PUBLISH)?;
    if topic.is_empty() && properties.topic_alias.is_none() {
        return Err(Malformed::protocol("PUBLISH has neither topic nor alias"));
    }
    if !topic.is_empty() && !is_topic_name(&topic) {
        let text = "the topic of PUBLISH has wildcards";
        return Err(Malformed::new(ReasonCode::TopicNameInvalid, text));
    }
    if head.sender == Sender::Client && !properties.subscription_ids.is_empty() {
        return Err(Malformed::protocol(
            "a client publishes a subscription identifier",
        ));
    }
    Ok(Publish {
        topic,
        qos,
        packet_id,
        is_repeat: is_repeat && qos != Qos::AtMostOnce,
        retain: head.flags & Head::RETAIN != 0,
        topic_alias: properties.topic_alias,
        subscription_ids: properties.subscription_ids,
        properties: properties.message,
        payload: body.rest(),
    })
}

/// The reason code and the properties at the end of a packet. Both may be left out.
fn outcome(
    head: Head,
    body: &mut Reader,
    allowed: Allowed,
) -> Result<(ReasonCode, Properties), Malformed> {
    if head.version != Version::V5 || body.is_empty() {
        return Ok(Default::default());
    }
    let reason = reasons::decode(head.kind, head.version, body.byte()?)?;
    match body.is_empty() {
        true => Ok((reason, Properties::default())),
        false => Ok((reason, Properties::read(body, head.version, allowed)?)),
    }
}

fn ack(head: Head, body: &mut Reader) -> Result<Ack, Malformed> {
    let packet_id = body.packet_id()?;
    if body.is_empty() {
        return Ok(Ack::new(packet_id, ReasonCode::Success));
    }
    let (reason, mut properties) = outcome(head, body, Allowed::ACK)?;
    Ok(Ack {
        packet_id,
        reason,
        diagnostics: properties.take_diagnostics(),
    })
}

/// The rest of the packet as a list with one item for each topic filter.
fn each_filter<T>(
    body: &mut Reader,
    item: impl Fn(&mut Reader) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    if body.is_empty() {
        return Err(Malformed::protocol("the packet has no topic filter"));
    }
    let mut items = Vec::new();
    while !body.is_empty() {
        if items.len() == FILTERS_MAX {
            let text = "the packet has too many topic filters";
            return Err(Malformed::new(ReasonCode::QuotaExceeded, text));
        }
        items.push(item(body)?);
    }
    Ok(items)
}

fn subscribe(version: Version, body: &mut Reader) -> Result<Subscribe, Malformed> {
    let packet_id = body.packet_id()?;
    let properties = Properties::read(body, version, Allowed::SUBSCRIBE)?;
    if properties.subscription_ids.len() > 1 {
        return Err(Malformed::protocol("a property occurs twice"));
    }
    Ok(Subscribe {
        packet_id,
        subscription_id: properties.subscription_ids.first().copied(),
        user_properties: properties.message.user_properties,
        filters: each_filter(body, |body| subscribe_filter(version, body))?,
    })
}

fn subscribe_filter(version: Version, body: &mut Reader) -> Result<SubscribeFilter, Malformed> {
    let (filter, options) = (body.text()?, body.byte()?);
    let highest = if version == Version::V5 { 0b11_1111 } else { 2 };
    if options > highest {
        return Err(Malformed::packet(
            "reserved options of a subscription are set",
        ));
    }
    let qos = Qos::from_number(options & 0b11);
    let qos = qos.ok_or(Malformed::protocol("the QoS of a subscription is 3"))?;
    let retain_handling = match options >> 4 {
        0 => RetainHandling::Always,
        1 => RetainHandling::IfNew,
        2 => RetainHandling::Never,
        _ => return Err(Malformed::protocol("Retain Handling is 3")),
    };
    let no_local = options & 0b100 != 0;
    if no_local && filter.starts_with("$share/") {
        return Err(Malformed::protocol("a shared subscription has No Local"));
    }
    Ok(SubscribeFilter {
        filter,
        qos,
        no_local,
        retain_as_published: options & 0b1000 != 0,
        retain_handling,
    })
}

fn unsubscribe(version: Version, body: &mut Reader) -> Result<Unsubscribe, Malformed> {
    let packet_id = body.packet_id()?;
    let properties = Properties::read(body, version, Allowed::UNSUBSCRIBE)?;
    Ok(Unsubscribe {
        packet_id,
        user_properties: properties.message.user_properties,
        filters: each_filter(body, Reader::text)?,
    })
}

fn sub_ack(head: Head, body: &mut Reader) -> Result<SubAck, Malformed> {
    let Head { kind, version, .. } = head;
    let packet_id = body.packet_id()?;
    let diagnostics = Properties::read(body, version, Allowed::ACK)?.take_diagnostics();
    let reasons = match kind == Kind::SubAck || version == Version::V5 {
        true => each_filter(body, |body| reasons::decode(kind, version, body.byte()?))?,
        false => Vec::new(),
    };
    Ok(SubAck {
        packet_id,
        reasons,
        diagnostics,
    })
}

fn disconnect(head: Head, body: &mut Reader) -> Result<Disconnect, Malformed> {
    let (reason, mut properties) = outcome(head, body, Allowed::DISCONNECT)?;
    if head.sender == Sender::Server && properties.session_expiry_s.is_some() {
        return Err(Malformed::protocol("a server changes the session expiry"));
    }
    Ok(Disconnect {
        reason,
        diagnostics: properties.take_diagnostics(),
        session_expiry_s: properties.session_expiry_s,
        server_reference: properties.server_reference,
    })
}

fn auth(head: Head, body: &mut Reader) -> Result<Auth, Malformed> {
    if body.is_empty() {
        return Ok(Auth::default());
    }
    let (reason, mut properties) = outcome(head, body, Allowed::AUTH)?;
    let authentication = properties.take_authentication()?;
    if authentication.is_none() {
        return Err(Malformed::protocol("authentication lacks its method"));
    }
    Ok(Auth {
        reason,
        authentication,
        diagnostics: properties.take_diagnostics(),
    })
}
