//! The confirmed messages that objects have lost within the last hour, by cause. The balance counts
//! and stores them, and has already set apart what a protocol or a person has asked for. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::balance::{BalanceObject, Fate, ObjectBalances};
use millrace_proto::v1;
use millrace_types::{Address, Wall};

use super::observation::SampleTime;
use super::timing::Timing;
use super::words::{counted, number};

/// The causes of the verdict `Missed`. An object can have only one of them.
const MISSED: [Fate; 2] = [Fate::MissedByBinding, Fate::MissedByGroup];

/// For each cause of one object: the messages with less than an hour between them, and the time of
/// the last one.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentLosses(BTreeMap<Fate, (u64, Wall)>);

/// The recent losses of many objects, which may have been deleted since.
#[derive(Debug, Default)]
pub(super) struct LossLedger {
    pub(super) recent: BTreeMap<Address, RecentLosses>,
    /// The stored totals that `recent` includes, by namespace.
    stored: BTreeMap<String, Arc<ObjectBalances>>,
}

impl RecentLosses {
    /// The causes of the verdict `Dropping`, each with its number of messages.
    pub(super) fn drops(&self) -> impl Iterator<Item = (Fate, u64)> {
        let drops = self.0.iter().filter(|it| !MISSED.contains(it.0));
        drops.map(|(fate, it)| (*fate, it.0))
    }

    /// The time of the last drop.
    pub(super) fn last(&self) -> Option<Wall> {
        self.drops().map(|(fate, _)| self.0[&fate].1).max()
    }

    /// What retention has taken from a group or the bindings of a queue, and when it did so last.
    pub(super) fn missed(&self) -> Option<(u64, Wall)> {
        MISSED.iter().find_map(|it| self.0.get(it)).copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn wire(&self) -> Vec<v1::Loss> {
        let loss = |(fate, messages): (Fate, u64)| v1::Loss {
            cause: fate.name().to_owned(),
            messages,
        };
        self.drops().map(loss).collect()
    }
}

impl LossLedger {
    pub(super) fn add(&mut self, object: &Address, fate: Fate, messages: u64, last: Wall) {
        if messages > 0 {
            let losses = self.recent.entry(object.clone()).or_default();
            let known = losses.0.entry(fate).or_default();
            *known = (known.0.saturating_add(messages), known.1.max(last));
        }
    }

    /// Adds what the totals of a shard have grown by since the last call. The first call cannot
    /// tell which part of a total is recent, and takes all of it.
    pub(super) fn add_stored(&mut self, all: Vec<Arc<ObjectBalances>>) {
        let before = std::mem::take(&mut self.stored);
        for objects in all {
            let Some(namespace) = objects.keys().next().map(|it| it.namespace().to_owned()) else {
                continue;
            };
            let known = before.get(&namespace);
            if !known.is_some_and(|it| Arc::ptr_eq(it, &objects)) {
                self.add_growth(&objects, known.map(Arc::as_ref));
            }
            self.stored.insert(namespace, objects);
        }
    }

    fn add_growth(&mut self, objects: &ObjectBalances, before: Option<&ObjectBalances>) {
        for (object, balance) in objects {
            let BalanceObject::Address(address) = object else {
                continue;
            };
            for (fate, total) in &balance.fates {
                let known = before.and_then(|it| it.get(object)?.fates.get(fate));
                // An object that has made way for others begins anew.
                let known = known.filter(|it| it.first == total.first);
                let more = total
                    .messages
                    .saturating_sub(known.map_or(0, |it| it.messages));
                self.add(address, *fate, more, total.last);
            }
        }
    }

    /// Adds the recent losses of another ledger, which first forgets its older ones.
    pub(super) fn add_recent(&mut self, other: &mut Self, timing: Timing, now: Wall) {
        other.recent.retain(|object, losses| {
            (losses.0).retain(|_, it| timing.is_within(timing.missed, Some(it.1), now));
            for (fate, (messages, last)) in &losses.0 {
                self.add(object, *fate, *messages, *last);
            }
            !losses.is_empty()
        });
    }

    /// The stored totals of an object that have grown within the last hour.
    pub(super) fn stored_of(&self, object: &BalanceObject, time: &SampleTime) -> RecentLosses {
        let (timing, mut recent) = (time.timing, RecentLosses::default());
        let objects = self.stored.get(object.namespace());
        if let Some(stored) = objects.and_then(|it| it.get(object)) {
            for (fate, total) in &stored.fates {
                if timing.is_within(timing.missed, Some(total.last), time.now) {
                    recent.0.insert(*fate, (total.messages, total.last));
                }
            }
        }
        recent
    }

    pub(super) fn of(&self, object: &Address) -> RecentLosses {
        self.recent.get(object).cloned().unwrap_or_default()
    }
}

pub(super) fn sentence(losses: &[v1::Loss]) -> String {
    let part = |loss: &v1::Loss| {
        let words = Fate::from_name(&loss.cause).map_or("for another cause", Fate::words);
        format!("{} {words}", number(loss.messages))
    };
    let all = counted(
        losses.iter().map(|it| it.messages).sum(),
        ["message", "messages"],
    );
    let parts: Vec<String> = losses.iter().map(part).collect();
    format!("It has dropped {all}: {}.", parts.join(", "))
}
