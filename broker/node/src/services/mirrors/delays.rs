//! Copies the messages that wait in delayed exchanges. A pass copies the new ones, and the round
//! removes those that have left the source, after they have arrived in their queues here.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use millrace_engine::Shard;
use millrace_engine::catalogue::Topology;
use millrace_engine::mirror::{
    COPIES_LEVEL, CopyChange, CopyStep, DelayChange, DelayFacts, DelaySource, DelayStep,
    DelayedIds, MirrorChange, MirrorFault,
};
use millrace_engine::outcome::Outcome;
use millrace_storage::records::{RECORD_BYTES_MAX, push_record};
use millrace_types::{Address, ErrorCode, Offset, Refusal, ShardId};

use super::book::{Halt, ObjectHalts};
use super::driver::LinkDriver;
use super::following::PROPOSALS_MAX;
use super::promoting::UNFINISHED;
use super::remote::RemoteSource;
use super::state_calls::{CopyKey, StateCall, StateQuery};
use super::state_serving::held_page;
use super::wire::{
    DelayPage, FlushFor, FlushOrder, FlushReply, NAMES_MAX, PAGE_BYTES, ShardCall, SourceCall,
};
use super::{LinkRight, LinkRights, Mirrors, invalid};
use crate::base::partition::shard_of;
use crate::base::refusals::not_yet;
use crate::services::live::message::LiveMessage;

pub(super) const PAGE_MESSAGES_MAX: usize = 4_000;

/// The present `DelaySource::life` of some of the source's shards.
type Lives = BTreeMap<ShardId, u64>;

impl LinkDriver {
    /// Waits for the source's outboxes, follows its topology, and copies new delayed messages.
    /// Returns the removals that may be applied when the mirrors have reached the source's ends.
    pub(super) async fn flush_source(&self) -> Result<Vec<DelayChange>, Refusal> {
        let delayed = self.book.borrow().delayed.clone();
        let own = self.mirrors.delayed_copies(&delayed).await?;
        let named = own.values().filter(|it| it.first.is_some());
        let named = named.map(|it| it.exchange.clone()).collect();
        let (mut removals, mut news) = (Vec::new(), Vec::<(DelayFacts, Offset)>::new());
        let (all, cluster) = (self.flush(named).await?, &self.source.link.source_cluster);
        let lives = BTreeMap::from_iter(all.iter().map(|it| (it.source.shard, it.source.life)));
        if let Some(stale) = (own.values()).find(|it| self.mirrors.is_stale(it, cluster, &lives)) {
            // The comparison stops the exchange. Until then, its messages must not come twice.
            self.doubt.notify_one();
            return Err(not_yet(format!(
                "{} has changed at the source",
                stale.exchange
            )));
        }
        for mut there in all {
            there.source.cluster.clone_from(cluster);
            if !self.is_delayed_mirror(&there.exchange)? {
                continue;
            }
            let here = own.get(&(there.exchange.clone(), there.source.clone()));
            let (oldest, from) = here.map_or_else(Default::default, |it| (it.first, it.end));
            Box::pin(self.check_not_rolled_back(&there, from)).await?;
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

    /// Refuses if the source has gone back to before `from`, the end of the copies.
    async fn check_not_rolled_back(&self, there: &DelayFacts, from: Offset) -> Result<(), Refusal> {
        let place = (there.exchange.clone(), there.source.shard);
        let is_checked = self.book.borrow().checked_delays.contains(&place);
        if there.end < from || (!is_checked && self.source.lacks_delayed(there, from).await?) {
            return Err(invalid(format!(
                "{} at the source has an older state than its copy, as after a restore of its \
                 disk; run `millrace restore` there",
                there.exchange
            )));
        }
        if !is_checked {
            self.book
                .send_modify(|it| it.checked_delays.extend([place]));
        }
        Ok(())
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
        noted.map_err(|it| not_yet(it).with("reason", UNFINISHED))?;
        if self.book.borrow().revision < Some(revision) {
            self.doubt.notify_one();
            self.await_book(|book| book.revision >= Some(revision))
                .await;
        }
        Ok(delays)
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

impl RemoteSource {
    /// Stops the delayed exchanges that have copies from before a restore of the source.
    pub(super) async fn stop_stale(
        &self,
        cluster: &str,
        halts: &mut ObjectHalts,
    ) -> Result<(), Refusal> {
        let view = self.mirrors.view();
        let topology = view.topology()?;
        let fit = (halts.iter()).filter(|it| it.1.is_none() && is_delayed(topology, it.0));
        let fit = fit.map(|it| it.0.clone()).collect();
        for DelayFacts { exchange, .. } in self.stale_copies(&fit, cluster).await? {
            let fault = MirrorFault::SourceReplaced;
            let halt = Halt {
                fault: Some(fault),
                ..Halt::because(fault.refusal(&exchange).message)
            };
            halts.insert(exchange, Some(halt));
        }
        Ok(())
    }

    /// Removes the copies for which `stop_stale` has stopped an exchange.
    pub(super) async fn discard_stale(&self, of: &Address, cluster: &str) -> Result<(), Refusal> {
        let (mirrors, shard) = (&self.mirrors, self.mirrors.delay_home(of));
        for stale in self.stale_copies(&[of.clone()].into(), cluster).await? {
            let change = MirrorChange::Delayed(DelayChange {
                exchange: stale.exchange,
                epoch: self.link.epoch,
                step: DelayStep::Remove {
                    source: stale.source,
                    first: None,
                    end: stale.end,
                },
            });
            let order = || mirrors.order(shard, change.clone().into(), Bytes::new());
            while let Outcome::Cursor(_) =
                mirrors.soon(shard, mirrors.awaiting_leader(order)).await?
            {}
        }
        Ok(())
    }

    async fn stale_copies(
        &self,
        exchanges: &BTreeSet<Address>,
        cluster: &str,
    ) -> Result<Vec<DelayFacts>, Refusal> {
        let (own, mut lives) = (self.mirrors.delayed_copies(exchanges).await?, Lives::new());
        for copies in own.values() {
            if copies.first.is_some()
                && copies.source.cluster == cluster
                && let Entry::Vacant(life) = lives.entry(copies.source.shard)
            {
                let end = Offset::new(u64::MAX);
                let call = SourceCall::Delayed(*life.key(), copies.exchange.clone(), end);
                life.insert(self.call::<DelayPage>(call).await?.life);
            }
        }
        let is_stale = |it: &DelayFacts| self.mirrors.is_stale(it, cluster, &lives);
        Ok(own.into_values().filter(is_stale).collect())
    }
}

impl Mirrors {
    /// True if no round removes these copies, because the source is another cluster now, or their
    /// shard has begun anew. Below `COPIES_LEVEL`, a discard could not save them.
    fn is_stale(&self, copies: &DelayFacts, cluster: &str, lives: &Lives) -> bool {
        let source = &copies.source;
        let is_restored = (lives.get(&source.shard)).is_some_and(|it| *it != source.life);
        copies.first.is_some()
            && (source.cluster != cluster || is_restored)
            && self.has_level(COPIES_LEVEL)
    }

    async fn delayed_copies(
        &self,
        exchanges: &BTreeSet<Address>,
    ) -> Result<BTreeMap<(Address, DelaySource), DelayFacts>, Refusal> {
        let mut calls = Vec::new();
        for shard in BTreeSet::from_iter(exchanges.iter().map(|it| self.delay_home(it))) {
            calls.push(self.mirror_call::<Vec<DelayFacts>>(shard, ShardCall::DelayedCopies));
        }
        let all = try_join_all(calls).await?.into_iter().flatten();
        let own = all.filter(|it| exchanges.contains(&it.exchange));
        Ok(own
            .map(|it| ((it.exchange.clone(), it.source.clone()), it))
            .collect())
    }

    /// Answers `StateQuery::CopiedDelays`.
    pub(super) async fn read_copied_delays(
        &self,
        shard: ShardId,
        exchange: Address,
        after: Option<CopyKey>,
    ) -> Result<Bytes, Refusal> {
        let look = move |it: &Shard| {
            let copies = it.delays().copied(&exchange, after.as_ref());
            held_page(it, copies.take(PAGE_MESSAGES_MAX).map(Some))
        };
        let found = self.ask_current(shard, look).await?;
        self.with_records(shard, found).await
    }

    /// Answers `StateCall::DelayedIds`.
    pub(super) async fn offer_delayed_ids(
        &self,
        exchange: Address,
        place: u64,
        rights: &dyn LinkRights,
    ) -> Result<Bytes, Refusal> {
        check_sees_all(&exchange, rights).await?;
        let shard = self.delay_home(&exchange);
        let call = ShardCall::State(StateQuery::DelayedIds(exchange, place));
        self.encoded_mirror_call(shard, call).await
    }

    /// As `Broker::delay_shard`. It also keeps the copies.
    pub(super) fn delay_home(&self, exchange: &Address) -> ShardId {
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

/// The copy of a delayed exchange has the messages of all subjects.
pub(super) async fn check_sees_all(of: &Address, rights: &dyn LinkRights) -> Result<(), Refusal> {
    if rights.has(LinkRight::Browse(of.clone())).await?
        && rights.has(LinkRight::AllSubjects(of.clone())).await?
    {
        return Ok(());
    }
    let text = format!("the link may not browse all subjects of {of}");
    Err(Refusal::new(ErrorCode::Forbidden, text))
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
