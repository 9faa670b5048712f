//! The name of a group, and the shard that follows from it.

use alloc::format;
use alloc::string::String;
use core::fmt;

use millrace_types::{Address, NAME_BYTES_MAX, Refusal, ShardId};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::refusal::invalid;

/// A group's namespace and its name in there, which is any text that a topic's name can be.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupName {
    namespace: String,
    name: String,
}

impl GroupName {
    /// Checks a name that a client has given.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the field `namespace` or `name`.
    pub fn new(namespace: &str, name: &str) -> Result<Self, Refusal> {
        if format!("topic/{namespace}/t").parse::<Address>().is_err() {
            let text = "the namespace of a group is a DNS label of at most 63 characters [a-z0-9-]";
            return Err(invalid(text).with("field", "namespace"));
        }
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
            let text = format!(
                "the name of a group is a text of 1 to {NAME_BYTES_MAX} bytes without control \
                 characters"
            );
            return Err(invalid(text).with("field", "name"));
        }
        let (namespace, name) = (namespace.into(), name.into());
        Ok(Self { namespace, name })
    }

    /// The tenant that owns the group.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Unique among the groups of the namespace.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The group's shard in a cluster that was founded with `shards` data shards. Stored groups
    /// depend on this function, so it never changes.
    #[must_use]
    pub fn shard(&self, shards: u32) -> ShardId {
        let hash = Sha256::new().chain_update(&self.namespace);
        let hash = hash.chain_update("/").chain_update(&self.name).finalize();
        let spread = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        ShardId::new(1 + spread % shards.max(1))
    }

    /// A name that sorts before all groups of a namespace, and after those of earlier ones.
    pub(super) fn before(namespace: &str) -> Self {
        Self {
            namespace: namespace.into(),
            name: String::new(),
        }
    }
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group/{}/{}", self.namespace, self.name)
    }
}
