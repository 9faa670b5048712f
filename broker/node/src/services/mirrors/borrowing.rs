//! Lets a full standby store what replaces older records, beyond its quota or in the reserve of
//! its disks. A key keeps its old value until the new one is stored, so the space could not be
//! freed otherwise.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use millrace_engine::command::Command;
use millrace_engine::mirror::MirrorChange;
use millrace_engine::outcome::Outcome;
use millrace_engine::{Partition, Shard};
use millrace_types::{Address, ErrorCode, LogId, Refusal, ShardId};

use super::Mirrors;
use super::book::{LogCopy, LogPair};
use super::driver::LinkDriver;
use super::remote::{named, sliced};
use super::state_calls::{StateCall, StateQuery};
use super::wire::ShardCall;
use crate::shards::calls::proposing::check_body;

const MEASURE_EVERY: Duration = Duration::from_secs(2);
/// A source can exceed its quota by one in this many parts, and so may its standby.
const QUOTA_SLACK_PARTS: u64 = 16;

/// Answers `StateQuery::Bytes`.
pub(super) fn bytes_of(shard: &Shard, logs: &[LogId]) -> u64 {
    let partitions = logs.iter().filter_map(|log| shard.partition(*log));
    partitions.map(Partition::bytes).sum()
}

impl Mirrors {
    /// Answers `ShardCall::Borrow`.
    pub(super) async fn store_in_reserve(
        &self,
        shard: ShardId,
        change: MirrorChange,
        body: &[u8],
    ) -> Result<bool, Refusal> {
        let command = Command::from(change);
        check_body(&command, body)?;
        self.check_serving()?;
        self.check_room_in_reserve(shard, body.len() as u64)?;
        let outcome = self.order(shard, command, self.copy_body(body)).await?;
        Ok(outcome == Outcome::Done)
    }
}

impl LinkDriver {
    /// As `LinkTransport::admit`. Compacted topics may fill twice the quota, which holds their old
    /// and their new records, if they will fit once they equal their sources.
    pub(super) async fn admit(&self, pair: &LogPair, bytes: u64) -> Result<Box<dyn Send>, Refusal> {
        let (transport, to) = (self.source.transport()?, &pair.address);
        let refusal = match transport.admit(Address::clone(to), bytes).await {
            Err(it) if it.code == ErrorCode::QuotaExceeded && self.is_compacted(pair) => it,
            admitted => return admitted,
        };
        let figure = |name| refusal.metadata.get(name)?.parse::<u64>().ok();
        if let Some((used, limit)) = figure("actual").zip(figure("limit"))
            && used / 2 < limit
            && let Some(growth) = Box::pin(self.growth_in(to.namespace())).await
            && used.saturating_add_signed(growth) <= limit.saturating_add(limit / QUOTA_SLACK_PARTS)
        {
            return transport.admit(Address::clone(to), 0).await;
        }
        Err(refusal)
    }

    /// One partition measures for all, which use the last result meanwhile. `None` if a shard does
    /// not answer. A source that cannot tell is taken to fit: a wrong refusal would not end.
    async fn growth_in(&self, namespace: &str) -> Option<i64> {
        let now = self.mirrors.host.now();
        let last = self.book.borrow().growth.get(namespace).copied();
        if let Some((_, growth)) = last.filter(|it| now < it.0 + MEASURE_EVERY) {
            return growth;
        }
        let note = |growth| {
            let now = self.mirrors.host.now();
            self.book.send_modify(|book| {
                book.growth.insert(namespace.to_owned(), (now, growth));
            });
        };
        note(last.and_then(|it| it.1));
        let mut pairs = self.book.borrow().pairs();
        pairs.retain(|it| it.address.namespace() == namespace && self.is_compacted(it));
        let growth = match self.sizes(&pairs).await {
            Ok(Some((source, own))) => source.checked_signed_diff(own),
            Ok(None) => Some(i64::MIN),
            Err(_) => None,
        };
        note(growth);
        growth
    }

    /// The bytes of some partitions at the source, and here. `None` if the source cannot tell.
    pub(super) async fn sizes(&self, pairs: &[LogPair]) -> Result<Option<(u64, u64)>, Refusal> {
        if self.source.is_kafka() {
            return Ok(None);
        }
        let mut there = Vec::new();
        for (shard, pairs) in sliced(pairs, |it| it.there.0) {
            let call = StateCall::Bytes(named(shard, &pairs));
            there.push(self.source.state_if_known::<u64>(call));
        }
        let add = |sum: u64, bytes: Option<u64>| Some(sum.saturating_add(bytes?));
        let Some(there) = try_join_all(there).await?.into_iter().try_fold(0, add) else {
            return Ok(None);
        };
        Ok(Some((there, self.own_bytes(pairs).await?)))
    }

    pub(super) async fn own_bytes(&self, pairs: &[LogPair]) -> Result<u64, Refusal> {
        let mut here = Vec::new();
        for (shard, pairs) in sliced(pairs, |it| it.here.0) {
            let query = StateQuery::Bytes(pairs.iter().map(|it| it.here.1).collect());
            here.push(self.mirrors.state_query::<u64>(shard, query));
        }
        Ok(try_join_all(here).await?.into_iter().sum())
    }

    /// Offers a change again that a full disk has refused. True if it is known to be stored.
    pub(super) async fn borrow_for(
        &self,
        shard: ShardId,
        change: MirrorChange,
        body: Bytes,
    ) -> bool {
        let call = ShardCall::Borrow(Box::new(change), body);
        self.mirrors.mirror_call(shard, call).await == Ok(true)
    }

    pub(super) fn is_compacted(&self, pair: &LogPair) -> bool {
        let view = self.mirrors.view();
        view.lookup(&pair.address).is_some_and(|it| it.is_compacted)
    }

    /// While a queue lacks space: how many more messages compacted copies have than their sources,
    /// by their ids there.
    pub(super) async fn surplus_of_copies(&self) -> BTreeMap<LogId, u64> {
        let is_full_queue = |it: &LogCopy| it.pair.address.is_queue() && it.outlasts_compaction();
        if !self.book.borrow().logs.values().any(is_full_queue) {
            return BTreeMap::new();
        }
        let mut pairs = self.book.borrow().pairs();
        pairs.retain(|it| self.is_compacted(it));
        let (own, book) = (self.mirrors.own_facts(&pairs).await, self.book.borrow());
        let surplus = own.into_iter().filter_map(|(log, own)| {
            let copy = book.logs.get(&log).filter(|it| it.source.end >= own.end)?;
            let more = own.messages.saturating_sub(copy.source.messages);
            (more > 0).then_some((copy.pair.there.1, more))
        });
        surplus.collect()
    }
}
