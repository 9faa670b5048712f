//! Settings for the namespaces that may have queues and topics in a cluster.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::quotas::Quotas;
use super::{QUALIFIED_PATTERN, selector};
use crate::common::LABEL_PATTERN;

/// Which namespaces may have queues and topics in a cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tenancy {
    /// Namespaces whose queues and topics may name this cluster in `clusterRef`. When a namespace
    /// is no longer allowed, its queues and topics are frozen with their messages until it is
    /// allowed again.
    #[serde(default)]
    pub allowed_namespaces: AllowedNamespaces,
    /// Lets clients with the permission `declare` create queues and topics while they run, without
    /// resources. The brokers restart when this is turned on or off, and take over other changes
    /// within two minutes. Default: with a listener for Kafka or AMQP, 10000 in each of
    /// `allowedNamespaces`; otherwise clients cannot declare anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_objects: Option<ClientObjects>,
    /// Upper bounds for what each namespace uses of the whole cluster. Running brokers take over a
    /// change within two minutes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quotas: Option<Quotas>,
}

/// Queues and topics that clients may declare.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClientObjects {
    /// Upper bound for the queues and topics that clients have in one namespace. 0 to 100000.
    #[schemars(range(min = 0, max = 100_000))]
    pub max: u32,
    /// Namespaces in which clients may declare queues and topics. At most 64. Default: the
    /// namespace of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 63), regex(pattern = LABEL_PATTERN)))]
    pub namespaces: Vec<String>,
}

/// Namespaces that may use a cluster. The cluster's own namespace is always allowed.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.selector) == (self.from == 'Selector')")
        .message("is for `from: Selector`, and needed there")
        .field_path(".selector")
)]
pub struct AllowedNamespaces {
    /// Which namespaces are allowed. Default: Same.
    #[serde(default)]
    pub from: AllowedFrom,
    /// Labels that a namespace must have, with `from: Selector`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<NamespaceSelector>,
}

/// Which namespaces may use a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AllowedFrom {
    /// Only the cluster's own namespace.
    #[default]
    Same,
    /// Namespaces with the labels of `selector`.
    Selector,
    /// All namespaces.
    All,
}

/// Labels that a namespace must have. All conditions must hold, as in Kubernetes' label selectors.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceSelector {
    /// Labels with their required values. At most 16.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "selector")]
    pub match_labels: BTreeMap<String, String>,
    /// Conditions on labels. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub match_expressions: Vec<LabelExpression>,
}

/// A condition on a label.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(
        "(self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)"
    )
        .message("are for In and NotIn, and needed there")
        .field_path(".values")
)]
pub struct LabelExpression {
    /// Key of the label.
    #[schemars(length(min = 1, max = 317), regex(pattern = QUALIFIED_PATTERN))]
    pub key: String,
    /// How the value of the label is compared.
    pub operator: LabelOperator,
    /// Values for the comparison. At most 32.
    #[serde(default)]
    #[schemars(length(max = 32), inner(length(max = 63)))]
    pub values: Vec<String>,
}

/// How the value of a label is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LabelOperator {
    /// The label has one of the values.
    In,
    /// The label has none of the values, or is absent.
    NotIn,
    /// The label is present.
    Exists,
    /// The label is absent.
    DoesNotExist,
}
