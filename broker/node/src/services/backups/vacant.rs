//! Shards that a cut can do without: those that were added after the founding, and host nothing, or
//! only queues and topics with one replica. Groups, client sessions and last values are only on the
//! founding shards.
//!
//! Guarantees: what a cut lacks is named according to the catalogue at the cut.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use millrace_engine::Catalogue;
use millrace_engine::catalogue::{Roster, Topology};
use millrace_types::{EMPTY_SHARD_LEVEL, ErrorCode, Refusal, ShardId};

use super::Backups;
use super::cut_shard::CutShard;

/// Upper bound of the queues and topics that a refusal names.
const NAMED_MAX: usize = 3;

/// What a cut does about a shard whose only replica does not answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unreplicated {
    /// It fails, since the node may only be restarting.
    Await,
    LeaveOut,
}

/// Shards, each with the names of its queues and topics, if it has any.
type AbsentShards = BTreeMap<ShardId, Option<String>>;

impl Backups {
    /// Refuses unless these shards without a leader can be left out in this node's view.
    pub(super) fn check_vacant(
        &self,
        shards: &[ShardId],
        rule: Unreplicated,
    ) -> Result<(), Refusal> {
        let Some(first) = shards.first() else {
            return Ok(());
        };
        let view = Arc::clone(&self.catalogue.view.borrow());
        let topology = view.topology().map_err(|_| leaderless(*first, ""))?;
        check(topology, view.roster(), shards, rule).map(drop)
    }

    /// Refuses unless these shards can be left out in the catalogue of a cut.
    pub(super) async fn check_vacant_at(
        &self,
        catalogue: &CutShard,
        shards: &[ShardId],
        rule: Unreplicated,
    ) -> Result<AbsentShards, Refusal> {
        let (state, shards) = (catalogue.state().await?, shards.to_vec());
        let decode = move || {
            let catalogue = Catalogue::restore(&state).ok()?;
            Some(check(
                catalogue.topology(),
                catalogue.roster(),
                &shards,
                rule,
            ))
        };
        let checked = millrace_host::blocking(&self.host, decode).await.flatten();
        let text = "the catalogue at the cut cannot be read";
        checked.unwrap_or_else(|| Err(Refusal::new(ErrorCode::Internal, text)))
    }
}

/// Names the first of the shards that a backup needs, and what it hosts.
fn check(
    topology: &Topology,
    roster: &Roster,
    shards: &[ShardId],
    rule: Unreplicated,
) -> Result<AbsentShards, Refusal> {
    let may_lack = rule == Unreplicated::LeaveOut && roster.feature_level() >= EMPTY_SHARD_LEVEL;
    let checked = shards.iter().map(|&shard| {
        let is_added = roster.is_founded() && shard.get() > roster.founding_shards();
        let is_unreplicated = roster
            .shard(shard)
            .is_some_and(|it| it.class().replication == Some(1));
        match hosted(topology, shard) {
            None if is_added => Ok((shard, None)),
            None => Err(leaderless(shard, "")),
            names if is_added && is_unreplicated && may_lack => Ok((shard, names)),
            Some(names) => Err(leaderless(shard, &format!("; it hosts {names}"))),
        }
    });
    checked.collect()
}

/// Names the first queues and topics of a shard, also orphans; `None` if it has none.
fn hosted(topology: &Topology, shard: ShardId) -> Option<String> {
    let mut all = topology.hosted_by(shard);
    let named = all.by_ref().take(NAMED_MAX);
    // Names are users' text, so they are quoted and escaped.
    let named: Vec<_> = named.map(|it| format!("{:?}", it.to_string())).collect();
    let more = all.count();
    let mut text = named.join(", ");
    if more > 0 {
        write!(text, " and {more} more").ok();
    }
    (!named.is_empty()).then_some(text)
}

fn leaderless(shard: ShardId, rest: &str) -> Refusal {
    let text = format!("shard {shard} has no leader that answers{rest}");
    Refusal::new(ErrorCode::ShardUnavailable, text)
}
