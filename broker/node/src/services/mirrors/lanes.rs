//! Copies the messages that wait in the source's outboxes for a stuck object. Rounds go on without
//! that object, and settle the inputs of these messages, so a forced promotion would lose them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::try_join_all;
use millrace_engine::Shard;
use millrace_engine::mirror::{
    COPIES_LEVEL, CopyChange, CopyStep, LaneFacts, LaneKey, LaneStep, MirrorChange,
};
use millrace_engine::outbox::{LaneTarget, TargetKind};
use millrace_engine::outcome::Outcome;
use millrace_proto::v1;
use millrace_storage::records::{RECORD_BYTES_MAX, push_record};
use millrace_types::{Address, Refusal, ShardId};
use prost::Message as _;

use super::book::{LogCopy, LogPair};
use super::delays::PAGE_MESSAGES_MAX;
use super::driver::LinkDriver;
use super::remote::{named, sliced};
use super::state_calls::{StateCall, StateQuery};
use super::wire::{NamedLogs, PAGE_BYTES, ShardCall};
use super::{LinkRights, Mirrors, invalid};
use crate::base::refusals::not_yet;
use crate::services::commits::copies::COMMITTED;
use crate::services::live::message::LiveMessage;

/// The number with which the next page begins, and the records with their numbers.
pub(super) type LanePage = (u64, Vec<(u64, Bytes)>);

impl LinkDriver {
    /// Follows `flush_source`. Returns the removals that may be applied when the mirrors have
    /// reached the source's ends.
    pub(super) async fn copy_lanes(&self) -> Result<Vec<LaneStep>, Refusal> {
        let stuck = BTreeSet::from_iter(self.book.borrow().waiting.keys().cloned());
        let is_idle = stuck.is_empty() && self.book.borrow().has_no_lanes && !self.is_promoting();
        if is_idle || !self.mirrors.has_level(COPIES_LEVEL) {
            return Ok(Vec::new());
        }
        let mut pairs = self.book.borrow().pairs();
        let own = self.own_lanes(&pairs).await?;
        let logs = BTreeSet::from_iter(own.keys().map(|it| it.target.log));
        pairs.retain(|it| stuck.contains(&*it.address) || logs.contains(&it.here.1));
        self.book
            .send_modify(|it| it.has_no_lanes = pairs.is_empty());
        let (mut removals, mut copied) = (Vec::new(), BTreeMap::<Address, u64>::new());
        for (shard, pairs) in sliced(&pairs, |it| it.there.0) {
            let call = StateCall::Lanes(named(shard, &pairs));
            let found: Option<Vec<LaneFacts>> = self.source.state_if_known(call).await?;
            for there in found.unwrap_or_default() {
                let Some(pair) = pairs.iter().find(|it| it.there.1 == there.key.target.log) else {
                    continue;
                };
                let key = key_here(there.key, pair);
                let here = own.get(&key).map(|it| &it.numbers);
                if here.is_some_and(|it| it.start < there.numbers.start) {
                    let (first, messages) = (there.numbers.start, Vec::new());
                    removals.push(LaneStep {
                        key,
                        first,
                        messages,
                    });
                }
                // What this cluster does not take holds up no round, and counts as lag.
                let from = here.map_or(0, |it| it.end).max(there.numbers.start);
                if stuck.contains(&*pair.address)
                    && self.copy_lane(pair, &there, from).await.is_ok()
                {
                    let sum = copied.entry(Address::clone(&pair.address)).or_default();
                    *sum = sum.saturating_add(there.messages);
                }
            }
        }
        self.book.send_modify(|it| it.waiting_copied = copied);
        Ok(removals)
    }

    /// Applies the removals of `copy_lanes` for these logs, and for those that need the space.
    pub(super) async fn remove_arrived(
        &self,
        removals: Vec<LaneStep>,
        pairs: &[LogPair],
    ) -> Result<(), Refusal> {
        for step in removals {
            let log = step.key.target.log;
            let is_full = self
                .book
                .borrow()
                .logs
                .get(&log)
                .is_some_and(LogCopy::lacks_space);
            if is_full || pairs.iter().any(|it| it.here.1 == log) {
                while let Outcome::Cursor(_) = self.change_lane(step.clone(), Bytes::new()).await? {
                }
            }
        }
        Ok(())
    }

    async fn own_lanes(&self, pairs: &[LogPair]) -> Result<BTreeMap<LaneKey, LaneFacts>, Refusal> {
        let mut calls = Vec::new();
        for shard in BTreeSet::from_iter(pairs.iter().map(|it| it.here.0)) {
            let query = StateQuery::CopiedLanes;
            calls.push(self.mirrors.state_query::<Vec<LaneFacts>>(shard, query));
        }
        let all = try_join_all(calls).await?.into_iter().flatten();
        Ok(all.map(|it| (it.key, it)).collect())
    }

    async fn copy_lane(
        &self,
        pair: &LogPair,
        there: &LaneFacts,
        mut from: u64,
    ) -> Result<(), Refusal> {
        let key = key_here(there.key, pair);
        while from < there.numbers.end {
            let target = named(pair.there.0, std::slice::from_ref(pair));
            let call = StateCall::LaneMessages(target, there.key, from);
            let (to, records): LanePage = self.source.state_call(call).await?;
            let malformed = || invalid("the source has sent a malformed lane");
            if to <= from || records.len() > PAGE_MESSAGES_MAX {
                return Err(malformed());
            }
            let (mut body, mut messages) = (Vec::new(), Vec::new());
            for (number, record) in &records {
                let bytes = sendable_size(key.target.kind, record).ok_or_else(malformed)?;
                messages.push((*number, bytes));
                push_record(&mut body, record);
            }
            if !messages.is_empty() {
                let (transport, address) =
                    (self.source.transport()?, Address::clone(&pair.address));
                let _memory = transport.admit(address, body.len() as u64).await?;
                let step = LaneStep {
                    key,
                    first: 0,
                    messages,
                };
                self.change_lane(step, body.into_boxed_slice().into())
                    .await?;
            }
            from = to;
        }
        Ok(())
    }

    async fn change_lane(&self, step: LaneStep, body: Bytes) -> Result<Outcome, Refusal> {
        let (shard, epoch) = (step.key.target.home, self.source.link.epoch);
        let (pass, step) = (0, CopyStep::Lane(step));
        let change = MirrorChange::Copy(CopyChange { epoch, pass, step });
        self.change(shard, change, body).await
    }
}

impl Mirrors {
    /// Answers `StateCall::Lanes`.
    pub(super) async fn offer_lanes(
        &self,
        named: &NamedLogs,
        rights: &dyn LinkRights,
    ) -> Result<Vec<LaneFacts>, Refusal> {
        let (home, mut targets, mut calls) = (named.shard, Vec::new(), Vec::new());
        for position in self.permitted(named, rights).await? {
            let log = position.log;
            let kinds = [TargetKind::Queue, TargetKind::DeadLetters];
            targets.extend(kinds.map(|kind| LaneTarget { log, home, kind }));
        }
        for shard in (1..=self.data_shards()).map(ShardId::new) {
            let query = StateQuery::Lanes(targets.clone());
            calls.push(self.state_query::<Vec<LaneFacts>>(shard, query));
        }
        Ok(try_join_all(calls).await?.into_iter().flatten().collect())
    }

    /// Answers `StateCall::LaneMessages`.
    pub(super) async fn offer_lane(
        &self,
        named: &NamedLogs,
        key: LaneKey,
        from: u64,
        rights: &dyn LinkRights,
    ) -> Result<Bytes, Refusal> {
        self.check_data_shard(key.shard)?;
        let permitted = self.permitted(named, rights).await?;
        if permitted.iter().all(|it| it.log != key.target.log) {
            return Err(invalid(
                "the lane's target is deleted, or may not be browsed",
            ));
        }
        let call = ShardCall::State(StateQuery::LaneMessages(key, from));
        self.encoded_mirror_call(key.shard, call).await
    }

    /// Answers `StateQuery::LaneMessages`. Leaves out the messages that arrive meanwhile.
    pub(super) async fn read_lane(&self, key: LaneKey, from: u64) -> Result<LanePage, Refusal> {
        let find = move |shard: &Shard| {
            let (mut found, mut bytes, mut to) = (Vec::new(), 0, u64::MAX);
            for message in shard.outbox().lane_from(key.target.lane(), from) {
                if bytes >= PAGE_BYTES || found.len() == PAGE_MESSAGES_MAX {
                    to = message.number;
                    break;
                }
                bytes += message.bytes as usize;
                found.push(message);
            }
            (shard.life() == key.life).then_some((to, found))
        };
        let page = self.ask_current(key.shard, find).await?;
        let (to, found) = page.ok_or_else(|| not_yet("a shard has just been restored"))?;
        let bodies = Vec::from_iter(found.iter().map(|it| it.body));
        let records = self.read_held_records(key.shard, &bodies).await?;
        let both = found.iter().zip(records);
        let mut records =
            Vec::from_iter(both.filter_map(|(it, record)| Some((it.number, record?))));
        records.retain(|it| !is_marker(key.target.kind, &it.1));
        Ok((to, records))
    }
}

/// The source's lane, with the mirror as its target.
fn key_here(there: LaneKey, pair: &LogPair) -> LaneKey {
    let kind = match there.target.kind {
        TargetKind::DeadLetters => TargetKind::DeadLetters,
        _ if pair.address.is_queue() => TargetKind::Queue,
        _ => TargetKind::Partition,
    };
    let (home, log) = pair.here;
    LaneKey {
        target: LaneTarget { log, home, kind },
        ..there
    }
}

/// True for a record among dead letters that names a log of the source. No message begins so.
fn is_marker(kind: TargetKind, record: &[u8]) -> bool {
    kind == TargetKind::DeadLetters && record.first() == Some(&0)
}

/// The message of a record in a lane.
pub(super) fn lane_message(kind: TargetKind, record: Bytes) -> Option<v1::Message> {
    let message = match kind {
        TargetKind::DeadLetters => record,
        _ if record.first() == Some(&COMMITTED) => record.slice(1..),
        _ => LiveMessage::decode(record)?.record,
    };
    v1::Message::decode(message).ok()
}

/// `None` unless the lane's pump can send the record. One that it cannot decode would stop it.
fn sendable_size(kind: TargetKind, record: &Bytes) -> Option<u32> {
    lane_message(kind, record.clone())?;
    let bytes = u32::try_from(record.len()).ok();
    bytes.filter(|it| *it <= RECORD_BYTES_MAX)
}
