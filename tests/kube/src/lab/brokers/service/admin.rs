//! The figures of the fake brokers' queues, which are always empty. Topics have none.

use millrace_proto::v1;
use tonic::{Request, Response, Status};

use super::{Answer, called};
use crate::lab::brokers::Brokers;

const UNUSED: &str = "the operator does not ask for it";

#[tonic::async_trait]
impl v1::admin_server::Admin for Brokers {
    async fn list(&self, request: Request<v1::ListRequest>) -> Answer<v1::ListResponse> {
        let state = self.state();
        let (_, cluster) = state.cluster(called(&request))?;
        let items = cluster.objects.iter().map(|(address, object)| {
            let empty = v1::summary::Stats::Queue(v1::QueueStats::default());
            v1::Summary {
                address: address.clone(),
                orphaned: object.is_orphan,
                stats: address.starts_with("queue/").then_some(empty),
                ..v1::Summary::default()
            }
        });
        Ok(Response::new(v1::ListResponse {
            items: items.collect(),
            ..v1::ListResponse::default()
        }))
    }

    async fn describe(&self, _: Request<v1::DescribeRequest>) -> Answer<v1::DescribeResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn declare(&self, _: Request<v1::DeclareRequest>) -> Answer<v1::DeclareResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn delete(&self, _: Request<v1::DeleteRequest>) -> Answer<v1::DeleteResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn bind(&self, _: Request<v1::BindRequest>) -> Answer<v1::BindResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn route(&self, _: Request<v1::RouteRequest>) -> Answer<v1::RouteResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn quotas(&self, _: Request<v1::QuotasRequest>) -> Answer<v1::QuotasResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn list_connections(
        &self,
        _: Request<v1::ListConnectionsRequest>,
    ) -> Answer<v1::ListConnectionsResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn close_connection(
        &self,
        _: Request<v1::CloseConnectionRequest>,
    ) -> Answer<v1::CloseConnectionResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn change_topic(
        &self,
        _: Request<v1::ChangeTopicRequest>,
    ) -> Answer<v1::ChangeTopicResponse> {
        Err(Status::unimplemented(UNUSED))
    }

    async fn trim(&self, _: Request<v1::TrimRequest>) -> Answer<v1::TrimResponse> {
        Err(Status::unimplemented(UNUSED))
    }
}
