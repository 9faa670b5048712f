//! Reads the balances of shards, and takes the counts that only the layers above know.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::Shard;
use millrace_engine::balance::{Balance, BalanceChange, Intake, MissedRange, ObjectBalances};
use millrace_types::{Address, Refusal, ShardId, Wall};

use super::Broker;
use crate::model::reach::ReachCounts;

/// A shard that takes longer is left out, so that it does not delay the others.
const BALANCE_WITHIN: Duration = Duration::from_millis(500);

/// The sums of the balances of some shards.
#[derive(Clone, Debug, Default)]
pub struct ShardBalances {
    /// The shards that have answered and keep a balance.
    pub shards: Vec<ShardId>,
    /// When the first of them began to count.
    pub since: Option<Wall>,
    /// Their part of each namespace's balance.
    pub namespaces: BTreeMap<String, Balance>,
}

impl Broker {
    /// The balances of some shards, as this node has applied them.
    #[crate::boxed]
    pub async fn balances(&self, shards: &[ShardId]) -> ShardBalances {
        let mut asked = Vec::new();
        for shard in shards {
            let question = |it: &Shard| Some((it.balances().since()?, it.balance()));
            let answer = self.core.ask(*shard, question);
            asked.push(self.core.host.within(BALANCE_WITHIN, answer));
        }
        let mut all = ShardBalances::default();
        for (shard, answer) in shards.iter().zip(join_all(asked).await) {
            if let Some(Ok(Some((since, namespaces)))) = answer {
                all.shards.push(*shard);
                all.since = Some(all.since.map_or(since, |it| it.min(since)));
                for (namespace, part) in namespaces {
                    all.namespaces.entry(namespace).or_default().add(&part);
                }
            }
        }
        all
    }

    /// The objects that have lost or missed messages in a shard, for each namespace that has some.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn object_balances(
        &self,
        shard: ShardId,
    ) -> Result<Vec<Arc<ObjectBalances>>, Refusal> {
        let question = |it: &Shard| Vec::from_iter(it.balances().objects().cloned());
        self.core.ask(shard, question).await
    }

    /// Counts the messages for an exchange or a missing queue, by the kind of their receivers.
    pub fn note_reach(&self, address: &Address, intake: Intake, counts: &ReachCounts) {
        self.core.note_reach(address, intake, counts);
    }

    /// Counts what the groups of a shard have missed. No offset counts twice, so the call can be
    /// repeated.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`; `INVALID_ARGUMENT` while the shard keeps no balance.
    #[crate::boxed]
    pub async fn count_missed(
        &self,
        shard: ShardId,
        missed: Vec<MissedRange>,
    ) -> Result<(), Refusal> {
        let command = BalanceChange::Missed(missed).into();
        self.core.order(shard, command, Bytes::new()).await?;
        Ok(())
    }
}
