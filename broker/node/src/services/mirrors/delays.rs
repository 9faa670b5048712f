//! Copies the messages that wait in delayed exchanges. A pass copies the new ones, and the round
//! removes those that have left the source, after they have arrived in their queues here.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use millrace_engine::Shard;
use millrace_engine::catalogue::Topology;
use millrace_engine::mirror::{
    CopyChange, CopyStep, DelayChange, DelayFacts, DelaySource, DelayStep, DelayedIds, MirrorChange,
};
use millrace_engine::outcome::Outcome;
use millrace_storage::records::{RECORD_BYTES_MAX, push_record};
use millrace_types::{Address, Offset, Refusal, ShardId};

use super::driver::LinkDriver;
use super::following::PROPOSALS_MAX;
use super::state_calls::{StateCall, StateQuery};
use super::wire::{
    DelayPage, FlushFor, FlushOrder, FlushReply, NAMES_MAX, PAGE_BYTES, ShardCall, SourceCall,
};
use super::{LinkRight, LinkRights, Mirrors, invalid};
use crate::base::partition::shard_of;
use crate::base::refusals::not_yet;
use crate::services::live::message::LiveMessage;

pub(super) const PAGE_MESSAGES_MAX: usize = 4_000;

impl LinkDriver {
    /// Waits for the source's outboxes, follows its topology, and copies new delayed messages.
    /// Returns the removals that may be applied when the mirrors have reached the source's ends.
    pub(super) async fn flush_source(&self) -> Result<Vec<DelayChange>, Refusal> {
        let own = self.own_copies().await?;
        let named = own.values().filter(|it| it.first.is_some());
        let named = named.map(|it| it.exchange.clone()).collect();
        let (mut removals, mut news) = (Vec::new(), Vec::<(DelayFacts, Offset)>::new());
        for mut there in self.flush(named).await? {
            there.source.cluster = self.source.link.source_cluster.clone();
            if !self.is_delayed_mirror(&there.exchange)? {
                continue;
            }
            let here = own.get(&(there.exchange.clone(), there.source.clone()));
            let (oldest, from) = here.map_or_else(Default::default, |it| (it.first, it.end));
            if there.end < from {
                let text = "has an older state than its copy, as after a restore of its disk";
                return Err(invalid(format!("{} at the source {text}", there.exchange)));
            }
            if oldest.is_some_and(|oldest| there.first.is_none_or(|first| oldest < first)) {
                let (source, first, end) = (there.source.clone(), there.first, there.end);
                let step = DelayStep::Remove { source, first, end };
                removals.push(self.delay_change(&there.exchange, step));
            }
            news.extend((there.last >= Some(from)).then_some((there, from)));
        }
        self.book.send_modify(|book| {
            let has_news = |exchange: &Address| news.iter().any(|it| it.0.exchange == *exchange);
            book.refused_delays.retain(|exchange, _| has_news(exchange));
            let known = std::mem::take(&mut book.missing_delays);
            for (there, _) in &news {
                let place = (there.exchange.clone(), there.source.shard);
                let count = known.get(&place).copied().unwrap_or(1);
                book.missing_delays.insert(place, count);
            }
        });
        for some in news.chunks(PROPOSALS_MAX / 8) {
            let mut copying = Vec::new();
            for (there, from) in some {
                copying.push(self.copy_delayed(there, *from));
            }
            for ((there, _), copied) in some.iter().zip(join_all(copying).await) {
                let (now, mut noted) = (self.mirrors.host.now(), Ok(()));
                self.book
                    .send_modify(|it| noted = it.note_delayed(&there.exchange, copied, now));
                noted?;
            }
        }
        if !news.is_empty() {
            // Messages that have become due before they were read are in the outboxes now.
            self.flush(BTreeSet::new()).await?;
        }
        Ok(removals)
    }

    /// Applies the removals of `flush_source`. On the way back it also drops what this cluster had
    /// handed over, once for each exchange that is not in `dropped`.
    pub(super) async fn remove_delayed(
        &self,
        removals: Vec<DelayChange>,
        dropped: &mut BTreeSet<Address>,
    ) -> Result<(), Refusal> {
        for change in removals {
            self.repeat(self.mirrors.delay_home(&change.exchange), change)
                .await?;
        }
        let returning = self.book.borrow().returning.clone();
        for exchange in returning {
            if !dropped.contains(&exchange) {
                for shard in (1..=self.mirrors.data_shards()).map(ShardId::new) {
                    let change = self.delay_change(&exchange, DelayStep::DropHandedOver);
                    self.repeat(shard, change).await?;
                }
                dropped.insert(exchange);
            }
        }
        Ok(())
    }

    /// Comes after the source has stopped, and all its delayed messages are here.
    pub(super) async fn copy_delayed_ids(&self) -> Result<(), Refusal> {
        let (epoch, delayed) = (self.source.link.epoch, self.book.borrow().delayed.clone());
        for exchange in delayed {
            let (shard, mut next) = (self.mirrors.delay_home(&exchange), Some(0));
            while let Some(place) = next {
                let call = StateCall::DelayedIds(exchange.clone(), place);
                let page: Option<DelayedIds> = self.source.state_if_known(call).await?;
                let Some(page) = page else {
                    return Ok(());
                };
                next = page.next.filter(|it| *it > place);
                let (pass, step) = (0, CopyStep::DelayedIds(exchange.clone(), page));
                let change = MirrorChange::Copy(CopyChange { epoch, pass, step });
                self.change(shard, change, Bytes::new()).await?;
            }
        }
        Ok(())
    }

    async fn flush(&self, named: BTreeSet<Address>) -> Result<Vec<DelayFacts>, Refusal> {
        let mut order = FlushOrder::new(FlushFor::Pass, named);
        order
            .stuck
            .extend((self.book.borrow().stuck_targets().take(NAMES_MAX)).map(|it| it.0.clone()));
        let (FlushReply { revision, delays }, late) = self.source.flush_around(order).await?;
        let (now, mut noted) = (self.mirrors.host.now(), Ok(()));
        self.book
            .send_modify(|it| noted = it.note_waiting(late, now));
        noted.map_err(not_yet)?;
        if self.book.borrow().revision < Some(revision) {
            self.doubt.notify_one();
            self.await_book(|book| book.revision >= Some(revision))
                .await;
        }
        Ok(delays)
    }

    async fn own_copies(&self) -> Result<BTreeMap<(Address, DelaySource), DelayFacts>, Refusal> {
        let delayed = self.book.borrow().delayed.clone();
        let mut calls = Vec::new();
        for shard in BTreeSet::from_iter(delayed.iter().map(|it| self.mirrors.delay_home(it))) {
            let call = ShardCall::DelayedCopies;
            calls.push(self.mirrors.mirror_call::<Vec<DelayFacts>>(shard, call));
        }
        let all = try_join_all(calls).await?.into_iter().flatten();
        let own = all.filter(|it| delayed.contains(&it.exchange));
        Ok(own
            .map(|it| ((it.exchange.clone(), it.source.clone()), it))
            .collect())
    }

    /// False for an exchange that is not copied; the status has the reason.
    fn is_delayed_mirror(&self, exchange: &Address) -> Result<bool, Refusal> {
        let book = self.book.borrow();
        let is_copied = book.objects.as_ref().and_then(|it| it.get(exchange)) == Some(&None);
        match is_copied && !is_delayed(self.mirrors.view().topology()?, exchange) {
            true => Err(invalid(format!(
                "{exchange} holds delayed messages at the source, but is not declared as delayed"
            ))),
            false => Ok(is_copied),
        }
    }

    async fn copy_delayed(&self, there: &DelayFacts, mut from: Offset) -> Result<(), Refusal> {
        let (exchange, source) = (&there.exchange, &there.source);
        let (place, mut missing) = ((exchange.clone(), source.shard), 0_u64);
        while there.last >= Some(from) {
            let call = SourceCall::Delayed(source.shard, exchange.clone(), from);
            let page: DelayPage = self.source.call(call).await?;
            if page.life != source.life || page.to <= from {
                return Err(not_yet(format!("{exchange} has changed at the source")));
            }
            let read = page.messages.len() as u64;
            if there.last < Some(page.to) {
                missing = read;
            } else if missing <= read {
                let call = StateCall::DelayedCount(source.shard, exchange.clone(), page.to);
                missing = read.saturating_add(self.source.state_if_known(call).await?.unwrap_or(1));
            }
            self.book.send_modify(|it| {
                it.missing_delays.insert(place.clone(), missing);
            });
            let (mut body, mut messages) = (Vec::new(), Vec::new());
            for (key, record) in &page.messages {
                let bytes = checked_size(record).filter(|_| messages.len() < PAGE_MESSAGES_MAX);
                let text = "it has sent malformed delayed messages";
                messages.push((
                    *key,
                    bytes.ok_or_else(|| self.source.blame(&invalid(text)))?,
                ));
                push_record(&mut body, record);
            }
            self.mirrors.delays.check_delay_memory(exchange)?;
            let transport = self.source.transport()?;
            let _memory = transport.admit(exchange.clone(), body.len() as u64).await?;
            let step = DelayStep::Append {
                source: source.clone(),
                from,
                to: page.to,
                messages,
            };
            let change = MirrorChange::Delayed(self.delay_change(exchange, step));
            let (shard, body) = (
                self.mirrors.delay_home(exchange),
                body.into_boxed_slice().into(),
            );
            from = match self.change(shard, change, body).await? {
                Outcome::Cursor(end) => end,
                _ => page.to,
            };
            missing -= read;
        }
        self.book.send_modify(|it| {
            it.missing_delays.remove(&place);
        });
        Ok(())
    }

    async fn repeat(&self, shard: ShardId, change: DelayChange) -> Result<(), Refusal> {
        let change = MirrorChange::Delayed(change);
        while let Outcome::Cursor(_) = self.change(shard, change.clone(), Bytes::new()).await? {}
        Ok(())
    }

    fn delay_change(&self, exchange: &Address, step: DelayStep) -> DelayChange {
        DelayChange {
            exchange: exchange.clone(),
            epoch: self.source.link.epoch,
            step,
        }
    }
}

impl Mirrors {
    /// Answers `StateCall::DelayedIds`.
    pub(super) async fn offer_delayed_ids(
        &self,
        exchange: Address,
        place: u64,
        rights: &dyn LinkRights,
    ) -> Result<Bytes, Refusal> {
        if !rights.has(LinkRight::Browse(exchange.clone())).await? {
            return Err(invalid(format!("the link may not browse {exchange}")));
        }
        let shard = self.delay_home(&exchange);
        let call = ShardCall::State(StateQuery::DelayedIds(exchange, place));
        self.encoded_mirror_call(shard, call).await
    }

    /// As `Broker::delay_shard`. It also keeps the copies.
    fn delay_home(&self, exchange: &Address) -> ShardId {
        shard_of(&exchange.to_string(), self.disk.data_dir.data_shards())
    }

    /// Answers `ShardCall::Delayed`. Leaves out the messages that become due meanwhile.
    pub(super) async fn read_delayed(
        &self,
        shard: ShardId,
        exchange: Address,
        from: Offset,
    ) -> Result<DelayPage, Refusal> {
        let find = move |it: &Shard| {
            let (mut keys, mut bytes, mut to) = (Vec::new(), 0, it.held().end());
            for (key, size) in it.delays().newer(&exchange, from) {
                if bytes >= PAGE_BYTES || keys.len() == PAGE_MESSAGES_MAX {
                    to = key.1;
                    break;
                }
                bytes += size as usize;
                keys.push(key);
            }
            (it.life(), keys, to)
        };
        let (life, keys, to) = self.ask_current(shard, find).await?;
        let bodies = Vec::from_iter(keys.iter().map(|it| it.1));
        let records = self.read_held_records(shard, &bodies).await?;
        let both = keys.into_iter().zip(records);
        let messages = both.filter_map(|(key, it)| Some((key, it?))).collect();
        Ok(DelayPage { life, to, messages })
    }
}

pub(super) fn is_delayed(topology: &Topology, address: &Address) -> bool {
    topology.exchange(address).is_some_and(|it| it.is_delayed)
}

/// `None` unless the outbox can route the record. One that it cannot decode would stop it.
pub(super) fn checked_size(record: &Bytes) -> Option<u32> {
    LiveMessage::decode(record.clone())?.message().ok()?;
    let bytes = u32::try_from(record.len()).ok();
    bytes.filter(|_| record.len() <= RECORD_BYTES_MAX as usize)
}
