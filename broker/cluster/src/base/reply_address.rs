//! Addresses for answers: `reply/NODE/TOKEN`. No catalogue has them: the node that the address
//! names knows whether it exists.

use std::fmt;

use millrace_types::NodeId;

/// First word of the addresses, with its slash.
const KIND: &str = "reply/";
/// Hexadecimal digits of a node id.
const NODE_DIGITS: usize = 16;
/// Hexadecimal digits of a token.
const TOKEN_DIGITS: usize = 32;

/// The address at which a client gets the answers to its requests. It cannot be guessed, and only
/// clients that know it can publish to it. `Debug` does not print the secret part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AnswerAddress {
    /// The node that keeps the answers.
    pub(crate) node: NodeId,
    /// Random number that names the address on that node.
    pub(crate) token: u128,
}

impl AnswerAddress {
    /// Whether a text is meant to be the address for answers, and not that of a queue or topic.
    pub(crate) fn is_meant_by(text: &str) -> bool {
        text.starts_with(KIND)
    }

    /// Reads an address in exactly the form in which the broker writes it.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (node, token) = text.strip_prefix(KIND)?.split_once('/')?;
        let is_number = |text: &str, digits| {
            let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
            text.len() == digits && text.bytes().all(is_digit)
        };
        if !is_number(node, NODE_DIGITS) || !is_number(token, TOKEN_DIGITS) {
            return None;
        }
        Some(Self {
            node: NodeId::new(u64::from_str_radix(node, 16).ok()?),
            token: u128::from_str_radix(token, 16).ok()?,
        })
    }
}

impl fmt::Display for AnswerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KIND}{}/{:032x}", self.node, self.token)
    }
}

impl fmt::Debug for AnswerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KIND}{}/***", self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_it_is_written_and_in_no_other_form() {
        let address = AnswerAddress {
            node: NodeId::new(0xab),
            token: 7,
        };
        let text = address.to_string();
        assert_eq!(AnswerAddress::parse(&text), Some(address));
        for wrong in [
            text.to_uppercase(),
            text.replace("reply", "queue"),
            text.replacen("/0", "/+", 1),
            format!("{text}0"),
            format!("{text}/dead"),
            "reply/1/2".to_owned(),
            "reply/".to_owned(),
        ] {
            assert_eq!(AnswerAddress::parse(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn the_secret_part_is_not_printed_for_debugging() {
        let address = AnswerAddress {
            node: NodeId::new(1),
            token: 0xdead_beef,
        };
        assert!(!format!("{address:?}").contains("beef"));
    }
}
