//! Shows consumer groups, resets their cursors, and deletes them.

use std::time::Duration;

use millrace_proto::v1::{
    CursorReset, DeleteGroupRequest, DescribeGroupRequest, DescribeGroupResponse,
    ListGroupsRequest, ListGroupsResponse, ResetGroupRequest,
};
use tonic::Request;

use crate::client::Client;
use crate::error::Error;
use crate::feature_level;
use crate::routing::Route;

/// How long a call waits for the feature level of a cluster that has just been founded.
pub(crate) const LEVEL_WITHIN: Duration = Duration::from_secs(5);

impl Client {
    /// The groups of all pages, ordered by namespace and name.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call. Below feature level 4,
    /// `INVALID_ARGUMENT` with `feature_level` in its metadata.
    pub async fn groups(&self, list: ListGroupsRequest) -> Result<ListGroupsResponse, Error> {
        self.require_groups().await?;
        self.group_pages(list, Request::new).await
    }

    pub(crate) async fn group_pages(
        &self,
        mut list: ListGroupsRequest,
        request: impl Fn(ListGroupsRequest) -> Request<ListGroupsRequest> + Sync,
    ) -> Result<ListGroupsResponse, Error> {
        let mut groups = Vec::new();
        loop {
            let ask = |route: Route| {
                let list = request(list.clone());
                async move { route.groups().list(list).await }
            };
            let page = self.query(None, Duration::ZERO, ask).await?;
            groups.extend(page.groups);
            if page.next_page_token.is_empty() {
                return Ok(ListGroupsResponse { groups, ..page });
            }
            if page.next_page_token == list.page_token {
                return Err(Error::protocol("the list does not come to an end"));
            }
            list.page_token = page.next_page_token;
        }
    }

    /// The members of a group, and its cursors with their lag.
    ///
    /// # Errors
    /// As [`Client::groups`]; `NO_SUCH_GROUP`.
    pub async fn describe_group(
        &self,
        request: DescribeGroupRequest,
    ) -> Result<DescribeGroupResponse, Error> {
        self.require_groups().await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.groups().describe(request).await }
        };
        self.query(None, Duration::ZERO, ask).await
    }

    /// Moves the cursors of a group to a position, and returns where each was and is.
    ///
    /// # Errors
    /// As [`Client::groups`]; `IN_USE` if the group has members.
    pub async fn reset_group(&self, request: ResetGroupRequest) -> Result<Vec<CursorReset>, Error> {
        self.require_groups().await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.groups().reset(request).await }
        };
        Ok(self.call(None, Duration::ZERO, ask).await?.cursors)
    }

    /// Deletes a group with its cursors.
    ///
    /// # Errors
    /// As [`Client::groups`]; `NO_SUCH_GROUP`; `IN_USE` if the group has members.
    pub async fn delete_group(&self, request: DeleteGroupRequest) -> Result<(), Error> {
        self.require_groups().await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.groups().delete(request).await }
        };
        self.call(None, Duration::ZERO, ask).await.map(drop)
    }

    async fn require_groups(&self) -> Result<(), Error> {
        let (level, field) = (feature_level::GROUPS, "a consumer group");
        self.require_level(level, field, Some(LEVEL_WITHIN)).await
    }
}
