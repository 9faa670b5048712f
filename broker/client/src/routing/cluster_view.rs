//! The client's view of its cluster: nodes, leaders, the shards of queues and topics, and nodes
//! that could not be reached lately. Its size is bounded. Pure, except for the connections that it
//! stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_proto::v1::RoutingState;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::ServerConnection;

/// Upper bound for queues and topics whose shards are remembered: more than most clients use. When
/// it is reached, all are forgotten and looked up again.
const SHARDS_REMEMBERED_MAX: usize = 10_000;
/// A node that could not be reached is avoided for this long after the first failure. The time
/// doubles with each further failure.
const AVOID_MIN: Duration = Duration::from_secs(1);
/// Upper bound of that time.
const AVOID_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct ClusterView {
    /// Id of the cluster of the configured server; empty if it is not known yet.
    cluster: String,
    /// Id of the node behind a configured server, and the index of that server.
    configured_node: String,
    configured_server: usize,
    /// Id of the node that takes the place of the configured server, until that reports again.
    substitute: Option<String>,
    nodes: BTreeMap<String, Node>,
    leaders: BTreeMap<u32, String>,
    /// The leaders by shard, as each of the two watched nodes reported them last.
    reported: [BTreeMap<u32, String>; 2],
    /// Shards by address: one for a queue, one for each partition of a topic.
    shards: BTreeMap<String, Vec<u32>>,
}

#[derive(Debug)]
struct Node {
    client: String,
    /// Created when it is needed.
    connection: Option<ServerConnection>,
    avoided: Option<Avoided>,
}

/// Which of the watched nodes reports something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The node behind the configured server with this index.
    Configured(usize),
    /// The node that is watched in addition to the configured server.
    Other,
}

impl Node {
    fn is_avoided(&self, now: Instant) -> bool {
        self.avoided.is_some_and(|avoided| now < avoided.until)
    }
}

#[derive(Clone, Copy, Debug)]
struct Avoided {
    until: Instant,
    next: Duration,
}

impl ClusterView {
    /// Replaces the view by the report of a node. Connections to nodes with an unchanged address
    /// are kept.
    pub(super) fn update(&mut self, source: Source, state: RoutingState) {
        match source {
            Source::Configured(server) => {
                (self.cluster, self.substitute) = (state.cluster_id, None);
                (self.configured_node, self.configured_server) = (state.node_id, server);
            }
            // A node of another cluster has taken over the address.
            Source::Other if state.cluster_id != self.cluster => return,
            Source::Other => {}
        }
        let mut old = std::mem::take(&mut self.nodes);
        for node in state.nodes {
            let (id, client) = (node.node_id, node.client_address);
            let kept = old.remove(&id).filter(|known| known.client == client);
            let known = kept.unwrap_or(Node {
                client,
                connection: None,
                avoided: None,
            });
            self.nodes.insert(id, known);
        }
        let leaders = state.leaders.into_iter();
        let leaders = leaders.map(|leader| (leader.shard, leader.node_id));
        self.merge_leaders(source, leaders.collect());
    }

    /// Id of the cluster; empty if it is not known yet.
    pub(super) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Merges the leaders that a node reports. A change counts whichever node reports it first. An
    /// unchanged report is ignored, because that node may be behind.
    fn merge_leaders(&mut self, source: Source, new: BTreeMap<u32, String>) {
        let [configured, second_node] = &mut self.reported;
        let (own, rest) = match source {
            Source::Configured(_) => (configured, second_node),
            Source::Other => (second_node, configured),
        };
        let old = std::mem::replace(own, new);
        for shard in old.keys().filter(|shard| !own.contains_key(shard)) {
            // This node reports that the shard has lost its leader. The other node may already know
            // the new one.
            if self.leaders.get(shard) == old.get(shard) {
                match rest
                    .get(shard)
                    .filter(|leader| old.get(shard) != Some(leader))
                {
                    Some(leader) => self.leaders.insert(*shard, leader.clone()),
                    None => self.leaders.remove(shard),
                };
            }
        }
        for (shard, leader) in own.iter() {
            if old.get(shard) != Some(leader) || !self.leaders.contains_key(shard) {
                self.leaders.insert(*shard, leader.clone());
            }
        }
    }

    /// Id of the node that leads a shard, if it is known.
    pub(super) fn leader_id(&self, shard: u32) -> Option<&String> {
        self.leaders.get(&shard)
    }

    /// Whether a node is the one behind the configured server.
    pub(super) fn is_configured_node(&self, node: &str) -> bool {
        self.configured_node == node
    }

    /// Chooses a second node to watch: the `nth` of those that are not behind the configured
    /// server. Returns its id and address.
    pub(super) fn second_node(&self, nth: usize, now: Instant) -> Option<(String, String)> {
        let others = self.nodes.iter();
        let others =
            others.filter(|(id, node)| **id != self.configured_node && !node.is_avoided(now));
        let others: Vec<_> = others.collect();
        let (id, node) = others.get(nth.checked_rem(others.len())?)?;
        Some(((*id).clone(), node.client.clone()))
    }

    /// Ids and addresses of all nodes.
    pub(super) fn addresses(&self) -> Vec<(String, String)> {
        let nodes = self.nodes.iter();
        let nodes = nodes.map(|(id, node)| (id.clone(), node.client.clone()));
        nodes.collect()
    }

    /// Id and address of the node that takes the place of the configured server.
    pub(super) fn substitute(&self) -> Option<(String, String)> {
        let (id, node) = self.nodes.get_key_value(self.substitute.as_ref()?)?;
        Some((id.clone(), node.client.clone()))
    }

    pub(super) fn set_substitute(&mut self, node: Option<&str>) {
        self.substitute = node.map(str::to_owned);
    }

    /// Whether the cluster has other nodes than that of the configured server.
    pub(super) fn has_several_nodes(&self) -> bool {
        self.nodes.keys().any(|node| *node != self.configured_node)
    }

    /// The shard of a queue, or of a partition of a topic, if it is remembered.
    pub(super) fn shard(&self, address: &str, partition: u32) -> Option<u32> {
        let shards = self.shards.get(address)?;
        let at = usize::try_from(partition).ok()?;
        shards.get(at).copied()
    }

    pub(super) fn remember_shards(&mut self, address: &str, shards: Vec<u32>) {
        if self.shards.len() >= SHARDS_REMEMBERED_MAX {
            self.shards.clear();
        }
        self.shards.insert(address.to_owned(), shards);
    }

    /// Forgets all shards, because a queue or topic was not found in its shard.
    pub(super) fn forget_shards(&mut self) {
        self.shards.clear();
    }

    /// Id and address of the leader of a shard. `None` if the leader is not known, is avoided at
    /// the moment, or is the node behind the configured server in use.
    pub(super) fn leader(
        &self,
        shard: u32,
        server: usize,
        now: Instant,
    ) -> Option<(String, String)> {
        let leader = self.leaders.get(&shard)?;
        let is_in_use = server == self.configured_server && self.substitute.is_none();
        let is_configured = *leader == self.configured_node && is_in_use;
        let node = self.nodes.get(leader).filter(|_| !is_configured)?;
        (!node.is_avoided(now)).then(|| (leader.clone(), node.client.clone()))
    }

    /// The connection to a node. It is created if there is none, or if the last one is full or was
    /// made with another certificate of the client than the one with this number.
    pub(super) fn channel<E>(
        &mut self,
        node: &str,
        client: &str,
        (identity, connect): (u64, impl FnOnce() -> Result<ServerConnection, E>),
    ) -> Option<Arc<Channel>> {
        let node = self
            .nodes
            .get_mut(node)
            .filter(|node| node.client == client)?;
        let known = node.connection.as_ref();
        if known.is_none_or(|known| known.is_outdated(identity))
            && let Ok(connection) = connect()
        {
            node.connection = Some(connection);
        }
        let connection = node.connection.as_ref();
        connection.map(|connection| Arc::clone(&connection.channel))
    }

    /// Avoids a node that could not be reached for a while.
    pub(super) fn avoid(&mut self, node: &str, now: Instant) {
        self.substitute.take_if(|substitute| substitute == node);
        if let Some(node) = self.nodes.get_mut(node) {
            let length = node.avoided.map_or(AVOID_MIN, |avoided| avoided.next);
            node.avoided = Some(Avoided {
                until: now + length,
                next: (length * 2).min(AVOID_MAX),
            });
        }
    }

    /// Notes that a node answered, so that it is no longer avoided.
    pub(super) fn reached(&mut self, node: &str) {
        if let Some(node) = self.nodes.get_mut(node) {
            node.avoided = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::{RoutingNode, ShardLeader};

    use super::*;

    const CONFIGURED: Source = Source::Configured(0);

    fn state(leader: &str) -> RoutingState {
        let node = |id: &str| RoutingNode {
            node_id: id.into(),
            client_address: format!("{id}:7070"),
            ..RoutingNode::default()
        };
        RoutingState {
            node_id: "a".into(),
            nodes: vec![node("a"), node("b")],
            leaders: vec![ShardLeader {
                shard: 3,
                node_id: leader.into(),
                ..ShardLeader::default()
            }],
            ..RoutingState::default()
        }
    }

    #[test]
    fn only_a_leader_elsewhere_is_gone_to_directly() {
        let (mut known, now) = (ClusterView::default(), Instant::now());
        known.update(CONFIGURED, state("b"));
        assert!(known.has_several_nodes());
        assert_eq!(known.leader(3, 0, now), Some(("b".into(), "b:7070".into())));
        assert_eq!(known.leader(4, 0, now), None);
        known.update(CONFIGURED, state("a"));
        assert_eq!(known.leader(3, 0, now), None);
    }

    #[test]
    fn news_of_a_leader_count_whoever_has_them_first() {
        let nobody = || RoutingState {
            leaders: Vec::new(),
            ..state("b")
        };
        let (mut known, led) = (ClusterView::default(), |leader: &str| leader.to_owned());
        known.update(CONFIGURED, state("a"));
        known.update(Source::Other, state("a"));
        // The configured node is frozen while the other one goes through an election.
        known.update(Source::Other, nobody());
        known.update(Source::Other, state("b"));
        assert_eq!(known.leader_id(3), Some(&led("b")));
        // When the configured node continues, it first repeats its old report, and then reports
        // that it no longer leads.
        known.update(CONFIGURED, state("a"));
        assert_eq!(known.leader_id(3), Some(&led("b")));
        known.update(CONFIGURED, nobody());
        assert_eq!(known.leader_id(3), Some(&led("b")));
        known.update(CONFIGURED, state("b"));
        known.update(Source::Other, nobody());
        known.update(CONFIGURED, nobody());
        assert_eq!(known.leader_id(3), None);
    }

    #[test]
    fn a_server_that_was_given_and_is_not_in_use_is_gone_to_directly() {
        let (mut known, now) = (ClusterView::default(), Instant::now());
        known.update(CONFIGURED, state("a"));
        assert_eq!(known.leader(3, 0, now), None);
        assert!(known.leader(3, 1, now).is_some());
        assert_eq!(
            known.second_node(5, now),
            Some(("b".into(), "b:7070".into()))
        );
    }

    #[test]
    fn a_node_that_cannot_be_reached_is_left_alone_for_longer_each_time() {
        let (mut known, now) = (ClusterView::default(), Instant::now());
        known.update(CONFIGURED, state("b"));
        known.avoid("b", now);
        assert_eq!(known.leader(3, 0, now), None);
        let later = now + AVOID_MIN;
        assert!(known.leader(3, 0, later).is_some());
        known.avoid("b", later);
        // Reports about leaders do not end the time for which a node is avoided.
        known.update(CONFIGURED, state("b"));
        assert_eq!(known.leader(3, 0, later + AVOID_MIN), None);
        assert!(known.leader(3, 0, later + 2 * AVOID_MIN).is_some());
        known.reached("b");
        assert!(known.leader(3, 0, later).is_some());
    }

    #[test]
    fn places_are_remembered_up_to_a_limit() {
        let mut known = ClusterView::default();
        known.remember_shards("topic/a/t", vec![1, 2]);
        assert_eq!(known.shard("topic/a/t", 1), Some(2));
        assert_eq!(known.shard("topic/a/t", 2), None);
        (0..SHARDS_REMEMBERED_MAX)
            .for_each(|n| known.remember_shards(&format!("queue/a/q{n}"), vec![1]));
        assert!(known.shards.len() <= SHARDS_REMEMBERED_MAX);
    }
}
