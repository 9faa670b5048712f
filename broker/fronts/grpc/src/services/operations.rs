//! The private call by which another node has this one execute an operation. Only the peer port
//! has it.

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::routing::post;
use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_cluster::{Cluster, OPERATION_BYTES_MAX, OPERATION_PATH, OperationCall};
use tonic::server::{Grpc, UnaryService};
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::caller;
use crate::status::status;

/// Adds the call to the services of a port.
pub(super) fn add(mut routes: Routes, cluster: &Cluster) -> Routes {
    let service = OperationService(cluster.clone());
    let serve = move |request: HttpRequest| async move {
        let codec = ProstCodec::<Bytes, OperationCall>::default();
        let mut grpc = Grpc::new(codec).max_decoding_message_size(OPERATION_BYTES_MAX);
        grpc.unary(service, request).await.map(Body::new)
    };
    let router = routes.axum_router_mut();
    *router = std::mem::take(router).route(OPERATION_PATH, post(serve));
    routes
}

#[derive(Clone)]
struct OperationService(Cluster);

impl UnaryService<OperationCall> for OperationService {
    type Response = Bytes;
    type Future = BoxFuture<'static, Result<Response<Bytes>, Status>>;

    fn call(&mut self, request: Request<OperationCall>) -> Self::Future {
        let (cluster, caller) = (self.0.clone(), caller(&request));
        Box::pin(async move {
            let reply = cluster.serve_operation(&caller, request.into_inner());
            reply.await.map(Response::new).map_err(status)
        })
    }
}
