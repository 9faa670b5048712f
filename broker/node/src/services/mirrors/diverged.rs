//! What the old side of a forced promotion holds beside its logs: sessions, retained and delayed
//! messages, and those that wait for a full queue. The way back names all of it, and deletes it
//! only with `link discard`, which saves it first. The same holds for the sessions and retained
//! messages of a standby whose source was restored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use millrace_engine::catalogue::Topology;
use millrace_engine::client_sessions::{CopiedSession, CopiedSessions, PacketIds};
use millrace_engine::last_values::CopiedValue;
use millrace_engine::mirror::{
    COPIES_LEVEL, CopyChange, CopyStep, Demotion, LaneFacts, LaneKey, MirrorChange, MirrorFault,
    Promotion, VERSION_IN_USE, VERSION_OWN, Versioned,
};
use millrace_engine::outbox::{LaneTarget, OutboxChange, TargetKind};
use millrace_engine::outcome::Outcome;
use millrace_engine::transaction::Ticket;
use millrace_proto::v1;
use millrace_records::encoded_time;
use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, ShardId};
use serde::{Deserialize, Serialize};

use super::book::{Halt, LogPair, ObjectHalts};
use super::delays::is_delayed;
use super::driver::PAUSE;
use super::keys::{REMOVED_MAX, removal};
use super::lanes::{LanePage, lane_message};
use super::remote::RemoteSource;
use super::state_calls::{Inventory, KeyKind, KeyRange, KeyRead, StateCall, StateQuery};
use super::wire::{DelayPage, NAMES_MAX, ObjectPage, PAGE_BYTES, ShardCall, decode, encode};
use super::{APPLIED_WITHIN, Mirrors, invalid};
use crate::services::live::message::LiveMessage;

/// Upper bound of the sessions whose inboxes one page has.
const PAGE_SESSIONS: u32 = 100;

/// Where a page of held messages begins.
#[derive(Serialize, Deserialize)]
enum HeldPlace {
    /// In a lane, at a number.
    Lane(LaneKey, u64),
    /// In a shard, after a subject.
    Values(ShardId, Option<String>),
    /// In a shard, after a client id, and at a body of the next session.
    Sessions(ShardId, Option<String>, Offset),
    /// In a shard, at a body.
    Delayed(ShardId, Offset),
}

/// The numbers of sessions and of last values, by their exchange.
type KeyCounts = BTreeMap<Address, [usize; 2]>;
type HeldPage = (Vec<v1::HeldMessage>, Option<HeldPlace>);

impl RemoteSource {
    /// Stops the objects that hold messages of their own beside their logs, and counts these.
    pub(super) async fn add_held(
        &self,
        offer: &ObjectPage,
        keys: KeyCounts,
        halts: &mut ObjectHalts,
    ) -> Result<(), Refusal> {
        let (mirrors, view) = (&self.mirrors, self.mirrors.view());
        let (topology, mut pairs, mut delayed) = (view.topology()?, Vec::new(), BTreeSet::new());
        // Diverged queues still serve, and their dead letters can wait for a copy.
        let is_diverged = |it: &Halt| matches!(it.fault, Some(MirrorFault::Diverged(_)));
        let still_serves = halts.values().flatten().any(is_diverged) && self.is_forced_back(offer);
        for offered in &offer.objects {
            let address = &offered.object.declared.address;
            // The source has taken over what a planned promotion has left here.
            let is_settled = topology.role(address).is_some_and(|it| {
                let is_planned = self.taken_over(offered) == Some(Promotion::Planned);
                it.mirror().is_some() || (is_planned && it.has_reached(Demotion::Stopped))
            });
            let halt = halts.get(address).and_then(Option::as_ref);
            if halt.map_or(still_serves || !is_settled, |it| it.fault.is_some()) {
                pairs.extend(LogPair::own(address, topology));
                delayed.extend((!is_settled && is_delayed(topology, address)).then_some(address));
            }
        }
        for (exchange, [sessions, values]) in keys {
            // If the source lacks it, nothing replaces what it has.
            if topology.lookup(&exchange).is_none() || halts.contains_key(&exchange) {
                let what = format!(
                    "its {sessions} MQTT sessions and {values} retained messages may have what \
                     the source has not"
                );
                diverge(halts, &exchange, &what);
            }
        }
        delayed.extend(self.delayed_only_here(offer, topology));
        let mut waiting = mirrors.delayed_in(&delayed).await?;
        let owners = BTreeMap::from_iter(pairs.iter().map(|it| (it.here.1, &*it.address)));
        for lane in mirrors.lanes_to(&pairs).await? {
            if let Some(&address) = owners.get(&lane.key.target.log) {
                *waiting.entry(address.clone()).or_default() += lane.messages;
            }
        }
        for (address, messages) in waiting {
            let what = match delayed.contains(&address) {
                true => format!("{messages} delayed messages of its own wait here"),
                false => format!("{messages} messages wait for it here"),
            };
            diverge(halts, &address, &what);
        }
        Ok(())
    }

    /// On the way back from a forced promotion, the delayed exchanges that the source lacks. Copies
    /// lose their bindings to these, so their messages would be dropped when they are due.
    fn delayed_only_here<'a>(
        &self,
        offer: &ObjectPage,
        topology: &'a Topology,
    ) -> BTreeSet<&'a Address> {
        // A link from before level 6 has no options, and an upgrade must not seal an exchange.
        if topology.link_options(&self.link.name).is_none() || !self.is_forced_back(offer) {
            return BTreeSet::new();
        }
        let is_own = |address: &Address| {
            topology.role(address).is_none_or(|role| {
                role.mirror().is_none()
                    && !role.has_reached(Demotion::Stopped)
                    && (role.demoted.as_ref()).is_none_or(|it| it.to == offer.cluster)
            })
        };
        let all = topology.iter().map(|it| it.0);
        let own = all.filter(|it| is_delayed(topology, it) && self.link.matches(it) && is_own(it));
        let mut own = BTreeSet::from_iter(own);
        for offered in &offer.objects {
            own.remove(&offered.object.declared.address);
        }
        own
    }

    /// On the way back, keeps the messages of diverged exchanges from becoming due: they would wait
    /// for a copy of their queue, which gets them from the source too. True if it has sealed one.
    pub(super) async fn seal_diverged(
        &self,
        offer: &ObjectPage,
        halts: &ObjectHalts,
    ) -> Result<bool, Refusal> {
        let (view, mut open) = (self.mirrors.view(), Vec::new());
        let topology = view.topology()?;
        for (address, halt) in halts {
            let role = topology.role(address);
            if halt.as_ref().is_some_and(|it| it.fault.is_some())
                && is_delayed(topology, address)
                && role.is_none_or(|it| !it.has_reached(Demotion::Sealed))
            {
                open.push(address.clone());
            }
        }
        if open.is_empty() || !self.is_way_back(offer) {
            return Ok(false);
        }
        let sealed = Some(Demotion::Sealed);
        self.mirrors.demote(&open, &offer.cluster, sealed).await?;
        Ok(true)
    }

    /// Stops objects, so that all their confirmed messages can be read, and none moves.
    pub(super) async fn stop_to_save(&self, chosen: &[Address], to: &str) -> Result<(), Refusal> {
        let (mirrors, view) = (&self.mirrors, self.mirrors.view());
        let (topology, mut stopped) = (view.topology()?, chosen.to_vec());
        if mirrors.has_level(COPIES_LEVEL) {
            mirrors.demote(chosen, to, Some(Demotion::Sealed)).await?;
            let topics = chosen.iter().filter(|it| !it.is_queue());
            let logs = BTreeSet::from_iter(topics.flat_map(|it| topology.logs(it)));
            let (late, aborted) = ("a transaction has not ended", mirrors.abort_in(&logs));
            mirrors.limited(APPLIED_WITHIN, late, aborted).await?;
            // A stopped one would count as handed over, and lose its messages unsaved.
            stopped.retain(|it| !is_delayed(topology, it));
        }
        mirrors.demote(&stopped, to, Some(Demotion::Stopped)).await
    }

    /// Removes the delayed messages, sessions and last values of an exchange, without the wills.
    /// Copies are fetched again, and an exchange that the source lacks serves again.
    pub(super) async fn discard_held(
        &self,
        exchange: &Address,
        offer: &ObjectPage,
    ) -> Result<(), Refusal> {
        let mirrors = &self.mirrors;
        for shard in (1..=mirrors.data_shards()).map(ShardId::new) {
            let forget = || OutboxChange::ForgetDelayed(exchange.clone()).into();
            let order = || mirrors.order(shard, forget(), Bytes::new());
            while let Outcome::Numbered(1..) =
                mirrors.soon(shard, mirrors.awaiting_leader(order)).await?
            {}
        }
        for kind in [KeyKind::Sessions, KeyKind::Values] {
            // With an origin, the list also has the sessions that end with their connection.
            for (shard, keys) in mirrors.all_keys(exchange, kind, 0).await? {
                for some in keys.chunks(REMOVED_MAX) {
                    let names = some.iter().map(|it| &it.0);
                    let step = match kind {
                        KeyKind::Sessions => CopyStep::Sessions(CopiedSessions {
                            exchange: exchange.clone(),
                            revision: mirrors.view().revision(),
                            origin: 0,
                            shard,
                            sessions: Vec::new(),
                            removed: names.cloned().collect(),
                            bodies: Vec::new(),
                        }),
                        KeyKind::Values => CopyStep::Values {
                            exchange: mirrors.life_of(exchange)?,
                            origin: 0,
                            values: names.map(removal).collect(),
                        },
                    };
                    self.order_beside_passes(shard, step).await?;
                }
            }
        }
        let view = mirrors.view();
        if self
            .delayed_only_here(offer, view.topology()?)
            .contains(exchange)
        {
            let own = std::slice::from_ref(exchange);
            mirrors.demote(own, &offer.cluster, None).await?;
        }
        Ok(())
    }

    /// Applies a step with the number of the shard's latest pass, so that the driver goes on.
    async fn order_beside_passes(&self, shard: ShardId, step: CopyStep) -> Result<(), Refusal> {
        let (mirrors, epoch, mut pass) = (&self.mirrors, self.link.epoch, 0);
        loop {
            let step = step.clone();
            let change = MirrorChange::Copy(CopyChange { epoch, pass, step });
            let order = || mirrors.order(shard, change.clone().into(), Bytes::new());
            let Err(refusal) = mirrors.soon(shard, mirrors.awaiting_leader(order)).await else {
                return Ok(());
            };
            let latest = refusal.metadata.get("round").and_then(|it| it.parse().ok());
            pass = latest.filter(|it: &u64| *it > pass).ok_or(refusal)?;
        }
    }

    /// On the way back from a forced promotion, and with a restored source, counts the keys that
    /// are no copies of its present history. That needs every shard of both clusters. A restore is
    /// never forgotten, so with it a failed count is the inner error, which stops only the keys.
    pub(super) async fn diverged_keys(
        &self,
        offer: &ObjectPage,
    ) -> Result<Result<KeyCounts, Refusal>, Refusal> {
        let (mirrors, view) = (&self.mirrors, self.mirrors.view());
        // The copies of a deleted link can be promoted without their source.
        if offer.cluster.is_empty() {
            return Ok(Ok(KeyCounts::new()));
        }
        let forced = self.state_if_known::<BTreeSet<String>>(StateCall::ForcedFrom);
        let (forced, restore) = try_join(forced, self.last_restore()).await?;
        let is_forced = forced
            .is_some_and(|it| it.contains(&mirrors.cluster_id()) || self.is_forced_back(offer));
        let mut taken = (offer.objects.iter()).filter(|it| self.taken_over(it).is_some());
        if is_forced {
            // A handover may have been cut short by the forced promotion.
            let is_planned = taken.any(|it| self.taken_over(it) == Some(Promotion::Planned));
            return self.own_keys(|_| is_planned).await.map(Ok);
        }
        // A new link is stored first, and an upgrade must not stop one from before level 6.
        let is_stored = self.link.source_cluster == offer.cluster
            && view.topology()?.link_options(&self.link.name).is_some();
        let Some(restore) = restore.filter(|_| is_stored) else {
            return Ok(Ok(KeyCounts::new()));
        };
        // A restore may have lost what was handed over before it.
        let mut taken = taken.filter_map(|it| it.object.role.source.as_ref());
        let is_kept = taken.any(|it| it.since > restore.at);
        Ok(self.own_keys(|to| is_kept && to == offer.cluster).await)
    }

    /// Leaves out exchanges that were handed to a cluster which `has_them`.
    async fn own_keys(&self, has_them: impl Fn(&str) -> bool) -> Result<KeyCounts, Refusal> {
        let (mirrors, view, mut found) = (&self.mirrors, self.mirrors.view(), BTreeMap::new());
        let there: Inventory = self.state_call(StateCall::Inventory).await?;
        let origin = self.origin(there.life);
        let (topology, here) = (
            view.topology()?,
            mirrors.inventory(&self.link.patterns).await?,
        );
        for (exchange, kind) in here.keys.into_keys() {
            let is_handed = (topology.handover(&exchange)).is_some_and(|it| has_them(&it.to));
            if is_handed || !self.link.matches(&exchange) || topology.exchange(&exchange).is_none()
            {
                continue;
            }
            // The clients of a standby are about to be disconnected.
            let highest = match topology.check_not_standby(&exchange) {
                Ok(()) => VERSION_OWN,
                Err(_) => VERSION_IN_USE,
            };
            let keys = mirrors.all_keys(&exchange, kind, origin).await?;
            let count = keys.values().flatten().filter(|it| it.1 <= highest).count();
            if count > 0 {
                let counts: &mut [usize; 2] = found.entry(exchange).or_default();
                counts[usize::from(kind == KeyKind::Values)] = count;
            }
        }
        Ok(found)
    }
}

impl Mirrors {
    /// One page of the messages that a discard deletes beside those of an object's logs.
    pub(crate) async fn read_held(
        &self,
        asked: v1::ReadHeldRequest,
    ) -> Result<v1::ReadHeldResponse, Refusal> {
        self.check_serving()?;
        let address = asked.address.parse::<Address>();
        let address = address.map_err(|_| invalid(format!("{:?} is no address", asked.address)))?;
        let is_exchange = (self.current_view().await?.topology()?.exchange(&address)).is_some();
        let place: Option<HeldPlace> = match asked.page_token.is_empty() {
            true => is_exchange.then(|| HeldPlace::Delayed(ShardId::new(1), Offset::default())),
            false => Some(decode(&asked.page_token)?),
        };
        let (messages, next) = match place {
            _ if !self.has_level(COPIES_LEVEL) => HeldPage::default(),
            None => self.waiting_page(&address, None).await?,
            Some(HeldPlace::Lane(key, at)) => self.waiting_page(&address, Some((key, at))).await?,
            Some(HeldPlace::Delayed(shard, at)) => self.delayed_page(address, shard, at).await?,
            Some(HeldPlace::Values(shard, after)) => self.value_page(address, shard, after).await?,
            Some(HeldPlace::Sessions(shard, after, at)) => {
                self.inbox_page(address, shard, (after, at)).await?
            }
        };
        Ok(v1::ReadHeldResponse {
            messages,
            next_page_token: next.map(|it| encode(&it)).unwrap_or_default(),
        })
    }

    /// The numbers of messages in those of these exchanges that have some.
    async fn delayed_in(
        &self,
        exchanges: &BTreeSet<&Address>,
    ) -> Result<BTreeMap<Address, u64>, Refusal> {
        let mut all = BTreeMap::new();
        if exchanges.is_empty() || !self.has_level(COPIES_LEVEL) {
            return Ok(all);
        }
        for shard in (1..=self.data_shards()).map(ShardId::new) {
            let found: Vec<(Address, u64)> = self.state_query(shard, StateQuery::Delayed).await?;
            for (exchange, messages) in found {
                if messages > 0 && exchanges.contains(&exchange) {
                    *all.entry(exchange).or_default() += messages;
                }
            }
        }
        Ok(all)
    }

    /// Ends the transactions in sealed partitions, since no read gets past an open one.
    async fn abort_in(&self, logs: &BTreeSet<(ShardId, LogId)>) -> Result<(), Refusal> {
        loop {
            let mut tickets = BTreeSet::new();
            for shard in BTreeSet::from_iter(logs.iter().map(|it| it.0)) {
                let query = StateQuery::OpenTransactions;
                let mut open: Vec<(LogId, Vec<Ticket>)> = self.state_query(shard, query).await?;
                open.retain(|it| logs.contains(&(shard, it.0)));
                tickets.extend(open.into_iter().flat_map(|it| it.1));
            }
            if tickets.is_empty() {
                return Ok(());
            }
            for ticket in tickets {
                // One that has committed finishes by itself.
                self.transactions.abort(ticket).await.ok();
            }
            self.host.sleep(PAUSE).await;
        }
    }

    /// The lanes of this cluster's outboxes in which messages wait for these logs, in order.
    async fn lanes_to(&self, pairs: &[LogPair]) -> Result<Vec<LaneFacts>, Refusal> {
        let (mut targets, mut calls) = (Vec::new(), Vec::new());
        for (home, log) in pairs.iter().map(|it| it.here) {
            let kinds = [TargetKind::Queue, TargetKind::DeadLetters];
            targets.extend(kinds.map(|kind| LaneTarget { log, home, kind }));
        }
        let mut found = Vec::new();
        if !self.has_level(COPIES_LEVEL) {
            return Ok(found);
        }
        for some in targets.chunks(NAMES_MAX) {
            for shard in (1..=self.data_shards()).map(ShardId::new) {
                let query = StateQuery::Lanes(some.to_vec());
                calls.push(self.state_query::<Vec<LaneFacts>>(shard, query));
            }
            let all = try_join_all(std::mem::take(&mut calls)).await?;
            found.extend(all.into_iter().flatten().filter(|it| it.messages > 0));
        }
        found.sort_by_key(|it| it.key);
        Ok(found)
    }

    /// The keys of an exchange with the versions of an origin, by their shard.
    async fn all_keys(
        &self,
        exchange: &Address,
        kind: KeyKind,
        origin: u64,
    ) -> Result<BTreeMap<ShardId, Vec<Versioned>>, Refusal> {
        let (mut range, mut all) = (
            key_range(exchange, kind, None),
            BTreeMap::<_, Vec<_>>::new(),
        );
        loop {
            let (page, _) = self.list_keys(&range, Some(origin)).await?;
            for (key, (version, shard)) in page.keys {
                all.entry(shard).or_default().push((key, version));
            }
            range.after = page.upto;
            if range.after.is_none() {
                return Ok(all);
            }
        }
    }

    async fn keys_in(
        &self,
        shard: ShardId,
        range: KeyRange,
        max: u32,
    ) -> Result<Vec<String>, Refusal> {
        self.check_data_shard(shard)?;
        let query = StateQuery::Versions(range, None, max);
        let (_, keys): (u64, Vec<Versioned>) = self.state_query(shard, query).await?;
        Ok(keys.into_iter().map(|it| it.0).collect())
    }

    async fn waiting_page(
        &self,
        address: &Address,
        place: Option<(LaneKey, u64)>,
    ) -> Result<HeldPage, Refusal> {
        let pairs = LogPair::own(address, self.view().topology()?);
        let mut lanes = self.lanes_to(&pairs).await?.into_iter();
        let Some(LaneFacts { key, .. }) = lanes.find(|it| Some((it.key, it.numbers.end)) > place)
        else {
            return Ok(HeldPage::default());
        };
        let from = place.filter(|it| it.0 == key).map_or(0, |it| it.1);
        let query = StateQuery::LaneMessages(key, from);
        let (to, records): LanePage = self.state_query(key.shard, query).await?;
        let pair = pairs.iter().find(|it| it.here.1 == key.target.log);
        let partition = pair.filter(|_| !address.is_queue()).map(|it| it.index);
        let mut messages = Vec::new();
        for (_, record) in records {
            messages.push(v1::HeldMessage {
                message: Some(lane_message(key.target.kind, record).ok_or_else(damaged)?),
                note: "on its way".to_owned(),
                partition,
            });
        }
        Ok((messages, Some(HeldPlace::Lane(key, to))))
    }

    /// Each message gets its due time, so that it is not delayed anew when it is published again.
    async fn delayed_page(
        &self,
        exchange: Address,
        shard: ShardId,
        from: Offset,
    ) -> Result<HeldPage, Refusal> {
        self.check_data_shard(shard)?;
        let call = ShardCall::Delayed(exchange, from);
        let page: DelayPage = self.mirror_call(shard, call).await?;
        let mut messages = Vec::new();
        for ((due, _), record) in page.messages {
            let mut saved = held(record, "delayed")?;
            saved.message.get_or_insert_default().deliver_at = Some(encoded_time(due));
            messages.push(saved);
        }
        let next = match (messages.is_empty(), shard.get() < self.data_shards()) {
            (false, _) => HeldPlace::Delayed(shard, page.to),
            (true, true) => HeldPlace::Delayed(ShardId::new(shard.get() + 1), Offset::default()),
            (true, false) => HeldPlace::Values(ShardId::new(1), None),
        };
        Ok((messages, Some(next)))
    }

    async fn value_page(
        &self,
        exchange: Address,
        shard: ShardId,
        after: Option<String>,
    ) -> Result<HeldPage, Refusal> {
        let range = key_range(&exchange, KeyKind::Values, after);
        let subjects = self.keys_in(shard, range, 1_000).await?;
        if subjects.is_empty() {
            let next = match shard.get() < self.ordinary_shards()? {
                true => HeldPlace::Values(ShardId::new(shard.get() + 1), None),
                false => HeldPlace::Sessions(ShardId::new(1), None, Offset::default()),
            };
            return Ok((Vec::new(), Some(next)));
        }
        let query = StateQuery::Read(exchange, KeyRead::Values(subjects.clone()));
        let (read, found): (usize, Vec<(CopiedValue, Bytes)>) =
            self.state_query(shard, query).await?;
        let messages = found.into_iter().map(|it| held(it.1, "retained"));
        let next = HeldPlace::Values(shard, subjects.into_iter().take(read).next_back());
        Ok((messages.collect::<Result<_, _>>()?, Some(next)))
    }

    async fn inbox_page(
        &self,
        exchange: Address,
        shard: ShardId,
        (mut after, mut from): (Option<String>, Offset),
    ) -> Result<HeldPage, Refusal> {
        let range = key_range(&exchange, KeyKind::Sessions, after.clone());
        let clients = self.keys_in(shard, range, PAGE_SESSIONS).await?;
        if clients.is_empty() {
            let next = (shard.get() < self.home_shards_len()).then(|| shard.get() + 1);
            let next =
                next.map(|it| HeldPlace::Sessions(ShardId::new(it), None, Offset::default()));
            return Ok((Vec::new(), next));
        }
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for client in clients {
            let read = KeyRead::Sessions(vec![client.clone()], PacketIds::LeftOut);
            let query = StateQuery::Read(exchange.clone(), read);
            let (_, found): (usize, Vec<CopiedSession>) = self.state_query(shard, query).await?;
            let bodies = BTreeSet::from_iter(found.iter().flat_map(CopiedSession::inbox));
            let (bodies, note) = (bodies.range(from..), format!("in the inbox of {client}"));
            let mut left = Vec::from_iter(bodies.copied());
            while let Some(&first) = left.first() {
                if bytes >= PAGE_BYTES {
                    return Ok((messages, Some(HeldPlace::Sessions(shard, after, first))));
                }
                let some = left[..left.len().min(NAMES_MAX)].to_vec();
                let read = KeyRead::Bodies(vec![client.clone()], some);
                let query = StateQuery::Read(exchange.clone(), read);
                let (read, found): (usize, Vec<(Offset, Bytes)>) =
                    self.state_query(shard, query).await?;
                for (_, record) in found {
                    bytes += record.len() + note.len();
                    messages.push(held(record, &note)?);
                }
                left.drain(..read.clamp(1, left.len()));
            }
            (after, from) = (Some(client), Offset::default());
        }
        Ok((messages, Some(HeldPlace::Sessions(shard, after, from))))
    }
}

fn diverge(halts: &mut ObjectHalts, address: &Address, what: &str) {
    let halt = halts.entry(address.clone()).or_default();
    let halt = halt.get_or_insert_default();
    halt.text = match halt.fault {
        Some(_) => format!("{}, and {what}", halt.text),
        None => format!("{address} is not copied: {what}"),
    };
    halt.fault = halt
        .fault
        .or(Some(MirrorFault::Diverged(Offset::default())));
}

fn key_range(exchange: &Address, kind: KeyKind, after: Option<String>) -> KeyRange {
    KeyRange {
        exchange: exchange.clone(),
        kind,
        ids: PacketIds::LeftOut,
        after,
        upto: None,
    }
}

fn held(record: Bytes, note: &str) -> Result<v1::HeldMessage, Refusal> {
    Ok(v1::HeldMessage {
        message: Some(LiveMessage::decode(record).ok_or_else(damaged)?.message()?),
        note: note.to_owned(),
        partition: None,
    })
}

fn damaged() -> Refusal {
    Refusal::new(ErrorCode::Internal, "a held message is damaged")
}
