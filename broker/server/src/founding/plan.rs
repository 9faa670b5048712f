//! Decides the next step of a node that belongs to no cluster. Pure: the answers of the other nodes
//! are arguments.
//!
//! Promises: a node that was configured with others never founds a cluster alone. A cluster is
//! founded only if all listed nodes answer, belong to no cluster and have the same configuration.
//! Every node creates the same founding record. A founder in an existing record accepts that
//! record; any other node joins as a new one, even if it was configured to found a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use millrace_types::{Founder, Founding, FoundingDraft, FoundingError, NodeId};

use super::restoring::plan::RestoreReport;

/// How the node was configured to enter a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// Found a cluster with the nodes at these peer addresses, which include its own.
    Found(BTreeSet<String>),
    /// Wait for a founding record, or join a cluster at one of these addresses.
    Join(BTreeSet<String>),
}

/// Properties of a cluster that is founded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    /// Id of the cluster; `None` derives it from the ids of the nodes.
    pub(crate) cluster_id: Option<String>,
    pub(crate) shards: u32,
    pub(crate) replication: u32,
}

/// This node and its configuration.
#[derive(Clone, Debug)]
pub(crate) struct Own {
    pub(crate) node: NodeId,
    pub(crate) way: Way,
    pub(crate) terms: Terms,
}

/// Result of asking one address for the identity of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// There was no answer, for this reason.
    Silence(String),
    /// The node that answered.
    Peer(Peer),
}

/// Another node, as it describes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    /// Peer address that the node advertises.
    pub(crate) address: String,
    pub(crate) state: PeerState,
    /// The backup that the node was started with, or that its cluster began with.
    pub(crate) restore: Option<RestoreReport>,
}

/// The cluster that a node belongs to, or how it was configured to enter one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// The node belongs to no cluster and was configured to found one.
    Empty {
        /// Peer addresses of the founders.
        peers: BTreeSet<String>,
        /// Properties of the new cluster.
        terms: Terms,
    },
    /// The node belongs to no cluster and was configured to join one.
    Joining,
    /// The node belongs to a cluster.
    Member {
        /// Id of this cluster.
        cluster_id: String,
        /// Founding record of the cluster, if the node has it.
        founding: Option<Founding>,
    },
}

/// The next step of a node without a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Ask again later.
    Wait(Reason),
    /// Send this record to all founders, including this node.
    Bootstrap(Founding),
    /// Accept the record that other nodes have.
    Take(Founding),
    /// Join the cluster of this record, at one of these addresses.
    Join {
        /// Peer addresses of the members.
        addresses: Vec<String>,
        /// Founding record of the cluster.
        founding: Founding,
    },
}

/// The reason why a node waits, as text for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Some nodes do not answer.
    Missing {
        reachable: usize,
        of: usize,
        /// Addresses without an answer, each with the reason.
        silent: Vec<(String, String)>,
    },
    /// None of the listed addresses belongs to this node.
    NotListed { node: NodeId },
    /// Two addresses belong to the same node.
    Twice { one: String, other: String },
    /// A node was configured with other founders.
    OtherPeers {
        address: String,
        peers: BTreeSet<String>,
    },
    /// A node was configured with another cluster id, or another number of shards or replicas.
    OtherTerms { address: String },
    /// A node was configured to join a cluster, not to found one.
    OnlyJoins { address: String },
    /// Another node creates the record.
    Founds { node: NodeId },
    /// The nodes belong to two different clusters.
    TwoClusters { one: String, other: String },
    /// The existing cluster has another id than the configured one.
    OtherCluster { found: String, asked: String },
    /// There is a cluster, but no member that answers has the founding record.
    NoRecord { cluster_id: String },
    /// The configuration that all nodes agree on is invalid.
    NoSense(FoundingError),
    /// No node belongs to a cluster yet.
    NoCluster { reachable: usize },
}

/// Decides the next step from the answers of all addresses.
pub(crate) fn next(own: &Own, answers: &BTreeMap<String, Answer>) -> Next {
    match member(own, answers) {
        Err(reason) => return Next::Wait(reason),
        Ok(Some(next)) => return next,
        Ok(None) => {}
    }
    match &own.way {
        Way::Join(_) => {
            let is_other = |peer: &&Peer| peer.node != own.node;
            let reachable = peers(answers).map(|(_, peer)| peer).filter(is_other);
            let reachable = reachable.count();
            Next::Wait(Reason::NoCluster { reachable })
        }
        Way::Found(listed) => match found(own, listed, answers) {
            Err(reason) => Next::Wait(reason),
            Ok(next) => next,
        },
    }
}

/// The nodes that have answered, in order of their addresses.
pub(super) fn peers(answers: &BTreeMap<String, Answer>) -> impl Iterator<Item = (&String, &Peer)> {
    answers.iter().filter_map(|(address, answer)| match answer {
        Answer::Peer(peer) => Some((address, peer)),
        Answer::Silence(_) => None,
    })
}

/// Decides the next step if one of the nodes belongs to a cluster; otherwise returns `None`.
fn member(own: &Own, answers: &BTreeMap<String, Answer>) -> Result<Option<Next>, Reason> {
    let mut known: Option<&str> = None;
    let mut record: Option<&Founding> = None;
    let mut addresses = Vec::new();
    for (address, peer) in peers(answers) {
        let PeerState::Member {
            cluster_id,
            founding,
        } = &peer.state
        else {
            continue;
        };
        let two = |one: &str| Reason::TwoClusters {
            one: one.into(),
            other: cluster_id.clone(),
        };
        match known {
            Some(one) if one != cluster_id => return Err(two(one)),
            _ => known = Some(cluster_id),
        }
        match (record, founding) {
            (Some(one), Some(other)) if !one.is_same(other) => return Err(two(cluster_id)),
            (None, Some(founding)) => record = Some(founding),
            _ => {}
        }
        addresses.push(address.clone());
    }
    let Some(cluster_id) = known else {
        return Ok(None);
    };
    if let Some(asked) = &own.terms.cluster_id
        && asked != cluster_id
    {
        let (found, asked) = (cluster_id.into(), asked.clone());
        return Err(Reason::OtherCluster { found, asked });
    }
    let no_record = || Reason::NoRecord {
        cluster_id: cluster_id.into(),
    };
    let founding = record.ok_or_else(no_record)?.clone();
    Ok(Some(if founding.is_founder(own.node) {
        Next::Take(founding)
    } else {
        Next::Join {
            addresses,
            founding,
        }
    }))
}

/// Checks that all founders answer and agree, and decides which node creates the record.
fn found(
    own: &Own,
    listed: &BTreeSet<String>,
    answers: &BTreeMap<String, Answer>,
) -> Result<Next, Reason> {
    let mut founders: BTreeMap<NodeId, &String> = BTreeMap::new();
    let mut silent = Vec::new();
    for address in listed {
        let peer = match answers.get(address) {
            Some(Answer::Peer(peer)) => peer,
            Some(Answer::Silence(why)) => {
                silent.push((address.clone(), why.clone()));
                continue;
            }
            None => {
                silent.push((address.clone(), "not asked yet".into()));
                continue;
            }
        };
        if let Some(other) = founders.insert(peer.node, address) {
            let (one, other) = (other.clone(), address.clone());
            return Err(Reason::Twice { one, other });
        }
        if peer.node != own.node {
            agrees(own, listed, address, peer)?;
        }
    }
    let (reachable, of) = (founders.len(), listed.len());
    if !silent.is_empty() {
        return Err(Reason::Missing {
            reachable,
            of,
            silent,
        });
    }
    if !founders.contains_key(&own.node) {
        return Err(Reason::NotListed { node: own.node });
    }
    match founders.keys().next() {
        Some(node) if *node != own.node => Err(Reason::Founds { node: *node }),
        _ => record(&own.terms, founders).map(Next::Bootstrap),
    }
}

fn agrees(own: &Own, listed: &BTreeSet<String>, address: &str, peer: &Peer) -> Result<(), Reason> {
    let address = || address.to_owned();
    match &peer.state {
        PeerState::Empty { peers, .. } if peers != listed => Err(Reason::OtherPeers {
            address: address(),
            peers: peers.clone(),
        }),
        PeerState::Empty { terms, .. } if *terms != own.terms => {
            Err(Reason::OtherTerms { address: address() })
        }
        PeerState::Empty { .. } => Ok(()),
        // Nodes that belong to a cluster were handled before.
        PeerState::Joining | PeerState::Member { .. } => {
            Err(Reason::OnlyJoins { address: address() })
        }
    }
}

fn record(terms: &Terms, founders: BTreeMap<NodeId, &String>) -> Result<Founding, Reason> {
    let made = || Founding::cluster_id_of(founders.keys().copied());
    let founder = |(node, peer): (&NodeId, &&String)| Founder {
        node: *node,
        peer: (*peer).clone(),
    };
    let draft = FoundingDraft {
        cluster_id: terms.cluster_id.clone().unwrap_or_else(made),
        shards: terms.shards,
        replication: terms.replication,
        founders: founders.iter().map(founder).collect(),
    };
    Founding::try_from(draft).map_err(Reason::NoSense)
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("waits to be founded: ")?;
        match self {
            Self::Missing {
                reachable,
                of,
                silent,
            } => {
                write!(f, "{reachable} of {of} peers reachable")?;
                for (address, why) in silent {
                    write!(f, "; {address}: {why}")?;
                }
                Ok(())
            }
            Self::NotListed { node } => {
                write!(f, "none of the --peers is this node, {node}")
            }
            Self::Twice { one, other } => {
                write!(f, "{one} and {other} of the --peers are one node")
            }
            Self::OtherPeers { address, peers } => {
                let peers: Vec<&str> = peers.iter().map(String::as_str).collect();
                write!(f, "{address} has other --peers: {}", peers.join(","))
            }
            Self::OtherTerms { address } => write!(
                f,
                "{address} has another --cluster-id, --shards or --replication"
            ),
            Self::OnlyJoins { address } => {
                write!(f, "{address} has no --peers and founds no cluster")
            }
            Self::Founds { node } => write!(f, "all are there, node {node} founds the cluster"),
            Self::TwoClusters { one, other } => write!(
                f,
                "the peers are of different clusters, {one} and {other}, or of one that was \
                 founded twice"
            ),
            Self::OtherCluster { found, asked } => {
                write!(f, "the peers are of cluster {found}, not {asked}")
            }
            Self::NoRecord { cluster_id } => {
                write!(f, "no reachable node knows how cluster {cluster_id} began")
            }
            Self::NoSense(error) => error.fmt(f),
            Self::NoCluster { reachable } => write!(
                f,
                "no cluster to join yet, and nobody has sent a record; {reachable} other nodes \
                 reachable"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
