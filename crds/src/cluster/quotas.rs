//! Upper bounds for what single namespaces use of a cluster. A BrokerCluster and an access file
//! have the same.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::Size;
use crate::common::LABEL_PATTERN;
use crate::path::Path;
use crate::rules::bytes_from;

/// Smallest quota of bytes. Below it, a unit is probably missing.
const BYTES_MIN: &str = "1Mi";
/// Pattern of a size whose digits and suffix can amount to [`BYTES_MIN`].
///
/// Quotas in a list have this pattern instead of a rule. Kubernetes 1.31 ignores `maxLength` when
/// it estimates the cost of a rule for a quantity, and refuses the whole definition if such a rule
/// applies to each item of a long list. [`Quotas::problem`] finds sizes that are still too small.
pub(crate) const QUOTA_PATTERN: &str = "^([0-9]{7,19}([.][0-9]{1,3})?|\
    [0-9]{4,19}([.][0-9]{1,3})?(k|Ki)|[0-9]{1,19}([.][0-9]{1,3})?[MGTP]i?)$";

/// Upper bounds for what each namespace uses of a cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Quotas {
    /// Limits of every namespace. Default: none.
    #[serde(default, skip_serializing_if = "QuotaLimits::is_empty")]
    pub default: QuotaLimits,
    /// Limits of single namespaces, in place of those in `default`. What a namespace leaves out is
    /// as in `default`. At most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), extend(
        "x-kubernetes-list-type" = "map",
        "x-kubernetes-list-map-keys" = ["name"]
    ))]
    pub namespaces: Vec<NamespaceQuota>,
    /// Whether queues stop copying from topics of other namespaces while their own namespace is at
    /// its limit of `bytes`. The messages wait in the topic, as for a full queue. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_bindings: Option<bool>,
}

/// Upper bounds for what a namespace uses of a cluster. What is left out has no limit.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QuotaLimits {
    /// Size of the messages that its queues, dead-letter queues and topics keep, as a quantity. At
    /// least 1Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_from(BYTES_MIN))]
    pub bytes: Option<Size>,
    /// Messages that clients publish to its queues and topics in a second. 1 to 1000000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000_000))]
    pub messages_per_second: Option<u32>,
    /// Connections of its ServiceAccounts, 1 to 1000000. Not counted with `auth.mode: Open`, where
    /// no client is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub connections: Option<u32>,
}

/// The limits of one namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceQuota {
    /// Name of the namespace.
    #[schemars(length(min = 1, max = 63), regex(pattern = LABEL_PATTERN))]
    pub name: String,
    /// Size of the messages that its queues, dead-letter queues and topics keep, as a quantity. At
    /// least 1Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = QUOTA_PATTERN, "minimum" = 1 << 20))]
    pub bytes: Option<Size>,
    /// Messages that clients publish to its queues and topics in a second. 1 to 1000000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000_000))]
    pub messages_per_second: Option<u32>,
    /// Connections of its ServiceAccounts, 1 to 1000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub connections: Option<u32>,
}

impl QuotaLimits {
    /// Whether there is no limit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Quotas {
    /// Describes the first field that has no usable value, with its place in the quotas. For what
    /// no API server has checked.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let (at, problem) = self.problems(&Path::root()).into_iter().next()?;
        Some(format!("{at}: {problem}"))
    }

    /// The fields that a schema without rules accepts and that have no usable value. `root` is the
    /// place of the quotas.
    pub(crate) fn problems(&self, root: &Path) -> Vec<(Path, String)> {
        let mut problems = Vec::new();
        let mut check = |at: Path, size: &Option<Size>| {
            let problem = size.as_ref().and_then(size_problem);
            problems.extend(problem.map(|problem| (at.field("bytes"), problem)));
        };
        check(root.field("default"), &self.default.bytes);
        let list = root.field("namespaces");
        for (at, quota) in self.namespaces.iter().enumerate() {
            check(list.item(at), &quota.bytes);
        }
        problems
    }
}

/// Why a size is no quota.
fn size_problem(size: &Size) -> Option<String> {
    let bytes_min = Size::new(BYTES_MIN).bytes().unwrap_or_default();
    match size.bytes() {
        Ok(bytes) if bytes >= bytes_min => None,
        Ok(_) => Some(format!("{} is less than {BYTES_MIN}", size.as_str())),
        Err(error) => Some(error.to_string()),
    }
}
