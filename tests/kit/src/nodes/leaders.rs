//! Asks a cluster for the leaders and replicas of its shards, and moves leaders.

use anyhow::{Context as _, Result};
use millrace_proto::v1::routing_client::RoutingClient;
use millrace_proto::v1::{LocateRequest, RoutingRequest, Shard, TransferLeaderRequest};
use tonic::transport::{Channel, Endpoint};

use super::{Nodes, WHOLE_LIMIT};
use crate::broker::Broker;
use crate::wait::until;

impl Nodes {
    /// Moves the leadership for a queue's shard to another node, and waits until that node leads.
    ///
    /// # Errors
    /// When this takes too long.
    pub async fn transfer(&self, leader: usize, address: &str) -> Result<()> {
        let to = (leader + 1) % self.len();
        let (shard, node_id) = (self.shard_of(address).await?, self.id_of(to).await?);
        let control = self.broker(leader)?.control("")?;
        let asked = TransferLeaderRequest { shard, node_id };
        // The order is refused while the metadata shard elects a leader. It can be repeated.
        let mut refusal = None;
        let ordered = until("the transfer to be ordered", WHOLE_LIMIT, async || {
            refusal = control.transfer_leader(asked.clone()).await.err();
            Ok(refusal.is_none().then_some(()))
        });
        let ordered = ordered.await;
        ordered.with_context(|| format!("the last refusal: {refusal:?}"))?;
        let what = format!("node {to} to lead {address}");
        until(&what, WHOLE_LIMIT, async || {
            let leads = self.ask_leader(self.broker(to)?, address).await?;
            Ok((leads == Some(to)).then_some(()))
        })
        .await
    }

    /// The shard of a queue, or of a topic's first partition.
    ///
    /// # Errors
    /// When no node runs, or the address is unknown.
    pub async fn shard_of(&self, address: &str) -> Result<u32> {
        let broker = self.running.iter().flatten().next();
        let mut routing = routing(broker.context("none runs")?).await?;
        let addresses = vec![address.to_owned()];
        let located = routing.locate(LocateRequest { addresses }).await?;
        let located = located.into_inner().located;
        let shard = located.first().and_then(|found| found.shards.first());
        shard.copied().context("it lives nowhere")
    }

    async fn id_of(&self, node: usize) -> Result<String> {
        let mut routing = routing(self.broker(node)?).await?;
        Ok(routing
            .metadata(RoutingRequest {})
            .await?
            .into_inner()
            .node_id)
    }

    /// Waits until every shard has a leader, and all its replicas vote and keep up. After the loss
    /// of a disk, the next one must not be lost before that.
    ///
    /// # Errors
    /// When this takes too long.
    pub async fn whole(&self) -> Result<()> {
        let is_whole = |shard: &Shard| {
            let mut members = shard.members.iter();
            let complete = members.all(|member| member.votes && member.active);
            complete && !shard.changing && !shard.leader.is_empty()
        };
        let mut left = Vec::new();
        let waited = until("all replicas of all shards", WHOLE_LIMIT, async || {
            let asked = self.running.iter().flatten().next();
            let control = asked.context("none runs")?.control("")?;
            // A node may not be able to answer for a moment.
            if let Ok(said) = control.shards().await {
                left = said.shards;
                left.retain(|shard| !is_whole(shard));
                return Ok(left.is_empty().then_some(()));
            }
            Ok(None)
        })
        .await;
        waited.with_context(|| format!("not whole: {left:?}"))
    }

    /// The node that leads the shard of a queue, or of a topic's first partition, according to any
    /// of the nodes.
    ///
    /// # Errors
    /// When there is no leader for too long.
    pub async fn leader_of(&self, address: &str) -> Result<usize> {
        let what = format!("a leader of {address}");
        until(&what, WHOLE_LIMIT, async || {
            let running = self.running.iter().flatten();
            for broker in running {
                // If this node does not know the leader, the next one may.
                if let Ok(Some(leader)) = self.ask_leader(broker, address).await {
                    return Ok(Some(leader));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Waits until a node knows a queue or topic and its leader. A declaration reaches the other
    /// nodes with a short delay.
    ///
    /// # Errors
    /// When this takes too long.
    pub async fn knows(&self, node: usize, address: &str) -> Result<()> {
        let broker = self.broker(node)?;
        let what = format!("node {node} to know of {address}");
        until(&what, WHOLE_LIMIT, async || {
            let asked = self.ask_leader(broker, address).await;
            Ok(asked.ok().flatten().map(drop))
        })
        .await
    }

    /// The running node that a broker names as the leader of a queue.
    ///
    /// # Errors
    /// When the broker does not answer.
    pub async fn ask_leader(&self, broker: &Broker, address: &str) -> Result<Option<usize>> {
        let mut routing = routing(broker).await?;
        let addresses = vec![address.to_owned()];
        let located = routing.locate(LocateRequest { addresses }).await?;
        let located = located.into_inner().located;
        let shard = located.first().and_then(|found| found.shards.first());
        let state = routing.metadata(RoutingRequest {}).await?.into_inner();
        let leader = state.leaders.iter().find(|one| Some(&one.shard) == shard);
        let node = leader.and_then(|leader| {
            let mut nodes = state.nodes.iter();
            nodes.find(|node| node.node_id == leader.node_id)
        });
        let address = node.map(|node| node.client_address.as_str());
        Ok(self.running.iter().position(|broker| {
            let clients = broker.as_ref().map(|b| b.addresses().clients.to_string());
            clients.as_deref() == address && address.is_some()
        }))
    }
}

async fn routing(broker: &Broker) -> Result<RoutingClient<Channel>> {
    let channel = Endpoint::from_shared(broker.url())?.connect().await?;
    Ok(RoutingClient::new(channel))
}
