//! The objects that rights are about: queues and topics by their addresses, and consumer groups.

use std::fmt;
use std::hash::Hash;

use millrace_types::Address;
use serde::{Deserialize, Serialize};

/// A kind of object, as Kubernetes' RBAC names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Resource {
    /// Queues, with their dead-letter queues.
    Queues,
    /// Topics with all their partitions.
    Topics,
    /// Consumer groups.
    Groups,
}

/// An object that rights are about. It need not exist.
pub trait Protected: fmt::Display + Hash + Clone + Send + Sync + 'static {
    /// The kind of the object.
    fn resource(&self) -> Resource;
    /// The namespace of the object.
    fn namespace(&self) -> &str;
    /// The name that patterns and RBAC's `resourceNames` are compared with.
    fn name(&self) -> &str;
}

/// Consumers that share the partitions of topics, by the name that they have chosen.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConsumerGroup {
    /// The namespace of the group.
    pub namespace: String,
    /// Any text, as in Kafka.
    pub name: String,
}

impl Resource {
    /// The resource with its subresource, as a rule of RBAC has it.
    pub(crate) const fn in_rule(self) -> &'static str {
        match self {
            Self::Queues => "queues/messages",
            Self::Topics => "topics/messages",
            Self::Groups => "groups/members",
        }
    }
}

impl Protected for Address {
    fn resource(&self) -> Resource {
        match self.is_queue() {
            true => Resource::Queues,
            false => Resource::Topics,
        }
    }

    fn namespace(&self) -> &str {
        Self::namespace(self)
    }

    fn name(&self) -> &str {
        Self::name(self)
    }
}

impl Protected for ConsumerGroup {
    fn resource(&self) -> Resource {
        Resource::Groups
    }

    fn namespace(&self) -> &str {
        &self.namespace
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Writes `group/NAMESPACE/NAME`. Slashes, percent signs and control characters of the name are
/// percent-encoded.
impl fmt::Display for ConsumerGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group/{}/", self.namespace)?;
        for letter in self.name.chars() {
            if !letter.is_control() && !['%', '/'].contains(&letter) {
                write!(f, "{letter}")?;
                continue;
            }
            for byte in letter.encode_utf8(&mut [0; 4]).bytes() {
                write!(f, "%{byte:02X}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_group_is_printed_without_control_characters() {
        let group = ConsumerGroup {
            namespace: "shop".to_owned(),
            name: "größe 1/%\u{1b}[2J\u{9b}".to_owned(),
        };
        assert_eq!(group.to_string(), "group/shop/größe 1%2F%25%1B[2J%C2%9B");
    }
}
