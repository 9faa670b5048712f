//! Lists and closes the connections of all nodes. The first node decides which connections the
//! caller may see, and each node selects these from its own table.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use millrace_access::{ClosedConnection, Mode, Principal, Verb};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, NOTE_BYTES_MAX, NodeId, Refusal};
use prost::Message;

use super::ConnectionRow;
use crate::auth::AuthLayer;
use crate::base::argument::{Bounded, invalid, length};
use crate::base::caller::Caller;
use crate::base::system::lock;
use crate::forward::operation::{Operation, Place, operate};

const PAGE: Bounded = Bounded {
    field: "page_size",
    default: 1_000,
    max: 1_000,
};
/// Time that a node has to report its connections. A node that is silent for longer is left out.
const REPORT_WITHIN: Duration = Duration::from_secs(2);

impl AuthLayer {
    /// One page of the connections to all nodes, by node and then the oldest first. Below feature
    /// level 4, only those to this node.
    ///
    /// In mode `Enforce` a caller gets those of its own user. With the right `manage` for all
    /// queues of the request's namespace it gets those of the users there, and with that right for
    /// all namespaces it gets all.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`, `INVALID_ARGUMENT`.
    #[crate::boxed]
    pub async fn connections(
        &self,
        caller: &Caller,
        request: v1::ListConnectionsRequest,
    ) -> Result<v1::ListConnectionsResponse, Refusal> {
        let caller = &self.admit_known(caller).await?;
        let (after, page_size) = (check(&request)?, PAGE.check(request.page_size)? as usize);
        let only_user = self.restriction(caller, &request.namespace).await?;
        let mut page = v1::ListConnectionsResponse {
            filtered: only_user.is_some(),
            ..v1::ListConnectionsResponse::default()
        };
        let mut nodes = self.operating_nodes();
        nodes.retain(|node| *node >= after.0 && node.to_string().starts_with(&request.node));
        nodes.sort_unstable();
        let limit = caller.left().map_or(REPORT_WITHIN, |left| left / 2);
        let hurried = &Caller::clone(caller).within(limit.min(REPORT_WITHIN));
        let ask = |node: NodeId| {
            let search = ConnectionSearch {
                filter: Some(request.clone()),
                only_user: only_user.clone(),
                after: if node == after.0 { after.1 } else { 0 },
                // One more shows whether another page follows.
                rows_max: page_size as u64 + 1,
            };
            operate::<FindConnections>(self, hurried, Place::Node(node), search)
        };
        let replies = join_all(nodes.iter().copied().map(ask)).await;
        for (node, reply) in nodes.into_iter().zip(replies) {
            match reply {
                Ok(reply) => page.connections.extend(reply.connections),
                Err(_) => page.silent_nodes.push(node.to_string()),
            }
            if page.connections.len() > page_size {
                page.connections.truncate(page_size);
                let last = page.connections.last();
                page.next_page_token = last.map(|it| it.id.clone()).unwrap_or_default();
                break;
            }
        }
        Ok(page)
    }

    /// Closes a connection to any node. A client of AMQP is told the reason; for others it is as if
    /// the network had lost the connection. Returns false if there is no such connection, or the
    /// caller could not list it.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`, `INVALID_ARGUMENT`; `SHARD_UNAVAILABLE` if the
    /// connection's node does not answer.
    #[crate::boxed]
    pub async fn close_connection(
        &self,
        caller: &Caller,
        id: &str,
        reason: &str,
    ) -> Result<bool, Refusal> {
        let caller = &self.admit_known(caller).await?;
        length("reason", reason, NOTE_BYTES_MAX)?;
        let Some((place, found)) = self.find_connection(caller, id).await? else {
            return Ok(false);
        };
        let is_allowed = self.may_close(caller, &found).await?;
        let closed = ClosedConnection {
            id: &found.id,
            protocol: &found.protocol,
            address: &found.client_address,
            user: &found.user,
            note: reason,
            is_allowed,
        };
        let principal = caller.principal().map(|it| &**it);
        self.access().note_close(principal, closed, caller.source());
        if !is_allowed {
            return Ok(false);
        }
        let (id, reason) = (found.id, reason.replace(char::is_control, " "));
        let request = v1::CloseConnectionRequest { id, reason };
        let reply = operate::<EndConnection>(self, caller, place, request);
        Ok(reply.await?.closed)
    }

    /// The connection that [`Self::close_connection`] would close.
    ///
    /// # Errors
    /// As that call.
    #[crate::boxed]
    pub async fn closable_connection(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<Option<v1::Connection>, Refusal> {
        let caller = &self.admit_known(caller).await?;
        let Some((_, found)) = self.find_connection(caller, id).await? else {
            return Ok(None);
        };
        Ok(self.may_close(caller, &found).await?.then_some(found))
    }

    async fn may_close(&self, caller: &Caller, found: &v1::Connection) -> Result<bool, Refusal> {
        // A node of an earlier version names only the user.
        let namespace = Principal::namespace_of(&found.user).unwrap_or(&found.namespace);
        let only_user = self.restriction(caller, namespace).await?;
        Ok(only_user.is_none_or(|user| user == found.user))
    }

    /// Selects the connections that a caller could list: in mode `Enforce` those of a namespace,
    /// unless that is empty.
    pub(crate) async fn listable_connections(
        &self,
        caller: &Caller,
        namespace: &str,
    ) -> Result<ConnectionSearch, Refusal> {
        let only_user = self.restriction(caller, namespace).await?;
        // In the other modes, a connection need not have a user that tells its namespace.
        let is_narrowed = only_user.is_none() && self.access().mode() == Mode::Enforce;
        let filter = is_narrowed.then(|| v1::ListConnectionsRequest {
            namespace: namespace.to_owned(),
            ..v1::ListConnectionsRequest::default()
        });
        Ok(ConnectionSearch {
            filter,
            only_user,
            ..ConnectionSearch::default()
        })
    }

    /// Numbers of the selected connections to this node.
    pub(crate) fn connections_by_protocol(
        &self,
        search: &ConnectionSearch,
    ) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::<&str, u64>::new();
        let rows = lock(&self.connection_table().rows);
        for row in rows.values().filter(|row| search.selects(row)) {
            *counts.entry(row.arrival.protocol).or_default() += 1;
        }
        let counts = counts.into_iter();
        counts
            .map(|(name, count)| (name.to_owned(), count))
            .collect()
    }

    async fn find_connection(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<Option<(Place, v1::Connection)>, Refusal> {
        let Some((node, number)) = parse(id) else {
            return Ok(None);
        };
        let search = ConnectionSearch {
            after: number.saturating_sub(1),
            rows_max: 1,
            ..ConnectionSearch::default()
        };
        let place = Place::Node(node);
        let found = match operate::<FindConnections>(self, caller, place, search).await {
            Ok(mut reply) => reply.connections.pop(),
            Err(refusal) if refusal.code == ErrorCode::NoSuchNode => None,
            Err(refusal) => return Err(refusal),
        };
        Ok(found.filter(|it| it.id == id).map(|it| (place, it)))
    }

    /// The only user whose connections a caller may see; `None` if it may see all of a namespace,
    /// or of the cluster if `namespace` is empty.
    async fn restriction(
        &self,
        caller: &Caller,
        namespace: &str,
    ) -> Result<Option<String>, Refusal> {
        if self.access().mode() != Mode::Enforce {
            return Ok(None);
        }
        let principal = self.identity(caller).await?;
        // Only a right to all names covers the name `*`.
        let queues = |namespace: &str| Address::Queue {
            namespace: namespace.to_owned(),
            name: "*".to_owned(),
        };
        let sees_all = self.access().grants(&principal, Verb::Manage, &queues("*"))
            || !namespace.is_empty() && self.may_manage(caller, &queues(namespace)).await;
        Ok((!sees_all).then(|| principal.user().to_owned()))
    }
}

/// Checks the filters of a request, and returns the connection after which its page begins.
fn check(request: &v1::ListConnectionsRequest) -> Result<(NodeId, u64), Refusal> {
    length("node", &request.node, NOTE_BYTES_MAX)?;
    length("protocol", &request.protocol, NOTE_BYTES_MAX)?;
    length("user", &request.user, NOTE_BYTES_MAX)?;
    length("client_address", &request.client_address, NOTE_BYTES_MAX)?;
    let namespace = &request.namespace;
    let address = format!("topic/{namespace}/any").parse::<Address>();
    if !namespace.is_empty() && !address.is_ok_and(|it| it.namespace() == namespace) {
        return Err(invalid("namespace", "is no name of a namespace"));
    }
    match request.page_token.as_str() {
        "" => Ok((NodeId::new(0), 0)),
        token => parse(token)
            .ok_or_else(|| invalid("page_token", "is none of ours; start again without it")),
    }
}

fn parse(id: &str) -> Option<(NodeId, u64)> {
    let (node, number) = id.split_once('-')?;
    let node = u64::from_str_radix(node, 16).ok()?;
    Some((NodeId::new(node), number.parse().ok()?))
}

/// Selects connections of one node.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConnectionSearch {
    /// Its protocol, user and namespace count.
    #[prost(message, optional, tag = "1")]
    filter: Option<v1::ListConnectionsRequest>,
    /// Set if the caller may see only the connections of this user.
    #[prost(string, optional, tag = "2")]
    only_user: Option<String>,
    /// Number of the last connection that is left out.
    #[prost(uint64, tag = "3")]
    after: u64,
    #[prost(uint64, tag = "4")]
    rows_max: u64,
}

impl ConnectionSearch {
    fn selects(&self, row: &ConnectionRow) -> bool {
        let user = row.user.get().map(String::as_str);
        let fits = |wanted: &str, actual: Option<&str>| wanted.is_empty() || actual == Some(wanted);
        self.only_user.as_deref().is_none_or(|it| user == Some(it))
            && self.filter.as_ref().is_none_or(|filter| {
                fits(&filter.protocol, Some(row.arrival.protocol))
                    && fits(&filter.user, user)
                    && is_from(&filter.client_address, row.arrival.client)
                    && fits(&filter.namespace, row.namespace())
            })
    }
}

/// True if `wanted` is empty, or the address of the client with or without its port.
fn is_from(wanted: &str, client: SocketAddr) -> bool {
    let is_host = |host: IpAddr| host.to_canonical() == client.ip().to_canonical();
    match wanted.parse::<SocketAddr>() {
        Ok(socket) => is_host(socket.ip()) && socket.port() == client.port(),
        Err(_) => wanted.is_empty() || wanted.parse().is_ok_and(is_host),
    }
}

/// Reports connections of one node.
pub(crate) struct FindConnections;

impl Operation for FindConnections {
    const NAME: &'static str = "FindConnections";
    const IS_READ_ONLY: bool = true;
    type Layer = AuthLayer;
    type Request = ConnectionSearch;
    type Reply = v1::ListConnectionsResponse;

    async fn run(
        cluster: &AuthLayer,
        _: &Caller,
        search: ConnectionSearch,
    ) -> Result<Self::Reply, Refusal> {
        let (node, rows) = (
            cluster.broker().node_id(),
            lock(&cluster.connection_table().rows),
        );
        let later = rows.range(search.after.saturating_add(1)..);
        let selected = later.map(|(_, row)| row).filter(|row| search.selects(row));
        let page = selected.take(usize::try_from(search.rows_max).unwrap_or(usize::MAX));
        Ok(v1::ListConnectionsResponse {
            connections: page.map(|row| row.facts(node)).collect(),
            ..v1::ListConnectionsResponse::default()
        })
    }
}

/// Closes a connection of one node.
pub(crate) struct EndConnection;

impl Operation for EndConnection {
    const NAME: &'static str = "EndConnection";
    const IS_READ_ONLY: bool = false;
    type Layer = AuthLayer;
    type Request = v1::CloseConnectionRequest;
    type Reply = v1::CloseConnectionResponse;

    async fn run(
        cluster: &AuthLayer,
        _: &Caller,
        request: Self::Request,
    ) -> Result<Self::Reply, Refusal> {
        let number = parse(&request.id).map_or(0, |(_, number)| number);
        let table = cluster.connection_table();
        let row = lock(&table.rows).get(&number).cloned();
        let reason = super::CloseRequest::Asked(request.reason);
        let closed = row.map(|row| row.close(reason)).is_some();
        Ok(v1::CloseConnectionResponse { closed })
    }
}
