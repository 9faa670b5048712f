//! The messages of KEDA's `externalscaler.proto`, as of its version 2.20.

use std::collections::BTreeMap;

use prost::Message;

/// A trigger of a ScaledObject. Not printable, because its metadata can have a token.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(super) struct ScaledObjectRef {
    #[prost(string, tag = "2")]
    pub(super) namespace: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(super) metadata: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(super) struct GetMetricsRequest {
    #[prost(message, required, tag = "1")]
    pub(super) object: ScaledObjectRef,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct IsActiveResponse {
    #[prost(bool, tag = "1")]
    pub(super) result: bool,
}

/// `GetMetricSpecResponse` or `GetMetricsResponse`, which have the same fields.
#[derive(Clone, PartialEq, Message)]
pub(super) struct MetricsResponse {
    #[prost(message, repeated, tag = "1")]
    metrics: Vec<NamedMetric>,
}

/// `MetricSpec` with a target, or `MetricValue` with a value.
#[derive(Clone, PartialEq, Message)]
struct NamedMetric {
    #[prost(string, tag = "1")]
    name: String,
    /// Earlier versions of KEDA read only this field.
    #[prost(int64, tag = "2")]
    whole: i64,
    #[prost(double, tag = "3")]
    float: f64,
}

impl MetricsResponse {
    pub(super) fn of(name: &str, number: u64) -> Self {
        let metrics = vec![NamedMetric {
            name: name.to_owned(),
            whole: i64::try_from(number).unwrap_or(i64::MAX),
            float: number as f64,
        }];
        Self { metrics }
    }
}
