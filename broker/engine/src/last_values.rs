//! The last values of exchanges, which MQTT calls retained messages: for each subject that hashes
//! to this shard, a reference to a held body.
//!
//! Promises: a value that its source repeats is skipped, and so is one that arrives after a later
//! one of the same source. A node's value is refused if the subject has one from a later connection
//! of the same client. No clock decides whether an acknowledged value is stored.

mod change;
mod copied;
mod exchange_values;
mod search;

use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{LiveSource, Offset, Stamp, Wall};
use serde::{Deserialize, Serialize};

use crate::chunks::{ChunkSet, Chunks};
use crate::codec::DecodeError;
use crate::guard::{Skip, proven};
use crate::held::HeldBodies;
use crate::outcome::Outcome;
use crate::shard::Changes;

pub use change::{ExchangeLife, KeepValues, LastValueChange, NewValue, ValueAmount};
pub use copied::CopiedValue;
use exchange_values::{ExchangeValues, Value, ValueFault};
pub use search::{FOUND_MAX, FoundValues, ValueSearch};

/// Upper bound of the last values of all namespaces in one shard. Each takes about 120 bytes of
/// memory besides its subject.
pub const SHARD_VALUES_MAX: u64 = 2_000_000;
/// Upper bound of the values that one entry removes, which takes about a millisecond.
pub const REMOVED_MAX: usize = 2_048;
/// How long a deletion is remembered, and how long a value keeps out one of the same publisher with
/// an earlier date. Nodes stop repeating a value long before.
pub const GUARD_MS: u64 = 60_000;
/// Upper bound of the deletions that an exchange remembers in a shard.
const DELETIONS_MAX: u64 = 10_000;

/// The last values of one shard. A copy is cheap.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LastValueTable {
    exchanges: Chunks<Arc<ExchangeLife>, Arc<ExchangeValues>>,
    /// The values and deletions that end, by their time. Computed, not stored, as the next two.
    #[serde(skip)]
    expiries: ChunkSet<(Wall, Arc<ExchangeLife>, Arc<str>)>,
    #[serde(skip)]
    namespaces: Chunks<Arc<str>, ValueAmount>,
    #[serde(skip)]
    total: ValueAmount,
}

/// The parts of a shard that a change of last values uses.
pub(crate) struct ValueContext<'a> {
    pub(crate) stamp: Stamp,
    pub(crate) skip: Option<Skip>,
    pub(crate) held: &'a mut HeldBodies,
    pub(crate) changes: &'a mut Changes,
}

impl LastValueTable {
    /// True if no exchange has anything here.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.exchanges.is_empty()
    }

    /// Number and size of all values.
    #[must_use]
    pub const fn total(&self) -> ValueAmount {
        self.total
    }

    /// Number and size of the values of each namespace that has some.
    pub fn namespaces(&self) -> impl Iterator<Item = (&str, ValueAmount)> {
        self.namespaces.iter().map(|(name, it)| (&**name, *it))
    }

    /// The exchanges that have anything here, in order, starting after one.
    pub fn exchanges(
        &self,
        after: Option<Arc<ExchangeLife>>,
    ) -> impl Iterator<Item = &Arc<ExchangeLife>> {
        self.exchanges.after(after).map(|(life, _)| life)
    }

    /// The body of each value.
    pub fn bodies(&self) -> impl Iterator<Item = Offset> {
        let exchanges = self.exchanges.values();
        exchanges.flat_map(|it| it.values.values().filter_map(|value| value.body))
    }

    /// True if `LastValueChange::Expire` would remove something at this time of day. Time that the
    /// clock has skipped does not count, because a wrong clock must not delete values.
    #[must_use]
    pub fn has_expired(&self, now: Wall, skip: Option<Skip>) -> bool {
        let first = self.expiries.first();
        first.is_some_and(|((at, ..), ())| *at < proven(now, skip))
    }

    pub(crate) fn apply(&mut self, change: &LastValueChange, mut at: ValueContext<'_>) -> Outcome {
        match change {
            LastValueChange::Keep(keep) => self.keep(keep, &mut at),
            LastValueChange::Expire => self.expire(&mut at),
            LastValueChange::Forget(life) => self.forget(life, &mut at),
        }
    }

    fn keep(&mut self, keep: &KeepValues, at: &mut ValueContext<'_>) -> Outcome {
        let first = at.held.append(keep.sizes(), at.changes);
        let (life, now) = (&keep.exchange, at.stamp.elapsed);
        let mut passed = self.exchange_mut(life).take_passed(keep.source, now);
        let (mut end, mut faults) = (first, Vec::new());
        let before = passed.number;
        for new in &keep.values {
            let body = new.size.map(|_| end);
            end = end.plus(u64::from(body.is_some()));
            if Some(new.number) > passed.number {
                passed.number = Some(new.number);
                let fault = self.put(keep, new, body, at).err();
                faults.extend(fault.map(|fault| (new.number, fault)));
            }
        }
        at.held.drop_unheld(first..end, at.changes);
        if passed.number != before {
            passed.faults = faults;
        }
        let result = |new: &NewValue| match passed.fault(new.number) {
            Some(fault) => Err(fault.refusal(keep)),
            None => Ok(()),
        };
        let results = keep.values.iter().map(result).collect();
        self.exchange_mut(life).passed.insert(keep.source, passed);
        Outcome::Settled(results)
    }

    fn put(
        &mut self,
        keep: &KeepValues,
        new: &NewValue,
        body: Option<Offset>,
        at: &mut ValueContext<'_>,
    ) -> Result<(), ValueFault> {
        let (life, now) = (&keep.exchange, at.stamp.wall);
        let subject: Arc<str> = new.subject.as_str().into();
        let exchange = self.exchanges.get(life);
        let old = exchange.and_then(|it| it.values.get(&subject)).copied();
        let deletions = exchange.map_or(0, |it| it.deletions);
        // The outbox has acknowledged its messages already, and cannot refuse them any more.
        let can_refuse = matches!(keep.source, LiveSource::Node { .. });
        if can_refuse && old.is_some_and(|old| old.supersedes(new, now)) {
            return Err(ValueFault::Superseded);
        }
        let old_size = old.and_then(|old| at.held.size(old.body?));
        let room = self.check_room(keep, old_size, new.size);
        if can_refuse {
            room?;
        }
        self.remove(life, &subject, at);
        let (body, expires) = match body.filter(|_| room.is_ok()) {
            Some(body) => (Some(body), new.expires),
            None if old.is_none() || deletions >= DELETIONS_MAX => return room,
            None => (None, Some(now.plus_millis(GUARD_MS))),
        };
        body.into_iter().for_each(|body| at.held.hold(body));
        let value = Value {
            body,
            expires,
            publisher: new.publisher,
            epoch: new.epoch,
            published_at: new.published_at.min(now),
        };
        self.index(life, &subject, &value, at.held);
        self.exchange_mut(life).insert(subject, value);
        room
    }

    /// A value that needs no more room than the one that it replaces always fits.
    fn check_room(
        &self,
        keep: &KeepValues,
        old: Option<u32>,
        new: Option<u32>,
    ) -> Result<(), ValueFault> {
        let Some(new) = new.filter(|new| Some(*new) > old) else {
            return Ok(());
        };
        let used = self.namespaces.get(&keep.exchange.namespace());
        let used = used.copied().unwrap_or_default();
        match old {
            None if self.total.count >= SHARD_VALUES_MAX => Err(ValueFault::ShardFull),
            None if used.count >= keep.limit.count => Err(ValueFault::TooMany),
            _ if used.bytes + u64::from(new - old.unwrap_or(0)) > keep.limit.bytes => {
                Err(ValueFault::TooLarge)
            }
            _ => Ok(()),
        }
    }

    fn expire(&mut self, at: &mut ValueContext<'_>) -> Outcome {
        let now = proven(at.stamp.wall, at.skip);
        let due = self.expiries.keys().take_while(|(end, ..)| *end < now);
        let due: Vec<_> = due.take(REMOVED_MAX).cloned().collect();
        for (_, life, subject) in &due {
            self.remove(life, subject, at);
        }
        Outcome::Numbered(due.len() as u64)
    }

    fn forget(&mut self, life: &Arc<ExchangeLife>, at: &mut ValueContext<'_>) -> Outcome {
        let all = self.exchanges.get(life).into_iter();
        let all = all.flat_map(|exchange| exchange.values.keys());
        let subjects: Vec<_> = all.take(REMOVED_MAX).cloned().collect();
        for subject in &subjects {
            self.remove(life, subject, at);
        }
        if subjects.len() < REMOVED_MAX {
            self.exchanges.remove(life);
        }
        Outcome::Numbered(subjects.len() as u64)
    }

    fn exchange_mut(&mut self, life: &Arc<ExchangeLife>) -> &mut ExchangeValues {
        if !self.exchanges.contains_key(life) {
            self.exchanges.insert(Arc::clone(life), Arc::default());
        }
        Arc::make_mut(self.exchanges.get_mut(life).expect("inserted above"))
    }

    /// Adds a value to the fields that are computed.
    fn index(
        &mut self,
        life: &Arc<ExchangeLife>,
        subject: &Arc<str>,
        value: &Value,
        held: &HeldBodies,
    ) {
        if let Some(end) = value.expires {
            // The key of the map, so that all entries share one address.
            let own = self.exchanges.last_upto(life).map_or(life, |(own, _)| own);
            self.expiries
                .add((end, Arc::clone(own), Arc::clone(subject)));
        }
        if let Some(size) = value.body.and_then(|body| held.size(body)) {
            let namespace = life.namespace();
            let used = self.namespaces.get(&namespace).copied().unwrap_or_default();
            self.namespaces.insert(namespace, used.with(size));
            self.total = self.total.with(size);
        }
    }

    fn remove(&mut self, life: &Arc<ExchangeLife>, subject: &Arc<str>, at: &mut ValueContext<'_>) {
        let Some(value) = self.exchange_mut(life).remove(subject) else {
            return;
        };
        if let Some(end) = value.expires {
            let key = (end, Arc::clone(life), Arc::clone(subject));
            self.expiries.remove(&key);
        }
        let Some((body, size)) = value.body.and_then(|it| Some((it, at.held.size(it)?))) else {
            return;
        };
        at.held.release(body, at.changes);
        self.total = self.total.without(size);
        let namespace = life.namespace();
        match self.namespaces.get_mut(&namespace) {
            Some(used) if used.count > 1 => *used = used.without(size),
            _ => drop(self.namespaces.remove(&namespace)),
        }
    }

    /// Checks a decoded table, and computes the fields that are not stored.
    pub(crate) fn thaw(self, held: &HeldBodies) -> Result<Self, DecodeError> {
        if self.bodies().any(|body| held.size(body).is_none()) {
            return Err(DecodeError::Inconsistent("a last value has no body"));
        }
        let mut table = Self {
            exchanges: self.exchanges.clone(),
            ..Self::default()
        };
        for (life, exchange) in self.exchanges.iter() {
            for (subject, value) in exchange.values.iter() {
                table.index(life, subject, value, held);
            }
        }
        drop(self);
        for (_, exchange) in table.exchanges.iter_mut() {
            Arc::make_mut(exchange).count_deletions();
        }
        Ok(table)
    }
}
