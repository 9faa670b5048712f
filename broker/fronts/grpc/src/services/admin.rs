//! The `Admin` service: lists and describes queues and topics, declares and changes some for
//! clients, trims topics, shows quotas, and lists and closes connections.

use std::collections::BTreeMap;

use millrace_cluster::argument::{self, invalid};
use millrace_cluster::{Deletion, encoded_warnings};
use millrace_proto::v1;
use millrace_proto::v1::admin_server::Admin;
use millrace_types::Offset;
use tonic::{Request, Response, Status};

use super::serve::serve;
use super::{Front, caller};
use crate::convert::facts;
use crate::status::status;

/// Implements `Admin`.
#[derive(Clone, Debug)]
pub(super) struct AdminService(pub(super) Front);

serve! {
    impl Admin for AdminService {
        fn list(v1::ListRequest) -> v1::ListResponse;
        fn describe(v1::DescribeRequest) -> v1::DescribeResponse;
        fn route(v1::RouteRequest) -> v1::RouteResponse;
        fn declare(v1::DeclareRequest) -> v1::DeclareResponse;
        fn delete(v1::DeleteRequest) -> v1::DeleteResponse;
        fn bind(v1::BindRequest) -> v1::BindResponse;
        fn quotas(v1::QuotasRequest) -> v1::QuotasResponse;
        fn list_connections(v1::ListConnectionsRequest) -> v1::ListConnectionsResponse;
        fn close_connection(v1::CloseConnectionRequest) -> v1::CloseConnectionResponse;
        fn change_topic(v1::ChangeTopicRequest) -> v1::ChangeTopicResponse;
        fn trim(v1::TrimRequest) -> v1::TrimResponse;
    }
}

impl AdminService {
    async fn list(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListResponse>, Status> {
        let caller = caller(&request);
        let listed = self.0.cluster.list_objects(&caller, request.into_inner());
        listed.await.map(Response::new).map_err(status)
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::DescribeResponse>, Status> {
        let caller = caller(&request);
        let address = argument::address(&request.get_ref().address).map_err(status)?;
        let described = self.0.cluster.describe_object(&caller, &address);
        described.await.map(Response::new).map_err(status)
    }

    async fn route(
        &self,
        request: Request<v1::RouteRequest>,
    ) -> Result<Response<v1::RouteResponse>, Status> {
        let caller = caller(&request);
        let tested = self.0.cluster.test_route(&caller, request.into_inner());
        tested.await.map(Response::new).map_err(status)
    }

    async fn declare(
        &self,
        request: Request<v1::DeclareRequest>,
    ) -> Result<Response<v1::DeclareResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let objects = request.into_inner().objects;
        let declared = self.0.cluster.declare(&caller, objects).await;
        let warnings = encoded_warnings(declared.map_err(status)?);
        Ok(Response::new(v1::DeclareResponse { warnings }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteRequest>,
    ) -> Result<Response<v1::DeleteResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let request = request.into_inner();
        let deletion = match (request.orphans, request.force) {
            (true, _) => Deletion::Orphans,
            (false, true) => Deletion::WithMessages,
            (false, false) => Deletion::IfEmpty,
        };
        let addresses = request.addresses;
        let deleted = self.0.cluster.delete(&caller, &addresses, deletion).await;
        let deleted = deleted.map_err(status)?;
        Ok(Response::new(v1::DeleteResponse { deleted }))
    }

    async fn bind(
        &self,
        request: Request<v1::BindRequest>,
    ) -> Result<Response<v1::BindResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let v1::BindRequest { bindings, removed } = request.into_inner();
        let bound = self.0.cluster.bind(&caller, bindings, removed).await;
        Ok(Response::new(facts::bound(bound.map_err(status)?)))
    }

    async fn quotas(
        &self,
        request: Request<v1::QuotasRequest>,
    ) -> Result<Response<v1::QuotasResponse>, Status> {
        let caller = caller(&request);
        let namespace = request.into_inner().namespace;
        let namespace = Some(&*namespace).filter(|namespace| !namespace.is_empty());
        let uses = self.0.cluster.quotas_for(&caller, namespace).await;
        let uses = uses.map_err(status)?.into_iter();
        Ok(Response::new(v1::QuotasResponse {
            namespaces: uses.map(facts::quotas).collect(),
        }))
    }

    async fn list_connections(
        &self,
        request: Request<v1::ListConnectionsRequest>,
    ) -> Result<Response<v1::ListConnectionsResponse>, Status> {
        let caller = caller(&request);
        let listed = self.0.cluster.connections(&caller, request.into_inner());
        listed.await.map(Response::new).map_err(status)
    }

    async fn close_connection(
        &self,
        request: Request<v1::CloseConnectionRequest>,
    ) -> Result<Response<v1::CloseConnectionResponse>, Status> {
        let caller = caller(&request);
        let v1::CloseConnectionRequest { id, reason } = request.into_inner();
        let closed = self.0.cluster.close_connection(&caller, &id, &reason);
        let closed = closed.await.map_err(status)?;
        Ok(Response::new(v1::CloseConnectionResponse { closed }))
    }

    async fn change_topic(
        &self,
        request: Request<v1::ChangeTopicRequest>,
    ) -> Result<Response<v1::ChangeTopicResponse>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let request = request.into_inner();
        let address = argument::address(&request.address).map_err(status)?;
        if request.remove_compaction && request.compaction.is_some() {
            let text = "cannot be set together with compaction";
            return Err(status(invalid("remove_compaction", text)));
        }
        let change = |spec: &mut v1::TopicSpec| {
            change(spec, &request);
            Ok(())
        };
        let changed = self.0.cluster.change_topic(&caller, &address, &change);
        changed.await.map_err(status)?;
        Ok(Response::new(v1::ChangeTopicResponse {}))
    }

    async fn trim(
        &self,
        request: Request<v1::TrimRequest>,
    ) -> Result<Response<v1::TrimResponse>, Status> {
        use v1::trim_request::Extent;
        self.0.admit()?;
        let caller = caller(&request);
        let request = request.into_inner();
        let address = argument::address(&request.address).map_err(status)?;
        let before = match request.extent {
            Some(Extent::Before(offset)) => Some(Offset::new(offset)),
            Some(Extent::All(_)) => None,
            None => return Err(status(invalid("before", "is missing, and so is all"))),
        };
        let cluster = &self.0.cluster;
        let first = cluster.trim(&caller, &address, request.partition, before);
        let first = first.await.map_err(status)?.get();
        Ok(Response::new(v1::TrimResponse { first }))
    }
}

/// Takes over the fields that a request sets.
fn change(spec: &mut v1::TopicSpec, request: &v1::ChangeTopicRequest) {
    spec.partitions = request.partitions.unwrap_or(spec.partitions);
    spec.max_message_bytes = request.max_message_bytes.unwrap_or(spec.max_message_bytes);
    spec.partitioner = request.partitioner.unwrap_or(spec.partitioner);
    let retention = spec.retention.get_or_insert_default();
    if let Some(age) = request.retention_age {
        retention.age = Some(age).filter(|age| *age != prost_types::Duration::default());
    }
    retention.bytes = request.retention_bytes.unwrap_or(retention.bytes);
    retention.messages = request.retention_messages.unwrap_or(retention.messages);
    let passes = request.pass_open_transactions;
    retention.pass_open_transactions = passes.or(retention.pass_open_transactions);
    if let Some(given) = request.compaction {
        let compaction = spec.compaction.get_or_insert_default();
        compaction.tombstones = given.tombstones.or(compaction.tombstones);
        compaction.min_lag = given.min_lag.or(compaction.min_lag);
        let max_lag = given.max_lag.or(compaction.max_lag);
        compaction.max_lag = max_lag.filter(|lag| *lag != prost_types::Duration::default());
        compaction.dirty_percent = given.dirty_percent.or(compaction.dirty_percent);
    }
    spec.compaction = spec.compaction.filter(|_| !request.remove_compaction);
    let kept = spec.labels.iter();
    let kept = kept.filter(|label| !request.removed_labels.contains(&label.name));
    let mut labels = BTreeMap::new();
    for label in kept.chain(&request.labels) {
        labels.insert(&label.name, label);
    }
    spec.labels = labels.into_values().cloned().collect();
}
