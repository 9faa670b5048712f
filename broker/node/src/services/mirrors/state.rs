//! Copies what the source keeps beside its logs, in passes of its own that hold up no round: dedup
//! ids, the sequences of producers, last values, sessions, and the deletions of groups' cursors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{join_all, join3, try_join_all};
use millrace_engine::catalogue::LinkStage;
use millrace_engine::group::{GroupCursors, GroupName};
use millrace_engine::mirror::{
    COPIES_LEVEL, CopyChange, CopyStep, IdCursor, IdPage, MirrorChange, MirrorFault, version_of,
};
use millrace_proto::v1::UncopiedState;
use millrace_types::{Address, DedupKey, LogId, Offset, Refusal, ShardId, Wall};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::book::LogPair;
use super::driver::{LinkDriver, PAUSE};
use super::remote::{RemoteSource, named, sliced};
use super::state_calls::{CursorNames, Inventory, KeyKind, StateCall, StateQuery};
use super::uncopied;
use super::wire::{NAMES_MAX, SourceCall};
use crate::base::refusals::not_yet;

/// The pause after a pass grows by this for each key, so that comparing takes a small part of a
/// processor however many devices there are.
const PAUSE_PER_KEY: Duration = Duration::from_micros(20);
/// How often a source of an older version is asked again, and bodies that did not fit are fetched.
const SELDOM: Duration = Duration::from_secs(5);

/// What the passes have found, for the status.
#[derive(Debug, Default)]
pub(super) struct StateBook {
    /// The start of the last pass that has ended.
    pub(super) synced: Option<Instant>,
    /// The same, also if it has failed.
    tried: Option<Instant>,
    pub(super) problem: Option<String>,
    /// An entry stays until a pass has copied all of its keys.
    pub(super) missing: BTreeMap<(Address, KeyKind), MissingKeys>,
    /// True if sessions or last values are copied.
    pub(super) has_keys: bool,
    /// `None` until the source has been asked.
    pub(super) uncopied: Option<Vec<UncopiedState>>,
    /// True while one of the clusters is below `COPIES_LEVEL`.
    pub(super) is_older: bool,
}

/// What an exchange lacks of its last values, or of its sessions.
#[derive(Debug, Default)]
pub(super) struct MissingKeys {
    /// Before a refusal, each session that differs counts as one.
    pub(super) messages: u64,
    /// Set if a quota or the disk has refused them.
    pub(super) shortage: Option<Refusal>,
}

/// One pass over all of the state.
pub(super) struct StatePass<'a> {
    pub(super) driver: &'a LinkDriver,
    number: u64,
    /// True during a planned promotion, which also takes what is of use only if it is exact.
    pub(super) is_promoting: bool,
    /// As in the `Inventory`.
    pub(super) life: u64,
    /// What has not fitted of the keys that are being copied. The pass then fails at its end.
    pub(super) refused: Mutex<MissingKeys>,
}

/// What earlier passes have done, so that idle objects cost no calls.
#[derive(Default)]
struct PassMemory {
    /// By the log here, the offset below which the ids have arrived.
    ids: BTreeMap<LogId, Offset>,
    /// What may have copies here; `None` before the first pass.
    keyed: Option<BTreeSet<(Address, KeyKind)>>,
    /// The latest `Inventory::life`.
    life: Option<u64>,
    /// When an older source was asked.
    seldom: Option<Instant>,
    /// Number of the keys that the last pass has compared.
    keys: u32,
}

impl StateBook {
    /// The exchanges that lack space.
    pub(super) fn shortages(&self) -> impl Iterator<Item = (&Address, &Refusal)> {
        let all = self.missing.iter();
        all.filter_map(|(of, it)| Some((&of.0, it.shortage.as_ref()?)))
    }
}

impl RemoteSource {
    /// Names the source and its history, alike for each link to it. Only a copy of this origin is
    /// ever removed for its absence: a source that has lost data does not know what it had.
    pub(super) fn origin(&self, life: u64) -> u64 {
        version_of(&(&self.link.source_cluster, life))
    }

    pub(super) async fn state_call<T: DeserializeOwned>(
        &self,
        call: StateCall,
    ) -> Result<T, Refusal> {
        self.call(SourceCall::State(call)).await
    }

    /// `None` while one of the clusters is below `COPIES_LEVEL`.
    pub(super) async fn state_if_known<T: DeserializeOwned>(
        &self,
        call: StateCall,
    ) -> Result<Option<T>, Refusal> {
        match self.mirrors.has_level(COPIES_LEVEL) {
            true => self.call_if_known(SourceCall::State(call)).await,
            false => Ok(None),
        }
    }

    /// What a first pass would find, for a dry run.
    pub(super) async fn foreseen_state(&self) -> Result<StateBook, Refusal> {
        let inventory: Option<Inventory> = self.state_if_known(StateCall::Inventory).await?;
        let mut keys = inventory.iter().flat_map(|it| it.keys.keys());
        Ok(StateBook {
            has_keys: keys.any(|it| self.link.matches(&it.0)),
            uncopied: Some(uncopied::of_state(&self.link, inventory.as_ref())),
            ..StateBook::default()
        })
    }
}

impl LinkDriver {
    pub(super) async fn copy_state(self: Arc<Self>) {
        let (mut memory, host) = (PassMemory::default(), &self.mirrors.host);
        loop {
            self.await_book(|book| book.revision.is_some()).await;
            let start = host.now();
            let done = self.state_pass(&mut memory).await;
            let is_short = self.book.borrow().state.shortages().next().is_some();
            let pause = SELDOM * u32::from(is_short);
            self.book.send_modify(|book| {
                (book.state.tried, book.state.has_keys) = (Some(start), memory.keys > 0);
                book.state.problem = done.err().map(|it| it.message);
                if book.state.problem.is_none() {
                    book.state.synced = Some(start);
                }
            });
            let until = host.now() + pause + PAUSE_PER_KEY * memory.keys;
            host.sleep(PAUSE).await;
            while host.now() < until && !self.is_promoting() {
                host.sleep(PAUSE).await;
            }
        }
    }

    /// Waits for a pass that begins after this call.
    pub(super) async fn await_state(&self) -> Result<(), Refusal> {
        let now = Some(self.mirrors.host.now());
        self.await_book(|book| book.state.tried > now).await;
        let problem = self.book.borrow().state.problem.clone();
        problem.map_or(Ok(()), |it| Err(not_yet(it)))
    }

    pub(super) fn is_promoting(&self) -> bool {
        let view = self.mirrors.view();
        let link = view.topology().ok();
        let link = link.and_then(|it| it.link(&self.source.link.name));
        link.is_some_and(|it| it.stage == LinkStage::Promoting)
    }

    async fn state_pass(&self, memory: &mut PassMemory) -> Result<(), Refusal> {
        let (now, is_promoting) = (self.mirrors.host.now(), self.is_promoting());
        if memory.seldom.is_none_or(|it| now >= it + SELDOM) {
            memory.seldom = Some(now);
        } else if self.book.borrow().state.is_older {
            return Ok(());
        }
        let asked = self.source.state_if_known(StateCall::Inventory);
        let inventory: Option<Inventory> = asked.await?;
        let mut uncopied = uncopied::of_state(&self.source.link, inventory.as_ref());
        let mut result = Ok(());
        if let Some(inventory) = &inventory {
            if memory
                .life
                .replace(inventory.life)
                .is_some_and(|it| it != inventory.life)
            {
                // The next pass waits for a comparison, which stops what it would overwrite.
                self.book.send_modify(|book| book.revision = None);
                return Err(not_yet("the source has just been restored"));
            }
            let pass = StatePass {
                driver: self,
                number: self.next_pass(),
                is_promoting,
                life: inventory.life,
                refused: Mutex::default(),
            };
            let ids = pass.copy_ids(inventory, &mut memory.ids);
            let keys = pass.copy_all_keys(inventory, &mut memory.keyed, &mut uncopied);
            let (ids, keys, groups) = join3(ids, keys, pass.follow_groups()).await;
            result = keys.map(|it| memory.keys = it).and(ids).and(groups);
        }
        if let Some((exchange, why)) = self.book.borrow().state.shortages().next() {
            result = result.and(Err(not_yet(format!("{exchange}: {}", why.message))));
        }
        self.book.send_modify(|book| {
            (book.state.uncopied, book.state.is_older) = (Some(uncopied), inventory.is_none());
        });
        result
    }

    /// Passes take their numbers from the same source as rounds.
    fn next_pass(&self) -> u64 {
        let mut number = self.now().as_millis();
        self.book.send_modify(|book| {
            number = number.max(book.last_round.saturating_add(1));
            book.last_round = number;
        });
        number
    }
}

impl StatePass<'_> {
    pub(super) fn origin(&self) -> u64 {
        self.driver.source.origin(self.life)
    }

    pub(super) fn change_of(&self, step: CopyStep) -> MirrorChange {
        let (epoch, pass) = (self.driver.source.link.epoch, self.number);
        MirrorChange::Copy(CopyChange { epoch, pass, step })
    }

    pub(super) async fn apply(
        &self,
        shard: ShardId,
        step: CopyStep,
        body: Bytes,
    ) -> Result<(), Refusal> {
        let unchecked = self.driver.book.borrow().unchecked();
        Box::pin(self.driver.check_sources(&unchecked)).await?;
        let done = self.driver.change(shard, self.change_of(step), body).await;
        done.map(drop).inspect_err(|refusal| {
            let latest = refusal.metadata.get("round").and_then(|it| it.parse().ok());
            let book = &self.driver.book;
            book.send_modify(|it| it.last_round = it.last_round.max(latest.unwrap_or(0)));
        })
    }

    /// Returns the number of keys. An exchange that fails holds up no other.
    async fn copy_all_keys(
        &self,
        inventory: &Inventory,
        known: &mut Option<BTreeSet<(Address, KeyKind)>>,
        uncopied: &mut Vec<UncopiedState>,
    ) -> Result<u32, Refusal> {
        let (mirrors, link) = (&self.driver.mirrors, &self.driver.source.link);
        let mut all = match known.take() {
            Some(known) => known,
            None => (mirrors.inventory(&link.patterns).await?.keys.into_keys()).collect(),
        };
        all.extend(inventory.keys.keys().cloned());
        all.retain(|it| link.matches(&it.0));
        let (mut keys, mut in_use, mut result) = (0_u32, Vec::new(), Ok(()));
        for key in all.clone() {
            if !self.follows_exchange(&key.0)? {
                (self.driver.book).send_if_modified(|it| it.state.missing.remove(&key).is_some());
                continue;
            }
            let copied = self.copy_keys(&key.0, key.1, &mut in_use).await;
            let refused = std::mem::take(&mut *self.refused.lock());
            self.driver.book.send_modify(|book| {
                if refused.shortage.is_some() {
                    book.state.missing.insert(key.clone(), refused);
                } else if copied.is_ok() {
                    book.state.missing.remove(&key);
                }
            });
            match copied {
                Ok(0) => drop(all.remove(&key)),
                Ok(count) => keys = keys.saturating_add(count),
                Err(it) => {
                    let message = format!("{}: {}", key.0, it.message);
                    result = Err(Refusal { message, ..it });
                }
            }
        }
        *known = Some(all);
        uncopied.extend(uncopied::sessions_in_use(in_use));
        result.map(|()| keys)
    }

    /// False for an exchange that is not copied. Fails while it is unknown whether it has diverged.
    pub(super) fn follows_exchange(&self, exchange: &Address) -> Result<bool, Refusal> {
        let (view, book) = (self.driver.mirrors.view(), self.driver.book.borrow());
        if let Some(why) = &book.cautions.unchecked_keys {
            return Err(why.clone());
        }
        let (Ok(topology), Some(objects)) = (view.topology(), &book.objects) else {
            return Ok(false);
        };
        let mut faults = objects.values().flatten().filter_map(|it| it.fault);
        // With a link from before level 6, a restore of the source stops no exchange.
        let is_restored = book.logs.is_empty()
            && topology
                .link_options(&self.driver.source.link.name)
                .is_none()
            && faults.any(|it| it == MirrorFault::SourceReplaced);
        let is_builtin = topology.lookup(exchange).is_none();
        let is_copied = objects.get(exchange).map_or(is_builtin, Option::is_none);
        match is_copied && topology.exchange(exchange).is_some() {
            true if is_restored => Err(not_yet(format!(
                "{exchange} is not copied until an object whose source was replaced is discarded"
            ))),
            follows => Ok(follows),
        }
    }

    /// Ids come only with messages, so a log is asked when its mirror has grown.
    async fn copy_ids(
        &self,
        inventory: &Inventory,
        done: &mut BTreeMap<LogId, Offset>,
    ) -> Result<(), Refusal> {
        let (mut pairs, mut cursors) = (Vec::new(), BTreeMap::new());
        {
            let book = self.driver.book.borrow();
            done.retain(|log, _| book.logs.contains_key(log));
            for (log, copy) in book.logs.iter().filter(|it| it.1.life.is_some()) {
                let offsets = done.get(log).copied().unwrap_or_default().min(copy.end)..copy.end;
                let has_ids = inventory.shards_with_ids.contains(&copy.pair.there.0);
                if self.is_promoting || (has_ids && !offsets.is_empty()) {
                    let producers = self.is_promoting.then(|| DedupKey::new([0; 16]));
                    cursors.insert(copy.pair.there.1, IdCursor { offsets, producers });
                    pairs.push(copy.pair.clone());
                }
            }
        }
        let (slices, mut copying) = (sliced(&pairs, |it| it.there.0), Vec::new());
        for (shard, pairs) in &slices {
            copying.push(self.copy_ids_of(*shard, pairs.clone(), &cursors));
        }
        let mut result = Ok(());
        for ((_, pairs), outcome) in slices.iter().zip(join_all(copying).await) {
            if outcome.is_ok() {
                for pair in pairs {
                    done.insert(pair.here.1, cursors[&pair.there.1].offsets.end);
                }
            }
            result = result.and(outcome);
        }
        result
    }

    async fn copy_ids_of(
        &self,
        shard: ShardId,
        mut pairs: Vec<LogPair>,
        all: &BTreeMap<LogId, IdCursor>,
    ) -> Result<(), Refusal> {
        let own = pairs
            .iter()
            .map(|it| (it.there.1, all[&it.there.1].clone()));
        let mut cursors = BTreeMap::from_iter(own);
        while !pairs.is_empty() {
            let call = StateCall::Ids(named(shard, &pairs), cursors.clone());
            let pages: Vec<(IdPage, IdCursor)> = self.driver.source.state_call(call).await?;
            let mut by_shard = BTreeMap::<ShardId, Vec<IdPage>>::new();
            if pages.is_empty() {
                // The other logs are deleted.
                break;
            }
            for (mut page, rest) in pages {
                let pair = pairs.iter().find(|it| it.there.1 == page.source.log);
                let wrong = || super::invalid("the source has sent the ids of another log");
                let (shard, log) = pair.ok_or_else(wrong)?.here;
                match rest.offsets.is_empty() && rest.producers.is_none() {
                    true => cursors.remove(&page.source.log),
                    false => cursors.insert(page.source.log, rest),
                };
                page.log = log;
                if self.is_promoting || !page.is_empty() {
                    by_shard.entry(shard).or_default().push(page);
                }
            }
            pairs.retain(|it| cursors.contains_key(&it.there.1));
            let mut applying = Vec::new();
            for (shard, pages) in by_shard {
                applying.push(self.apply(shard, CopyStep::Ids(pages), Bytes::new()));
            }
            try_join_all(applying).await?;
        }
        Ok(())
    }

    /// Removes the copied cursors of which the source says that it has them no more. On the way
    /// back, the same holds for those that this cluster had before the promotion.
    async fn follow_groups(&self) -> Result<(), Refusal> {
        let (mirrors, source) = (&self.driver.mirrors, &self.driver.source);
        if !source.options().follows_deletions {
            return Ok(());
        }
        let returning = self.driver.book.borrow().returning_topics.clone();
        let mut following = Vec::new();
        for shard in (1..=mirrors.ordinary_shards()?).map(ShardId::new) {
            following.push(self.follow_groups_of(shard, None));
            if !returning.is_empty() {
                following.push(self.follow_groups_of(shard, Some(&returning)));
            }
        }
        try_join_all(following).await.map(drop)
    }

    /// Checks the copied cursors, or with `handed` the old ones in these topics.
    async fn follow_groups_of(
        &self,
        shard: ShardId,
        handed: Option<&BTreeMap<Address, Wall>>,
    ) -> Result<(), Refusal> {
        let (source, mut after) = (&self.driver.source, None);
        loop {
            let query = match handed {
                Some(topics) => StateQuery::HandedGroups(topics.clone(), after),
                None => StateQuery::CopiedGroups(source.link.epoch, after),
            };
            let groups: Vec<(GroupName, GroupCursors)> =
                source.mirrors.state_query(shard, query).await?;
            let Some((last, _)) = groups.last() else {
                return Ok(());
            };
            after = Some(last.clone());
            let mut names = Vec::<CursorNames>::new();
            let mut removals = BTreeMap::<GroupName, GroupCursors>::new();
            for (group, topics) in &groups {
                removals.extend(
                    topics
                        .is_empty()
                        .then(|| (group.clone(), GroupCursors::new())),
                );
                for (topic, cursors) in topics.iter().filter(|it| source.link.matches(it.0)) {
                    names.push((
                        group.clone(),
                        topic.clone(),
                        cursors.keys().copied().collect(),
                    ));
                }
            }
            let groups = BTreeMap::from_iter(groups);
            for some in names.chunks(NAMES_MAX / 5) {
                let call = StateCall::Gone(some.to_vec());
                let gone: Vec<(u64, CursorNames)> = source.state_call(call).await?;
                let book = self.driver.book.borrow();
                for (life, (group, topic, partitions)) in gone {
                    let known = groups.get(&group).and_then(|it| it.get(&topic));
                    let mut cursors = known.cloned().unwrap_or_default();
                    let mut copies = cursors.values().filter_map(|it| book.logs.get(&it.log));
                    if copies.any(|it| it.life.is_none()) {
                        return Err(not_yet(format!("the copying of {topic} has not begun")));
                    }
                    // A shard that has lost its data since cannot vouch for an absence.
                    cursors.retain(|partition, cursor| {
                        let copy = book.logs.get(&cursor.log);
                        partitions.contains(partition)
                            && copy.is_some_and(|it| it.life >= Some(life))
                    });
                    if !cursors.is_empty() {
                        removals.entry(group).or_default().insert(topic, cursors);
                    }
                }
            }
            for (group, cursors) in removals {
                let step = CopyStep::RemoveCursors(group, cursors);
                self.apply(shard, step, Bytes::new()).await?;
            }
        }
    }
}
