//! Moves the dead letters of a queue into its dead-letter queue: reads their bodies, adds the
//! reason why each message died, proposes them with their outbox numbers to the shard of the
//! dead-letter queue, and removes those that have arrived from the outbox. Both queues may live in
//! one shard or in two.
//!
//! If the dead-letter queue has changed, the old one first reports which letters have arrived, and
//! accepts no more of them. The other letters then go to the new one.
//!
//! Messages that a client moves to another queue (`Change::Send`) take the same way, with an outbox
//! for each target. If the target is removed, the messages that have not arrived return to their
//! queue.
//!
//! The dead letters of a deleted queue travel in the same way. The catalogue no longer configures
//! that queue, so the pump looks up its target.

mod handover;
mod listening;
mod marker;
mod routed;

use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::command::{Change, Command, returning_source};
use millrace_engine::outbox::OutboxChange;
use millrace_engine::outcome::{DeadLetter, Outcome, Room};
use millrace_engine::spec::DeadLetters;
use millrace_engine::{DeletedQueue, OutboxTarget, Way};
use millrace_storage::records::{self, framed_bytes, push_record};
use millrace_storage::{ReadError, StoredRecord};
use millrace_types::{Address, Count, ErrorCode, LogId, MESSAGE_LEVEL, Refusal, ShardId};

use super::numbered::accept;
use super::{PumpEnd, Pumps};
use crate::base::message::{self, History};
use crate::base::options::STEP_BYTES_MAX;
use crate::shards::core::Core;
use crate::shards::hooks::Job;
use crate::view::leaders::Led;

pub(super) use marker::Marker;

/// Upper bound of the dead letters in one step. It bounds their notes, of up to 1 KiB each. A
/// `Marker` has one byte for the position of each.
const STEP_LETTERS_MAX: usize = 256;
const UNLIMITED: Room = Room {
    messages: u64::MAX,
    bytes: u64::MAX,
    awaited: false,
};

/// Why messages are in an outbox.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// The messages are dead letters.
    Died,
    /// A client moves the messages to this queue.
    Sent(LogId),
}

/// An outbox of a queue at one moment.
struct Outbox {
    shard: ShardId,
    /// True if the queue is about to be deleted, so that no letter may wait in it.
    is_evacuating: bool,
    reason: Reason,
    /// The source by which the target queue distinguishes this outbox from others.
    source: LogId,
    address: Address,
    target: LogId,
    /// Whether the dead-letter queue has changed, so that the letters must be recalled from the old
    /// one.
    recall: bool,
    first: u64,
    /// One past the number of the last letter.
    end: u64,
    letters: Vec<DeadLetter>,
    /// For a deleted queue: where its letters go.
    deleted: Option<Arc<OutboxTarget>>,
}

/// Stands for the target of letters that were never sent. No queue has this id.
const NOT_SENT: LogId = LogId::new(0);

impl Outbox {
    fn of_deleted(shard: ShardId, source: LogId, queue: &DeletedQueue) -> Self {
        Self {
            shard,
            is_evacuating: false,
            reason: Reason::Died,
            source,
            address: queue.address().clone(),
            target: queue.sent_to().unwrap_or(NOT_SENT),
            recall: false,
            first: queue.first(),
            end: queue.end(),
            letters: queue.letters(STEP_LETTERS_MAX),
            deleted: Some(Arc::clone(queue.target())),
        }
    }
}

/// Runs until all outboxes of the queue are empty. A target that accepts nothing delays only its
/// own outbox.
pub(super) async fn run(pumps: &Arc<Pumps>, shard: ShardId, queue: LogId) -> PumpEnd {
    let mut ended = empty(pumps, shard, queue, Reason::Died).await;
    let targets = move |shard: &millrace_engine::Shard| {
        let queue = shard.queue(queue);
        queue.map_or_else(Vec::new, millrace_engine::Queue::targets)
    };
    let targets = match pumps.ask(shard, targets).await {
        Ok(targets) => targets,
        Err(refusal) => return PumpEnd::refused(&refusal),
    };
    for target in targets {
        let one = empty(pumps, shard, queue, Reason::Sent(target)).await;
        if ended == PumpEnd::CaughtUp {
            ended = one;
        }
    }
    ended
}

/// Runs until an outbox is empty.
async fn empty(pumps: &Arc<Pumps>, shard: ShardId, queue: LogId, reason: Reason) -> PumpEnd {
    let (mut sent_to, mut is_evacuating) = (None, false);
    loop {
        is_evacuating |= reason == Reason::Died && pumps.lock(shard).evacuating.remove(&queue);
        let outbox = match ask(pumps, shard, queue, reason).await {
            Ok(Some(outbox)) => Outbox {
                is_evacuating,
                ..outbox
            },
            // The outbox is empty, the queue is gone, or it has no dead-letter queue. If that
            // changes, this pump is woken again.
            Ok(None) => {
                // The target had room and may have more, so the pumps that wait for it are woken.
                sent_to
                    .into_iter()
                    .for_each(|target| pumps.wake_waiting(target));
                return PumpEnd::CaughtUp;
            }
            Err(refusal) => return PumpEnd::refused(&refusal),
        };
        let wanted = match &outbox.deleted {
            Some(target) => pumps.view().outbox_log(target),
            None => Some(outbox.target),
        };
        let Some(wanted) = wanted else {
            // The sweep starts the pump again, and so finds a target that is declared later.
            return PumpEnd::CaughtUp;
        };
        let done = if outbox.recall {
            redirect(pumps, (shard, queue), &outbox).await
        } else if wanted != outbox.target {
            redirect_deleted(pumps, &outbox, wanted).await
        } else if outbox.target == DeadLetters::ROUTED {
            routed::send(pumps, (shard, queue), &outbox).await
        } else {
            send(pumps, (shard, queue), &outbox).await
        };
        if let Err(ended) = done {
            // A queue that was deleted during the step has no letters that could be stuck.
            let is_gone = matches!(ended, PumpEnd::Stuck(_))
                && matches!(ask(pumps, shard, queue, reason).await, Ok(None));
            return if is_gone { PumpEnd::CaughtUp } else { ended };
        }
        sent_to = Some(outbox.target);
    }
}

async fn ask(
    core: &Core,
    shard: ShardId,
    queue: LogId,
    reason: Reason,
) -> Result<Option<Outbox>, Refusal> {
    core.ask(shard, move |shard| {
        if let Some(deleted) = shard.deleted_queue(queue) {
            return (reason == Reason::Died)
                .then(|| Outbox::of_deleted(shard.id(), queue, deleted));
        }
        let queue = shard.queue(queue)?;
        if let Reason::Sent(target) = reason {
            let letters = queue.sent_to(target, STEP_LETTERS_MAX);
            return Some(Outbox {
                shard: shard.id(),
                is_evacuating: false,
                reason,
                source: returning_source(queue.log()),
                address: queue.address().clone(),
                target,
                recall: false,
                first: letters.first()?.number,
                end: queue.next_sent_to(target),
                letters,
                deleted: None,
            });
        }
        let first = queue.first_dead_letter();
        let letters = queue.dead_letters(first, STEP_LETTERS_MAX);
        (!letters.is_empty()).then_some(Outbox {
            shard: shard.id(),
            is_evacuating: false,
            reason,
            source: queue.log(),
            address: queue.address().clone(),
            target: queue.dead_letter_target()?,
            recall: queue.recalls_dead_letters(),
            first,
            end: queue.next_dead_letter(),
            letters,
            deleted: None,
        })
    })
    .await
}

/// Asks the old dead-letter queue which letters have arrived, and redirects the others to the new
/// one.
async fn redirect(pumps: &Pumps, place: (ShardId, LogId), outbox: &Outbox) -> Result<(), PumpEnd> {
    let (shard, queue) = place;
    let from = outbox.target;
    pumps.expect_room(from, Job::Dead { shard, queue });
    let arrived = arrived(pumps, outbox).await?;
    let command = Command::RedirectDead {
        queue,
        from,
        first: outbox.first,
        arrived,
    };
    order(pumps, shard, command).await.map(|_| ())
}

/// As `redirect`, for a deleted queue whose target has another log id than its letters know.
async fn redirect_deleted(core: &Core, outbox: &Outbox, to: LogId) -> Result<(), PumpEnd> {
    let arrived = match outbox.target {
        NOT_SENT => outbox.first,
        _ => arrived(core, outbox).await?,
    };
    let change = OutboxChange::RedirectDeleted {
        queue: outbox.source,
        first: outbox.first,
        arrived,
        to,
    };
    order(core, outbox.shard, change.into()).await.map(drop)
}

/// Makes the target refuse further letters of this outbox. Returns one past the number of the last
/// letter that has arrived.
async fn arrived(core: &Core, outbox: &Outbox) -> Result<u64, PumpEnd> {
    let arrived = match core.catalogue.logs.arrivals(outbox.target) {
        _ if millrace_types::mutant!(RecallSkipped) => Some(outbox.first),
        // Nothing records which queues have routed letters, so those of one step may arrive twice.
        _ if outbox.target == DeadLetters::ROUTED => Some(outbox.first),
        Some(home) => recall(core, (home, outbox.target), outbox.source, outbox.end).await?,
        None => recall_anywhere(core, outbox).await?,
    };
    Ok(arrived.unwrap_or(outbox.first))
}

/// Makes a queue refuse the letters of a source below `number`. Returns one past the number of the
/// last that has arrived; `None` if the shard does not know the queue, not even as a removed one.
async fn recall(
    core: &Core,
    (home, queue): (ShardId, LogId),
    source: LogId,
    number: u64,
) -> Result<Option<u64>, PumpEnd> {
    let command = Command::RecallDead {
        queue,
        source,
        number,
    };
    match core.order(home, command, Bytes::new()).await {
        Ok(Outcome::Numbered(arrived)) => Ok(Some(arrived)),
        Ok(other) => Err(PumpEnd::Stuck(format!(
            "recalling was answered with {other:?}"
        ))),
        Err(refusal) if refusal.code == ErrorCode::NoSuchQueue => Ok(None),
        Err(refusal) => Err(PumpEnd::refused(&refusal)),
    }
}

/// Like `recall`, for a queue that no replica on this node knows. Asks the leaders of all shards on
/// other nodes, because the replicas on this node may be behind.
async fn recall_anywhere(core: &Core, outbox: &Outbox) -> Result<Option<u64>, PumpEnd> {
    for home in (1..=core.data_shards()).map(ShardId::new) {
        if core.led(home) == Led::Here && core.hosts(home) {
            continue;
        }
        if let Some(arrived) =
            recall(core, (home, outbox.target), outbox.source, outbox.end).await?
        {
            return Ok(Some(arrived));
        }
    }
    if is_declared(core, outbox.target)? {
        // The queue is not configured yet. Its configuration will wake this pump again.
        return Err(PumpEnd::CaughtUp);
    }
    // The queue was removed, and no letter is known to have arrived in it.
    Ok(None)
}

/// Whether the catalogue has a log that no shard knows: then the log will be configured, and was
/// not removed.
fn is_declared(core: &Core, log: LogId) -> Result<bool, PumpEnd> {
    let catalogue = core.view();
    let topology = catalogue.topology();
    let topology = topology.map_err(|refusal| PumpEnd::refused(&refusal))?;
    Ok(topology.has_log(log))
}

async fn order(core: &Core, shard: ShardId, command: Command) -> Result<Outcome, PumpEnd> {
    let outcome = core.order(shard, command, Bytes::new()).await;
    outcome.map_err(|refusal| PumpEnd::refused(&refusal))
}

async fn send(pumps: &Pumps, place: (ShardId, LogId), outbox: &Outbox) -> Result<(), PumpEnd> {
    let refused = |refusal: Refusal| PumpEnd::refused(&refusal);
    let (shard, queue) = place;
    let target = outbox.target;
    pumps.expect_room(target, Job::Dead { shard, queue });
    let Some(home) = pumps.home(target).map_err(refused)? else {
        if outbox.reason != Reason::Died && !is_declared(pumps, target)? {
            let arrived = arrived(pumps, outbox).await?;
            return manage(
                pumps,
                place,
                Change::TakeBack {
                    to: target,
                    arrived,
                },
            )
            .await;
        }
        // The queue is not configured yet. Its configuration will wake this pump again.
        return Err(PumpEnd::CaughtUp);
    };
    let bodies = pumps.bodies(shard).map_err(refused)?;
    let offsets = outbox.letters.iter().map(|letter| letter.offset).collect();
    let bodies = bodies.each(queue, offsets, STEP_BYTES_MAX).await;
    let history = match pumps.has_level(MESSAGE_LEVEL) {
        true if pumps.has_level(millrace_types::RULES_LEVEL) => History::Detailed,
        true => History::All,
        false => History::Latest,
    };
    if outbox.is_evacuating {
        let (records, _) = encode(outbox, bodies, UNLIMITED, history)?;
        return hand_over(pumps, home, outbox, records.into()).await;
    }
    let room = pumps.room(home, target, Way::of_source(outbox.source));
    let room = handover::unless_silent(pumps, outbox, room).await?;
    let room = room.map_err(refused)?.ok_or(PumpEnd::CaughtUp)?;
    let (records, count) = encode(outbox, bodies, room, history)?;
    let records = Bytes::from(records.into_boxed_slice());
    let number = outbox.letters.first().map_or(0, |letter| letter.number);
    let accepting = Box::pin(async {
        pumps.wait_for_room(home).await;
        let batch = (number, count, records.clone());
        accept(pumps, (home, target), outbox.source, batch).await
    });
    let next = handover::unless_silent(pumps, outbox, accepting).await??;
    if let Reason::Sent(to) = outbox.reason {
        return manage(pumps, place, Change::Arrived { to, number: next }).await;
    }
    if next <= number {
        // An evacuation has recalled the letters, and was interrupted.
        return hand_over(pumps, home, outbox, records).await;
    }
    let command = Command::ConfirmDead {
        queue,
        number: next,
    };
    order(pumps, shard, command).await.map(|_| ())
}

/// Removes the first dead letters from their queue, even if their target is full or away.
async fn hand_over(
    pumps: &Pumps,
    home: ShardId,
    outbox: &Outbox,
    records: Bytes,
) -> Result<(), PumpEnd> {
    let letters = Vec::from_iter((outbox.first..).zip(records::split(records).flatten()));
    let end = outbox.first + letters.len() as u64;
    let lacking = handover::offer(pumps, (home, outbox.target), outbox, letters).await;
    let lacking = Vec::from_iter(lacking.map_err(|(_, why)| why)?);
    handover::confirm(pumps, outbox, end, Vec::new(), lacking).await
}

async fn manage(core: &Core, place: (ShardId, LogId), change: Change) -> Result<(), PumpEnd> {
    let (shard, queue) = place;
    let change = Some(change);
    let ordered = order(core, shard, Command::Manage { queue, change });
    ordered.await.map(|_| ())
}

/// Encodes as many letters as fit into a step and into the room of the target. If the target has no
/// room, a single letter is tried anyway, unless the target will report when it has room.
fn encode(
    outbox: &Outbox,
    bodies: Vec<Result<StoredRecord, ReadError>>,
    room: Room,
    history: History,
) -> Result<(Vec<u8>, Count), PumpEnd> {
    let mut records = Vec::new();
    let mut count = 0;
    for (letter, body) in outbox.letters.iter().zip(bodies) {
        let buried = body.map_err(|error| error.to_string()).and_then(|body| {
            let encoded = match outbox.reason {
                Reason::Died => message::bury(&body, &outbox.address, letter, history),
                Reason::Sent(_) => message::revive(&body.message),
            };
            encoded.map_err(|error| error.to_string())
        });
        let buried = match buried {
            Ok(buried) => buried,
            // Send the letters before this one first. The error is reported when this letter is the
            // first.
            Err(_) if count > 0 => break,
            Err(why) => {
                let at = letter.offset;
                return Err(PumpEnd::Stuck(format!(
                    "the dead letter at offset {at}: {why}"
                )));
            }
        };
        let bytes = records.len() + framed_bytes(buried.len());
        let fits =
            bytes as u64 <= STEP_BYTES_MAX.min(room.bytes) && u64::from(count) < room.messages;
        if !fits && count > 0 {
            break;
        }
        if !fits && room.awaited {
            return Err(PumpEnd::StillFull);
        }
        push_record(&mut records, &buried);
        count += 1;
    }
    Ok((records, count))
}
