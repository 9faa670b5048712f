//! Translates Response Topic and Correlation Data, so that requests and replies cross protocols.
//! Workers copy only `correlation_id` and publish to `reply_to`, so these two carry everything.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use millrace_cluster::argument::{Destination, destination};
use millrace_cluster::{AnswerAddress, ReplySubject};
use millrace_types::{Address, swap_separators};

/// Marks a correlation id that stands for bytes.
const BINARY: &str = "base64:";
/// The topics that stand for reply inboxes: a `$`, and the address.
const INBOX: &str = "$reply/";

/// The correlation id for Correlation Data.
pub(super) fn id_of(data: &[u8]) -> String {
    let is_plain =
        |text: &str| !text.is_empty() && !text.starts_with(BINARY) && !text.contains('\0');
    match std::str::from_utf8(data) {
        Ok(text) if is_plain(text) => text.to_owned(),
        _ => format!("{BINARY}{}", STANDARD.encode(data)),
    }
}

/// The reverse of `id_of`. Any other id stands for its own bytes.
pub(super) fn data_of(id: &str) -> Option<Bytes> {
    let binary = id
        .strip_prefix(BINARY)
        .and_then(|it| STANDARD.decode(it).ok());
    let data = binary.filter(|data| id_of(data) == id);
    (!id.is_empty()).then(|| data.unwrap_or_else(|| id.into()).into())
}

/// The reply address for a Response Topic. One that is too long has the message refused: without
/// the address, the right to the topic would not be checked.
pub(super) fn address_of(topic: &str, exchange: &Address) -> String {
    if let Some(inbox) = reply_inbox(topic) {
        return inbox.to_string();
    }
    let reply = ReplySubject {
        exchange: exchange.clone(),
        subject: swap_separators(topic),
    };
    reply.to_string()
}

/// The Response Topic by which a client of `exchange` reaches a reply address, if there is one.
pub(super) fn topic_of(address: &str, exchange: &Address) -> Option<String> {
    if address.is_empty() {
        return None;
    }
    match ReplySubject::parse(address) {
        Some(reply) => (reply.exchange == *exchange).then(|| swap_separators(&reply.subject)),
        None => Some(format!("${address}")).filter(|topic| reply_inbox(topic).is_some()),
    }
}

/// The reply inbox of a gRPC or AMQP client that a topic stands for.
pub(crate) fn reply_inbox(topic: &str) -> Option<AnswerAddress> {
    match topic.starts_with(INBOX).then(|| destination(&topic[1..]))? {
        Ok(Destination::Requester(inbox)) => Some(inbox),
        _ => None,
    }
}
