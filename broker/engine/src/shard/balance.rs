//! Keeps the balances of a shard. Whatever adds or removes a message tells the entry's `Changes`.
//! Debug builds check after each entry that these counts explain the change of what is held.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;

use millrace_types::{Address, LogId};

use super::{Changes, Shard, own};
use crate::balance::{Balance, BalanceChange, Balances, Book, Fate, HeldIn, Intake, Total};
use crate::outcome::Outcome;
use crate::partition::Partition;
use crate::queue::{DeletedQueue, OutboxTarget, Queue};
use crate::refusal;

impl Changes {
    /// Counts messages that a queue, topic, inbox or outbox has taken.
    pub(crate) fn enter(&mut self, namespace: &str, intake: Intake, messages: u64) {
        let total = Total::at(self.now, messages);
        self.explain(messages, 0);
        if let Some(book) = self.book_for(messages) {
            book.enter(namespace, intake, total);
        }
    }

    /// Counts messages that have left an object.
    pub(crate) fn leave(&mut self, address: &Address, fate: Fate, messages: u64) {
        let total = Total::at(self.now, messages);
        self.explain(0, messages);
        if let Some(book) = self.book_for(messages) {
            book.leave(address, fate, total);
        }
    }

    /// Counts a message that has joined a lane of the outbox. All messages of a lane count for the
    /// `owner` of its first one.
    pub(crate) fn enter_lane(&mut self, lane: LogId, owner: &Address, intake: Intake) {
        let total = Total::at(self.now, 1);
        self.explain(1, 0);
        if let Some(book) = self.book_for(1) {
            match book.lanes.entry(lane).or_insert_with(|| owner.clone()) {
                first if first.namespace() == owner.namespace() => {
                    book.enter(owner.namespace(), intake, total);
                }
                first => {
                    let namespace = String::from(first.namespace());
                    book.enter(&namespace, intake, total);
                }
            }
        }
    }

    /// Counts messages that have left a lane, in which `rest` messages stay.
    pub(crate) fn leave_lane(&mut self, lane: LogId, fate: Fate, messages: u64, rest: u64) {
        let owner = self.book_for(messages).and_then(|book| match rest {
            0 => book.lanes.remove(&lane),
            _ => book.lanes.get(&lane).cloned(),
        });
        if let Some(owner) = owner {
            self.leave(&owner, fate, messages);
        }
    }

    /// Notes by how much the messages of a queue or partition have really changed.
    #[inline]
    pub(crate) const fn explain(&mut self, before: u64, after: u64) {
        if cfg!(debug_assertions) {
            self.unexplained = self.unexplained.wrapping_add(before).wrapping_sub(after);
        }
    }

    pub(crate) const fn keeps_balance(&self) -> bool {
        self.book.is_some()
    }

    #[inline]
    fn book_for(&mut self, messages: u64) -> Option<&mut Book> {
        let book = self.book.as_mut().filter(|_| messages > 0);
        book.map(Arc::make_mut)
    }
}

impl Shard {
    /// Whether the shard counts, and what its objects have lost.
    #[must_use]
    pub const fn balances(&self) -> &Balances {
        &self.balances
    }

    /// The shard's part of each namespace's balance. Looks at every queue and partition.
    #[must_use]
    pub fn balance(&self) -> BTreeMap<String, Balance> {
        let Some(book) = &self.balances.book else {
            return BTreeMap::new();
        };
        let copy = |(name, it): (&String, &Arc<Balance>)| (name.clone(), Balance::clone(it));
        let mut all: BTreeMap<String, Balance> = book.namespaces.iter().map(copy).collect();
        for (namespace, place, messages) in self.each_held(&book.lanes) {
            let balance = match all.get_mut(namespace) {
                Some(balance) => balance,
                None => all.entry(namespace.into()).or_default(),
            };
            let held = balance.held.entry(place).or_default();
            *held = held.saturating_add(messages);
        }
        all
    }

    /// Applies `Command::Balance`.
    #[cold]
    pub(super) fn change_balance(
        &mut self,
        change: Option<&BalanceChange>,
        changes: &mut Changes,
    ) -> Outcome {
        let now = changes.now;
        match (change, changes.book.as_mut().map(Arc::make_mut)) {
            (Some(BalanceChange::Open(targets)), None) => {
                self.balances.since = Some(now);
                changes.book = Some(Arc::new(self.opening_book(targets)));
            }
            (Some(BalanceChange::Report(report)), Some(book)) => book.report(report, now),
            (Some(BalanceChange::Missed(missed)), Some(book)) => {
                for range in missed {
                    book.miss(range, now);
                }
            }
            (Some(_), None) => {
                return Outcome::Refused(refusal::invalid("the shard keeps no balance yet"));
            }
            (Some(BalanceChange::Open(_)) | None, _) => {}
        }
        Outcome::Done
    }

    /// Runs an operation on a partition. The messages that it removes have this fate.
    pub(super) fn on_partition<T>(
        &mut self,
        log: LogId,
        fate: Fate,
        changes: &mut Changes,
        operation: impl FnOnce(&mut Partition, &mut Changes) -> T,
    ) -> Option<T> {
        let partition = own(&mut self.partitions, log)?;
        let before = partition.messages();
        let result = operation(partition, changes);
        let after = partition.messages();
        changes.leave(partition.topic(), fate, before.saturating_sub(after));
        changes.explain(before, after);
        Some(result)
    }

    /// Counts the messages of a queue or partition that is about to be removed.
    pub(super) fn count_removed(
        &self,
        log: LogId,
        outbox: Option<&OutboxTarget>,
        changes: &mut Changes,
    ) {
        if let Some(partition) = self.partition(log) {
            changes.leave(partition.topic(), Fate::Deleted, partition.messages());
            changes.explain(partition.messages(), 0);
        }
        let Some(queue) = self.queue(log) else {
            return;
        };
        let address = queue.address();
        let fate = match queue.is_abandoned() {
            _ if queue.spec().rules.is_temporary() => Fate::Temporary,
            true => Fate::QueueExpired,
            false => Fate::Deleted,
        };
        // A queue's own dead-letter queue is deleted with it, and may have gone first.
        let is_own = |target: LogId| match self.queue(target) {
            Some(target) => address.dead_letter().as_ref() == Some(target.address()),
            None => self.is_departed(target),
        };
        let kept = self.letters_to_keep(queue, outbox);
        let letters = match kept > 0 || queue.dead_letter_target().is_some_and(is_own) {
            true => 0,
            false => queue.stats().dying,
        };
        changes.leave(address, Fate::DeadLetterDeleted, letters);
        changes.leave(
            address,
            fate,
            queue.messages().saturating_sub(letters + kept),
        );
        changes.explain(queue.messages(), 0);
    }

    /// Number of the messages that are in no queue or partition.
    pub(super) fn loose_messages(&self) -> u64 {
        let of_deleted: u64 = self.deleted.values().map(DeletedQueue::messages).sum();
        let passing = self.outbox.messages() + self.delays.messages() + of_deleted;
        let copied: u64 = self.copies.lanes.messages().map(|it| it.1).sum();
        passing + copied + self.clients.inbox_messages()
    }

    fn opening_book(&self, targets: &BTreeMap<LogId, Address>) -> Book {
        let mut book = Book::default();
        for target in self.outbox.lane_targets() {
            let lane = target.lane();
            // A target that was deleted a moment ago has no address.
            let known = targets.get(&target.log).cloned();
            let owner = known.unwrap_or_else(|| Address::Queue {
                namespace: self.commits.lanes.get(&lane).cloned().unwrap_or_default(),
                name: String::new(),
            });
            book.lanes.insert(lane, owner);
        }
        let lanes = book.lanes.clone();
        for (namespace, _, messages) in self.each_held(&lanes) {
            let total = Total::at(self.stamp.wall, messages);
            book.enter(namespace, Intake::Opening, total);
        }
        book
    }

    /// All messages of the shard, in parts that have a namespace and a place.
    fn each_held<'a>(
        &'a self,
        lanes: &'a BTreeMap<LogId, Address>,
    ) -> impl Iterator<Item = (&'a str, HeldIn, u64)> {
        let of_queue = |it: &'a Queue| (it.address(), HeldIn::Queues, it.messages());
        let of_partition = |it: &'a Partition| (it.topic(), HeldIn::Topics, it.messages());
        let in_lanes = lanes.iter();
        let in_lanes = in_lanes.map(|(lane, owner)| (owner, self.outbox.lane_load(*lane).0));
        let of_deleted = self
            .deleted
            .values()
            .map(|it| (it.address(), it.messages()));
        let unrouted = self.outbox.unrouted_exchanges().map(|it| (it, 1));
        let passing = in_lanes.chain(of_deleted).chain(unrouted);
        let passing = passing.chain(self.copies.lanes.messages());
        let delayed = self.delays.messages_by_exchange();
        let inboxes = self.clients.inbox_messages_by_namespace();
        (self.queues().map(of_queue))
            .chain(self.partitions().map(of_partition))
            .chain(passing.map(|(owner, messages)| (owner, HeldIn::Outboxes, messages)))
            .chain(delayed.map(|(exchange, messages)| (exchange, HeldIn::Delays, messages)))
            .map(|(address, place, messages)| (address.namespace(), place, messages))
            .chain(inboxes.map(|(namespace, messages)| (namespace, HeldIn::Inboxes, messages)))
            .filter(|(.., messages)| *messages > 0)
    }
}
