//! Names of queues in SQS. A URL is `http://HOST/NAMESPACE/NAME`; an ARN has the same two parts.
//!
//! A queue that orders messages by key appears as a FIFO queue, whose name ends with `.fifo`, as
//! programs expect: a Queue `orders` with `ordering: Key` is `orders.fifo`. The implicit
//! dead-letter queue of a queue is `NAME--dead`.

use millrace_cluster::QueueDeclaration;
use millrace_proto::v1::queue_rules::Ordering;
pub(crate) use millrace_types::sns::FIFO;
use millrace_types::{Address, NAME_BYTES_MAX, NAMESPACE_BYTES_MAX};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::fault::Fault;

/// End of the name of a dead-letter queue without a declaration of its own.
const DEAD: &str = "--dead";
/// Digits of an AWS account id.
const ACCOUNT_DIGITS: usize = 12;

/// Namespace and name of a queue, as a client writes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl QueueName {
    /// Creates the name from its parts. An AWS account id stands for the client's own namespace, so
    /// that URLs in the settings of a program keep working.
    pub(crate) fn new(account: &str, name: &str, own: &str) -> Self {
        let namespace = if is_account_id(account) || account.is_empty() {
            own
        } else {
            account
        };
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// Parses a queue URL, only its path, or only a name. The host does not matter.
    ///
    /// # Errors
    /// `QueueDoesNotExist`, as SQS answers to an address that can name no queue.
    pub(crate) fn of_url(url: &str, own: &str) -> Result<Self, Fault> {
        if !url.is_empty() && !url.contains('/') {
            return Ok(Self::new("", url, own));
        }
        let path = match url.split_once("://") {
            Some((_, rest)) => rest.split_once('/').map(|(_, path)| path),
            None => url.strip_prefix('/'),
        };
        let parts = path.and_then(|path| path.trim_end_matches('/').split_once('/'));
        match parts {
            Some((account, name)) if !name.is_empty() && !name.contains('/') => {
                Ok(Self::new(account, &decode(name), own))
            }
            _ => Err(Fault::no_queue()),
        }
    }

    /// Parses an ARN, `arn:aws:sqs:REGION:NAMESPACE:NAME`.
    pub(crate) fn of_arn(parameter: &str, arn: &str, own: &str) -> Result<Self, Fault> {
        let parts: Vec<&str> = arn.splitn(6, ':').collect();
        match parts[..] {
            ["arn", _, "sqs", _, account, name] if !name.is_empty() => {
                Ok(Self::new(account, name, own))
            }
            _ => {
                let reason = "Want arn:aws:sqs:REGION:NAMESPACE:NAME.";
                Err(Fault::value(parameter, arn, reason))
            }
        }
    }

    /// The queues that can have this name, in order of preference.
    pub(crate) fn candidates(&self) -> Vec<Address> {
        let queue = |name: &str| Address::Queue {
            namespace: self.namespace.clone(),
            name: name.to_owned(),
        };
        let mut found = vec![queue(&self.name)];
        let stem = self.name.strip_suffix(FIFO).filter(|stem| !stem.is_empty());
        found.extend(stem.map(queue));
        let stem = self.name.strip_suffix(DEAD).filter(|stem| !stem.is_empty());
        found.extend(stem.and_then(|stem| queue(stem).dead_letter()));
        // No queue has a longer name, so nobody has to look for it.
        found.retain(|address| {
            address.namespace().len() <= NAMESPACE_BYTES_MAX
                && address.name().len() <= NAME_BYTES_MAX
        });
        found
    }
}

pub(crate) fn is_account_id(text: &str) -> bool {
    text.len() == ACCOUNT_DIGITS && text.bytes().all(|b| b.is_ascii_digit())
}

/// Whether messages of a queue are ordered by their group.
pub(crate) fn is_fifo(queue: &QueueDeclaration) -> bool {
    let rules = queue.spec.rules.as_ref();
    let is_ordered = rules.is_some_and(|rules| rules.ordering() == Ordering::Key);
    is_ordered && matches!(queue.address, Address::Queue { .. })
}

/// Name of a queue in SQS.
pub(crate) fn name_of(queue: &QueueDeclaration) -> String {
    let name = queue.address.name();
    match &queue.address {
        Address::DeadLetter { .. } => format!("{name}{DEAD}"),
        _ if is_fifo(queue) && !name.ends_with(FIFO) => format!("{name}{FIFO}"),
        _ => name.to_owned(),
    }
}

/// Encodes a name for a URL. Names that Amazon SQS allows stay as they are.
pub(crate) fn encode(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// Decodes percent-encoded bytes. Everything else stays as it is.
pub(crate) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(namespace: &str, name: &str) -> QueueName {
        QueueName {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    #[test]
    fn a_url_names_the_queue_whatever_its_host_is() {
        for (url, expected) in [
            ("http://127.0.0.1:9324/shop/orders", named("shop", "orders")),
            (
                "https://sqs.eu-west-1.amazonaws.com/123456789012/o.fifo",
                named("own", "o.fifo"),
            ),
            ("/shop/orders", named("shop", "orders")),
            ("http://x/shop/a%2Fb/", named("shop", "a/b")),
            ("orders", named("own", "orders")),
        ] {
            assert_eq!(QueueName::of_url(url, "own").unwrap(), expected, "{url}");
        }
        for wrong in ["http://x/orders", "http://x/a/b/c", "http://x", ""] {
            let fault = QueueName::of_url(wrong, "own").unwrap_err();
            assert_eq!(fault, Fault::no_queue(), "{wrong}");
        }
        let long = QueueName::of_url(&format!("http://x/a/{}", "b".repeat(1 << 20)), "own");
        assert!(long.unwrap().candidates().is_empty());
    }

    #[test]
    fn an_arn_names_the_queue_in_any_region() {
        let read = |arn| QueueName::of_arn("SourceArn", arn, "own");
        assert_eq!(read("arn:aws:sqs:eu:shop:a").unwrap(), named("shop", "a"));
        assert_eq!(
            read("arn:aws:sqs:eu:000000000000:a").unwrap(),
            named("own", "a")
        );
        assert!(read("arn:aws:sns:eu:shop:a").is_err());
        assert!(read("a").is_err());
    }

    #[test]
    fn encoded_names_survive() {
        for name in ["orders", "Shop/Orders:1 %", "größe"] {
            assert_eq!(decode(&encode(name)), name);
        }
        assert_eq!(decode("100%"), "100%");
        assert_eq!(decode("%é1"), "%é1");
    }
}
