//! Calls about queues and topics: list, describe, declare, change, delete, bind and trim. Shows
//! quotas, too.

use std::time::Duration;

use millrace_proto::v1::{
    BindRequest, BindResponse, ChangeTopicRequest, DeclareRequest, DeclareResponse, DeleteRequest,
    DescribeRequest, DescribeResponse, GroupSummary, ListGroupsRequest, ListRequest, ListResponse,
    LocateRequest, NamespaceQuotas, QuotasRequest, RouteRequest, RouteResponse, RoutingRequest,
    ShardLeader, Summary, TrimRequest, list_request::Kind,
};

use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};

use crate::client::Client;
use crate::error::Error;
use crate::feature_level::SELECTORS;
use crate::routing::Route;

/// Page size for lists: the most that a server returns on one page.
const PAGE_ITEMS: u32 = 1000;
/// How long a server works on a change while its cluster elects a leader, beyond the usual time of
/// a call.
const CHANGE_WAIT: Duration = Duration::from_secs(15);

/// Lists, describes and declares queues and topics. Created by [`Client::admin`].
#[derive(Clone, Debug)]
pub struct Admin {
    pub(crate) client: Client,
    /// Control token; `None` on the port for clients.
    pub(crate) authorization: Option<MetadataValue<Ascii>>,
}

impl Admin {
    pub(crate) const fn new(client: Client) -> Self {
        Self {
            client,
            authorization: None,
        }
    }

    /// Makes the same calls on a control port, with its token.
    pub(crate) const fn authorized(client: Client, by: MetadataValue<Ascii>) -> Self {
        Self {
            client,
            authorization: Some(by),
        }
    }

    /// Lists the queues or topics of a namespace, or of all namespaces if `namespace` is empty,
    /// ordered by address.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call.
    pub async fn list(&self, kind: Kind, namespace: &str) -> Result<Vec<Summary>, Error> {
        Ok(self.listing(kind, namespace).await?.items)
    }

    /// Like `list`, and tells in `filtered` whether the client's rights may hide some objects. The
    /// answer has the items of all pages.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call.
    pub async fn listing(&self, kind: Kind, namespace: &str) -> Result<ListResponse, Error> {
        self.pages(ListRequest {
            kind: kind.into(),
            namespace: namespace.to_owned(),
            ..ListRequest::default()
        })
        .await
    }

    /// Lists the queues and topics like `list`, together with their declarations.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call.
    pub async fn declarations(&self, namespace: &str) -> Result<Vec<Summary>, Error> {
        self.pages(ListRequest {
            namespace: namespace.to_owned(),
            with_declarations: true,
            ..ListRequest::default()
        })
        .await
        .map(|all| all.items)
    }

    pub(crate) async fn pages(&self, list: ListRequest) -> Result<ListResponse, Error> {
        let mut items = Vec::new();
        let mut page_token = String::new();
        loop {
            let request = ListRequest {
                page_size: PAGE_ITEMS,
                page_token: page_token.clone(),
                ..list.clone()
            };
            let ask = |route: Route| {
                let request = self.request(request.clone());
                async move { route.admin().list(request).await }
            };
            let page = self.client.query(None, Duration::ZERO, ask).await?;
            items.extend(page.items);
            if page.next_page_token.is_empty() {
                return Ok(ListResponse { items, ..page });
            }
            if page.next_page_token == page_token {
                return Err(Error::protocol("the list does not come to an end"));
            }
            page_token = page.next_page_token;
        }
    }

    /// The consumer groups of all namespaces with their lag. Unlike [`Client::groups`], this also
    /// works on a control port.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call.
    pub async fn group_lags(&self) -> Result<Vec<GroupSummary>, Error> {
        let list = ListGroupsRequest {
            page_size: PAGE_ITEMS,
            with_topics: true,
            ..ListGroupsRequest::default()
        };
        let listed = self.client.group_pages(list, |list| self.request(list));
        Ok(listed.await?.groups)
    }

    /// Whether a queue or topic exists and the client has any right to it. Unlike `describe`, this
    /// needs no right to browse.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call.
    pub async fn exists(&self, address: &str) -> Result<bool, Error> {
        let ask = |route: Route| {
            let addresses = vec![address.to_owned()];
            let request = self.request(LocateRequest { addresses });
            async move { route.routing().locate(request).await }
        };
        let answer = self.client.query(None, Duration::ZERO, ask).await?;
        Ok(answer.located.iter().any(|it| it.refused.is_none()))
    }

    /// The shard of a queue, or the shards of a topic in the order of its partitions.
    ///
    /// # Errors
    /// When the queue or topic does not exist, or no server can be reached.
    pub async fn shards_of(&self, address: &str) -> Result<Vec<u32>, Error> {
        let ask = |route: Route| {
            let addresses = vec![address.to_owned()];
            let request = self.request(LocateRequest { addresses });
            async move { route.routing().locate(request).await }
        };
        let answer = self.client.query(None, Duration::ZERO, ask).await?;
        let located = answer.located.into_iter().next().unwrap_or_default();
        match located.refused {
            Some(refusal) => Err(Error::from(refusal)),
            None => Ok(located.shards),
        }
    }

    /// The leaders that the server knows. A shard without one is left out.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call.
    pub async fn leaders(&self) -> Result<Vec<ShardLeader>, Error> {
        let ask = |route: Route| {
            let request = self.request(RoutingRequest {});
            async move { route.routing().metadata(request).await }
        };
        let answer = self.client.query(None, Duration::ZERO, ask).await?;
        Ok(answer.leaders)
    }

    /// Returns the declaration and the current state of a queue or topic.
    ///
    /// # Errors
    /// When the queue or topic does not exist, or no server can be reached.
    pub async fn describe(&self, address: &str) -> Result<DescribeResponse, Error> {
        let request = DescribeRequest {
            address: address.to_owned(),
        };
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.admin().describe(request).await }
        };
        self.client.query(None, Duration::ZERO, ask).await
    }

    /// Creates queues and topics, where the cluster lets clients do that. Those that exist are
    /// compared with the fields that the request sets. Can be repeated.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `DECLARED_DIFFERENTLY`, or another refusal of the server; when no server can
    /// be reached.
    pub async fn declare(&self, request: DeclareRequest) -> Result<(), Error> {
        self.declare_with_warnings(request).await.map(drop)
    }

    /// Like [`Self::declare`], and returns the warnings about the queues and topics.
    ///
    /// # Errors
    /// As for `declare`.
    pub async fn declare_with_warnings(
        &self,
        request: DeclareRequest,
    ) -> Result<DeclareResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.admin().declare(request).await }
        };
        self.client.call(None, CHANGE_WAIT, ask).await
    }

    /// Deletes queues and topics that clients have declared. Returns the addresses of those that
    /// existed.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `NOT_EMPTY`, or another refusal of the server; when no server can be reached.
    pub async fn delete(&self, request: DeleteRequest) -> Result<Vec<String>, Error> {
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.admin().delete(request).await }
        };
        let answer = self.client.call(None, CHANGE_WAIT, ask).await?;
        Ok(answer.deleted)
    }

    /// Makes and removes bindings of queues to topics. Can be repeated.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`, or another refusal of the server; when no
    /// server can be reached.
    pub async fn bind(&self, request: BindRequest) -> Result<(), Error> {
        self.bind_with_warnings(request).await.map(drop)
    }

    /// Like [`Self::bind`], and returns the warnings about the queues, and which of them read a
    /// topic from its earliest message.
    ///
    /// # Errors
    /// As for `bind`.
    pub async fn bind_with_warnings(&self, request: BindRequest) -> Result<BindResponse, Error> {
        let all = request.bindings.iter().chain(&request.removed);
        let selects = all
            .flat_map(|it| &it.binding)
            .any(|it| !it.selector.is_empty());
        // An older broker would ignore the selector, and bind all messages.
        if selects {
            (self.client)
                .require_level(SELECTORS, "selector", Some(CHANGE_WAIT))
                .await?;
        }
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.admin().bind(request).await }
        };
        self.client.call(None, CHANGE_WAIT, ask).await
    }

    /// Changes the settings of a topic that a client has declared. Can be repeated.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `NO_SUCH_TOPIC`, or another refusal of the server; when no server can be
    /// reached.
    pub async fn change_topic(&self, request: ChangeTopicRequest) -> Result<(), Error> {
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.admin().change_topic(request).await }
        };
        self.client.call(None, CHANGE_WAIT, ask).await.map(drop)
    }

    /// Removes the oldest messages of a partition, and returns the offset with which it begins now.
    ///
    /// # Errors
    /// `IN_USE` if a bound queue still needs them, `OFFSET_OUT_OF_RANGE`, or another refusal of the
    /// server; when no server can be reached.
    pub async fn trim(&self, request: TrimRequest) -> Result<u64, Error> {
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.admin().trim(request).await }
        };
        let answer = self.client.call(None, CHANGE_WAIT, ask).await?;
        Ok(answer.first)
    }

    /// The addresses of the queues and stored topics that would get a message which is published to
    /// an exchange or stored topic, and with `explain` the bindings on its way. Stores nothing.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`, or another refusal of the server; when no server can be reached.
    pub async fn route(&self, request: RouteRequest) -> Result<RouteResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.admin().route(request).await }
        };
        self.client.query(None, Duration::ZERO, ask).await
    }

    /// Shows the quotas of a namespace, or of all namespaces if `namespace` is empty, and what is
    /// used of them. The fullest namespace comes first.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call.
    pub async fn quotas(&self, namespace: &str) -> Result<Vec<NamespaceQuotas>, Error> {
        let request = QuotasRequest {
            namespace: namespace.to_owned(),
        };
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.admin().quotas(request).await }
        };
        let answer = self.client.query(None, Duration::ZERO, ask).await?;
        Ok(answer.namespaces)
    }

    pub(crate) fn request<T>(&self, body: T) -> Request<T> {
        let mut request = Request::new(body);
        if let Some(authorization) = &self.authorization {
            let metadata = request.metadata_mut();
            metadata.insert("authorization", authorization.clone());
        }
        request
    }
}
