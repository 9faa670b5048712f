//! The stored counts of a shard's balances, within bounds. Frozen copies of the state share them
//! until they change.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;

use millrace_types::{Address, LogId, NodeId, Wall};
use serde::{Deserialize, Serialize};

use super::{
    Balance, BalanceObject, BalanceReport, Fate, FateClass, Intake, MissedRange, ObjectBalance,
    Total, UnstoredMessages,
};

/// A shard that has this many namespaces forgets the longest idle one of those that hold nothing.
pub const BALANCE_NAMESPACES_MAX: usize = 10_000;
/// Upper bound of a namespace's objects with losses in a shard. The one whose last loss is the
/// oldest makes way, and stays in the namespace's sums.
pub const BALANCE_OBJECTS_MAX: usize = 500;
/// Upper bound of the exchanges that are known to have matched: more than a catalogue has.
const MATCHED_MAX: usize = 50_000;
/// Upper bound of the partitions in which one reader's losses are remembered.
const MARKS_MAX: usize = 4_096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Book {
    pub(crate) namespaces: BTreeMap<String, Arc<Balance>>,
    /// For each lane of the outbox, the object for which its messages count.
    pub(crate) lanes: BTreeMap<LogId, Address>,
    /// The exchanges whose lasting bindings have matched, with the revisions that created them.
    matched: Arc<BTreeMap<Address, u64>>,
    /// The start and the number of each node's last report.
    reports: BTreeMap<NodeId, (u64, u64)>,
}

impl Book {
    pub(crate) fn enter(&mut self, namespace: &str, intake: Intake, total: Total) {
        self.edit(namespace, |it| {
            it.entered.entry(intake).or_default().add(total)
        });
    }

    pub(crate) fn leave(&mut self, address: &Address, fate: Fate, total: Total) {
        self.edit(address.namespace(), |balance| {
            balance.left.entry(fate).or_default().add(total);
            // The owner of a lane from before the opening may have no name.
            if fate.class() >= FateClass::Lost && !address.name().is_empty() {
                let object = balance.object(BalanceObject::Address(address.clone()));
                object.fates.entry(fate).or_default().add(total);
            }
        });
    }

    pub(crate) fn report(&mut self, report: &BalanceReport, now: Wall) {
        let last = self.reports.get(&report.node);
        if last.is_some_and(|(start, number)| *start == report.start && *number >= report.number) {
            return;
        }
        (self.reports).insert(report.node, (report.start, report.number));
        report.unstored.iter().for_each(|it| self.pass(it, now));
    }

    pub(crate) fn miss(&mut self, missed: &MissedRange, now: Wall) {
        let fate = match missed.reader {
            BalanceObject::Address(_) => Fate::MissedByBinding,
            BalanceObject::Group(_) => Fate::MissedByGroup,
        };
        if missed.messages == 0 {
            return;
        }
        self.edit(missed.reader.namespace(), |balance| {
            let reader = balance.object(missed.reader.clone());
            let mark = reader.marks.entry(missed.partition).or_default();
            let total = Total::at(now, missed.messages.min(mark.until(missed.end)));
            *mark = missed.end.max(*mark);
            if reader.marks.len() > MARKS_MAX {
                reader.marks.pop_first();
            }
            if total.messages > 0 {
                reader.fates.entry(fate).or_default().add(total);
                balance.left.entry(fate).or_default().add(total);
            }
        });
    }

    /// Counts messages that enter and leave at once.
    fn pass(&mut self, unstored: &UnstoredMessages, now: Wall) {
        let UnstoredMessages { address, born, .. } = unstored;
        let had_matched = self.matched.get(address) == Some(born);
        if unstored.has_matched && !had_matched {
            let matched = Arc::make_mut(&mut self.matched);
            if matched.len() >= MATCHED_MAX {
                let oldest = matched.values().copied().min();
                matched.retain(|_, born| Some(*born) != oldest);
            }
            matched.insert(address.clone(), *born);
        }
        let is_awaited = unstored.is_bound || unstored.has_matched || had_matched;
        for &(intake, fate, messages) in unstored.counts.iter().filter(|it| it.2 > 0) {
            let fate = match fate {
                Fate::Unroutable if !is_awaited && !unstored.is_addressed => Fate::NoListener,
                Fate::OnlyTemporary if !is_awaited => continue,
                fate => fate,
            };
            let total = Total::at(now, messages);
            if fate.class() != FateClass::Missed {
                self.enter(address.namespace(), intake, total);
            }
            self.leave(address, fate, total);
        }
    }

    #[inline]
    fn edit(&mut self, namespace: &str, change: impl FnOnce(&mut Balance)) {
        let balance = match self.namespaces.get_mut(namespace) {
            Some(balance) => balance,
            None => self.add_namespace(namespace),
        };
        change(Arc::make_mut(balance));
    }

    #[cold]
    fn add_namespace(&mut self, namespace: &str) -> &mut Arc<Balance> {
        if self.namespaces.len() >= BALANCE_NAMESPACES_MAX {
            let all = self.namespaces.iter();
            let empty = all.filter(|(_, it)| it.entered_sum() == it.left_sum());
            let idle = empty.min_by_key(|(_, it)| it.left.values().map(|it| it.last).max());
            if let Some(idle) = idle.map(|(name, _)| name.clone()) {
                self.namespaces.remove(&idle);
            }
        }
        self.namespaces.entry(namespace.into()).or_default()
    }
}

impl Balance {
    fn object(&mut self, object: BalanceObject) -> &mut ObjectBalance {
        let objects = Arc::make_mut(&mut self.objects);
        if objects.len() >= BALANCE_OBJECTS_MAX && !objects.contains_key(&object) {
            let last = |it: &ObjectBalance| it.fates.values().map(|it| it.last).max();
            let quiet = objects.iter().min_by_key(|(_, it)| last(it));
            if let Some(quiet) = quiet.map(|(object, _)| object.clone()) {
                objects.remove(&quiet);
            }
        }
        objects.entry(object).or_default()
    }
}
