//! The `Groups` service: shows consumer groups, resets their cursors, and deletes them.

use millrace_cluster::GroupName;
use millrace_cluster::argument::invalid;
use millrace_proto::v1;
use millrace_proto::v1::groups_server::Groups;
use tonic::{Request, Response, Status};

use super::serve::serve;
use super::{Front, caller};
use crate::convert;
use crate::status::status;

/// Implements `Groups`.
#[derive(Clone, Debug)]
pub(super) struct GroupsService(pub(super) Front);

serve! {
    impl Groups for GroupsService {
        fn list(v1::ListGroupsRequest) -> v1::ListGroupsResponse;
        fn describe(v1::DescribeGroupRequest) -> v1::DescribeGroupResponse;
        fn reset(v1::ResetGroupRequest) -> v1::ResetGroupResponse;
        fn delete(v1::DeleteGroupRequest) -> v1::DeleteGroupResponse;
    }
}

impl GroupsService {
    async fn list(
        &self,
        request: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsResponse>, Status> {
        let (caller, cluster) = (caller(&request), &self.0.cluster);
        let shards = cluster.group_shards().await.map_err(status)?;
        let listed = cluster.list_groups(&caller, &shards, request.into_inner());
        listed.await.map(Response::new).map_err(status)
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeGroupRequest>,
    ) -> Result<Response<v1::DescribeGroupResponse>, Status> {
        let (caller, asked) = (caller(&request), request.get_ref());
        let group = GroupName::new(&asked.namespace, &asked.name).map_err(status)?;
        let described = self.0.cluster.describe_group(&caller, &group);
        described.await.map(Response::new).map_err(status)
    }

    async fn reset(
        &self,
        request: Request<v1::ResetGroupRequest>,
    ) -> Result<Response<v1::ResetGroupResponse>, Status> {
        self.0.admit()?;
        let (caller, asked) = (caller(&request), request.get_ref());
        if asked.to.and_then(|to| to.at).is_none() {
            return Err(status(invalid("to", "is missing")));
        }
        let to = convert::position("to", asked.to).map_err(status)?;
        let reset = self.0.cluster.reset_group(&caller, asked, to);
        reset.await.map(Response::new).map_err(status)
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupResponse>, Status> {
        self.0.admit()?;
        let (caller, asked) = (caller(&request), request.get_ref());
        let group = GroupName::new(&asked.namespace, &asked.name).map_err(status)?;
        let deleted = self.0.cluster.delete_group(&caller, &group).await;
        deleted.map_err(status)?;
        Ok(Response::new(v1::DeleteGroupResponse {}))
    }
}
