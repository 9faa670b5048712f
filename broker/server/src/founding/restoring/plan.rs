//! Decides what a restore changes in the way of a node into its cluster. Pure.
//!
//! Promises: a node that was started with a backup never founds an empty cluster, and joins only
//! one that was restored from that backup. Founders that differ in their backups found nothing. The
//! founder with the lowest address restores: unlike a node id, an address survives the loss of a
//! disk, so no second founder begins while the first one is at work.

use std::collections::BTreeMap;
use std::fmt;

use millrace_types::{Founding, NodeId};

use super::Persistence;
use crate::founding::plan::{self, Answer, Next, Own, Peer, PeerState, Reason, Way};

/// What a node says about the backup that it was started with, or that its cluster began with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RestoreReport {
    /// The bucket and the choice of backup.
    pub(crate) source: String,
    /// The backup that this node downloads; empty until it has chosen one.
    pub(crate) backup: String,
    pub(crate) bytes_done: u64,
    pub(crate) bytes: u64,
    /// Why the last attempt failed.
    pub(crate) failure: Option<String>,
    /// The last attempt has found nothing at all in the bucket.
    pub(crate) bucket_is_empty: bool,
}

/// The backup that this node was started with.
#[derive(Clone, Debug)]
pub(crate) struct OwnRestore {
    /// The source, as members of the restored cluster report it.
    pub(crate) source: String,
    /// The source, as the other founders report it.
    pub(crate) founders_source: String,
    /// The founding record that the operator has sent.
    pub(crate) order: Option<Founding>,
}

/// The cluster that a restore founds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RestoreTerms {
    pub(crate) cluster_id: Option<String>,
    pub(crate) peer_address: String,
    pub(crate) replication: u32,
    /// Number of founders.
    pub(crate) nodes: u32,
    pub(crate) persistence: Persistence,
}

/// The next step of a node without a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FoundingStep {
    /// The step of any cluster. If it leads into a restored one, with the source of that.
    Usual(Next, Option<String>),
    /// Restore the backup.
    Restore(RestoreTerms),
    /// Wait for the founder that restores.
    Wait(String),
    /// Wait until a person has mended the flags of some node.
    Disagree(String),
}

/// Decides the next step from the answers of all addresses.
pub(crate) fn next(
    own: &Own,
    restore: Option<&OwnRestore>,
    answers: &BTreeMap<String, Answer>,
) -> FoundingStep {
    let usual = plan::next(own, answers);
    let own_step = match (&usual, &own.way) {
        (Next::Take(founding) | Next::Join { founding, .. }, _) => {
            let source = members_source(answers);
            match restore {
                Some(own) if source.as_ref() != Some(&own.source) => {
                    Some(other_data(founding, &own.source))
                }
                Some(_) | None => return FoundingStep::Usual(usual, source),
            }
        }
        // All founders answer, are empty, and agree on the rest.
        (Next::Bootstrap(_) | Next::Wait(Reason::Founds { .. }), Way::Found(_)) => {
            among_founders(own, restore, answers)
        }
        (Next::Wait(Reason::NoCluster { .. }), _) => {
            let order = restore.and_then(|restore| restore.order.as_ref());
            order.and_then(|order| as_ordered(own.node, order, answers))
        }
        (Next::Bootstrap(_) | Next::Wait(_), _) => None,
    };
    own_step.unwrap_or(FoundingStep::Usual(usual, None))
}

fn members_source(answers: &BTreeMap<String, Answer>) -> Option<String> {
    let is_member = |peer: &&Peer| matches!(peer.state, PeerState::Member { .. });
    let mut members = plan::peers(answers).map(|(_, peer)| peer).filter(is_member);
    members.find_map(|peer| Some(peer.restore.as_ref()?.source.clone()))
}

fn other_data(founding: &Founding, source: &str) -> FoundingStep {
    FoundingStep::Disagree(format!(
        "cannot restore {source}: the other nodes are cluster {}, which was not restored from \
         there. Give all nodes empty directories, or start this one without --restore-from",
        founding.cluster_id()
    ))
}

fn among_founders(
    own: &Own,
    restore: Option<&OwnRestore>,
    answers: &BTreeMap<String, Answer>,
) -> Option<FoundingStep> {
    let ours = restore.map(|restore| restore.founders_source.as_str());
    for (address, peer) in plan::peers(answers).filter(|(_, it)| it.node != own.node) {
        let theirs = peer.restore.as_ref().map(|report| report.source.as_str());
        if theirs != ours {
            let (theirs, ours) = (theirs.unwrap_or("nothing"), ours.unwrap_or("nothing"));
            return Some(FoundingStep::Disagree(format!(
                "waits to be founded: {address} restores {theirs}, and this node {ours}"
            )));
        }
    }
    restore?;
    let (address, first) = plan::peers(answers).next()?;
    if first.node != own.node {
        return Some(waits_for(address, Some(first)));
    }
    Some(FoundingStep::Restore(RestoreTerms {
        cluster_id: own.terms.cluster_id.clone(),
        peer_address: address.clone(),
        replication: own.terms.replication,
        nodes: u32::try_from(answers.len()).unwrap_or(u32::MAX),
        persistence: Persistence::WhileHopeful,
    }))
}

fn as_ordered(
    own: NodeId,
    order: &Founding,
    answers: &BTreeMap<String, Answer>,
) -> Option<FoundingStep> {
    let founders = order.founders();
    let first = founders.iter().min_by_key(|founder| &founder.peer)?;
    if first.node != own {
        let mut peers = plan::peers(answers).map(|(_, peer)| peer);
        return Some(waits_for(
            &first.peer,
            peers.find(|it| it.node == first.node),
        ));
    }
    Some(FoundingStep::Restore(RestoreTerms {
        cluster_id: Some(order.cluster_id().to_owned()),
        peer_address: first.peer.clone(),
        replication: order.replication(),
        nodes: u32::try_from(founders.len()).unwrap_or(u32::MAX),
        persistence: Persistence::Always,
    }))
}

/// The text leaves out the progress, so that it is logged only when something has changed.
fn waits_for(address: &str, peer: Option<&Peer>) -> FoundingStep {
    let failure = peer.and_then(|peer| peer.restore.as_ref()?.failure.as_ref());
    let failure = failure.map(|why| format!(": {why}")).unwrap_or_default();
    FoundingStep::Wait(format!(
        "waits until {address} has restored the backup{failure}"
    ))
}

impl fmt::Display for RestoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)?;
        if !self.backup.is_empty() {
            let (backup, done, bytes) = (&self.backup, self.bytes_done, self.bytes);
            write!(f, ": backup {backup}, {done} of {bytes} bytes")?;
        }
        match &self.failure {
            Some(failure) => write!(f, "; the last attempt failed: {failure}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
