//! The coordinator's hold on a shard that a keeper keeps for it. One task for each cut renews all
//! claims, however long the shards are not read, and tells the keepers which have been dropped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_types::{NodeId, Refusal, ShardId};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::calls::CutCall;
use super::keeping::UNASKED_MAX;
use super::{Backups, by_node};

/// Several renewals in a row may be lost before a keeper lets go.
const RENEW_EVERY: Duration = Duration::from_secs(UNASKED_MAX.as_secs() / 6);
/// How long a keeper may be unreachable before a read fails.
const UNREACHABLE_MAX: Duration = Duration::from_secs(30);
/// Time between two attempts to reach a keeper.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

pub(super) struct Claim {
    pub(super) backups: Arc<Backups>,
    pub(super) cut: u64,
    pub(super) shard: ShardId,
    pub(super) keeper: NodeId,
    /// Carries at most one message for each shard.
    dropped: mpsc::UnboundedSender<ShardId>,
}

impl Claim {
    /// Claims each shard at its keeper, in order of the shards.
    pub(super) fn all(
        backups: &Arc<Backups>,
        cut: u64,
        keepers: BTreeMap<ShardId, NodeId>,
    ) -> Vec<Self> {
        let (dropped, receiver) = mpsc::unbounded_channel();
        let claims = keepers.iter().map(|(&shard, &keeper)| Self {
            backups: Arc::clone(backups),
            cut,
            shard,
            keeper,
            dropped: dropped.clone(),
        });
        let claims = claims.collect();
        backups.spawn(renew(Arc::clone(backups), cut, keepers, receiver));
        claims
    }

    /// Asks the keeper once.
    pub(super) async fn ask<T: DeserializeOwned>(&self, call: CutCall) -> Result<T, Refusal> {
        self.backups.call_for_cut(self.keeper, self.cut, call).await
    }

    /// Asks the keeper, and again for a while if it cannot be reached.
    pub(super) async fn insist<T: DeserializeOwned>(&self, call: CutCall) -> Result<T, Refusal> {
        let host = &self.backups.host;
        let until = host.now() + UNREACHABLE_MAX;
        loop {
            match self.ask(call.clone()).await {
                Err(refusal) if refusal.retry_after_ms.is_some() && host.now() < until => {}
                answer => return answer,
            }
            host.sleep(AGAIN_AFTER).await;
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // The task has ended if the node stops. Keepers then let go by themselves.
        self.dropped.send(self.shard).ok();
    }
}

async fn renew(
    backups: Arc<Backups>,
    cut: u64,
    mut keepers: BTreeMap<ShardId, NodeId>,
    mut dropped: mpsc::UnboundedReceiver<ShardId>,
) {
    let mut due = backups.host.sleep(RENEW_EVERY);
    while !keepers.is_empty() {
        let mut shards = Vec::new();
        let is_due = tokio::select! {
            biased;
            _ = dropped.recv_many(&mut shards, keepers.len()) => false,
            () = &mut due => true,
        };
        if is_due {
            due = backups.host.sleep(RENEW_EVERY);
            for (keeper, shards) in
                by_node(keepers.iter().map(|(shard, backups)| (*backups, *shard)))
            {
                backups.tell_for_cut(keeper, cut, CutCall::Renew(shards));
            }
        } else {
            let gone = |shard| Some((keepers.remove(&shard)?, shard));
            for (keeper, shards) in by_node(shards.into_iter().filter_map(gone)) {
                backups.tell_for_cut(keeper, cut, CutCall::LetGo(shards));
            }
        }
    }
}

impl Backups {
    /// Makes a call whose loss a timeout makes up for.
    pub(super) fn tell_for_cut(self: &Arc<Self>, to: NodeId, cut: u64, call: CutCall) {
        let backups = Arc::clone(self);
        self.spawn(async move {
            if let Err(refusal) = backups.call_for_cut::<()>(to, cut, call).await {
                tracing::debug!(backups = %to, %refusal, "a node has missed a call about a cut");
            }
        });
    }
}
