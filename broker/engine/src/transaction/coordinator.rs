//! The transactions that one shard coordinates: applies their steps, ends them at their time
//! limits, and keeps them within the limits of memory.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{DedupKey, Elapsed, Refusal, ShardId, Stamp, Wall};
use serde::{Deserialize, Serialize};

use super::TransactionStage::{Finished, Finishing, Open};
use super::fault::LimitUse;
use super::idle::IdleIds;
use super::{
    Decision, EPOCH_MAX, Enlisting, Enlistment, EpochRule, LONG_TIMEOUT_MS_MAX,
    NAMESPACE_TRANSACTION_BYTES_MAX, ProducerEpoch, TIMEOUT_MS_MAX, Ticket, Transaction,
    TransactionChange, TransactionFault, TransactionOutcome,
};
use crate::chunks::{ChunkSet, Chunks};
use crate::group::GroupName;
use crate::outcome::{Effect, Outcome};
use crate::shard::{Changes, NUMBERS_PER_MS};

/// Longest time without an entry while a transaction is unfinished. A new leader continues the
/// shard time of the last entry, so an election extends a time limit by about this much.
const TICK_MS: u64 = 2_000;
/// Upper bound of the transactions and ids that expire in one entry.
const EXPIRED_MAX: usize = 256;
/// Before `TransactionChange::Upgrade`, only an id that is idle this long gives way to a new one.
const EVICTABLE_MS: u64 = 3_600_000;

/// The stored part of a `TransactionTable`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredTransactions {
    by_key: Chunks<DedupKey, Arc<Transaction>>,
    /// The highest serial so far.
    serial: u64,
}

/// The transactional ids of one shard.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TransactionTable {
    stored: StoredTransactions,
    is_upgraded: bool,
    /// The ids whose producer id comes from another cluster, which can still give out its epochs.
    pub(crate) imported: ChunkSet<DedupKey>,
    deadlines: BTreeSet<(Elapsed, DedupKey)>,
    unfinished: BTreeSet<DedupKey>,
    namespaces: BTreeMap<String, NamespaceIds>,
    bytes: usize,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct NamespaceIds {
    bytes: usize,
    idle: IdleIds,
}

/// The changed copy of a transaction, and the reply.
type ChangedTransaction = Result<(Transaction, TransactionOutcome), Refusal>;

impl TransactionTable {
    /// True if the shard has applied `TransactionChange::Upgrade`.
    #[must_use]
    pub const fn is_upgraded(&self) -> bool {
        self.is_upgraded
    }

    /// The transactional id with a key.
    #[must_use]
    pub fn get(&self, key: DedupKey) -> Option<&Transaction> {
        self.stored.by_key.get(&key).map(|it| &**it)
    }

    /// The transaction of a ticket, unless all its participants have finished it.
    #[must_use]
    pub fn unfinished(&self, ticket: Ticket) -> Option<&Transaction> {
        let found = self.get(ticket.key);
        found.filter(|it| it.ticket == ticket && it.is_unfinished())
    }

    /// All transactional ids in the order of their keys, starting after one.
    pub fn after(&self, key: Option<DedupKey>) -> impl Iterator<Item = &Transaction> {
        self.stored.by_key.after(key).map(|(_, it)| &**it)
    }

    /// The transactions that are open or finishing, in the order of their keys.
    pub fn all_unfinished(&self) -> impl Iterator<Item = &Transaction> {
        self.unfinished.iter().filter_map(|key| self.get(*key))
    }

    /// The outcome of an enlistment that changes nothing; `None` if it needs a command.
    ///
    /// # Errors
    /// The refusal that the command would get.
    pub fn enlisted(&self, new: &Enlistment) -> Result<Option<TransactionOutcome>, Refusal> {
        let known = self.of_producer(&new.id)?;
        if self.has_started_elsewhere(known, new) {
            return Ok(None);
        }
        known.check_producer(new.producer)?;
        let has_all = known.stage == Open
            && new.participants.is_subset(&known.participants)
            && new.shards.is_subset(&known.shards);
        if !has_all && new.how == Enlisting::Verify {
            let text = "has no open transaction to which this partition or group was added";
            return Err(TransactionFault::WrongStage.because(&new.id, text));
        }
        Ok(has_all.then(|| known.outcome()))
    }

    /// Applies a step that goes to the coordinator, which is `shard`.
    pub(crate) fn apply(
        &mut self,
        shard: ShardId,
        change: &TransactionChange,
        at: Stamp,
        changes: &mut Changes,
    ) -> Result<Outcome, Refusal> {
        let (mut next, mut outcome) = match change {
            TransactionChange::Init {
                id,
                timeout_ms,
                known,
            } => {
                let ticket = Ticket {
                    coordinator: shard,
                    key: Transaction::key_of(id),
                    serial: self.next_serial(at),
                };
                self.init(Transaction::new(id, ticket, *timeout_ms, at), *known)?
            }
            TransactionChange::Enlist(new) => {
                self.adopt(new, changes);
                self.enlist(new, at)?
            }
            TransactionChange::End {
                id,
                producer,
                decision,
                epoch,
            } => {
                let mut next = self.of_producer(id)?.clone();
                let outcome = next.end(*producer, *decision, *epoch)?;
                next.since = at.elapsed;
                (next, outcome)
            }
            TransactionChange::Abort(ticket) => self.abort(*ticket)?,
            TransactionChange::Complete(ticket) => {
                self.complete(*ticket, at.elapsed);
                return Ok(Outcome::Done);
            }
            TransactionChange::Upgrade => {
                self.is_upgraded = true;
                return Ok(Outcome::Done);
            }
            TransactionChange::Stage { .. } | TransactionChange::Finish(..) => {
                return Ok(Outcome::Done);
            }
        };
        self.replace_imported_producer(&mut next);
        outcome.producer = next.producer;
        self.store(next, changes);
        Ok(Outcome::Transaction(outcome))
    }

    #[inline]
    pub(crate) fn is_due(&self, now: Elapsed) -> bool {
        self.deadlines.first().is_some_and(|(at, _)| *at <= now)
    }

    #[inline]
    pub(crate) fn next_deadline(&self, now: Elapsed) -> Option<Elapsed> {
        let (at, _) = *self.deadlines.first()?;
        match self.unfinished.is_empty() {
            true => Some(at),
            false => Some(at.min(now.plus_millis(TICK_MS))),
        }
    }

    /// Aborts transactions at their time limits, and removes idle ids.
    #[inline(never)]
    pub(crate) fn expire(&mut self, at: Stamp, changes: &mut Changes) {
        let due = self.deadlines.iter().take_while(|it| it.0 <= at.elapsed);
        let due: Vec<DedupKey> = due.take(EXPIRED_MAX).map(|(_, key)| *key).collect();
        for key in due {
            let open = self.get(key).filter(|it| it.stage == Open);
            match open.and_then(|it| self.abort(it.ticket).ok()) {
                Some((mut next, _)) => {
                    self.replace_imported_producer(&mut next);
                    self.store(next, changes);
                }
                None => self.forget(key),
            }
        }
    }

    pub(crate) fn outstanding(&self, effects: &mut Vec<Effect>) {
        let finishing = self.all_unfinished().filter(|it| it.is_finishing());
        effects.extend(finishing.map(|it| Effect::FinishDue(it.ticket)));
    }

    /// Aborts the open transactions after a restore. All producers get new ids, because lost
    /// entries may have given away any later epoch.
    pub(crate) fn begin_anew(&mut self, at: Wall, changes: &mut Changes) {
        self.imported = ChunkSet::new();
        for mut next in self.after(None).cloned().collect::<Vec<_>>() {
            let origin = format!("{} at {}", next.producer.id, at.as_millis());
            next.producer = ProducerEpoch::derived(&origin);
            next.previous = None;
            if next.stage == Open {
                next.decide(Decision::Abort, EpochRule::Keep);
            }
            self.store(next, changes);
        }
    }

    /// Takes over the producer of another cluster's id. A transaction that is open there counts as
    /// aborted. The id is left out if this cluster has used it since, or has no capacity for it.
    pub(crate) fn import(&mut self, shard: ShardId, copied: &Transaction, at: Stamp) {
        let ticket = Ticket {
            coordinator: shard,
            key: Transaction::key_of(&copied.id),
            serial: self.next_serial(at),
        };
        let mut next = Transaction {
            ticket,
            participants: BTreeSet::new(),
            shards: BTreeSet::new(),
            since: at.elapsed,
            ..copied.clone()
        };
        if next.stage == Open {
            next.decide(Decision::Abort, EpochRule::Raise);
            next.change_producer_id();
        }
        if let Finishing(decision) = next.stage {
            next.stage = Finished(decision);
        }
        let own = self.get(ticket.key);
        let is_used = own.is_some_and(|it| it.is_unfinished() || it.began > next.began);
        let capacity = self.check_capacity(&next, NAMESPACE_TRANSACTION_BYTES_MAX / 2);
        if !is_used && capacity.is_ok() {
            self.imported.add(ticket.key);
            self.insert(Arc::new(next));
        }
    }

    pub(crate) fn freeze(&self) -> StoredTransactions {
        self.stored.clone()
    }

    pub(crate) fn thaw(stored: &StoredTransactions, is_upgraded: bool) -> Self {
        let mut table = Self {
            is_upgraded,
            ..Self::default()
        };
        table.stored.serial = stored.serial;
        for known in stored.by_key.values() {
            table.insert(Arc::clone(known));
        }
        table
    }

    fn of_producer(&self, id: &GroupName) -> Result<&Transaction, Refusal> {
        let unknown = || TransactionFault::UnknownProducer.because(id, "is unknown or has expired");
        self.get(Transaction::key_of(id)).ok_or_else(unknown)
    }

    fn next_serial(&self, at: Stamp) -> u64 {
        let by_time = at.wall.as_millis().saturating_mul(NUMBERS_PER_MS);
        by_time.max(self.stored.serial.saturating_add(1))
    }

    /// `next` is what the id becomes if it is unknown.
    fn init(&mut self, mut next: Transaction, known: Option<ProducerEpoch>) -> ChangedTransaction {
        let (timeout_ms, now) = (next.timeout_ms, next.since);
        let max = match self.is_upgraded {
            true => LONG_TIMEOUT_MS_MAX,
            false => TIMEOUT_MS_MAX,
        };
        TransactionFault::check_timeout(&next.id, timeout_ms, max)?;
        if let Some(present) = self.get(next.ticket.key) {
            next = present.clone();
            next.init(known, now)?;
            next.timeout_ms = timeout_ms;
        } else {
            if let Err(refusal) = self.check_capacity(&next, NAMESPACE_TRANSACTION_BYTES_MAX / 2) {
                self.forget(self.evictable(&next).ok_or(refusal)?);
            }
            next.previous = known;
        }
        let outcome = next.outcome_or_wait();
        Ok((next, outcome))
    }

    /// The idle id that gives way to a new one that does not fit. If only the shard is full, it is
    /// one of the namespace that uses most.
    fn evictable(&self, new: &Transaction) -> Option<DedupKey> {
        let own = self.namespaces.get(new.id.namespace());
        if !self.is_upgraded {
            let (since, key) = own?.idle.oldest()?;
            return (new.since.millis_since(since) >= EVICTABLE_MS).then_some(key);
        }
        let own = own.filter(|it| it.bytes + new.bytes() > NAMESPACE_TRANSACTION_BYTES_MAX / 2);
        let all = self.namespaces.values();
        let all = all.filter(|it| it.idle.oldest().is_some());
        let ids = own.or_else(|| all.max_by_key(|it| it.bytes))?;
        ids.idle.least_needed()
    }

    /// True if the other cluster has given this producer a later epoch of an imported id.
    fn has_started_elsewhere(&self, known: &Transaction, new: &Enlistment) -> bool {
        new.producer.id == known.producer.id
            && (known.producer.epoch.saturating_add(1)..=EPOCH_MAX).contains(&new.producer.epoch)
            && new.how == Enlisting::Add
            && self.imported.contains_key(&known.ticket.key)
    }

    /// Lets such a producer fence the present one, as if it had started here.
    fn adopt(&mut self, new: &Enlistment, changes: &mut Changes) {
        let known = self.of_producer(&new.id).ok();
        if let Some(known) = known.filter(|it| self.has_started_elsewhere(it, new)) {
            let mut next = known.clone();
            (next.producer, next.previous) = (new.producer, None);
            if next.stage == Open {
                next.decide(Decision::Abort, EpochRule::Keep);
            }
            self.store(next, changes);
        }
    }

    /// Changes an imported producer id at the first raise of its epoch. If both clusters gave out
    /// the same epoch, the batches of one producer would count as repeats of the other's.
    fn replace_imported_producer(&mut self, next: &mut Transaction) {
        let key = next.ticket.key;
        let is_raised = self.get(key).is_some_and(|it| it.producer != next.producer);
        if is_raised && self.imported.remove(&key).is_some() {
            next.change_producer_id();
        }
    }

    fn enlist(&self, new: &Enlistment, at: Stamp) -> ChangedTransaction {
        self.enlisted(new)?;
        let mut next = self.of_producer(&new.id)?.clone();
        if !next.is_finishing() {
            next.open(self.next_serial(at), at);
            next.participants.extend(new.participants.iter().cloned());
            next.shards.extend(&new.shards);
            self.check_capacity(&next, NAMESPACE_TRANSACTION_BYTES_MAX)?;
        }
        let outcome = next.outcome_or_wait();
        Ok((next, outcome))
    }

    fn abort(&self, ticket: Ticket) -> ChangedTransaction {
        let not_open = || TransactionFault::WrongStage.refusal(&format!("{ticket} is not open"));
        let known = self.get(ticket.key).filter(|it| it.ticket == ticket);
        let mut next = known.ok_or_else(not_open)?.clone();
        match next.stage {
            Open => next.decide(Decision::Abort, EpochRule::Raise),
            Finishing(Decision::Abort) | Finished(Decision::Abort) => {}
            _ => return Err(not_open()),
        }
        let outcome = next.outcome();
        Ok((next, outcome))
    }

    fn complete(&mut self, ticket: Ticket, now: Elapsed) {
        if let Some(mut next) = self.unfinished(ticket).cloned()
            && let Finishing(decision) = next.stage
        {
            (next.stage, next.since) = (Finished(decision), now);
            next.participants.clear();
            next.shards.clear();
            self.insert(Arc::new(next));
        }
    }

    fn check_capacity(&self, next: &Transaction, limit: usize) -> Result<(), Refusal> {
        let before = self.get(next.ticket.key).map_or(0, Transaction::bytes);
        let (namespace, more) = (next.id.namespace(), next.bytes().saturating_sub(before));
        let used = LimitUse {
            of_namespace: self.namespaces.get(namespace).map_or(0, |it| it.bytes) + more,
            of_shard: self.bytes + more,
        };
        TransactionFault::check_limit(namespace, used, limit, "bytes")
    }

    fn store(&mut self, next: Transaction, changes: &mut Changes) {
        if next.is_finishing() {
            changes.effects.push(Effect::FinishDue(next.ticket));
        }
        self.insert(Arc::new(next));
    }

    fn insert(&mut self, next: Arc<Transaction>) {
        let (key, bytes) = (next.ticket.key, next.bytes());
        self.remove(key);
        let ids = self
            .namespaces
            .entry(next.id.namespace().into())
            .or_default();
        ids.bytes += bytes;
        self.bytes += bytes;
        if next.is_unfinished() {
            self.unfinished.insert(key);
        } else {
            ids.idle.insert(&next);
        }
        self.deadlines.extend(next.deadline().map(|at| (at, key)));
        self.stored.serial = self.stored.serial.max(next.ticket.serial);
        self.stored.by_key.insert(key, next);
    }

    /// Removes an id for good.
    fn forget(&mut self, key: DedupKey) {
        self.imported.remove(&key);
        self.remove(key);
    }

    fn remove(&mut self, key: DedupKey) {
        let Some(old) = self.stored.by_key.remove(&key) else {
            return;
        };
        let bytes = old.bytes();
        self.bytes -= bytes;
        self.unfinished.remove(&key);
        if let Some(at) = old.deadline() {
            self.deadlines.remove(&(at, key));
        }
        if let Some(ids) = self.namespaces.get_mut(old.id.namespace()) {
            ids.bytes -= bytes;
            ids.idle.remove(&old);
            if ids.bytes == 0 {
                self.namespaces.remove(old.id.namespace());
            }
        }
    }
}
