//! The `Monitor` service: the overview of the cluster, and its brokers.

use millrace_proto::v1;
use millrace_proto::v1::monitor_server::Monitor;
use tonic::{Request, Response, Status};

use super::serve::serve;
use super::{Front, caller};
use crate::status::status;

/// Implements `Monitor`.
#[derive(Clone, Debug)]
pub(super) struct MonitorService(pub(super) Front);

serve! {
    impl Monitor for MonitorService {
        fn overview(v1::OverviewRequest) -> v1::OverviewResponse;
        fn brokers(v1::BrokersRequest) -> v1::BrokersResponse;
    }
}

impl MonitorService {
    async fn overview(
        &self,
        request: Request<v1::OverviewRequest>,
    ) -> Result<Response<v1::OverviewResponse>, Status> {
        let caller = caller(&request);
        let overview = self.0.cluster.overview(&caller, request.into_inner());
        overview.await.map(Response::new).map_err(status)
    }

    async fn brokers(
        &self,
        request: Request<v1::BrokersRequest>,
    ) -> Result<Response<v1::BrokersResponse>, Status> {
        let caller = caller(&request);
        let brokers = self.0.cluster.brokers(&caller);
        brokers.await.map(Response::new).map_err(status)
    }
}
