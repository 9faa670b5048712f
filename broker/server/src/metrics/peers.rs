//! Metrics of the connections to other nodes.

use std::fmt;

use millrace_peers::{LaneStatus, Link, PeerStatus};
use prometheus_client::encoding::DescriptorEncoder;

use super::family;
use super::tables::{LANE, PEER};

/// Writes the metrics of each peer, labelled `node`, and of each lane, labelled `node` and `lane`.
pub(super) fn figures(encoder: &mut DescriptorEncoder<'_>, peers: &[PeerStatus]) -> fmt::Result {
    let node = |peer: &PeerStatus| ("node", peer.node.to_string());
    let nodes: Vec<_> = peers.iter().map(|peer| (vec![node(peer)], peer)).collect();
    family(encoder, &PEER, &nodes)?;
    let lanes = peers.iter().flat_map(|peer| {
        let labels = move |lane: &LaneStatus| vec![node(peer), ("lane", lane.lane.to_string())];
        peer.lanes.iter().map(move |lane| (labels(lane), lane))
    });
    family(encoder, &LANE, &lanes.collect::<Vec<_>>())
}

/// Whether a lane is connected, as 1 or 0.
pub(super) fn is_up(lane: &LaneStatus) -> Option<f64> {
    let is_up = matches!(lane.link, Link::Up { .. });
    Some(f64::from(u8::from(is_up)))
}
