//! Calls of the control port, which steers a cluster. They need the control token.

mod backups;
mod links;

use std::time::Duration;

use millrace_proto::membership::v1::membership_client::MembershipClient;
use millrace_proto::membership::v1::{
    IdentifyRequest, IdentifyResponse, RecoverRequest, RecoverResponse, RestoreRequest,
    RestoreResponse,
};
use millrace_proto::v1::cluster_client::ClusterClient;
use millrace_proto::v1::{
    ApplyTopologyRequest, ApplyTopologyResponse, BlockersResponse, MetadataRequest,
    MetadataResponse, MoveReplicaRequest, NodeRequest, NodesRequest, NodesResponse,
    OrderedResponse, SetReplicationRequest, SetShardsRequest, ShardsRequest, ShardsResponse,
    TransferLeaderRequest,
};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request};

use crate::admin::Admin;
use crate::client::{Client, ClientOptions, REPLY_BYTES_MAX};
use crate::error::{Applied, Error};
use crate::routing::Route;

/// A topology with several pages is read again if it changes in between, at most this many times.
/// Changes arrive one after another, and each takes longer than reading a page.
const READS_MAX: usize = 5;
/// Reason by which brokers refuse a change that is based on an old revision of the topology.
const REVISION_CONFLICT: &str = "REVISION_CONFLICT";

/// Client of the control port.
#[derive(Clone, Debug)]
pub struct Control {
    client: Client,
    authorization: MetadataValue<Ascii>,
}

impl Control {
    /// Creates a client; the first call opens the connection. Must be called within a tokio
    /// runtime.
    ///
    /// # Errors
    /// When the URL is malformed, or the token has characters that are not allowed in a header.
    pub fn connect(options: impl Into<ClientOptions>, token: &str) -> Result<Self, Error> {
        let client = Client::connect(options)?.without_probes();
        // As bytes, since a header from a string must be ASCII.
        let bearer = format!("Bearer {}", token.trim()).into_bytes();
        let mut authorization = MetadataValue::<Ascii>::try_from(bearer).map_err(|_| {
            let text = "the control token has characters that a header cannot carry".to_owned();
            Error::local(
                Error::INVALID_OPTION,
                Code::InvalidArgument,
                Applied::No,
                text,
            )
        })?;
        authorization.set_sensitive(true);
        Ok(Self {
            client,
            authorization,
        })
    }

    /// Creates the interface to list and describe queues and topics.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::authorized(self.client.clone(), self.authorization.clone())
    }

    /// Returns the identity of the cluster and its complete topology, in as many calls as
    /// necessary.
    ///
    /// # Errors
    /// When no server can be reached, or the token is refused. `REVISION_CONFLICT` if the topology
    /// kept changing during all attempts.
    pub async fn metadata(&self) -> Result<MetadataResponse, Error> {
        self.metadata_unless(&[]).await
    }

    /// Like `metadata`, but without the objects if the topology still has the `fingerprint` that
    /// the caller knows.
    ///
    /// # Errors
    /// As for `metadata`.
    pub async fn metadata_unless(&self, known: &[u8]) -> Result<MetadataResponse, Error> {
        for _ in 0..READS_MAX {
            let mut whole = self.page(known, "").await?;
            if self.read_on(&mut whole).await? {
                return Ok(whole);
            }
        }
        let text = "the topology changed whenever it was half read".to_owned();
        Err(Error::local(
            REVISION_CONFLICT,
            Code::Aborted,
            Applied::No,
            text,
        ))
    }

    /// Adds the remaining pages to the first one. Returns `false` if the topology has changed in
    /// between.
    async fn read_on(&self, whole: &mut MetadataResponse) -> Result<bool, Error> {
        let Some(topology) = &mut whole.topology else {
            return Ok(true);
        };
        while topology.more {
            let last = topology.objects.last();
            let after = last.map_or("", |last| last.address.as_str());
            let next = self.page(&[], after).await?.topology.unwrap_or_default();
            if next.revision != topology.revision || next.objects.is_empty() {
                return Ok(false);
            }
            topology.more = next.more;
            topology.objects.extend(next.objects);
        }
        Ok(true)
    }

    async fn page(&self, known: &[u8], after: &str) -> Result<MetadataResponse, Error> {
        let asked = MetadataRequest {
            known: known.to_vec().into(),
            after: after.to_owned(),
            with_clients: false,
        };
        let ask = |route: Route| {
            let request = self.request(asked.clone());
            async move { rpc(&route).metadata(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Changes the topology. Either the whole delta is applied or nothing.
    ///
    /// # Errors
    /// `REVISION_CONFLICT` if the topology has changed since `base_revision`. Also when the server
    /// refuses the delta, or no server can be reached.
    pub async fn apply_topology(
        &self,
        delta: ApplyTopologyRequest,
    ) -> Result<ApplyTopologyResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(delta.clone());
            async move { rpc(&route).apply_topology(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Lists all nodes.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn nodes(&self) -> Result<NodesResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(NodesRequest {});
            async move { rpc(&route).nodes(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Lists all shards, and how far their replicas have come.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn shards(&self) -> Result<ShardsResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(ShardsRequest {});
            async move { rpc(&route).shards(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Lists the reasons why a node must not stop now; empty if it can.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn can_stop(&self, node_id: &str) -> Result<BlockersResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(NodeRequest {
                node_id: node_id.to_owned(),
            });
            async move { rpc(&route).can_stop(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Lists what a node has not received yet; empty if it has caught up.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn caught_up(&self, node_id: &str) -> Result<BlockersResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(NodeRequest {
                node_id: node_id.to_owned(),
            });
            async move { rpc(&route).caught_up(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Lets a node hand over the shards that it leads, and keeps it from leading others.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn drain_node(&self, node_id: &str) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(NodeRequest {
                node_id: node_id.to_owned(),
            });
            async move { rpc(&route).drain_node(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Allows a drained node to lead shards again.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn undrain_node(&self, node_id: &str) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(NodeRequest {
                node_id: node_id.to_owned(),
            });
            async move { rpc(&route).undrain_node(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Moves all replicas of a node to other nodes, and gives it no new ones.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn cordon_node(&self, node_id: &str) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(NodeRequest {
                node_id: node_id.to_owned(),
            });
            async move { rpc(&route).cordon_node(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Allows a cordoned node to have replicas again.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn uncordon_node(&self, node_id: &str) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(NodeRequest {
                node_id: node_id.to_owned(),
            });
            async move { rpc(&route).uncordon_node(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Removes a node from the cluster. It must not have replicas any more.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn forget_node(&self, node_id: &str) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(NodeRequest {
                node_id: node_id.to_owned(),
            });
            async move { rpc(&route).forget_node(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Makes another node the leader of a shard, and its preferred leader from then on.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn transfer_leader(
        &self,
        asked: TransferLeaderRequest,
    ) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(asked.clone());
            async move { rpc(&route).transfer_leader(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Moves a replica of a data shard to another node.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn move_replica(&self, asked: MoveReplicaRequest) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(asked.clone());
            async move { rpc(&route).move_replica(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Sets the number of voting replicas for every data shard, 1 to 5.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn set_replication(
        &self,
        asked: SetReplicationRequest,
    ) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(asked);
            async move { rpc(&route).set_replication(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Raises the number of data shards for queues and topics without a replication of their own.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn set_shards(&self, shards: u32) -> Result<OrderedResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(SetShardsRequest { shards });
            async move { rpc(&route).set_shards(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Asks which node answers at the control port. Works while the node has no catalogue.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn identify(&self) -> Result<IdentifyResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(IdentifyRequest {});
            async move {
                MembershipClient::new(route.channel())
                    .identify(request)
                    .await
            }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Has shards go on from a node's replicas alone, if a majority of their replicas is lost for
    /// good. The node itself has to be asked, at its own control port.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn recover(&self, node_id: &str) -> Result<RecoverResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(RecoverRequest {
                node_id: node_id.to_owned(),
                shards: Vec::new(),
            });
            async move {
                MembershipClient::new(route.channel())
                    .recover(request)
                    .await
            }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Lets shards whose only replicas are lost begin empty on this node. It cannot be undone.
    ///
    /// # Errors
    /// As `recover`.
    pub async fn begin_empty(
        &self,
        node_id: &str,
        shards: &[u32],
    ) -> Result<RecoverResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(RecoverRequest {
                node_id: node_id.to_owned(),
                shards: shards.to_vec(),
            });
            let mut membership = MembershipClient::new(route.channel());
            async move { membership.begin_empty(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Orders a new beginning after disks were restored from copies. Any node of the cluster takes
    /// the order, and a repetition does no harm.
    ///
    /// # Errors
    /// When the server refuses the call or the token, or no server can be reached.
    pub async fn restore(&self, wanted: RestoreRequest) -> Result<RestoreResponse, Error> {
        let ask = |route: Route| {
            let request = self.request(wanted.clone());
            async move {
                MembershipClient::new(route.channel())
                    .restore(request)
                    .await
            }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    fn request<T>(&self, body: T) -> Request<T> {
        let mut request = Request::new(body);
        request
            .metadata_mut()
            .insert("authorization", self.authorization.clone());
        request
    }
}

fn rpc(route: &Route) -> ClusterClient<tonic::transport::Channel> {
    ClusterClient::new(route.channel()).max_decoding_message_size(REPLY_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_token_that_no_header_can_carry_is_refused() {
        let error = Control::connect("http://127.0.0.1:1", "a\nb").unwrap_err();
        assert_eq!(error.reason, Error::INVALID_OPTION);
    }

    #[tokio::test]
    async fn a_token_need_not_be_ascii() {
        let control = Control::connect("http://127.0.0.1:1", "grün").unwrap();
        let sent = control.authorization.as_encoded_bytes();
        assert_eq!(sent, "Bearer grün".as_bytes());
    }
}
