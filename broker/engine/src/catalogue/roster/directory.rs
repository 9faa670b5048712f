//! The directory of nodes for clients of other protocols: a small number for each, and addresses by
//! protocol and network.
//!
//! Promises: a number is never given to another node, not even after its node was forgotten.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{NodeId, Wall};
use serde::{Deserialize, Serialize};

/// Upper bound of the addresses of a node: a few protocols in a few networks.
pub const NODE_ADDRESSES_MAX: usize = 32;

/// How many node numbers are skipped after a restore. Nodes that joined after the backup was made
/// may have had the next numbers; far fewer nodes than this join between two backups.
const PASSED_OVER: u32 = 1_000;

/// The start of 2026 in seconds since 1970. Seconds since then fit Kafka's broker ids until 2094.
const NUMBERS_EPOCH_SECONDS: u64 = 1_767_225_600;

/// The address of a node for clients that speak one protocol and are in one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeAddress {
    /// Name of the protocol, such as `grpc`.
    pub protocol: String,
    /// Name of the network, as the operators of the cluster chose it.
    pub network: String,
    /// `HOST:PORT`.
    pub address: String,
}

/// Numbers and addresses of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Directory {
    /// The number that was given last; numbers begin with 1.
    last: u32,
    nodes: BTreeMap<NodeId, Listing>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Listing {
    number: u32,
    addresses: Vec<NodeAddress>,
}

impl Directory {
    /// Gives a number to each node that has none, in order of their ids, and forgets nodes that are
    /// not among `known`.
    pub(super) fn follow<T>(&mut self, known: &BTreeMap<NodeId, T>) {
        self.nodes.retain(|node, _| known.contains_key(node));
        for node in known.keys() {
            let last = &mut self.last;
            self.nodes.entry(*node).or_insert_with(|| {
                *last = last.saturating_add(1);
                Listing {
                    number: *last,
                    addresses: Vec::new(),
                }
            });
        }
    }

    /// Ends the use of numbers that may have been given before a restore.
    pub(super) fn begin_anew(&mut self) {
        if self.last > 0 {
            self.last = self.last.saturating_add(PASSED_OVER);
        }
    }

    /// The directory of a cluster that is restored from a backup. Its numbers go on from the time,
    /// so that two restores of one backup differ, too.
    pub(super) fn refounded(&self, at: Wall) -> Self {
        let seconds = (at.as_millis() / 1_000).saturating_sub(NUMBERS_EPOCH_SECONDS);
        let by_time = i32::try_from(seconds).map_or(0, i32::cast_unsigned);
        Self {
            last: self.last.saturating_add(PASSED_OVER).max(by_time),
            nodes: BTreeMap::new(),
        }
    }

    /// Replaces the addresses of a node. Returns whether they differ from before.
    pub(super) fn list(&mut self, node: NodeId, addresses: &[NodeAddress]) -> bool {
        let entry = self.nodes.get_mut(&node);
        let entry = entry.filter(|entry| entry.addresses != addresses);
        entry
            .map(|entry| entry.addresses = addresses.into())
            .is_some()
    }

    pub(super) fn number(&self, node: NodeId) -> Option<u32> {
        self.nodes.get(&node).map(|entry| entry.number)
    }

    pub(super) fn addresses(&self, node: NodeId) -> &[NodeAddress] {
        self.nodes.get(&node).map_or(&[], |entry| &entry.addresses)
    }

    /// Whether every node has another number, and none is above the number that was given last.
    pub(super) fn is_consistent(&self) -> bool {
        let mut numbers: Vec<u32> = self.nodes.values().map(|entry| entry.number).collect();
        numbers.sort_unstable();
        let within = |number: &u32| (1..=self.last).contains(number);
        numbers.is_sorted_by(|a, b| a < b) && numbers.iter().all(within)
    }
}
