//! Shards that a cut can do without: those that were added after the founding, and host no queue
//! and no partition. Groups, client sessions and last values are only on the founding shards.
//!
//! Guarantees: a shard is left out only if it hosts nothing in the catalogue at the cut.

use std::fmt::Write as _;
use std::sync::Arc;

use millrace_engine::Catalogue;
use millrace_engine::catalogue::{ObjectKind, Roster, Topology};
use millrace_types::{ErrorCode, Refusal, ShardId};

use super::cut_shard::CutShard;
use crate::host;
use crate::node::Node;

/// Upper bound of the queues and topics that a refusal names.
const NAMED_MAX: usize = 3;

impl Node {
    /// Refuses unless these shards without a leader are vacant in this node's view.
    pub(super) fn check_vacant(&self, shards: &[ShardId]) -> Result<(), Refusal> {
        let Some(first) = shards.first() else {
            return Ok(());
        };
        let view = Arc::clone(&self.catalogue.view.borrow());
        let topology = view.topology().map_err(|_| leaderless(*first, ""))?;
        check(topology, view.roster(), shards)
    }

    /// Refuses unless these shards are vacant in the catalogue of a cut.
    pub(super) async fn check_vacant_at(
        &self,
        catalogue: &CutShard,
        shards: &[ShardId],
    ) -> Result<(), Refusal> {
        let (state, shards) = (catalogue.state().await?, shards.to_vec());
        let decode = move || {
            let catalogue = Catalogue::restore(&state).ok()?;
            Some(check(catalogue.topology(), catalogue.roster(), &shards))
        };
        let checked = host::blocking(&self.host, decode).await.flatten();
        let text = "the catalogue at the cut cannot be read";
        checked.unwrap_or_else(|| Err(Refusal::new(ErrorCode::Internal, text)))
    }
}

/// Names the first of the shards that a backup needs, and what it hosts.
fn check(topology: &Topology, roster: &Roster, shards: &[ShardId]) -> Result<(), Refusal> {
    for &shard in shards {
        let is_added = roster.is_founded() && shard.get() > roster.founding_shards();
        let remedy = ". If the shard is lost for good, delete what it hosts, and backups go on";
        match (hosted(topology, shard), is_added) {
            (None, true) => {}
            (None, false) => return Err(leaderless(shard, "")),
            (Some(hosted), true) => return Err(leaderless(shard, &(hosted + remedy))),
            (Some(hosted), false) => return Err(leaderless(shard, &hosted)),
        }
    }
    Ok(())
}

/// Counts the queues and topics of a shard, also orphans, and names the first; `None` if it has
/// none.
fn hosted(topology: &Topology, shard: ShardId) -> Option<String> {
    let mut all = topology.iter().filter(|(_, object)| match object.kind {
        ObjectKind::Queue { shard: home, .. } => home == shard,
        ObjectKind::Topic { partitions } => partitions.iter().any(|(home, _)| *home == shard),
    });
    let named = all.by_ref().take(NAMED_MAX);
    // Names are users' text, so they are quoted and escaped.
    let named: Vec<_> = named.map(|it| format!("{:?}", it.0.to_string())).collect();
    let more = all.count();
    let mut text = match named.len() + more {
        0 => return None,
        1 => "; it hosts 1 queue or topic: ".to_owned(),
        count => format!("; it hosts {count} queues or topics: "),
    };
    text += &named.join(", ");
    if more > 0 {
        write!(text, " and {more} more").ok();
    }
    Some(text)
}

fn leaderless(shard: ShardId, rest: &str) -> Refusal {
    let text = format!("shard {shard} has no leader that answers{rest}");
    Refusal::new(ErrorCode::ShardUnavailable, text)
}
