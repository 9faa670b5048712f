//! What the old side of a forced promotion holds beside its logs: sessions, retained and delayed
//! messages, and those that wait for a full queue. The way back names all of it, and deletes it
//! only with `link discard`, which saves it first. The same holds for the sessions and retained
//! messages of a standby whose source was restored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use millrace_engine::catalogue::{DeclaredSpec, SourceObject, Topology};
use millrace_engine::client_sessions::{CopiedSessions, PacketIds};
use millrace_engine::mirror::{
    COPIES_LEVEL, CopyChange, CopyStep, Demotion, LaneFacts, MirrorChange, MirrorFault, Promotion,
    VERSION_IN_USE, VERSION_OWN, Versioned,
};
use millrace_engine::outbox::{LaneTarget, OutboxChange, TargetKind};
use millrace_engine::outcome::Outcome;
use millrace_engine::transaction::Ticket;
use millrace_types::{Address, LogId, Offset, Refusal, ShardId};

use super::book::{Halt, LogPair, ObjectHalts};
use super::delays::is_delayed;
use super::driver::PAUSE;
use super::keys::{REMOVED_MAX, removal};
use super::remote::RemoteSource;
use super::state_calls::{Inventory, KeyKind, KeyRange, StateCall, StateQuery};
use super::wire::{NAMES_MAX, ObjectPage};
use super::{APPLIED_WITHIN, Mirrors, invalid};

/// The numbers of sessions and of last values, by their exchange.
type KeyCounts = BTreeMap<Address, [usize; 2]>;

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
                diverge(halts, &exchange, &what).has_keys = true;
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
        mirrors.drop_delayed(exchange).await?;
        self.discard_stale(exchange, &offer.cluster).await?;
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
            return self.own_keys(None, |_| is_planned).await.map(Ok);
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
        Ok((self.own_keys(None, |to| is_kept && to == offer.cluster)).await)
    }

    /// Counts all keys, since a source that is rolled back gives old ones under the same origin.
    pub(super) async fn keys_in_doubt(&self) -> Result<KeyCounts, Refusal> {
        match self.mirrors.has_level(COPIES_LEVEL) {
            true => self.own_keys(Some(0), |_| false).await,
            false => Ok(KeyCounts::new()),
        }
    }

    /// Leaves out the copies of an origin, by default the source's present one, and exchanges that
    /// were handed to a cluster which `has_them`.
    async fn own_keys(
        &self,
        origin: Option<u64>,
        has_them: impl Fn(&str) -> bool,
    ) -> Result<KeyCounts, Refusal> {
        let (mirrors, view, mut found) = (&self.mirrors, self.mirrors.view(), BTreeMap::new());
        let origin = if let Some(origin) = origin {
            origin
        } else {
            let there: Inventory = self.state_call(StateCall::Inventory).await?;
            self.origin(there.life)
        };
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

    /// A deleted exchange keeps its delayed messages for a while. A new copy must not inherit them,
    /// since it gets those of the source.
    pub(super) async fn drop_leftovers(&self, objects: &[&SourceObject]) -> Result<(), Refusal> {
        let view = self.view();
        let all = objects.iter().map(|it| &it.declared);
        let delayed =
            all.filter(|it| matches!(&it.spec, DeclaredSpec::Exchange(it) if it.is_delayed));
        let new = delayed.map(|it| &it.address);
        let new = BTreeSet::from_iter(new.filter(|it| view.lookup(it).is_none()));
        if new.is_empty() {
            return Ok(());
        }
        // The copies of a deleted exchange become its own messages when their shard hears of it.
        self.await_roles(view.revision()).await?;
        for (exchange, messages) in self.delayed_in(&new).await? {
            tracing::warn!(%exchange, messages, "dropped delayed messages of a deleted exchange");
            self.drop_delayed(&exchange).await?;
        }
        Ok(())
    }

    async fn drop_delayed(&self, exchange: &Address) -> Result<(), Refusal> {
        for shard in (1..=self.data_shards()).map(ShardId::new) {
            let forget = || OutboxChange::ForgetDelayed(exchange.clone()).into();
            let order = || self.order(shard, forget(), Bytes::new());
            while let Outcome::Numbered(1..) = self.soon(shard, self.awaiting_leader(order)).await?
            {
            }
        }
        Ok(())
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
    pub(super) async fn lanes_to(&self, pairs: &[LogPair]) -> Result<Vec<LaneFacts>, Refusal> {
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
}

/// Refuses to discard the last log that shows a rollback before the sessions and last values,
/// which would then be overwritten unsaved.
pub(super) fn check_keys_are_chosen(
    halts: &ObjectHalts,
    chosen: &[Address],
) -> Result<(), Refusal> {
    let all = (halts.iter()).filter_map(|(address, halt)| Some((address, halt.as_ref()?)));
    let mut left = all.clone().filter(|it| chosen.binary_search(it.0).is_err());
    let ends_doubt =
        all.clone().any(|it| it.1.is_rolled_back) && !left.clone().any(|it| it.1.is_rolled_back);
    match left.find(|it| ends_doubt && it.1.has_keys) {
        None => Ok(()),
        Some((exchange, _)) => Err(invalid(format!(
            "the source is rolled back, and would overwrite the MQTT sessions and retained \
             messages of {exchange}; discard it too, or run `millrace restore` there first; \
             nothing was discarded"
        ))),
    }
}

fn diverge<'a>(halts: &'a mut ObjectHalts, address: &Address, what: &str) -> &'a mut Halt {
    let halt = halts.entry(address.clone()).or_default();
    let halt = halt.get_or_insert_default();
    halt.text = match halt.fault {
        Some(_) => format!("{}, and {what}", halt.text),
        None => format!("{address} is not copied: {what}"),
    };
    halt.fault = halt
        .fault
        .or(Some(MirrorFault::Diverged(Offset::default())));
    halt
}

pub(super) fn key_range(exchange: &Address, kind: KeyKind, after: Option<String>) -> KeyRange {
    KeyRange {
        exchange: exchange.clone(),
        kind,
        ids: PacketIds::LeftOut,
        after,
        upto: None,
    }
}
