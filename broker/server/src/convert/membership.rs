//! Converts the messages by which nodes form a cluster. Pure.

use std::collections::BTreeSet;

use millrace_node::{Cluster, DiskFacts, NodeFacts, Registered, Registration};
use millrace_proto::membership::v1 as wire;
use millrace_proto::membership::v1::identify_response::State;
use millrace_storage::Claim;
use millrace_types::{
    FOUNDERS_MAX, Founder, Founding, FoundingDraft, Incarnation, NodeId, Refusal, ReplicaId,
    SHARDS_MAX, ShardId,
};

use crate::founding::plan::{Peer, PeerState, Terms, Way};
use crate::founding::restoring::plan::RestoreReport;
use crate::founding::settings::Settings;
use crate::vouching::verdict::Verdict;
use millrace_cluster::argument::invalid;

/// Encodes what a node reports about itself.
pub(crate) fn identity(
    node: NodeId,
    settings: &Settings,
    cluster: Option<Cluster>,
) -> wire::IdentifyResponse {
    let facts = settings.facts.clone();
    let mut answer = wire::IdentifyResponse {
        node_id: node.get(),
        build: facts.version,
        feature_level: facts.feature_level,
        peer_address: facts.peer_address,
        client_address: facts.client_address,
        ..wire::IdentifyResponse::default()
    };
    let state = match (cluster, &settings.way) {
        (Some(cluster), _) => {
            answer.founding = cluster.founding.as_ref().map(founding);
            answer.cluster_id = cluster.id;
            State::Member
        }
        (None, Way::Found(peers)) => {
            answer.peers = peers.iter().cloned().collect();
            answer.terms = Some(terms(&settings.terms));
            State::Empty
        }
        (None, Way::Join(_)) => State::Joining,
    };
    answer.state = state.into();
    answer
}

/// Encodes the free space of a node's disk.
pub(crate) const fn disk(disk: DiskFacts) -> wire::Disk {
    wire::Disk {
        free_bytes: disk.free_bytes,
        reserve_bytes: disk.reserve_bytes,
    }
}

/// Decodes what another node reports about itself.
///
/// # Errors
/// If a required field is missing or invalid.
pub(crate) fn peer(answer: wire::IdentifyResponse) -> Result<Peer, Refusal> {
    let state = match answer.state() {
        State::Unspecified => return Err(invalid("state", "it is missing")),
        State::Joining => PeerState::Joining,
        State::Member => PeerState::Member {
            founding: answer.founding.map(read_founding).transpose()?,
            cluster_id: answer.cluster_id,
        },
        State::Empty => {
            let terms = answer
                .terms
                .ok_or_else(|| invalid("terms", "they are missing"))?;
            if answer.peers.len() > FOUNDERS_MAX {
                return Err(invalid("peers", "there are too many"));
            }
            PeerState::Empty {
                peers: answer.peers.into_iter().collect::<BTreeSet<String>>(),
                terms: Terms {
                    cluster_id: Some(terms.cluster_id).filter(|id| !id.is_empty()),
                    shards: terms.shards,
                    replication: terms.replication,
                },
            }
        }
    };
    Ok(Peer {
        node: node(answer.node_id)?,
        address: answer.peer_address,
        state,
        restore: answer.restoring.map(|it| RestoreReport {
            source: it.source,
            backup: it.backup,
            bytes_done: it.bytes_done,
            bytes: it.bytes,
            bucket_is_empty: it.bucket_is_empty,
            failure: Some(it.failure).filter(|failure| !failure.is_empty()),
        }),
    })
}

/// Encodes what a node reports about a restore.
pub(crate) fn restoring(report: RestoreReport) -> wire::Restoring {
    wire::Restoring {
        source: report.source,
        backup: report.backup,
        bytes_done: report.bytes_done,
        bytes: report.bytes,
        bucket_is_empty: report.bucket_is_empty,
        failure: report.failure.unwrap_or_default(),
    }
}

fn terms(terms: &Terms) -> wire::Terms {
    wire::Terms {
        cluster_id: terms.cluster_id.clone().unwrap_or_default(),
        shards: terms.shards,
        replication: terms.replication,
    }
}

/// Encodes a founding record.
pub(crate) fn founding(founding: &Founding) -> wire::Founding {
    let founder = |founder: &Founder| wire::Founder {
        node_id: founder.node.get(),
        peer_address: founder.peer.clone(),
    };
    wire::Founding {
        cluster_id: founding.cluster_id().to_owned(),
        shards: founding.shards(),
        replication: founding.replication(),
        founders: founding.founders().iter().map(founder).collect(),
    }
}

/// Decodes and checks a founding record.
///
/// # Errors
/// `INVALID_ARGUMENT` if the record is invalid.
pub(crate) fn read_founding(record: wire::Founding) -> Result<Founding, Refusal> {
    let founder = |founder: wire::Founder| Founder {
        node: NodeId::new(founder.node_id),
        peer: founder.peer_address,
    };
    let draft = FoundingDraft {
        cluster_id: record.cluster_id,
        shards: record.shards,
        replication: record.replication,
        founders: record.founders.into_iter().map(founder).collect(),
    };
    Founding::try_from(draft).map_err(|error| invalid("founding", error.to_string()))
}

/// Encodes the registration of a node.
pub(crate) fn registration(registration: Registration, cluster: &str) -> wire::RegisterRequest {
    let lost = registration.lost.into_iter();
    let facts = registration.facts;
    wire::RegisterRequest {
        node_id: registration.node.get(),
        peer_address: facts.peer_address,
        client_address: facts.client_address,
        zone: facts.zone,
        build: facts.version,
        feature_level: facts.feature_level,
        lost: lost
            .map(|(shard, replica)| wire::ReplicaPlace {
                shard: shard.get(),
                replica_id: replica.get(),
            })
            .collect(),
        cluster_id: cluster.to_owned(),
    }
}

/// Decodes the registration of a node.
///
/// # Errors
/// `INVALID_ARGUMENT` if the registration is invalid.
pub(crate) fn read_registration(request: wire::RegisterRequest) -> Result<Registration, Refusal> {
    if request.lost.len() > SHARDS_MAX as usize + 1 {
        return Err(invalid("lost", "there are more than there can be"));
    }
    let lost = request.lost.into_iter();
    Ok(Registration {
        node: node(request.node_id)?,
        facts: NodeFacts {
            peer_address: request.peer_address,
            client_address: request.client_address,
            zone: request.zone,
            version: request.build,
            feature_level: request.feature_level,
        },
        lost: lost
            .map(|it| (ShardId::new(it.shard), ReplicaId::new(it.replica_id)))
            .collect(),
    })
}

/// Encodes the answer to a node that has been registered.
pub(crate) fn registered(registered: Registered) -> wire::RegisterResponse {
    let known = |(node, facts): (NodeId, NodeFacts)| wire::KnownNode {
        node_id: node.get(),
        peer_address: facts.peer_address,
        client_address: facts.client_address,
    };
    wire::RegisterResponse {
        founding: registered.cluster.founding.as_ref().map(founding),
        cluster_id: registered.cluster.id,
        shards: registered.cluster.shards,
        metadata_replica_id: registered.metadata.get(),
        nodes: registered.nodes.into_iter().map(known).collect(),
    }
}

/// Decodes the cluster and the replica of the catalogue from the answer to a registration.
///
/// # Errors
/// `INVALID_ARGUMENT` if the answer is invalid.
pub(crate) fn read_registered(
    answer: wire::RegisterResponse,
) -> Result<(Cluster, ReplicaId), Refusal> {
    if answer.metadata_replica_id == 0 {
        return Err(invalid("metadata_replica_id", "it is missing"));
    }
    let cluster = Cluster {
        id: answer.cluster_id,
        shards: answer.shards,
        founding: answer.founding.map(read_founding).transpose()?,
    };
    Ok((cluster, ReplicaId::new(answer.metadata_replica_id)))
}

/// Encodes the question about the disk of this node.
pub(crate) fn claim(node: NodeId, cluster_id: &str, claim: &Claim) -> wire::VouchRequest {
    let incarnation = |it: Incarnation| wire::Incarnation {
        number: it.number,
        token: it.token,
    };
    wire::VouchRequest {
        cluster_id: cluster_id.to_owned(),
        node_id: node.get(),
        next: Some(incarnation(claim.next)),
        last: Some(incarnation(claim.last)),
        synced: claim.synced,
        renewed: claim.is_renewed,
    }
}

/// Decodes the question about the disk of another node.
///
/// # Errors
/// `INVALID_ARGUMENT` if an id is missing.
pub(crate) fn read_claim(request: wire::VouchRequest) -> Result<(NodeId, Claim), Refusal> {
    let incarnation = |it: Option<wire::Incarnation>| {
        let it = it.unwrap_or_default();
        Incarnation {
            number: it.number,
            token: it.token,
        }
    };
    let next = incarnation(request.next);
    if !next.is_known() {
        return Err(invalid("next", "it is missing"));
    }
    let claim = Claim {
        next,
        last: incarnation(request.last),
        synced: request.synced,
        is_renewed: request.renewed,
    };
    Ok((node(request.node_id)?, claim))
}

/// Encodes the answer to the question about a disk.
pub(crate) fn verdict(own: NodeId, verdict: Verdict) -> wire::VouchResponse {
    use wire::vouch_response::Verdict as Wire;
    let (verdict, known, message) = match verdict {
        Verdict::Confirmed => (Wire::Confirmed, 0, String::new()),
        Verdict::Outdated { known, why } => (Wire::Outdated, known, why),
        Verdict::Running(why) => (Wire::Running, 0, why),
    };
    wire::VouchResponse {
        node_id: own.get(),
        verdict: verdict.into(),
        message,
        known,
    }
}

/// Decodes the answer to the question about the disk of this node.
///
/// # Errors
/// If the verdict or the id of the node is missing.
pub(crate) fn read_verdict(answer: wire::VouchResponse) -> Result<(NodeId, Verdict), Refusal> {
    use wire::vouch_response::Verdict as Wire;
    let verdict = match answer.verdict() {
        Wire::Unspecified => return Err(invalid("verdict", "it is missing")),
        Wire::Confirmed => Verdict::Confirmed,
        Wire::Outdated => Verdict::Outdated {
            known: answer.known,
            why: answer.message,
        },
        Wire::Running => Verdict::Running(answer.message),
    };
    Ok((node(answer.node_id)?, verdict))
}

fn node(id: u64) -> Result<NodeId, Refusal> {
    let node = NodeId::new(id);
    let nobody = || invalid("node_id", "0 is nobody's");
    (id != 0).then_some(node).ok_or_else(nobody)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_and_a_registration_come_back_as_they_were_sent() {
        let founder = |node: u64| Founder {
            node: NodeId::new(node),
            peer: format!("host-{node}:1"),
        };
        let draft = FoundingDraft {
            cluster_id: "ours".into(),
            shards: 4,
            replication: 3,
            founders: [1, 2, 3].map(founder).into(),
        };
        let record = Founding::try_from(draft).unwrap();
        assert_eq!(read_founding(founding(&record)).unwrap(), record);
        let mut broken = founding(&record);
        broken.founders[0].node_id = 2;
        assert!(read_founding(broken).is_err());

        let node = Registration {
            node: NodeId::new(4),
            facts: NodeFacts {
                peer_address: "host-4:1".into(),
                client_address: "host-4:2".into(),
                zone: "z".into(),
                version: "1".into(),
                feature_level: 1,
            },
            lost: vec![(ShardId::new(1), ReplicaId::new(9))],
        };
        let sent = registration(node.clone(), "ours");
        assert_eq!(read_registration(sent).unwrap(), node);

        let incarnation = |number| Incarnation { number, token: 9 };
        let shown = Claim {
            next: incarnation(3),
            last: incarnation(2),
            synced: 70,
            is_renewed: true,
        };
        let sent = claim(node.node, "ours", &shown);
        assert_eq!(sent.cluster_id, "ours");
        assert_eq!(read_claim(sent).unwrap(), (node.node, shown));
        let (known, why) = (5, "old".to_owned());
        for said in [
            Verdict::Confirmed,
            Verdict::Outdated { known, why },
            Verdict::Running("there".into()),
        ] {
            let sent = verdict(node.node, said.clone());
            assert_eq!(read_verdict(sent).unwrap(), (node.node, said));
        }
    }
}
