//! When a queue needs a look, and whether it has metrics of its own.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Span;
use crate::rules::between;
use crate::topology::{CompileError, duration};

/// Changes when a queue gets a verdict.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueAlerts {
    /// The health status is FallsBehind if a message has waited for longer than this duration. 1s
    /// to 10 years. With this limit or `backlog`, a growing backlog alone is no reason. Default:
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1s", "87600h"))]
    pub oldest: Option<Span>,
    /// The health status is FallsBehind if more messages wait than this. At least 1. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub backlog: Option<i64>,
    /// Health statuses that the queue never gets, such as NobodyConsumes for a queue that is
    /// emptied once a night. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub disabled: Vec<OptionalVerdict>,
}

/// A verdict that a queue can do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OptionalVerdict {
    /// Retention has removed messages before a binding had copied them.
    Missed,
    /// Publishes are refused, or bindings wait for room.
    Full,
    /// A binding cannot copy.
    BindingStalled,
    /// Messages wait, and there is neither a consumer nor a poller.
    NobodyConsumes,
    /// Consumers hold messages and settle none.
    ConsumersStuck,
    /// Most deliveries fail, or keys are parked.
    Failing,
    /// The backlog keeps growing, or is beyond a limit.
    FallsBehind,
    /// Messages are dropped by overflow, by expiry, or for want of a dead-letter queue.
    Dropping,
}

/// What the metrics say about a queue.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueObservability {
    /// Whether the queue has time series of its own. `Auto`: if it is in use, and as far as the
    /// broker's limit of series allows. `Always`: also while it is idle. `Never`: it counts only in
    /// sums. Default: Auto.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<QueueMetrics>,
}

/// Whether a queue has time series of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum QueueMetrics {
    /// Also while it is idle.
    Always,
    /// If it is in use, and as far as the broker's limit of series allows.
    Auto,
    /// It counts only in sums.
    Never,
}

impl QueueAlerts {
    /// The alerts in the protocol; none if they change nothing, so that they need no feature level.
    pub(crate) fn wire(&self) -> Result<Option<v1::QueueAlerts>, CompileError> {
        let (field, value) = ("spec.alerts.backlog", self.backlog.unwrap_or(0));
        let alerts = v1::QueueAlerts {
            oldest: duration("spec.alerts.oldest", self.oldest.as_ref())?,
            backlog: u64::try_from(value).map_err(|_| CompileError::Negative { field, value })?,
            disabled: self.disabled.iter().map(|it| it.kind().into()).collect(),
        };
        Ok((alerts != v1::QueueAlerts::default()).then_some(alerts))
    }
}

impl OptionalVerdict {
    const ALL: [Self; 8] = [
        Self::Missed,
        Self::Full,
        Self::BindingStalled,
        Self::NobodyConsumes,
        Self::ConsumersStuck,
        Self::Failing,
        Self::FallsBehind,
        Self::Dropping,
    ];

    /// The verdict in the protocol.
    #[must_use]
    pub const fn kind(self) -> Kind {
        match self {
            Self::Missed => Kind::Missed,
            Self::Full => Kind::Full,
            Self::BindingStalled => Kind::BindingStalled,
            Self::NobodyConsumes => Kind::NobodyConsumes,
            Self::ConsumersStuck => Kind::ConsumersStuck,
            Self::Failing => Kind::Failing,
            Self::FallsBehind => Kind::FallsBehind,
            Self::Dropping => Kind::Dropping,
        }
    }

    /// Converts a verdict of the protocol; `None` if a queue cannot do without it.
    #[must_use]
    pub fn of(kind: Kind) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.kind() == kind)
    }
}

impl QueueObservability {
    /// The choice in the protocol.
    pub(crate) const fn wire(&self) -> v1::QueueMetrics {
        match self.metrics {
            None | Some(QueueMetrics::Auto) => v1::QueueMetrics::Unspecified,
            Some(QueueMetrics::Always) => v1::QueueMetrics::Always,
            Some(QueueMetrics::Never) => v1::QueueMetrics::Never,
        }
    }
}
