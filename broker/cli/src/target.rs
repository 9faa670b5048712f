//! The queue or topic that a command works on: a full address, or a short one and the option for
//! the namespace.

use clap::Args;
use millrace_crds::DEFAULT_NAMESPACE;
use millrace_types::{Address, AddressError};

use crate::exit::Failure;

/// Options that name a queue or topic.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// queue/NAME or topic/NAME, or in full queue/NAMESPACE/NAME or topic/NAMESPACE/NAME. The dead
    /// letters of a queue are in queue/NAMESPACE/NAME/dead. Commands that consume, peek at, purge,
    /// pause or redrive messages take only a queue, and `read` only a topic
    #[arg(value_name = "ADDRESS")]
    address: String,
    /// Namespace of the queue or topic, unless the address has one
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
}

impl Target {
    pub(crate) const fn new(address: String, namespace: Option<String>) -> Self {
        Self { address, namespace }
    }

    /// The full address, validated.
    pub(crate) fn address(&self) -> Result<Address, Failure> {
        address(&self.address, self.namespace.as_deref())
    }

    /// The second meaning of `queue/NAME/dead`: the dead letters of queue NAME. It applies if
    /// namespace NAME has no queue called `dead`.
    pub(crate) fn dead_letters(&self) -> Option<Address> {
        match self.address.split('/').collect::<Vec<_>>().as_slice() {
            ["queue", name, "dead"] => {
                let namespace = self.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
                format!("queue/{namespace}/{name}/dead").parse().ok()
            }
            _ => None,
        }
    }

    /// The address, which must not be a topic.
    pub(crate) fn queue(&self) -> Result<Address, Failure> {
        match self.address()? {
            address @ Address::Topic { .. } => Err(Failure::usage(format_args!(
                "{address} is a topic: it is read, not consumed; use `millrace read`, or a queue \
                 that is bound to it"
            ))),
            address => Ok(address),
        }
    }

    /// The address, which must be a topic.
    pub(crate) fn topic(&self) -> Result<Address, Failure> {
        self.topic_for("it is consumed, not read; use `millrace consume` or `millrace peek`")
    }

    /// Like `topic`, with the advice for somebody who names a queue.
    pub(crate) fn topic_for(&self, advice: &str) -> Result<Address, Failure> {
        match self.address()? {
            address @ Address::Topic { .. } => Ok(address),
            address => Err(Failure::usage(format_args!(
                "{address} is a queue: {advice}"
            ))),
        }
    }
}

/// The full address for a short or full one.
pub(crate) fn address(text: &str, namespace: Option<&str>) -> Result<Address, Failure> {
    let namespace = namespace.unwrap_or(DEFAULT_NAMESPACE);
    let full = match text.split('/').collect::<Vec<_>>().as_slice() {
        [kind, name] => format!("{kind}/{namespace}/{name}"),
        _ => text.to_owned(),
    };
    full.parse().map_err(|error| match error {
        AddressError::Shape(_) => Failure::usage(format_args!(
            "{text:?} is not an address such as queue/NAME, topic/NAME, queue/NAMESPACE/NAME, \
             queue/NAMESPACE/NAME/dead or topic/NAMESPACE/NAME"
        )),
        error => Failure::usage(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(address: &str) -> Target {
        Target {
            address: address.into(),
            namespace: Some("team".into()),
        }
    }

    #[test]
    fn a_short_address_gets_the_namespace() {
        for (short, full) in [
            ("queue/orders", "queue/team/orders"),
            ("topic/t", "topic/team/t"),
            ("queue/Orders%2f1", "queue/team/Orders%2F1"),
            ("queue/other/orders", "queue/other/orders"),
            ("queue/other/orders/dead", "queue/other/orders/dead"),
        ] {
            assert_eq!(target(short).address().unwrap().to_string(), full);
        }
    }

    #[test]
    fn a_short_address_of_dead_letters_has_a_second_meaning() {
        let letters = target("queue/orders/dead").dead_letters().unwrap();
        assert_eq!(letters.to_string(), "queue/team/orders/dead");
        for other in ["queue/dead", "queue/a/b", "topic/a/dead", "queue/a/b/dead"] {
            assert_eq!(target(other).dead_letters(), None, "{other}");
        }
    }

    #[test]
    fn what_is_no_address_is_wrong_usage() {
        for wrong in ["orders", "stream/orders", "queue/a/b/c", "queue/%", ""] {
            assert!(target(wrong).address().is_err(), "{wrong:?} was taken");
        }
    }
}
