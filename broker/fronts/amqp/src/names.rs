//! Translates between the names that clients use in a virtual host, and addresses. Pure.

use millrace_types::rabbitmq::plain_name;
use millrace_types::{Address, NAME_BYTES_MAX};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The queue that a client consumes to get direct replies, and names as `reply-to`.
pub(crate) const DIRECT_REPLY: &str = "amq.rabbitmq.reply-to";
/// Beginning of names that only the broker gives.
pub(crate) const RESERVED_PREFIX: &str = "amq.";
/// Appended to the name of a queue, this names its own dead-letter queue, as in SQS.
pub(crate) const DEAD_SUFFIX: &str = "--dead";

const REPLY_PREFIX: &str = "reply/";

/// `None` if no queue can have the name.
pub(crate) fn queue(namespace: &str, name: &str) -> Option<Address> {
    is_name(name).then(|| Address::Queue {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    })
}

/// `None` if no exchange can have the name.
pub(crate) fn exchange(namespace: &str, name: &str) -> Option<Address> {
    is_name(name).then(|| Address::Topic {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    })
}

/// The name of a queue or exchange for a client.
pub(crate) fn of(address: &Address) -> String {
    match address {
        Address::DeadLetter { name, .. } => format!("{name}{DEAD_SUFFIX}"),
        Address::Queue { .. } | Address::Topic { .. } => plain_name(address, false).to_owned(),
    }
}

/// The same for an address as text. The empty text is the default exchange.
pub(crate) fn of_text(address: &str) -> String {
    if address.is_empty() {
        return String::new();
    }
    let parsed = address.parse::<Address>();
    parsed.map_or_else(|_| address.to_owned(), |address| of(&address))
}

/// The address of the reply inbox that a routing key names, if it names one.
pub(crate) fn reply_inbox(routing_key: &str) -> Option<String> {
    let inbox = routing_key.strip_prefix(DIRECT_REPLY)?.strip_prefix('.')?;
    Some(format!("{REPLY_PREFIX}{}", inbox.replace('.', "/")))
}

/// The native `reply_to` for that of an AMQP client.
pub(crate) fn native_reply_to(namespace: &str, reply_to: &str) -> Option<String> {
    reply_inbox(reply_to).or_else(|| Some(queue(namespace, reply_to)?.to_string()))
}

/// The routing key by which a client of a namespace reaches a native `reply_to`.
pub(crate) fn reply_key(namespace: &str, reply_to: &str) -> String {
    if let Some(inbox) = reply_to.strip_prefix(REPLY_PREFIX) {
        return format!("{DIRECT_REPLY}.{}", inbox.replace('/', "."));
    }
    match reply_to.parse::<Address>() {
        Ok(Address::Queue {
            namespace: own,
            name,
        }) if own == namespace => name,
        _ => reply_to.to_owned(),
    }
}

/// A name or key as a part of an address of AMQP 1.0.
pub(crate) fn percent_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
}
