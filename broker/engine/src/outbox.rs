//! The outbox of a shard: wills, and QoS 2 messages of lasting sessions, on their way to their
//! exchange. A message enters in the entry that decides about it, so no crash loses or doubles it.
//!
//! It first waits under a number, until last values, watchers and inboxes have it. Then it joins a
//! lane for each bound queue or partition, so a full queue delays only its own lane. Every receiver
//! skips the numbers that it has passed, and any leader may repeat any step.
//!
//! The messages of delayed exchanges enter when they are due. Dead letters for a full queue join
//! its lane directly, and so do the messages of commits.

mod change;
mod delays;
mod lanes;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, Stamp, Wall};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::balance::{Fate, Intake};
use crate::chunks::Chunks;
use crate::command::dead_letter_lane;
use crate::commit::{CommitDecision, ExchangeWay};
use crate::held::HeldBodies;
use crate::outcome::{Effect, Outcome};
use crate::refusal::QUEUE_FULL_RETRY_MS;
use crate::shard::{Changes, NUMBERS_PER_MS};
use lanes::Lanes;

pub use change::{
    BYPASS_LEVEL, DelayedBatch, HandOver, LaneShare, LaneTarget, OUTBOX_LEVEL, OutboxChange,
    TargetKind,
};
pub use delays::Delays;
pub use lanes::{LANE_BYTES_MAX, LANE_MESSAGES_MAX, LaneMessage};

/// Upper bound of the messages that are not routed yet, for publishers. It leaves room beside the
/// wills of 100 000 sessions.
pub const UNROUTED_MAX: u64 = 200_000;
/// Upper bound of all messages, each counted once for each lane: about 50 MB of memory.
pub const OUTBOX_MESSAGES_MAX: u64 = 1_000_000;
/// Upper bound of their bytes, which are on disk.
pub const OUTBOX_BYTES_MAX: u64 = 4 << 30;

/// The messages that a shard still has to pass on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outbox {
    /// No later message gets a lower number.
    next: u64,
    unrouted: Chunks<u64, Unrouted>,
    unrouted_bytes: u64,
    lanes: Lanes,
    /// Number of the latest will.
    last_will: Option<u64>,
    wills_dropped: u64,
}

/// A message that enters the outbox.
pub(crate) struct Outgoing<'a> {
    pub(crate) exchange: Address,
    /// The id of the client that publishes; `None` for a will.
    pub(crate) sender: Option<&'a str>,
    pub(crate) body: Offset,
    pub(crate) bytes: u32,
}

/// A message that has not been routed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unrouted {
    /// The exchange that it is published to.
    pub exchange: Address,
    /// Its offset among the shard's held bodies.
    pub body: Offset,
    /// Size of the body.
    pub bytes: u32,
    cause: Cause,
    #[serde(skip)]
    origin: WillOrigin,
}

/// The hash of a will's session, and an epoch between those of its connection and of the next one.
/// Only the leader reads this. It is no part of the state, and is unknown after a checkpoint is
/// loaded.
#[derive(Clone, Copy, Debug, Default, Eq)]
struct WillOrigin {
    session: Option<(u64, u64)>,
    is_late: bool,
}

impl PartialEq for WillOrigin {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Cause {
    /// A will, which became due at this time.
    Will(Wall),
    /// A publish of the session with this hash.
    Publish(u64),
    /// A message that has waited in the delayed exchange with this hash.
    Due(u64),
    /// A message of a commit, which has made the copies for queues and partitions itself.
    Commit(ExchangeWay),
}

impl Unrouted {
    /// For a will: an epoch above that of its connection, and not above that of the next one.
    #[must_use]
    pub fn will_epoch(&self) -> Option<u64> {
        self.origin.session.map(|(_, epoch)| epoch)
    }

    /// True for a will that an outage of the broker has delayed.
    #[must_use]
    pub const fn is_late_will(&self) -> bool {
        self.origin.is_late
    }

    /// The time at which a will became due; `None` for other messages.
    #[must_use]
    pub const fn will_due(&self) -> Option<Wall> {
        match self.cause {
            Cause::Will(due) => Some(due),
            Cause::Publish(_) | Cause::Due(_) | Cause::Commit(_) => None,
        }
    }

    /// What the exchange does with the message of a commit; `None` for other messages.
    #[must_use]
    pub const fn committed(&self) -> Option<ExchangeWay> {
        match self.cause {
            Cause::Commit(way) => Some(way),
            Cause::Will(_) | Cause::Publish(_) | Cause::Due(_) => None,
        }
    }

    /// True if the message has waited in its exchange.
    #[must_use]
    pub const fn was_delayed(&self) -> bool {
        matches!(self.cause, Cause::Due(_))
    }
}

impl Outbox {
    /// The first messages that have to be routed, with their numbers. There are none while the
    /// lanes hold twice their limit, which many targets for each message can bring about.
    pub fn unrouted(&self) -> impl Iterator<Item = (u64, &Unrouted)> {
        self.unrouted_from(0)
    }

    /// The same from a number on.
    pub fn unrouted_from(&self, from: u64) -> impl Iterator<Item = (u64, &Unrouted)> {
        let has_room = self.lanes.messages() < 2 * OUTBOX_MESSAGES_MAX;
        let unrouted = self.unrouted.from(from).take_while(move |_| has_room);
        unrouted.map(|(number, message)| (*number, message))
    }

    /// The exchange of each message that has not been routed.
    pub(crate) fn unrouted_exchanges(&self) -> impl Iterator<Item = &Address> {
        self.unrouted.values().map(|message| &message.exchange)
    }

    /// The target of a lane and its first `max` messages; `None` if nothing waits for this log.
    #[must_use]
    pub fn lane(&self, log: LogId, max: usize) -> Option<(LaneTarget, Vec<LaneMessage>)> {
        self.lanes.first(log, max)
    }

    /// Number of the latest will; `None` if all wills have been routed.
    #[must_use]
    pub fn last_unrouted_will(&self) -> Option<u64> {
        self.last_will.filter(|number| !self.has_routed(*number))
    }

    /// True if the message with this number has been routed.
    #[must_use]
    pub fn has_routed(&self, number: u64) -> bool {
        !self.unrouted.contains_key(&number)
    }

    /// All messages below this number have been routed.
    #[must_use]
    pub fn routed_end(&self) -> u64 {
        self.unrouted.first_key().unwrap_or(self.next)
    }

    /// The same for the messages of one exchange. May examine every unrouted message.
    #[must_use]
    pub fn routed_end_of(&self, exchange: &Address) -> u64 {
        let first = self.unrouted.iter().find(|it| it.1.exchange == *exchange);
        first.map_or(self.next, |(number, _)| *number)
    }

    /// Number of the latest message that has not been routed.
    #[must_use]
    pub fn last_unrouted(&self) -> Option<u64> {
        self.unrouted.last_key()
    }

    /// The same for each of these client ids. A will of unknown origin counts for all clients of
    /// its exchange. Examines every unrouted message.
    #[must_use]
    pub fn last_unrouted_of(&self, clients: &[(Address, String)]) -> Vec<Option<u64>> {
        if clients.is_empty() || self.unrouted.is_empty() {
            return alloc::vec![None; clients.len()];
        }
        let hashes = Vec::from_iter(clients.iter().map(|(at, id)| session_hash(at, id)));
        let mut own = BTreeMap::from_iter(hashes.iter().map(|hash| (*hash, None)));
        let mut unknown = BTreeMap::new();
        for (&number, message) in self.unrouted.iter() {
            match (message.cause, message.origin.session) {
                (Cause::Publish(hash), _) | (_, Some((hash, _))) => {
                    own.entry(hash).and_modify(|last| *last = Some(number));
                }
                (Cause::Will(_), None) => drop(unknown.insert(&message.exchange, number)),
                (Cause::Due(_) | Cause::Commit(_), None) => {}
            }
        }
        let each = clients.iter().zip(hashes).map(|((exchange, _), hash)| {
            let own = own.get(&hash).copied().flatten();
            own.max(unknown.get(exchange).copied())
        });
        each.collect()
    }

    /// The target of each lane, and one past the number of its last message.
    pub fn lane_ends(&self) -> impl Iterator<Item = (LogId, u64)> {
        self.lanes.ends()
    }

    /// The target of each lane.
    pub fn lane_targets(&self) -> impl Iterator<Item = LaneTarget> {
        let lanes = self.lanes.ends();
        lanes.filter_map(|(lane, _)| Some(self.lanes.first(lane, 0)?.0))
    }

    /// True if a target has all messages of its lane below a number.
    #[must_use]
    pub fn has_arrived(&self, log: LogId, end: u64) -> bool {
        self.lanes.of(log).next().is_none_or(|it| it.number >= end)
    }

    /// Number of messages that wait, each counted once for each lane.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.unrouted.len() as u64 + self.lanes.messages()
    }

    /// Size of the messages that wait for a queue or partition.
    #[must_use]
    pub fn bytes_for(&self, log: LogId) -> u64 {
        self.lanes.bytes_of(log) + self.lanes.bytes_of(dead_letter_lane(log))
    }

    pub(crate) fn lane_end(&self, log: LogId) -> Option<u64> {
        self.lanes.end_of(log)
    }

    /// Number and size of the messages in one lane.
    #[must_use]
    pub fn lane_load(&self, log: LogId) -> (u64, u64) {
        (self.lanes.messages_of(log), self.lanes.bytes_of(log))
    }

    /// The same for all lanes.
    pub(crate) fn lanes_load(&self) -> (u64, u64) {
        (self.lanes.messages(), self.lanes.bytes())
    }

    /// True if the unrouted messages would fill a lane.
    pub(crate) fn is_routing_behind(&self) -> bool {
        self.unrouted.len() as u64 >= LANE_MESSAGES_MAX || self.unrouted_bytes >= LANE_BYTES_MAX
    }

    /// True if a lane has reached one of its limits.
    #[must_use]
    pub fn is_lane_full(&self, lane: LogId) -> bool {
        self.lanes.is_full(lane)
    }

    /// True if half of the outbox is used. The rest is for messages that can wait nowhere else.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.messages() >= OUTBOX_MESSAGES_MAX / 2 || self.lanes.bytes() >= OUTBOX_BYTES_MAX / 2
    }

    /// Number of wills that a queue did not get, because its lane and the outbox were full.
    #[must_use]
    pub const fn wills_dropped(&self) -> u64 {
        self.wills_dropped
    }

    /// Checks whether a session may add a message.
    ///
    /// # Errors
    /// `QUEUE_FULL` if the outbox is full, or if the session has added to a lane that still is.
    pub fn admit(&self, exchange: &Address, client_id: &str) -> Result<(), Refusal> {
        let text = if self.is_full() || self.unrouted.len() as u64 >= UNROUTED_MAX {
            format!("too many messages of sessions wait for {exchange} and its queues")
        } else if self.lanes.holds_back(|| session_hash(exchange, client_id)) {
            format!("too many messages of sessions wait for a full queue of {exchange}")
        } else {
            return Ok(());
        };
        Err(Refusal::new(ErrorCode::QueueFull, text)
            .with("address", format!("{exchange}"))
            .retry_after_millis(QUEUE_FULL_RETRY_MS))
    }

    /// Adds a message, and takes over one reference to its body.
    pub(crate) fn push(&mut self, message: Outgoing<'_>, stamp: Stamp, changes: &mut Changes) {
        let cause = match message.sender {
            Some(client_id) => Cause::Publish(session_hash(&message.exchange, client_id)),
            None => Cause::Will(stamp.wall),
        };
        let message = Unrouted {
            exchange: message.exchange,
            body: message.body,
            bytes: message.bytes,
            cause,
            origin: WillOrigin::default(),
        };
        changes.enter(message.exchange.namespace(), Intake::Confirmed, 1);
        self.enter(message, stamp.wall, changes);
    }

    fn enter(&mut self, message: Unrouted, wall: Wall, changes: &mut Changes) {
        if self.unrouted.is_empty() {
            changes.effects.push(Effect::OutboxDue { lane: None });
        }
        let number = self.next.max(number_at(wall));
        self.next = number.saturating_add(1);
        if message.will_due().is_some() {
            self.last_will = Some(number);
        }
        self.unrouted_bytes += u64::from(message.bytes);
        self.unrouted.insert(number, message);
    }

    /// Stores the records of the entry, and puts them into the lanes of their targets.
    pub(crate) fn take_over(
        &mut self,
        queue: &Address,
        letters: &HandOver,
        wall: Wall,
        held: &mut HeldBodies,
        changes: &mut Changes,
    ) {
        let first = held.append(letters.sizes.iter().copied(), changes);
        let shares = letters.shares.iter().map(|share| (queue, share));
        self.fill_lanes(shares, Intake::Forwarded, first, wall, held, changes);
        held.drop_unheld(first..held.end(), changes);
    }

    /// Does the same for the records of a commit.
    pub(crate) fn take_commit(
        &mut self,
        commit: &CommitDecision,
        wall: Wall,
        held: &mut HeldBodies,
        changes: &mut Changes,
    ) {
        let first = held.append(commit.sizes.iter().copied(), changes);
        let shares = commit.shares.iter().map(|(to, share)| (to, share));
        self.fill_lanes(shares, Intake::Confirmed, first, wall, held, changes);
        for copy in &commit.exchanges {
            let body = first.plus(copy.position.into());
            if let Some(bytes) = held.size(body) {
                held.hold(body);
                let message = Unrouted {
                    exchange: copy.exchange.clone(),
                    body,
                    bytes,
                    cause: Cause::Commit(copy.way),
                    origin: WillOrigin::default(),
                };
                changes.enter(copy.exchange.namespace(), Intake::Confirmed, 1);
                self.enter(message, wall, changes);
            }
        }
        held.drop_unheld(first..held.end(), changes);
    }

    fn fill_lanes<'a>(
        &mut self,
        shares: impl Iterator<Item = (&'a Address, &'a LaneShare)>,
        intake: Intake,
        first: Offset,
        wall: Wall,
        held: &mut HeldBodies,
        changes: &mut Changes,
    ) {
        for (owner, share) in shares {
            for body in share.positions.iter().map(|at| first.plus((*at).into())) {
                if let Some(bytes) = held.size(body) {
                    held.hold(body);
                    changes.enter_lane(share.target.lane(), owner, intake);
                    (self.lanes).push(share.target, (body, bytes), number_at(wall), changes);
                }
            }
        }
    }

    /// Adds a link's copy to a lane, and takes over one reference to its body.
    pub(crate) fn adopt(
        &mut self,
        target: LaneTarget,
        owner: &Address,
        message: (Offset, u32),
        wall: Wall,
        changes: &mut Changes,
    ) {
        changes.enter_lane(target.lane(), owner, Intake::Forwarded);
        self.lanes.push(target, message, number_at(wall), changes);
    }

    /// The messages of a lane from a number on.
    pub fn lane_from(&self, lane: LogId, from: u64) -> impl Iterator<Item = LaneMessage> {
        self.lanes.since(lane, from)
    }

    /// Notes whose will the latest message is.
    pub(crate) fn note_will_origin(&mut self, client_id: &str, epoch: u64) {
        if let Some((_, will)) = self.unrouted.last_mut() {
            will.origin.session = Some((session_hash(&will.exchange, client_id), epoch));
        }
    }

    /// Notes that the latest message is a late will.
    pub(crate) fn note_late_will(&mut self) {
        if let Some((_, will)) = self.unrouted.last_mut() {
            will.origin.is_late = true;
        }
    }

    /// Applies `Routed`, `RoutedEach`, `Arrived` and `Discard`.
    pub(crate) fn apply(
        &mut self,
        change: Option<&OutboxChange>,
        wall: Wall,
        held: &mut HeldBodies,
        changes: &mut Changes,
    ) -> Outcome {
        match change {
            // Positions in the shares are only valid for the step that the pump has read.
            Some(OutboxChange::Routed { first, end, shares })
                if self.unrouted.first_key() == Some(*first) =>
            {
                let numbers = self.unrouted.keys().copied().take_while(|it| it < end);
                let numbers = Vec::from_iter(numbers);
                self.route(&numbers, shares, wall, (held, changes));
            }
            Some(OutboxChange::RoutedEach { numbers, shares }) => {
                self.route(numbers, shares, wall, (held, changes));
            }
            Some(OutboxChange::Arrived { log, end }) => {
                self.shorten(*log, *end, Fate::Forwarded, held, changes);
            }
            Some(OutboxChange::Discard { log, end, fate }) => {
                self.shorten(*log, *end, *fate, held, changes);
            }
            _ => {}
        }
        Outcome::Done
    }

    /// Removes the messages of a lane below a number.
    fn shorten(
        &mut self,
        lane: LogId,
        end: u64,
        fate: Fate,
        held: &mut HeldBodies,
        changes: &mut Changes,
    ) {
        let gone = self.lanes.remove(lane, end);
        changes.leave_lane(lane, fate, gone.len() as u64, self.lanes.messages_of(lane));
        for body in gone {
            held.release(body, changes);
        }
    }

    /// Skips the numbers that lanes may have given in entries which a restore has lost.
    pub(crate) fn begin_anew(&mut self, at: Wall) {
        self.lanes.skip_to(number_at(at));
    }

    /// Adds the effects that start a pump for everything that waits.
    pub(crate) fn outstanding(&self, effects: &mut Vec<Effect>) {
        let unrouted = (!self.unrouted.is_empty()).then_some(None);
        let lanes = self.lanes.ends().map(|(log, _)| Some(log));
        effects.extend(
            unrouted
                .into_iter()
                .chain(lanes)
                .map(|lane| Effect::OutboxDue { lane }),
        );
    }

    /// The body of each reference that the outbox has.
    pub fn bodies(&self) -> impl Iterator<Item = Offset> {
        let unrouted = self.unrouted.values().map(|message| message.body);
        unrouted.chain(self.lanes.bodies())
    }

    /// The lowest numbers that a new unrouted message and a new lane can get.
    pub(crate) const fn next_numbers(&self) -> (u64, u64) {
        (self.next, self.lanes.end())
    }

    /// True if the stored sums agree with the messages. Looks at all of them.
    pub(crate) fn adds_up(&self) -> bool {
        let sizes = self.unrouted.values().map(|it| u64::from(it.bytes));
        sizes.sum::<u64>() == self.unrouted_bytes && self.lanes.adds_up()
    }

    fn route(
        &mut self,
        numbers: &[u64],
        shares: &[LaneShare],
        wall: Wall,
        (held, changes): (&mut HeldBodies, &mut Changes),
    ) {
        let (is_full, is_crowded) = (self.is_full(), self.is_crowded());
        let routed = Vec::from_iter(numbers.iter().map(|it| self.unrouted.remove(it)));
        for share in shares {
            let log = share.target.log;
            for message in share
                .positions
                .iter()
                .filter_map(|at| routed.get(usize::from(*at))?.as_ref())
            {
                match (message.cause, self.lanes.is_full(log)) {
                    // A will has no connection that could be told to wait.
                    (Cause::Will(_), true) if is_full => {
                        self.wills_dropped += 1;
                        changes.enter(message.exchange.namespace(), Intake::Forwarded, 1);
                        changes.leave(&message.exchange, Fate::OutboxFull, 1);
                        continue;
                    }
                    (Cause::Publish(session), true) => self.lanes.hold_back(log, session),
                    (Cause::Due(exchange), is_long) if is_long || is_crowded => {
                        self.lanes.hold_back(log, exchange);
                    }
                    _ => {}
                }
                held.hold(message.body);
                changes.enter_lane(share.target.lane(), &message.exchange, Intake::Forwarded);
                self.lanes.push(
                    share.target,
                    (message.body, message.bytes),
                    number_at(wall),
                    changes,
                );
            }
        }
        for message in routed.into_iter().flatten() {
            self.unrouted_bytes = self.unrouted_bytes.saturating_sub(message.bytes.into());
            held.release(message.body, changes);
            changes.leave(&message.exchange, Fate::Forwarded, 1);
        }
    }

    fn is_full(&self) -> bool {
        self.messages() >= OUTBOX_MESSAGES_MAX
            || self.unrouted_bytes.saturating_add(self.lanes.bytes()) >= OUTBOX_BYTES_MAX
    }
}

/// Numbers follow the time, so that a shard which was restored from a backup, or has begun empty,
/// gives none that a receiver has passed.
const fn number_at(wall: Wall) -> u64 {
    wall.as_millis().saturating_mul(NUMBERS_PER_MS)
}

/// The hash is cryptographic, so that no client can have another one held back.
fn session_hash(exchange: &Address, client_id: &str) -> u64 {
    let hash = Sha256::digest(format!("{exchange}\0{client_id}"));
    let first = hash.iter().take(size_of::<u64>());
    first.fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}
