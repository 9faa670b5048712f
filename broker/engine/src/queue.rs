//! One queue: its messages, leases and sessions, the dead letters in its outbox, and the cursors of
//! its bindings. Decides which session gets which message and when a message ends; never sees
//! message bodies.
//!
//! Each operation changes the state and records in `Notes` what it did. Then `flush` delivers the
//! messages that are ready and turns the notes into body changes and effects, merged for the whole
//! command.

mod admission;
mod append;
mod arrivals;
mod aside;
mod backoff;
mod batches;
mod bindings;
mod browsing;
mod calendar;
mod calls;
mod consume;
mod deleted;
mod ending;
mod failure;
mod first;
mod groups;
mod hold;
mod ledger;
mod legacy;
mod outbox;
mod overdue;
mod parked;
mod picking;
mod pins;
mod prefetch;
mod refused;
mod runs;
mod selector_scan;
mod sending;
mod settle;
mod standby;
mod suspects;
mod usage;
mod views;
mod work;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{
    Address, BACKUP_LEVEL, COPY_AGES_LEVEL, Elapsed, LogId, Offset, PATTERNS_LEVEL, RULES_LEVEL,
    SessionId, Stamp, Wall,
};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::balance::Fate;
use crate::chunks::Chunks;
use crate::codec::DecodeError;
use crate::codec::fields::numbered;
use crate::command::LeaseId;
use crate::dedup::{Seen, WaitingOutboxes};
use crate::guard::Skip;
use crate::limits::TTL_MS_MAX;
use crate::mirror::{LINKS_LEVEL, LogLink};
use crate::outcome::{BodyChange, Effect};
use crate::pool::Pool;
use crate::removed::ExitCounts;
use crate::restored::RENUMBER_LEVEL;
use crate::rules::Paused;
use crate::semantics::Semantics;
use crate::session::Sessions;
use crate::shard::Changes;
use crate::spec::{DeadLetters, QueueSpec};
use ledger::Ledger;
use outbox::Outbox;
use refused::RefusedKeys;

pub use admission::Way;
pub(crate) use append::Move;
pub(crate) use arrivals::{ArrivalRefusal, Arrivals};
pub use batches::Withheld;
pub(crate) use calls::AcquireLimits;
pub(crate) use consume::SessionOwner;
pub use deleted::{DeletedQueue, OutboxTarget};
pub(crate) use first::QueueV1;
pub use selector_scan::{ScanStep, SelectorScan};
pub use work::QueueWork;

/// The state of a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Queue {
    log: LogId,
    address: Address,
    revision: u64,
    spec: Arc<QueueSpec>,
    dead_letters: DeadLetters,
    frozen: bool,
    ledger: Ledger,
    sessions: Sessions,
    outbox: Outbox,
    /// The next offset to read from each bound partition.
    cursors: BTreeMap<LogId, Offset>,
    /// New bindings: for partitions whose cursor has not reached its start, when the first message
    /// that the queue gets was stored at the earliest.
    #[serde(skip)]
    starts: BTreeMap<LogId, Wall>,
    /// By bound partition: all periods below this number are finished. A cursor belongs to the
    /// period with this number. Zeros are left out.
    #[serde(skip)]
    periods: BTreeMap<LogId, u64>,
    /// Which dead letters of other queues have arrived here.
    arrivals: Arrivals,
    /// Batches published recently, by dedup id.
    seen: Seen,
    #[serde(skip)]
    pub(crate) waiting: WaitingOutboxes,
    /// The shard's count of leaders at the latest operation on this queue.
    leaders: u64,
    /// True if the queue refused a transfer or dead letter: the leader is told when the queue
    /// accepts messages again.
    starved: bool,
    /// What a `Change::Pause` has stopped, in addition to the pauses in the declaration.
    #[serde(skip)]
    paused: Paused,
    /// Grows by `oldest_percent` with each delivery. When it reaches 100, the oldest message is
    /// delivered, whatever its priority, and 100 is subtracted.
    #[serde(skip)]
    oldest_credit: u32,
    /// A purge removes the messages below this offset and is not finished; `None` if there is no
    /// purge.
    #[serde(skip)]
    purging: Option<Offset>,
    /// A retry of all parked messages is not finished, and continues at this offset; `None` if
    /// there is no such retry.
    #[serde(skip)]
    retrying: Option<Offset>,
    /// Messages that are being moved to other queues, by target queue. An empty outbox is kept,
    /// because it holds the next number.
    #[serde(skip)]
    sending: Chunks<LogId, Outbox>,
    #[serde(skip)]
    removed: ExitCounts,
    #[serde(skip)]
    refused: RefusedKeys,
    /// When the queue is abandoned unless it is used before; `None` while it has consumers, and if
    /// its rules set no such time.
    #[serde(skip)]
    unused_until: Option<Elapsed>,
    /// True if the queue waits for the catalogue to remove it, and takes no consumers.
    #[serde(skip)]
    is_abandoned: bool,
    /// True if an auto-delete queue has lost its last consumer by a restore or during the hold. It
    /// is abandoned only if no consumer comes soon after the hold.
    #[serde(skip)]
    awaits_consumer: bool,
    /// The time of a restore. Messages that had expired by then stay overdue.
    #[serde(skip)]
    kept_since: Option<Wall>,
    /// `None` unless a link has given it a role.
    #[serde(skip)]
    pub(crate) link: Option<Box<LogLink>>,
    /// True while the queue's shard is on hold. Stored with the shard.
    #[serde(skip)]
    is_on_hold: bool,
    /// True while the queue is frozen, on hold, a standby or demoted: it delivers nothing, and no
    /// message or lease ends because of time. Computed, not stored.
    #[serde(skip)]
    is_stopped: bool,
    /// True if the latest operation reached its limit of deliveries, and more messages could be
    /// delivered. Computed, not stored.
    #[serde(skip)]
    unfinished: bool,
    /// The rules of the queue's shard. Stored with the shard.
    #[serde(skip)]
    semantics: Semantics,
    /// `None` most of the time, to save memory.
    #[serde(skip)]
    notes: Option<Box<Notes>>,
}

numbered! { struct Queue {
    1: spec,
    2: sessions,
    3: ledger,
    4: outbox,
    5: paused since PATTERNS_LEVEL,
    6: oldest_credit since PATTERNS_LEVEL,
    7: purging since PATTERNS_LEVEL,
    8: sending since PATTERNS_LEVEL,
    9: starts since PATTERNS_LEVEL,
    10: retrying since PATTERNS_LEVEL,
    20: removed since RULES_LEVEL,
    21: refused since RULES_LEVEL,
    40: periods since RULES_LEVEL,
    100: unused_until since RULES_LEVEL,
    101: is_abandoned since RULES_LEVEL,
    270: awaits_consumer since BACKUP_LEVEL,
    341: kept_since since RENUMBER_LEVEL,
    600: link since LINKS_LEVEL,
    1060: waiting since COPY_AGES_LEVEL,
} }

/// The declared state of a queue, as in `Command::ConfigureQueue`.
pub(crate) struct QueueConfiguration<'a> {
    pub(crate) address: &'a Address,
    /// Topology revision of this configuration.
    pub(crate) revision: u64,
    pub(crate) spec: Arc<QueueSpec>,
    pub(crate) dead_letters: DeadLetters,
}

/// What operations did since the last `flush`.
#[derive(Clone, Debug, Default, PartialEq)]
struct Notes {
    settled: SmallVec<Offset, 2>,
    /// Numbers of the messages that have left, by cause.
    left: SmallVec<(Fate, u64), 1>,
    /// Ranges of messages that were removed together.
    removed: Vec<Range<Offset>>,
    /// True if a pause may have ended, or a delivery may have made room.
    reopened: bool,
    lost: BTreeMap<SessionId, Vec<LeaseId>>,
    closed: Vec<SessionId>,
    /// Deliveries that the operation itself has made.
    delivered: Vec<Effect>,
    /// True if messages became dead letters.
    died: bool,
    /// True if the queue was abandoned.
    abandoned: bool,
    /// True if messages may have become ready for delivery.
    woken: bool,
    /// The unproven time of the entry that is being applied.
    skip: Option<Skip>,
}

impl Queue {
    /// An empty queue. Its bindings begin with `configure`.
    pub(crate) fn new(log: LogId, configuration: &QueueConfiguration<'_>) -> Self {
        Self {
            log,
            address: configuration.address.clone(),
            revision: configuration.revision,
            spec: Arc::clone(&configuration.spec),
            dead_letters: configuration.dead_letters,
            frozen: false,
            ledger: Ledger::default(),
            sessions: Sessions::default(),
            outbox: Outbox::default(),
            cursors: BTreeMap::new(),
            starts: BTreeMap::new(),
            periods: BTreeMap::new(),
            arrivals: Arrivals::default(),
            seen: Seen::default(),
            waiting: WaitingOutboxes::default(),
            leaders: 0,
            starved: false,
            paused: Paused::default(),
            oldest_credit: 0,
            purging: None,
            retrying: None,
            sending: Chunks::new(),
            removed: ExitCounts::default(),
            refused: RefusedKeys::default(),
            unused_until: None,
            is_abandoned: false,
            awaits_consumer: false,
            kept_since: None,
            link: None,
            is_on_hold: false,
            is_stopped: false,
            unfinished: false,
            semantics: Semantics::Legacy,
            notes: None,
        }
    }

    /// Sets the first offset of a new queue, which is also the number of its first dead letter.
    pub(crate) fn begin_at(&mut self, first: Offset) {
        self.ledger.skip_to(first);
        self.begin_anew(first.get());
    }

    pub(crate) const fn set_semantics(&mut self, semantics: Semantics) {
        self.semantics = semantics;
    }

    /// Switches to newer rules, and converts the state for them.
    pub(crate) fn upgrade(&mut self, semantics: Semantics) {
        self.semantics = semantics;
        self.ledger.line_up_delayed(self.spec.rules.delay_ms);
    }

    /// The rules by which the queue applies the next entry.
    #[must_use]
    pub const fn semantics(&self) -> Semantics {
        self.semantics
    }

    /// Applies a configuration, unless the queue has a newer one. An orphan is in use again; its
    /// leases start anew, because the time for which it was frozen does not count.
    pub(crate) fn configure(&mut self, configuration: &QueueConfiguration<'_>, now: Stamp) {
        if configuration.revision < self.revision {
            return;
        }
        self.address = configuration.address.clone();
        self.revision = configuration.revision;
        let rules = &configuration.spec.rules;
        let new = rules.ttl_ms.unwrap_or(TTL_MS_MAX);
        if let (true, Some(old)) = (rules.prolongs, self.spec.rules.ttl_ms)
            && new > old
        {
            self.ledger.postpone_expiries(new - old);
            // A later expiry could end the protection of a message that a restore keeps.
            if self.kept_since.is_none() {
                self.ledger.postpone_overdue(new - old);
            }
        }
        self.spec = Arc::clone(&configuration.spec);
        self.dead_letters = configuration.dead_letters;
        self.bind(now.wall);
        self.outbox.aim(self.dead_letters.target());
        self.drop_outbox();
        self.shed_dead();
        self.configure_selectors(now.elapsed);
        self.configure_usage(now.elapsed);
        self.reopen();
        if self.frozen {
            self.frozen = false;
            self.update_stopped();
            self.restart_leases(now.elapsed);
        }
    }

    /// Makes sure that the numbers of future dead letters, and of messages that are moved to other
    /// queues, were never used before a restore. Otherwise the queue that receives them could
    /// mistake them for messages that have arrived.
    pub(crate) fn begin_anew(&mut self, number: u64) {
        self.outbox.begin_anew(number);
        let targets: Vec<LogId> = self.sending.keys().copied().collect();
        for target in targets {
            if let Some(outbox) = self.sending.get_mut(&target) {
                outbox.begin_anew(number);
            }
        }
    }

    fn notes(&mut self) -> &mut Notes {
        self.notes.get_or_insert_default()
    }

    /// Delivers the messages that are ready, and reports what happened since the last call.
    pub(crate) fn flush(&mut self, stamp: Stamp, changes: &mut Changes) {
        if self.unfinished && self.ledger.spans().has_keys() {
            // Passing the messages of busy keys brings messages of free keys to the front.
            self.notes().woken = true;
        }
        let deliveries = self.deliver(stamp);
        if self.starved && !deliveries.is_empty() {
            self.note_delivered();
        }
        self.ledger.tidy();
        let mut notes = self.notes.take().map_or_else(Notes::default, |it| *it);
        let queue = self.log;
        for (fate, messages) in notes.left {
            changes.leave(&self.address, fate, messages);
        }
        notes.settled.sort_unstable();
        let has_room = !notes.settled.is_empty() || !notes.removed.is_empty();
        let removed = notes.removed.into_iter().chain(merge(&notes.settled));
        changes
            .bodies
            .extend(removed.map(|offsets| BodyChange::Discard {
                log: queue,
                offsets,
            }));
        let lost = notes
            .lost
            .into_iter()
            .map(|(session, held)| Effect::LeasesLost {
                session,
                queue,
                held,
            });
        changes.effects.extend(lost);
        let closed = notes.closed.into_iter();
        changes
            .effects
            .extend(closed.map(|session| Effect::SessionClosed { session }));
        changes.effects.append(&mut notes.delivered);
        let deliver = deliveries
            .into_iter()
            .map(|(session, deliveries)| Effect::Deliver {
                session,
                queue,
                deliveries,
            });
        changes.effects.extend(deliver);
        if notes.woken && self.has_available() {
            changes.effects.push(self.available_effect());
        }
        // A queue that displaces also has room when a message stops being in flight, and any queue
        // when its last message has died.
        let has_room = has_room
            || (self.starved
                && self.semantics == Semantics::Current
                && (notes.died || notes.woken && self.displaces()));
        if (has_room || notes.reopened) && core::mem::take(&mut self.starved) {
            changes.effects.push(Effect::TransferDue { queue });
        }
        if notes.died {
            changes.effects.push(Effect::DeadLettersDue { queue });
        }
        if notes.abandoned {
            changes.effects.push(Effect::Abandoned { queue });
        }
    }

    /// Adds an effect for all work of this queue that the leader may still have to do.
    pub(crate) fn outstanding(&self, effects: &mut Vec<Effect>) {
        let queue = self.log;
        if self.has_available() {
            effects.push(self.available_effect());
        }
        if (self.starved || !self.cursors.is_empty()) && !self.is_resting() {
            effects.push(Effect::TransferDue { queue });
        }
        if self.ledger.dying() > 0 {
            effects.push(Effect::DeadLettersDue { queue });
        }
        if self.is_abandoned {
            effects.push(Effect::Abandoned { queue });
        }
    }

    /// Number of messages that `Acquire` commands would find; 0 while the queue is frozen or has
    /// too many messages in flight.
    fn available(&self) -> u64 {
        let suspects = u64::from(self.next_suspect(0).is_some());
        match self.may_deliver_together() {
            true => self.ledger.ready_together().saturating_add(suspects),
            false => suspects,
        }
    }

    /// True if a `Receive` call with some failure policy would find a message, or a session with a
    /// selector may find one beyond the limit in flight.
    fn has_available(&self) -> bool {
        self.available() > 0
            || self.suspects_available() > 0
            || (self.may_exceed() && self.ledger.ready() > 0)
    }

    /// Whether messages that are not suspects may be delivered.
    fn may_deliver_together(&self) -> bool {
        let is_free = self.semantics == Semantics::Current || self.legacy_has_few_suspects();
        self.hands_out() && self.has_free_place() && is_free
    }

    /// Whether one more message may be in flight. Where only one may, a message in backoff keeps
    /// that place, so that no other overtakes it.
    fn has_free_place(&self) -> bool {
        match (self.spec.in_flight_max, self.semantics) {
            (1, Semantics::Current) => {
                // Overdue messages wait like those in backoff, but do not keep the place.
                self.counted() == 0 && self.ledger.in_backoff() <= self.ledger.overdue()
            }
            (max, _) => self.counted() < u64::from(max),
        }
    }

    /// Whether the queue delivers messages at all: it is neither stopped nor paused.
    fn hands_out(&self) -> bool {
        !self.is_stopped && !self.paused().stops_delivery()
    }

    fn available_effect(&self) -> Effect {
        Effect::Available {
            queue: self.log,
            ready: self.available(),
        }
    }

    /// Whether more messages can be delivered at once.
    #[must_use]
    pub const fn is_unfinished(&self) -> bool {
        self.unfinished
    }

    /// When the next lease, delay or detached session ends; time 0 if more messages can be
    /// delivered at once.
    pub(crate) fn next_deadline(&self) -> Option<Elapsed> {
        if self.unfinished {
            return Some(Elapsed::default());
        }
        let message = if self.is_stopped {
            None
        } else {
            self.ledger.next_deadline()
        };
        let session = match self.unused_until {
            None => self.sessions.next_deadline(),
            Some(until) => Some(
                self.sessions
                    .next_deadline()
                    .map_or(until, |it| it.min(until)),
            ),
        };
        match (message, session) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (one, other) => one.or(other),
        }
    }

    /// The next time of day at which a message becomes ready or expires.
    pub(crate) fn next_wall(&self) -> Option<Wall> {
        let next = self.ledger.next_wall(self.spec.rules.delay_ms);
        next.filter(|_| !self.is_stopped)
    }

    /// Checks a state read from disk and computes the fields that are not stored. Fails if the
    /// state contradicts itself.
    pub(crate) fn restore(&mut self, specs: &mut Pool<QueueSpec>) -> Result<(), DecodeError> {
        let wrong = DecodeError::Inconsistent;
        self.spec = specs.share(&self.spec);
        self.ledger.restore()?;
        if millrace_types::mutant!(LeaseNotPersisted) {
            self.ledger.forget_leases();
        }
        if millrace_types::mutant!(CursorNotPersisted) {
            self.cursors
                .values_mut()
                .for_each(|cursor| *cursor = Offset::default());
        }
        if millrace_types::mutant!(StartForgotten) {
            self.starts.clear();
        }
        self.seen.restore()?;
        let dying = |offset| {
            let exception = self.ledger.exception(offset);
            exception.is_some_and(|e| e.state == ledger::DeliveryState::Dying)
        };
        let outboxes = || self.sending.values().chain([&self.outbox]);
        outboxes().try_for_each(Outbox::check)?;
        let leaving: u64 = outboxes().map(|outbox| outbox.len() as u64).sum();
        let letters = outboxes().flat_map(|outbox| outbox.iter_from(0));
        let mut offsets = letters.map(|(_, dead)| dead.offset);
        if leaving != self.ledger.dying() || !offsets.all(dying) {
            return Err(wrong("outbox and ledger of a queue differ"));
        }
        let ledger = &self.ledger;
        self.sessions
            .restore(|offset| match ledger.exception(offset)?.state {
                ledger::DeliveryState::Leased(lease) => Some((lease.owner, lease.weight)),
                _ => None,
            })?;
        let suspects = ledger
            .leases()
            .filter(|(_, exception, _)| exception.is_isolated());
        suspects.for_each(|(_, _, lease)| self.sessions.guard(lease.owner));
        self.unfinished = self.has_more();
        Ok(())
    }
}

/// The ranges that the sorted offsets form.
pub(crate) fn merge(sorted: &[Offset]) -> impl Iterator<Item = core::ops::Range<Offset>> {
    sorted
        .chunk_by(|a, b| a.plus(1) == *b)
        .filter_map(|run| Some(*run.first()?..run.last()?.plus(1)))
}
