//! KEDA's side of `externalscaler.proto`, with all its fields.

use std::collections::BTreeMap;

use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::support::within;

#[derive(Clone, PartialEq, Message)]
struct ScaledObjectRef {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    namespace: String,
    #[prost(btree_map = "string, string", tag = "3")]
    scaler_metadata: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct GetMetricsRequest {
    #[prost(message, optional, tag = "1")]
    scaled_object_ref: Option<ScaledObjectRef>,
    #[prost(string, tag = "2")]
    metric_name: String,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct IsActiveResponse {
    #[prost(bool, tag = "1")]
    pub(super) result: bool,
}

/// `GetMetricSpecResponse` and `GetMetricsResponse`.
#[derive(Clone, PartialEq, Message)]
struct Metrics {
    #[prost(message, repeated, tag = "1")]
    all: Vec<Metric>,
}

#[derive(Clone, PartialEq, Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int64, tag = "2")]
    whole: i64,
    #[prost(double, tag = "3")]
    float: f64,
}

/// One trigger of a ScaledObject.
pub(super) struct Keda {
    channel: Channel,
    object: ScaledObjectRef,
}

/// Repeats a call while it is refused as unavailable, as in an election.
pub(super) async fn answered<T, F: Future<Output = Result<T, Status>>>(call: impl Fn() -> F) -> T {
    within(async {
        loop {
            match call().await {
                Err(status) if status.code() == Code::Unavailable => {}
                other => return other.unwrap(),
            }
        }
    })
    .await
}

impl Keda {
    /// A trigger in the namespace `test`.
    pub(super) fn new(channel: Channel, fields: &[(&str, &str)]) -> Self {
        let mut scaler_metadata = BTreeMap::new();
        for (key, value) in fields.iter().chain(&[("scalerAddress", "main:7070")]) {
            scaler_metadata.insert((*key).to_owned(), (*value).to_owned());
        }
        let object = ScaledObjectRef {
            name: "workers".to_owned(),
            namespace: "test".to_owned(),
            scaler_metadata,
        };
        Self { channel, object }
    }

    pub(super) fn in_namespace(mut self, namespace: &str) -> Self {
        self.object.namespace = namespace.to_owned();
        self
    }

    /// The name of the metric, and its target.
    pub(super) async fn spec(&self) -> Result<(String, i64), Status> {
        Ok(only(self.call("GetMetricSpec", self.object.clone()).await?))
    }

    pub(super) async fn value(&self) -> Result<i64, Status> {
        let request = GetMetricsRequest {
            scaled_object_ref: Some(self.object.clone()),
            metric_name: "millrace-backlog".to_owned(),
        };
        Ok(only(self.call("GetMetrics", request).await?).1)
    }

    async fn is_active(&self) -> Result<bool, Status> {
        let reply: IsActiveResponse = self.call("IsActive", self.object.clone()).await?;
        Ok(reply.result)
    }

    /// The two calls of each polling interval.
    pub(super) async fn poll(&self) -> (i64, bool) {
        let value = answered(|| self.value()).await;
        (value, answered(|| self.is_active()).await)
    }

    pub(super) async fn stream(&self) -> Result<Streaming<IsActiveResponse>, Status> {
        let (mut grpc, path) = self.ready("StreamIsActive").await;
        let request = Request::new(self.object.clone());
        let call = grpc.server_streaming(request, path, ProstCodec::default());
        Ok(within(call).await?.into_inner())
    }

    /// The codes of `GetMetrics`, `IsActive` and `StreamIsActive`.
    pub(super) async fn codes(&self) -> [Code; 3] {
        let (value, active, stream) = tokio::join!(self.value(), self.is_active(), self.stream());
        let errors = [value.err(), active.err(), stream.err()];
        errors.map(|error| error.map_or(Code::Ok, |status| status.code()))
    }

    async fn call<In, Out>(&self, method: &str, request: In) -> Result<Out, Status>
    where
        In: Message + 'static,
        Out: Message + Default + 'static,
    {
        let (mut grpc, path) = self.ready(method).await;
        let call = grpc.unary(
            Request::new(request),
            path,
            ProstCodec::<In, Out>::default(),
        );
        Ok(within(call).await?.into_inner())
    }

    async fn ready(&self, method: &str) -> (Grpc<Channel>, PathAndQuery) {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.unwrap();
        let path = format!("/externalscaler.ExternalScaler/{method}");
        (grpc, path.parse().unwrap())
    }
}

fn only(metrics: Metrics) -> (String, i64) {
    let [metric] = <[Metric; 1]>::try_from(metrics.all).unwrap();
    assert_eq!(metric.float, metric.whole as f64);
    (metric.name, metric.whole)
}
