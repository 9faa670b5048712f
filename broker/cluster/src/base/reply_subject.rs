//! Reply addresses that name a subject of an exchange: `reply/topic/NAMESPACE/NAME/WORD/...`. The
//! response topic of an MQTT request has this form for the other protocols. A publish to it is an
//! ordinary publish to the exchange, with the publisher's own rights.

use std::fmt;

use millrace_types::Address;

const PREFIX: &str = "reply/topic/";
/// AMQP writes the slashes of a reply address as dots, so the parts may contain neither.
const ESCAPES: [(&str, &str); 3] = [("%", "%25"), ("/", "%2F"), (".", "%2E")];

/// The subject at which a client waits for replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplySubject {
    /// The exchange that the client subscribes to.
    pub exchange: Address,
    /// The subject that replies get.
    pub subject: String,
}

impl ReplySubject {
    /// False if none of these encoded messages has such an address.
    pub(crate) fn may_be_in(records: &[u8]) -> bool {
        memchr::memmem::find(records, PREFIX.as_bytes()).is_some()
    }

    /// Reads an address as `Display` writes it; `None` for any other kind of address.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (namespace, rest) = text.strip_prefix(PREFIX)?.split_once('/')?;
        let (name, words) = rest.split_once('/')?;
        let words: Vec<String> = words.split('/').map(unescape).collect();
        Some(Self {
            exchange: format!("topic/{namespace}/{name}").parse().ok()?,
            subject: words.join("."),
        })
    }
}

impl fmt::Display for ReplySubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (namespace, name) = (self.exchange.namespace(), self.exchange.name());
        write!(f, "{PREFIX}{namespace}/{}", escape(name))?;
        let mut words = self.subject.split('.');
        words.try_for_each(|word| write!(f, "/{}", escape(word)))
    }
}

fn escape(text: &str) -> String {
    let escapes = ESCAPES.iter();
    escapes.fold(text.to_owned(), |text, (plain, code)| {
        text.replace(plain, code)
    })
}

fn unescape(text: &str) -> String {
    let escapes = ESCAPES.iter().rev();
    escapes.fold(text.to_owned(), |text, (plain, code)| {
        text.replace(code, plain)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(subject: &str) -> ReplySubject {
        ReplySubject {
            exchange: "topic/shop/amq.topic".parse().unwrap(),
            subject: subject.to_owned(),
        }
    }

    #[test]
    fn an_address_has_no_dots_and_is_read_as_it_is_written() {
        let text = at("devices.7.replies").to_string();
        assert_eq!(text, "reply/topic/shop/amq%2Etopic/devices/7/replies");
        for subject in ["a", ".a..", "10/0/0/1.up", "%2F.%.%252E"] {
            let text = at(subject).to_string();
            assert!(!text.contains('.'), "{text}");
            assert_eq!(ReplySubject::parse(&text), Some(at(subject)));
        }
    }

    #[test]
    fn other_addresses_are_not_taken_for_one() {
        for text in [
            "reply/1/2",
            "reply/topic/shop/x",
            "reply/topic/A/x/y",
            "topic/a/b",
        ] {
            assert_eq!(ReplySubject::parse(text), None, "{text}");
        }
    }
}
