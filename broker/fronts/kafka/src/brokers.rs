//! The nodes as Kafka's brokers, with the addresses of the listener that a client has asked.

use std::net::SocketAddr;

use kafka_protocol::messages::BrokerId;
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::NodeDirectory;
use millrace_types::{ErrorCode, Refusal, ShardId};

use crate::call::Call;

/// Id of the one broker of a listener with a single address. The numbers of nodes begin with 1.
const SINGLE_ID: i32 = 0;

/// A node that clients can connect to. Its id is its number in the node directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerEntry {
    pub(crate) id: i32,
    pub(crate) host: StrBytes,
    pub(crate) port: i32,
}

/// The brokers and leaders at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Brokers {
    all: Vec<BrokerEntry>,
    own: i32,
    directory: NodeDirectory,
}

impl BrokerEntry {
    fn parse(id: i32, address: &str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        Some(Self {
            id,
            host: StrBytes::from_string(host.trim_matches(['[', ']']).to_owned()),
            port: port.parse::<u16>().ok()?.into(),
        })
    }

    fn at(id: i32, address: SocketAddr) -> Self {
        Self {
            id,
            host: StrBytes::from_string(address.ip().to_canonical().to_string()),
            port: address.port().into(),
        }
    }
}

impl Brokers {
    pub(crate) fn new(call: &Call, directory: NodeDirectory) -> Result<Self, Refusal> {
        let (own, mut all): (i32, Vec<BrokerEntry>) = if call.is_single() {
            let advertised = call.settings.advertised.as_deref();
            let entry = advertised.and_then(|address| BrokerEntry::parse(SINGLE_ID, address));
            (SINGLE_ID, entry.into_iter().collect())
        } else {
            let own = directory.own.ok_or_else(|| {
                let text = "this node has no number in the node directory yet";
                Refusal::new(ErrorCode::ShardUnavailable, text)
            })?;
            let all = directory.addresses.iter();
            let all = all.filter_map(|(node, it)| BrokerEntry::parse(node.cast_signed(), it));
            (own.cast_signed(), all.collect())
        };
        // A node that listens on all interfaces may have been told no address.
        if all.iter().all(|entry| entry.id != own) {
            all.push(BrokerEntry::at(own, call.reached_at));
        }
        Ok(Self {
            all,
            own,
            directory,
        })
    }

    pub(crate) fn all(&self) -> &[BrokerEntry] {
        &self.all
    }

    pub(crate) fn own(&self) -> Option<&BrokerEntry> {
        self.with_id(self.own)
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.directory.cluster_id
    }

    /// `None` if the shard has no leader, or its leader lacks this listener.
    pub(crate) fn leader_of(&self, shard: ShardId) -> Option<&BrokerEntry> {
        match self.own {
            SINGLE_ID => self.own(),
            _ => self.with_id(self.directory.leaders.get(&shard)?.cast_signed()),
        }
    }

    /// True if clients have to use this node for a shard.
    pub(crate) fn serves(&self, shard: ShardId) -> bool {
        self.leader_of(shard).is_some_and(|it| it.id == self.own)
    }

    /// Ids of the brokers that have a replica of a shard, the leader first.
    ///
    /// Terraform replaces a topic unless this list has the length that it has `asked` for. Where
    /// the listener shows fewer brokers, ids repeat: unknown ones would count as offline.
    pub(crate) fn replicas_of(&self, shard: ShardId, asked: Option<u8>) -> Vec<i32> {
        let leader = self.leader_of(shard).map(|entry| entry.id);
        let replicas = self.directory.replicas.get(&shard);
        let replicas = replicas.filter(|_| self.own != SINGLE_ID).into_iter();
        let ids = replicas.flatten().map(|node| node.cast_signed());
        let others = ids.filter(|id| Some(*id) != leader);
        let all: Vec<i32> = leader.into_iter().chain(others).collect();
        let count = asked.map_or(all.len(), usize::from);
        all.into_iter().cycle().take(count).collect()
    }

    /// Removes the replicas that lag. `in_sync` has the numbers of the nodes that do not.
    pub(crate) fn keep_in_sync(&self, shard: ShardId, ids: &mut Vec<BrokerId>, in_sync: &[u32]) {
        let leader = self.leader_of(shard).map(|entry| entry.id);
        match self.own {
            SINGLE_ID => ids.truncate(in_sync.len().max(1)),
            _ => ids.retain(|id| Some(id.0) == leader || in_sync.contains(&id.0.cast_unsigned())),
        }
    }

    pub(crate) fn with_id(&self, id: i32) -> Option<&BrokerEntry> {
        self.all.iter().find(|entry| entry.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_no_brackets() {
        for (address, host) in [("[fd00::1]:9092", "fd00::1"), ("a.b:9092", "a.b")] {
            let entry = BrokerEntry::parse(1, address).unwrap();
            assert_eq!((entry.host.as_str(), entry.port), (host, 9092));
        }
        let mapped = BrokerEntry::at(1, "[::ffff:10.0.0.1]:1".parse().unwrap());
        assert_eq!(mapped.host.as_str(), "10.0.0.1");
    }
}
