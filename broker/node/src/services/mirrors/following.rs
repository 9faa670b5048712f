//! Compares the objects of both sides, declares mirrors, and keeps a pull running for their logs.
//! An object that the source does not show stays, unless the source says that it has deleted it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join};
use millrace_engine::catalogue::{LinkCommand, Origin, SourceObject, Topology};
use millrace_engine::mirror::{COPIES_LEVEL, Demotion, MirrorFacts, MirrorFault, Promotion};
use millrace_types::{Address, CLUSTER_ID_BYTES_MAX, ErrorCode, Refusal, Wall};
use tokio_util::sync::DropGuard;

use super::book::{Cautions, Halt, LogPair, ObjectHalts};
use super::delays::is_delayed;
use super::driver::LinkDriver;
use super::remote::{RemoteSource, sliced};
use super::rollback::check_history;
use super::status::members;
use super::uncopied;
use super::wire::{NAMES_MAX, ObjectPage, OfferedObject, SourceCall};
use crate::base::refusals::not_yet;

const LACKS_OLDER: &str = "the source has older messages, which were removed here";
const HIDDEN_SUBJECTS: &str = "rules by subject hide its delayed messages; let the link's login \
                               subscribe to # in its spec.subjects";
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Permissions and the messages of stopped objects change without a revision.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
const COMPARE_PAUSE: Duration = Duration::from_millis(50);
/// Upper bound of the proposals that a driver makes at a time for objects or progress.
pub(super) const PROPOSALS_MAX: usize = 64;

/// A mirror, and the exchanges that it could not be bound to.
type MadeMirror = (Option<SourceObject>, Vec<Address>);

#[derive(Default)]
struct FollowedObjects {
    /// As the catalogue was last told, and the mirror that it made. Clients can rebind that.
    told: BTreeMap<Address, (SourceObject, MadeMirror)>,
    /// Whether the catalogue was told at a feature level at which it stores ancestors.
    has_ancestors: bool,
    pulls: BTreeMap<Vec<LogPair>, DropGuard>,
    /// This cluster's revision at the last comparison, and its time.
    compared: Option<(u64, Instant)>,
}

impl RemoteSource {
    /// Finds the objects that cannot follow their source.
    pub(super) async fn compare(&self, offer: &ObjectPage) -> Result<ObjectHalts, Refusal> {
        let (halts, unchecked_keys) = self.compare_logs_first(offer).await?;
        unchecked_keys.map_or(Ok(halts), Err)
    }

    /// As `compare`, but goes on if what exchanges hold cannot be compared, and says why.
    async fn compare_logs_first(
        &self,
        offer: &ObjectPage,
    ) -> Result<(ObjectHalts, Option<Refusal>), Refusal> {
        if self.is_kafka() {
            return Ok((Box::pin(self.compare_kafka(offer)).await?, None));
        }
        let view = self.mirrors.current_view().await?;
        let (topology, mut pairs, mut halts) = (view.topology()?, Vec::new(), ObjectHalts::new());
        let (mut beyond, cluster) = (Vec::new(), self.mirrors.cluster_id());
        for offered in &offer.objects {
            let halt = unfit(offered).map(Halt::because);
            if halt.is_none() {
                pairs.extend(LogPair::all_of(&offered.object, topology));
                beyond.extend(LogPair::beyond(&offered.object, topology));
            }
            halts.insert(offered.object.declared.address.clone(), halt);
        }
        let shared = pairs.len();
        pairs.extend(beyond);
        let here = self.mirrors.own_facts(&pairs).await;
        // Read last, so that no sound source ends before its mirror.
        let keys = Box::pin(self.diverged_keys(offer));
        let (there, mut keys) = try_join(self.checked_facts(&pairs[..shared], &here), keys).await?;
        let lacking = Box::pin(self.lacking(topology, &pairs, (&here, &there))).await?;
        for pair in &pairs {
            let address = &*pair.address;
            let is_shown = there.contains_key(&pair.there.1) || pair.there == Default::default();
            let Some(own) = here.get(&pair.here.1).filter(|_| is_shown) else {
                if self.is_mirror(topology, address) {
                    // Its shard checks each append again, and the others need not wait for it.
                    continue;
                }
                return Err(not_yet(format!("a shard of {address} has not answered")));
            };
            let checked = match (own.role.mirror(), there.get(&pair.there.1)) {
                (Some(known), _) if known.cluster != offer.cluster => {
                    Err(MirrorFault::SourceReplaced)
                }
                (_, Some(source)) => match check_history(own, &source.mark, &cluster) {
                    Ok(()) if own.followed.is_some() && source.end < own.end => {
                        self.skip_ahead(pair, own, &source.mark, source.end).await?;
                        let halt = halts.entry(address.clone()).or_default();
                        halt.get_or_insert_default().is_rolled_back = true;
                        Err(MirrorFault::SourceReplaced)
                    }
                    checked => checked,
                },
                (_, None) if own.is_unused => Ok(()),
                (Some(_), None) => Err(MirrorFault::SourceReplaced),
                (None, None) => Err(MirrorFault::Diverged(own.mark.first)),
            };
            if let Err(fault) = checked {
                let halt = halts.entry(address.clone()).or_default();
                add_fault(halt.get_or_insert_default(), pair, own, fault);
            } else if lacking.contains(&pair.here.1) {
                let halt = halts.entry(address.clone()).or_default();
                halt.get_or_insert_with(|| lacks_older(address, own));
            }
        }
        if halts.values().flatten().any(|it| it.is_rolled_back) {
            keys = Box::pin(self.keys_in_doubt()).await;
        }
        let stopped = Box::pin(self.stop_stale(&offer.cluster, &mut halts)).await;
        let unchecked_keys = keys.as_ref().err().cloned().or(stopped.err());
        Box::pin(self.add_held(offer, keys.unwrap_or_default(), &mut halts)).await?;
        Ok((halts, unchecked_keys))
    }

    pub(super) async fn cautions(&self, offer: &ObjectPage) -> Result<Cautions, Refusal> {
        if self.is_kafka() {
            return Ok(self.kafka_cautions());
        }
        let (view, mut found) = (self.mirrors.view(), Cautions::default());
        let (topology, transport) = (view.topology()?, self.transport()?);
        let copies_policies = self.options().copies_policies;
        for offered in &offer.objects {
            let (declared, address) = (&offered.object.declared, &offered.object.declared.address);
            let is_of_client = topology
                .lookup(address)
                .is_none_or(|it| *it.origin == Origin::Client);
            // Copied policies govern an object only once it is a copy.
            let is_judged = !copies_policies || self.is_mirror(topology, address);
            if is_of_client && is_judged && !transport.keeps_settings(declared) {
                found.regoverned.insert(address.clone());
            }
            found
                .split
                .extend(offered.routes_outside.then(|| address.clone()));
            let demoted = offered.object.role.demoted.as_ref();
            if let Some(other) = demoted.filter(|it| it.to != self.mirrors.cluster_id()) {
                let to = other.to.escape_debug().take(CLUSTER_ID_BYTES_MAX).collect();
                found.handed_over.insert(address.clone(), to);
            }
        }
        let mut missing = members(topology, &self.link);
        let shown = BTreeSet::from_iter(offer.objects.iter().map(|it| &it.object.declared.address));
        missing.retain(|it| self.link.matches(it) && !shown.contains(it));
        let is_forced_back = self.is_forced_back(offer);
        for (address, _) in topology.iter().take_while(|_| is_forced_back) {
            if self.link.matches(address)
                && !shown.contains(address)
                && topology.source_object(address).is_some_and(|it| {
                    (!it.logs.is_empty() || is_delayed(topology, address))
                        && !it.role.has_reached(Demotion::Draining)
                })
            {
                found.only_here.insert(address.clone());
            }
        }
        for some in missing.chunks(NAMES_MAX) {
            found.has_hidden |= !self
                .call::<bool>(SourceCall::MayBrowse(some.to_vec()))
                .await?;
        }
        found.uncopied = uncopied::of_objects(&self.link, offer, topology, &found);
        for some in uncopied::usual_exchanges(&self.link, offer).chunks(NAMES_MAX) {
            if !self
                .call::<bool>(SourceCall::MayBrowse(some.to_vec()))
                .await?
            {
                found.uncopied.push(uncopied::hidden_exchanges());
                break;
            }
        }
        Ok(found)
    }

    /// True if the source has taken some of its objects from this cluster by force.
    pub(super) fn is_forced_back(&self, offer: &ObjectPage) -> bool {
        (offer.objects.iter()).any(|it| self.taken_over(it) == Some(Promotion::Forced))
    }

    /// True if the source has copied some of its objects from this cluster.
    pub(super) fn is_way_back(&self, offer: &ObjectPage) -> bool {
        offer.objects.iter().any(|it| self.taken_over(it).is_some())
    }

    /// How the source has taken an object over from this cluster, if it has.
    pub(super) fn taken_over(&self, offered: &OfferedObject) -> Option<Promotion> {
        let former = offered.object.role.source.as_ref()?;
        former
            .promoted
            .filter(|_| former.cluster == self.mirrors.cluster_id())
    }

    fn made(&self, topology: &Topology, object: &SourceObject) -> MadeMirror {
        let mirror = topology.source_object(&object.declared.address);
        (mirror, object.lacks(&self.link, topology))
    }

    pub(super) fn is_mirror(&self, topology: &Topology, address: &Address) -> bool {
        let source = topology.role(address).and_then(|it| it.mirror());
        source.is_some_and(|it| it.epoch == self.link.epoch)
    }

    /// Records the source's id, and the time up to which all has arrived.
    pub(super) async fn record(&self, cluster: &str, synced_at: Wall) -> Result<u64, Refusal> {
        let (name, source_cluster) = (self.link.name.clone(), cluster.to_owned());
        self.mirrors
            .order_link(LinkCommand::Note {
                name,
                source_cluster,
                synced_at,
            })
            .await
    }
}

impl LinkDriver {
    pub(super) async fn follow(self: Arc<Self>) {
        let mut followed = FollowedObjects::default();
        loop {
            let problem = self
                .follow_once(&mut followed)
                .await
                .err()
                .map(|it| it.message);
            let has_failed = problem.is_some();
            self.book.send_modify(|book| {
                if let (None, Some(why)) = (&book.source_problem, &problem) {
                    tracing::warn!(link = self.source.link.name, why, "a link cannot follow");
                }
                book.source_problem = problem;
                if has_failed {
                    book.checked_delays.clear();
                    book.logs.values_mut().for_each(|it| it.is_checked = false);
                }
            });
            self.mirrors.host.sleep(COMPARE_PAUSE).await;
            tokio::select! {
                biased;
                () = self.doubt.notified(), if !has_failed => followed.compared = None,
                () = self.mirrors.host.sleep(LOOK_EVERY) => {}
            }
        }
    }

    async fn follow_once(self: &Arc<Self>, followed: &mut FollowedObjects) -> Result<(), Refusal> {
        if !followed.has_ancestors && self.mirrors.has_level(COPIES_LEVEL) {
            (followed.has_ancestors, followed.compared) = (true, None);
            followed.told.clear();
        }
        if let Some((own, at)) = followed.compared.take()
            && own == self.mirrors.view().revision()
            && self.mirrors.host.now() < at + COMPARE_EVERY
        {
            let revision = match self.source.is_kafka() {
                true => Box::pin(self.source.kafka_revision()).await?,
                false => self.source.call(SourceCall::Revision).await?,
            };
            self.book.send_modify(|it| it.contact = Some(self.now()));
            if self.book.borrow().revision == Some(revision) {
                followed.compared = Some((own, at));
                return Ok(());
            }
        }
        let own = self.mirrors.view().revision();
        let offer = self.source.describe().await?;
        self.book.send_modify(|it| it.contact = Some(self.now()));
        if self.source.link.source_cluster.is_empty() {
            // The next driver has the id.
            self.source.record(&offer.cluster, Wall::default()).await?;
            return Ok(());
        }
        let is_older = self.book.borrow().state.is_older || self.source.is_kafka();
        if !is_older {
            self.source.follow_deletions(&offer).await?;
        }
        let (mut halts, mut unchecked_keys) = self.source.compare_logs_first(&offer).await?;
        if self.source.seal_diverged(&offer, &halts).await? {
            // Messages may have become due meanwhile.
            (halts, unchecked_keys) = Box::pin(self.source.compare_logs_first(&offer)).await?;
        }
        if self.declare(&offer, &mut halts, followed).await? {
            followed.told.clear();
            self.declare(&offer, &mut halts, followed).await?;
        }
        let mut missed = Vec::new();
        if !is_older {
            missed.extend(self.source.follow_policies().await?);
            missed.extend(Box::pin(self.source.follow_subscriptions(&offer)).await?);
        }
        let mut cautions = self.source.cautions(&offer).await?;
        cautions.uncopied.extend(missed);
        cautions.unchecked_keys = unchecked_keys;
        self.pull_told(&offer, (halts, cautions), followed).await?;
        followed.compared = Some((own, self.mirrors.host.now()));
        Ok(())
    }

    /// Enters the result of a comparison in the book, and pulls the logs that can follow.
    async fn pull_told(
        self: &Arc<Self>,
        offer: &ObjectPage,
        (halts, cautions): (ObjectHalts, Cautions),
        followed: &mut FollowedObjects,
    ) -> Result<(), Refusal> {
        let (view, mut pairs) = (self.mirrors.current_view().await?, Vec::new());
        followed
            .told
            .retain(|address, _| halts.get(address) == Some(&None));
        let (mut delayed, mut returning) = (BTreeSet::new(), BTreeSet::new());
        let (mut topics, own) = (BTreeMap::new(), self.mirrors.cluster_id());
        for (address, (object, _)) in &followed.told {
            pairs.extend(LogPair::all_of(object, view.topology()?));
            let former = object.role.source.as_ref();
            let former = former.filter(|it| it.cluster == own);
            if is_delayed(view.topology()?, address) {
                let handed = former.filter(|it| it.promoted == Some(Promotion::Planned));
                returning.extend(handed.map(|_| address.clone()));
                delayed.insert(address.clone());
            } else if !address.is_queue() && !object.logs.is_empty() {
                topics.extend(former.map(|it| (address.clone(), it.since)));
            }
        }
        let slices = sliced(&pairs, |it| it.there.0);
        self.book.send_modify(|book| {
            book.set_pairs(pairs);
            book.returning_topics = topics;
            (book.delayed, book.returning, book.cautions) = (delayed, returning, cautions);
            (book.objects, book.revision) = (Some(halts), Some(offer.revision));
        });
        let mut before = std::mem::take(&mut followed.pulls);
        for (shard, pairs) in slices {
            let start = || self.spawn(Box::pin(Arc::clone(self).pull(shard, pairs.clone())));
            let pull = before.remove(&pairs).unwrap_or_else(start);
            followed.pulls.insert(pairs, pull);
        }
        Ok(())
    }

    /// Tells the catalogue of new and changed objects. True if an exchange is new, so that others
    /// may lack their bindings to it.
    async fn declare(
        &self,
        offer: &ObjectPage,
        halts: &mut ObjectHalts,
        followed: &mut FollowedObjects,
    ) -> Result<bool, Refusal> {
        let (view, link) = (self.mirrors.view(), &self.source.link);
        let (topology, mut changed, mut has_new_exchange) = (view.topology()?, Vec::new(), false);
        // Topics come last in an offer, and have to be declared first.
        for OfferedObject { object, .. } in offer.objects.iter().rev() {
            let address = &object.declared.address;
            let is_told = followed.told.get(address).is_some_and(|(told, made)| {
                told == object && *made == self.source.made(topology, object)
            }) && self.source.is_mirror(topology, address);
            if !is_told && halts.get(address) == Some(&None) {
                changed.push(object);
            }
        }
        Box::pin(self.mirrors.drop_leftovers(&changed)).await?;
        for some in changed.chunks(PROPOSALS_MAX) {
            let mut orders = Vec::new();
            for object in some {
                orders.push(self.mirrors.order_link(LinkCommand::Follow {
                    name: link.name.clone(),
                    epoch: link.epoch,
                    object: Box::new(SourceObject::clone(object)),
                    anew: false,
                }));
            }
            for (done, object) in join_all(orders).await.into_iter().zip(some) {
                let address = object.declared.address.clone();
                match done {
                    Ok(_) => {
                        has_new_exchange |=
                            object.logs.is_empty() && view.lookup(&address).is_none();
                        let made = self.source.made(self.mirrors.view().topology()?, object);
                        followed
                            .told
                            .insert(address, (SourceObject::clone(object), made));
                    }
                    Err(it) if it.code.is_retryable() && it.code != ErrorCode::LimitReached => {
                        followed.told.clear();
                        return Err(it);
                    }
                    Err(it) => drop(halts.insert(address, Some(Halt::because(it.message)))),
                }
            }
        }
        Ok(has_new_exchange)
    }
}

/// Why an object cannot be copied, whatever this cluster has.
fn unfit(offered: &OfferedObject) -> Option<String> {
    let address = &offered.object.declared.address;
    if offered.object.role.mirror().is_some() {
        return Some(format!(
            "{address} is a mirror at the source; link to the original"
        ));
    }
    let outside = offered.outside.as_ref()?;
    Some(match outside == address {
        true => format!("{address} is not copied: {HIDDEN_SUBJECTS}"),
        false => format!("{address} needs {outside}, which the link's patterns leave out"),
    })
}

fn lacks_older(address: &Address, own: &MirrorFacts) -> Halt {
    Halt {
        fault: Some(MirrorFault::Diverged(own.end)),
        ..Halt::because(format!("{address} is not copied: {LACKS_OLDER}"))
    }
}

pub(super) fn add_fault(halt: &mut Halt, pair: &LogPair, own: &MirrorFacts, fault: MirrorFault) {
    (halt.fault, halt.text) = (Some(fault), fault.refusal(&pair.address).message);
    let start = match fault {
        MirrorFault::Diverged(start) => start.max(own.mark.first),
        MirrorFault::SourceReplaced | MirrorFault::TombstoneMissed => own.mark.first,
    };
    if start < own.end {
        halt.only_here.push((pair.index, start..own.end));
    }
}
