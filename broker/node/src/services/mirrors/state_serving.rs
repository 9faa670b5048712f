//! Answers the calls of `state_calls`: as a source with the caller's rights, and as the leader of a
//! shard. A source keeps nothing for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use millrace_engine::Shard;
use millrace_engine::catalogue::{LinkStage, NamespacePolicies, Topology, link_matches};
use millrace_engine::client_sessions::PacketIds;
use millrace_engine::group::{GroupCursors, GroupName};
use millrace_engine::last_values::ExchangeLife;
use millrace_engine::mirror::{COPIES_LEVEL, DELETED_EPOCH, IdCursor, Promotion, Versioned};
use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, ShardId, Wall};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::borrowing::bytes_of;
use super::flushing::open;
use super::readers::uncommitted;
use super::serving::check_count;
use super::state_calls::{
    CursorNames, Inventory, KeyKind, KeyPage, KeyRange, KeyRead, LastRestore, ListedKeys,
    OfferedPolicies, StateCall, StateQuery, covers,
};
use super::wire::{PAGE_BYTES, ShardCall, encode, encoded_bytes, unknown_call};
use super::{LinkRight, LinkRights, Mirrors};
use crate::base::refusals::not_yet;

/// Number of keys that all shards together list for one page.
const PAGE_KEYS: u32 = 8_192;
/// Upper bound of the copied groups in one reply.
const PAGE_GROUPS_MAX: usize = 200;
/// Counting more delayed messages would hold up their shard.
const DELAYED_COUNT_MAX: usize = 100_000;

impl Mirrors {
    pub(super) async fn answer_state(
        &self,
        patterns: &[String],
        call: StateCall,
        rights: &dyn LinkRights,
    ) -> Result<Bytes, Refusal> {
        if !self.has_level(COPIES_LEVEL) {
            return Err(unknown_call());
        }
        Ok(match call {
            StateCall::Inventory => encode(&self.offer_inventory(patterns, rights).await?),
            StateCall::Deleted(addresses) => self.offer_deleted(addresses, rights).await?,
            StateCall::Policies => encode(&self.offer_policies(patterns, rights).await?),
            StateCall::Subscriptions(after) => {
                encode(&(self.offer_subscriptions(patterns, after.as_deref(), rights)).await?)
            }
            StateCall::Ids(named, mut cursors) => {
                let mut logs = Vec::new();
                for position in self.permitted(&named, rights).await? {
                    logs.extend(cursors.remove_entry(&position.log));
                }
                let call = ShardCall::State(StateQuery::Ids(logs));
                self.encoded_mirror_call(named.shard, call).await?
            }
            StateCall::List(range, life, digest) => {
                if !self.offers_keys(&range.exchange, rights).await? {
                    return Ok(encode(&ListedKeys::NotOffered));
                }
                let (page, present) = self.list_keys(&range, None).await?;
                if present > life {
                    return Err(not_yet("a shard has just been restored"));
                }
                match page.upto == range.upto && page.digest(0) == digest {
                    true => encode(&ListedKeys::Same),
                    false => encode(&ListedKeys::Page(page)),
                }
            }
            StateCall::Read(shard, exchange, read) => {
                self.check_data_shard(shard)?;
                if !self.offers_keys(&exchange, rights).await? {
                    let text = format!("{exchange} is deleted, or may not be browsed");
                    return Err(Refusal::new(ErrorCode::Forbidden, text));
                }
                let call = ShardCall::State(StateQuery::Read(exchange, read));
                self.encoded_mirror_call(shard, call).await?
            }
            StateCall::Gone(names) => encode(&self.offer_gone(names, rights).await?),
            StateCall::Lanes(named) => encode(&self.offer_lanes(&named, rights).await?),
            StateCall::LaneMessages(named, key, from) => {
                self.offer_lane(&named, key, from, rights).await?
            }
            StateCall::Transactions(shard, search) => {
                (self.offer_transactions(patterns, (shard, search), rights)).await?
            }
            StateCall::DelayedIds(of, place) => self.offer_delayed_ids(of, place, rights).await?,
            StateCall::DelayedCount(shard, exchange, from) => {
                let call = ShardCall::State(StateQuery::DelayedCount(exchange.clone(), from));
                self.offer_delayed(shard, exchange, call, rights).await?
            }
            StateCall::Bytes(named) => {
                let logs = self.permitted(&named, rights).await?;
                let query = StateQuery::Bytes(logs.iter().map(|it| it.log).collect());
                encode(&self.state_query::<u64>(named.shard, query).await?)
            }
            StateCall::Kept(named) => self.offer_kept(named, rights).await?,
            StateCall::LastRestore => encode(&self.offer_restore()?),
            StateCall::ForcedFrom => self.offer_forced()?,
        })
    }

    fn offer_forced(&self) -> Result<Bytes, Refusal> {
        let (view, forced) = (self.view(), LinkStage::Promoted(Promotion::Forced));
        let links = view.topology()?.links().filter(|it| it.stage == forced);
        Ok(encode(&BTreeSet::from_iter(
            links.map(|it| &it.source_cluster),
        )))
    }

    fn offer_restore(&self) -> Result<Option<LastRestore>, Refusal> {
        let view = self.view();
        let backup = view.restored_from().map(|it| it.backup.clone());
        Ok(view
            .topology()?
            .renumbered_at()
            .map(|at| LastRestore { at, backup }))
    }

    pub(super) async fn state_query<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        query: StateQuery,
    ) -> Result<T, Refusal> {
        self.mirror_call(shard, ShardCall::State(query)).await
    }

    /// What all shards of this cluster have.
    pub(super) async fn inventory(&self, patterns: &[String]) -> Result<Inventory, Refusal> {
        let (mut all, mut asked) = (Inventory::default(), Vec::new());
        for shard in (1..=self.data_shards()).map(ShardId::new) {
            let query = StateQuery::Inventory(patterns.to_vec());
            asked.push(self.state_query::<Inventory>(shard, query));
        }
        for part in try_join_all(asked).await? {
            all.life = all.life.max(part.life);
            all.shards_with_ids.extend(part.shards_with_ids);
            for (key, count) in part.keys {
                *all.keys.entry(key).or_default() += count;
            }
        }
        Ok(all)
    }

    /// The first keys of a range in all shards, and the latest life of these.
    pub(super) async fn list_keys(
        &self,
        range: &KeyRange,
        origin: Option<u64>,
    ) -> Result<(KeyPage, u64), Refusal> {
        let shards = match range.kind {
            KeyKind::Sessions => self.home_shards_len(),
            KeyKind::Values => self.ordinary_shards()?,
        };
        let (max, mut asked) = (PAGE_KEYS / shards.max(1), Vec::new());
        for shard in (1..=shards).map(ShardId::new) {
            let query = StateQuery::Versions(range.clone(), origin, max);
            asked.push(self.state_query::<(u64, Vec<Versioned>)>(shard, query));
        }
        let (mut page, mut latest) = (KeyPage::default(), 0);
        page.upto.clone_from(&range.upto);
        for ((life, keys), shard) in try_join_all(asked).await?.into_iter().zip(1..) {
            if let Some((last, _)) = keys.get(max as usize - 1) {
                page.end_at(last);
            }
            let placed = |(key, version): Versioned| (key, (version, ShardId::new(shard)));
            page.keys.extend(keys.into_iter().map(placed));
            latest = life.max(latest);
        }
        page.trim();
        Ok((page, latest))
    }

    /// Answers `ShardCall::State`.
    pub(super) async fn answer_state_query(
        &self,
        shard: ShardId,
        query: StateQuery,
    ) -> Result<Bytes, Refusal> {
        match query {
            StateQuery::Inventory(patterns) => {
                (self.ask_encoded(shard, move |it| inventory(it, &patterns))).await
            }
            StateQuery::Lanes(targets) => {
                let look =
                    move |it: &Shard| Vec::from_iter(targets.iter().map(|to| it.lane_facts(*to)));
                self.ask_encoded(shard, look).await
            }
            StateQuery::LaneMessages(key, from) => Ok(encode(&self.read_lane(key, from).await?)),
            StateQuery::CopiedLanes => {
                let look = |it: &Shard| Vec::from_iter(it.copied_lanes());
                self.ask_encoded(shard, look).await
            }
            StateQuery::DelayedIds(exchange, place) => {
                (self.ask_encoded(shard, move |it| it.delayed_ids(&exchange, place))).await
            }
            StateQuery::DelayedCount(exchange, from) => {
                (self.ask_encoded(shard, move |it| delayed_count(it, &exchange, from))).await
            }
            StateQuery::CopiedDelays(of, after) => self.read_copied_delays(shard, of, after).await,
            StateQuery::Bytes(logs) => self.ask_encoded(shard, move |it| bytes_of(it, &logs)).await,
            StateQuery::Kept(log) => Ok(encode(&self.read_kept(shard, log).await?)),
            StateQuery::Shortage => Ok(encode(&self.disk_shortage(shard))),
            StateQuery::Delayed => self.ask_encoded(shard, delayed).await,
            StateQuery::OpenTransactions => {
                let now = self.time_of_day().wall;
                self.ask_encoded(shard, move |it| open(it, now)).await
            }
            StateQuery::Ids(logs) => self.ask_current(shard, |it| id_pages(it, logs)).await,
            StateQuery::Versions(range, origin, max) => {
                let life = self.life_of(&range.exchange)?;
                let look = move |it: &Shard| {
                    let (after, max) = (range.after.as_deref(), max as usize);
                    let keys = match range.kind {
                        KeyKind::Sessions => {
                            let (of, how) = ((shard, &range.exchange), (origin, range.ids));
                            it.clients().versions(of, after, how, max)
                        }
                        KeyKind::Values => {
                            (it.last_values()).versions((shard, &life), after, origin, max)
                        }
                    };
                    (it.life(), keys)
                };
                self.ask_encoded(shard, look).await
            }
            StateQuery::Read(exchange, read) => self.read_keys(shard, exchange, read).await,
            StateQuery::Gone(names) => self.ask_encoded(shard, |it| gone(it, names)).await,
            StateQuery::Uncommitted(reader) => {
                (self.ask_encoded(shard, move |it| uncommitted(it, &reader))).await
            }
            StateQuery::Lacking(new) => {
                let look = move |it: &Shard| it.clients().lacking(&new, it.held());
                self.ask_encoded(shard, look).await
            }
            StateQuery::HandedGroups(topics, after) => {
                let look = move |it: &Shard| handed_groups(it, &topics, after.as_ref());
                self.ask_encoded(shard, look).await
            }
            StateQuery::CopiedGroups(epoch, after) => self.list_groups(shard, epoch, after).await,
        }
    }

    async fn list_groups(
        &self,
        shard: ShardId,
        epoch: u64,
        after: Option<GroupName>,
    ) -> Result<Bytes, Refusal> {
        let view = self.view();
        let link = view.topology()?.links().find(|it| it.epoch == epoch);
        let patterns = link.map(|it| it.patterns.clone()).unwrap_or_default();
        let look = move |it: &Shard| copied_groups(it, epoch, &patterns, after);
        self.ask_encoded(shard, look).await
    }

    /// The present life of an exchange.
    pub(super) fn life_of(&self, exchange: &Address) -> Result<Arc<ExchangeLife>, Refusal> {
        let born = self.view().topology()?.born(exchange);
        let born = born.ok_or_else(|| not_yet(format!("{exchange} is no exchange")))?;
        let address = exchange.clone();
        Ok(Arc::new(ExchangeLife { address, born }))
    }

    async fn ask_encoded<T: Serialize + Send + 'static>(
        &self,
        shard: ShardId,
        question: impl FnOnce(&Shard) -> T + Send + 'static,
    ) -> Result<Bytes, Refusal> {
        Ok(encode(&self.ask_current(shard, question).await?))
    }

    async fn read_keys(
        &self,
        shard: ShardId,
        exchange: Address,
        read: KeyRead,
    ) -> Result<Bytes, Refusal> {
        match read {
            KeyRead::Sessions(clients, ids) => {
                let look = move |it: &Shard| sessions(it, &exchange, &clients, ids);
                self.ask_current(shard, look).await
            }
            KeyRead::Values(subjects) => {
                let life = self.life_of(&exchange)?;
                let look = move |it: &Shard| {
                    let find = |subject: &String| it.last_values().export((shard, &life), subject);
                    held_page(it, subjects.iter().map(find))
                };
                let found = self.ask_current(shard, look).await?;
                self.with_records(shard, found).await
            }
            KeyRead::Bodies(clients, offsets) => {
                let look = move |it: &Shard| {
                    let find = |client: &String| it.clients().session(&exchange, client);
                    let sessions = clients.iter().filter_map(find);
                    let own = BTreeSet::from_iter(sessions.flat_map(|it| it.bodies()));
                    let found = offsets.iter().map(|at| own.get(at).map(|at| (*at, *at)));
                    held_page(it, found)
                };
                let found = self.ask_current(shard, look).await?;
                self.with_records(shard, found).await
            }
        }
    }

    /// Reads the bodies of a `held_page`, and leaves out those that were released meanwhile.
    pub(super) async fn with_records<T: Serialize + Send>(
        &self,
        shard: ShardId,
        found: Vec<Option<(T, Offset)>>,
    ) -> Result<Bytes, Refusal> {
        let read = found.len() as u64;
        let (items, bodies): (Vec<T>, Vec<Offset>) = found.into_iter().flatten().unzip();
        let records = self.read_held_records(shard, &bodies).await?;
        let both = items.into_iter().zip(records);
        let both = Vec::from_iter(both.filter_map(|(item, it)| Some((item, it?))));
        Ok(encode(&(read, both)))
    }

    async fn offers_keys(
        &self,
        exchange: &Address,
        rights: &dyn LinkRights,
    ) -> Result<bool, Refusal> {
        Ok(self.offers_exchange(exchange, rights).await?
            && rights.has(LinkRight::AllSubjects(exchange.clone())).await?)
    }

    /// False also for an exchange that this cluster follows itself: links copy from no copy.
    async fn offers_exchange(
        &self,
        exchange: &Address,
        rights: &dyn LinkRights,
    ) -> Result<bool, Refusal> {
        let view = self.view();
        let topology = view.topology()?;
        let is_copy = (topology.links()).any(|it| !it.is_promoted() && it.matches(exchange));
        Ok(!is_copy
            && topology.exchange(exchange).is_some()
            && rights.has(LinkRight::Browse(exchange.clone())).await?)
    }

    async fn offer_inventory(
        &self,
        patterns: &[String],
        rights: &dyn LinkRights,
    ) -> Result<Inventory, Refusal> {
        let mut all = self.inventory(patterns).await?;
        for (key, count) in std::mem::take(&mut all.keys) {
            if self.offers_keys(&key.0, rights).await? {
                all.keys.insert(key, count);
            } else if self.offers_exchange(&key.0, rights).await? {
                all.restricted.insert(key.0);
            }
        }
        Ok(all)
    }

    async fn offer_deleted(
        &self,
        addresses: Vec<Address>,
        rights: &dyn LinkRights,
    ) -> Result<Bytes, Refusal> {
        check_count(addresses.len())?;
        let (view, mut found) = (self.current_view().await?, Vec::new());
        for address in addresses {
            if let Some(deletion) = view.topology()?.deletion(&address)
                && rights.has(LinkRight::Browse(address.clone())).await?
            {
                found.push((address, deletion));
            }
        }
        Ok(encode(&found))
    }

    async fn offer_policies(
        &self,
        patterns: &[String],
        rights: &dyn LinkRights,
    ) -> Result<BTreeMap<String, OfferedPolicies>, Refusal> {
        let (view, mut all) = (self.current_view().await?, BTreeMap::new());
        let topology = view.topology()?;
        for (namespace, own) in topology.policies() {
            if !covers(patterns, namespace) {
                continue;
            }
            let (mut in_force, mut deleted) = (NamespacePolicies::clone(own), BTreeSet::new());
            for copied in topology.copied_policies(namespace) {
                if copied.is_promoted() {
                    in_force = copied.over(&in_force);
                    deleted.extend(copied.tombstones());
                }
            }
            deleted.retain(|it| !in_force.by_name.contains_key(*it));
            let mut offered = OfferedPolicies::default();
            for (name, (_, wire)) in in_force.by_name {
                match rights.has(LinkRight::KnowPolicy(wire.clone())).await? {
                    true => drop(offered.by_name.insert(name, wire)),
                    false => offered.hidden += 1,
                }
            }
            // Only a caller that has something in the namespace learns of hidden policies.
            let mut is_shown = !offered.by_name.is_empty();
            if !is_shown
                && (offered.hidden > 0 || !deleted.is_empty())
                && let Some(member) = first_member(topology, patterns, namespace)
            {
                is_shown = rights.has(LinkRight::Browse(member)).await?;
            }
            let tombstones = deleted.into_iter().map(|it| (it.clone(), Bytes::new()));
            offered.by_name.extend(tombstones);
            all.extend(is_shown.then(|| (namespace.clone(), offered)));
        }
        Ok(all)
    }

    async fn offer_gone(
        &self,
        names: Vec<CursorNames>,
        rights: &dyn LinkRights,
    ) -> Result<Vec<(u64, CursorNames)>, Refusal> {
        check_count(names.len())?;
        let (shards, mut by_shard) = (self.ordinary_shards()?, BTreeMap::<_, Vec<_>>::new());
        for named in names {
            if rights.has(LinkRight::BrowseGroup(named.0.clone())).await?
                && rights.has(LinkRight::Browse(named.1.clone())).await?
            {
                let shard = named.0.shard(shards);
                by_shard.entry(shard).or_default().push(named);
            }
        }
        let mut all = Vec::new();
        for (shard, names) in by_shard {
            let asked = self.state_query::<Vec<(u64, CursorNames)>>(shard, StateQuery::Gone(names));
            all.extend(asked.await?);
        }
        Ok(all)
    }
}

fn first_member(topology: &Topology, patterns: &[String], namespace: &str) -> Option<Address> {
    let mut all = topology.iter().map(|it| it.0);
    let found = all.find(|it| it.namespace() == namespace && link_matches(patterns, it));
    found.cloned()
}

fn inventory(shard: &Shard, patterns: &[String]) -> Inventory {
    let mut found = Inventory {
        life: shard.life(),
        shards_with_ids: BTreeSet::from_iter(shard.has_dedup_ids().then(|| shard.id())),
        ..Inventory::default()
    };
    let (clients, values) = (shard.clients(), shard.last_values());
    for (exchange, _) in clients.exchanges_after(None) {
        let sessions = clients.sessions_from(exchange, std::ops::Bound::Unbounded);
        let mut persistent = sessions.filter(|it| it.expiry_ms() > 0);
        let count = match link_matches(patterns, exchange) {
            true => usize::from(persistent.next().is_some()),
            false if covers(patterns, exchange.namespace()) => persistent.count(),
            false => 0,
        };
        let key = (exchange.clone(), KeyKind::Sessions);
        found.keys.insert(key, count as u64);
    }
    for life in values.exchanges(None) {
        if covers(patterns, life.address.namespace()) {
            let key = (life.address.clone(), KeyKind::Values);
            *found.keys.entry(key).or_default() += values.count_of(life);
        }
    }
    found.keys.retain(|_, count| *count > 0);
    found
}

fn delayed(shard: &Shard) -> Vec<(Address, u64)> {
    let all = shard.delays().messages_by_exchange();
    all.map(|it| (it.0.clone(), it.1)).collect()
}

fn delayed_count(shard: &Shard, exchange: &Address, from: Offset) -> u64 {
    let newer = shard.delays().newer(exchange, from);
    newer.take(DELAYED_COUNT_MAX).count() as u64
}

fn id_pages(shard: &Shard, logs: Vec<(LogId, IdCursor)>) -> Bytes {
    let pages = (logs.into_iter()).filter_map(|(log, asked)| shard.id_page(log, asked));
    encode(&within_page(pages, encoded_bytes))
}

fn sessions(shard: &Shard, exchange: &Address, clients: &[String], ids: PacketIds) -> Bytes {
    let export = |client: &String| shard.clients().export((shard.id(), exchange), client, ids);
    let found = within_page(clients.iter().map(export), encoded_bytes);
    let read = found.len() as u64;
    encode(&(read, Vec::from_iter(found.into_iter().flatten())))
}

/// A link inherits the group of a deleted link only if it has all of its topics. Otherwise the
/// group may be from another source, and have offsets of its own in this link's topics.
fn copied_groups(
    shard: &Shard,
    epoch: u64,
    patterns: &[String],
    after: Option<GroupName>,
) -> Vec<(GroupName, GroupCursors)> {
    let own = shard.copied_groups(epoch, after.clone());
    let inherited = shard.copied_groups(DELETED_EPOCH, after).filter(|name| {
        let group = shard.groups().get(name);
        group.is_none_or(|it| {
            it.cursors()
                .keys()
                .all(|topic| link_matches(patterns, topic))
        })
    });
    let mut names = BTreeSet::from_iter(own.take(PAGE_GROUPS_MAX));
    names.extend(inherited.take(PAGE_GROUPS_MAX));
    let found = names.into_iter().take(PAGE_GROUPS_MAX).map(|name| {
        let cursors = shard.groups().get(name).map(|it| it.cursors().clone());
        (name.clone(), cursors.unwrap_or_default())
    });
    within_page(found, encoded_bytes)
}

fn handed_groups(
    shard: &Shard,
    topics: &BTreeMap<Address, Wall>,
    after: Option<&GroupName>,
) -> Vec<(GroupName, GroupCursors)> {
    let found = shard
        .groups()
        .after(None, after)
        .filter_map(|(name, group)| {
            let mut handed = GroupCursors::new();
            for (topic, cursors) in group.cursors() {
                let since = topics.get(topic).copied();
                for (partition, cursor) in cursors {
                    if since.is_some_and(|it| cursor.committed <= it) {
                        let of_topic = handed.entry(topic.clone()).or_default();
                        of_topic.insert(*partition, cursor.clone());
                    }
                }
            }
            (!handed.is_empty()).then(|| (name.clone(), handed))
        });
    within_page(found.take(PAGE_GROUPS_MAX), encoded_bytes)
}

fn gone(shard: &Shard, mut names: Vec<CursorNames>) -> Vec<(u64, CursorNames)> {
    names.retain_mut(|(group, topic, partitions)| {
        let known = shard.groups().get(group);
        if let Some(cursors) = known.and_then(|it| it.cursors().get(topic)) {
            partitions.retain(|it| !cursors.contains_key(it));
        }
        !partitions.is_empty()
    });
    names.into_iter().map(|it| (shard.life(), it)).collect()
}

/// The first of these, as far as their bodies fit into a page.
pub(super) fn held_page<T>(
    shard: &Shard,
    found: impl Iterator<Item = Option<(T, Offset)>>,
) -> Vec<Option<(T, Offset)>> {
    within_page(found, |it| {
        let size = it.as_ref().and_then(|it| shard.held().size(it.1));
        size.unwrap_or(0) as usize
    })
}

/// The first items that fit into a page; at least one.
fn within_page<T>(items: impl Iterator<Item = T>, size: impl Fn(&T) -> usize) -> Vec<T> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for item in items {
        bytes += size(&item);
        if bytes > PAGE_BYTES && !page.is_empty() {
            break;
        }
        page.push(item);
    }
    page
}
