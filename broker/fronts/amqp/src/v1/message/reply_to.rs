//! Converts between the `reply-to` of AMQP 1.0 and native reply addresses.

use millrace_cluster::ReplySubject;
use millrace_types::{Address, percent_decoded};

use super::{ANNOTATIONS, Inbound};
use crate::names::{self, percent_encoded};
use crate::v1::container::{TEMPORARY_PREFIX, TEMPORARY_TOPIC_PREFIX};
use crate::v1::encoded::Encoded;

/// The annotation that tells a JMS client which kind of destination `reply-to` is.
pub(super) const JMS_KIND: &str = "x-opt-jms-reply-to";
const JMS_TOPIC: u8 = 1;
const JMS_TEMPORARY_QUEUE: u8 = 2;

/// `field` is the message's `reply-to`.
pub(super) fn native(message: &Inbound, field: Encoded<'_>, namespace: &str) -> Option<String> {
    let address = field.text()?;
    let at_subject = |exchange: &str, subject: String| {
        let exchange = names::exchange(namespace, exchange)?;
        Some(ReplySubject { exchange, subject }.to_string())
    };
    if let Some(queue) = address.strip_prefix("/queues/") {
        names::native_reply_to(namespace, &percent_decoded(queue)?)
    } else if let Some(path) = address.strip_prefix("/exchanges/") {
        let (exchange, key) = path.split_once('/').unwrap_or((path, ""));
        at_subject(&percent_decoded(exchange)?, percent_decoded(key)?)
    } else if message.names_topic(JMS_KIND) {
        at_subject("amq.topic", address.to_owned())
    } else {
        names::native_reply_to(namespace, address)
    }
}

/// Rights by subject are checked for a message's own `reply_to`, not for that in `origin`.
pub(super) fn is_forged(
    origin: &Inbound,
    field: Encoded<'_>,
    reply_to: &str,
    namespace: &str,
) -> bool {
    let checked = ReplySubject::parse(reply_to);
    // The message may have come from a topic of another namespace.
    let namespace = checked
        .as_ref()
        .map_or(namespace, |it| it.exchange.namespace());
    let sent = native(origin, field, namespace).and_then(|it| ReplySubject::parse(&it));
    sent.is_some() && sent != checked
}

/// The kind of destination at which a reply is no error after its requester has left. `None` for an
/// address that the client may be unable to reach, such as Spring AMQP's `EXCHANGE/KEY`.
pub(super) fn jms_kind(reply_to: &str, namespace: &str) -> Option<u8> {
    if reply_to.is_empty() {
        return None;
    }
    if let Some(reply) = ReplySubject::parse(reply_to) {
        return (reply.exchange.namespace() == namespace).then_some(JMS_TOPIC);
    }
    let queue = reply_to.parse::<Address>().ok()?;
    let is_own = matches!(queue, Address::Queue { .. }) && queue.namespace() == namespace;
    (is_own && !queue.name().contains('/')).then_some(JMS_TEMPORARY_QUEUE)
}

/// The kind of a dynamic queue in `reply-to`, if the sender has named none. Qpid JMS would assume
/// the kind of its consumer's destination, so a subscriber would reply to a topic.
pub(super) fn missing_jms_kind(sent: &Inbound) -> Option<u8> {
    let address = sent.properties().reply_to.text()?;
    if !address.starts_with(TEMPORARY_PREFIX) || address.starts_with(TEMPORARY_TOPIC_PREFIX) {
        return None;
    }
    let mut annotations = sent.section(ANNOTATIONS).entries();
    let is_missing = annotations.all(|(name, _)| name.text() != Some(JMS_KIND));
    is_missing.then_some(JMS_TEMPORARY_QUEUE)
}

/// The address by which a client of a namespace reaches a native `reply_to`.
pub(super) fn address(reply_to: &str, namespace: &str) -> String {
    match ReplySubject::parse(reply_to) {
        Some(reply) if reply.exchange.namespace() == namespace => {
            let exchange = percent_encoded(reply.exchange.name());
            format!("/exchanges/{exchange}/{}", percent_encoded(&reply.subject))
        }
        _ if reply_to.is_empty() => String::new(),
        _ => {
            let queue = names::reply_key(namespace, reply_to);
            format!("/queues/{}", percent_encoded(&queue))
        }
    }
}
