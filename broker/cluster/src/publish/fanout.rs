//! Turns a publish to an exchange into publishes to its targets. Pure.
//!
//! A producer's batch keeps its number in each target, under a producer id that is derived from the
//! exchange. So a repeated batch is recognised wherever it was stored before.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::command::DedupId;
use millrace_engine::spec::Ordering;
use millrace_node::{Capacity, CatalogueView, Object, ObjectKind, Reach};
use millrace_proto::v1;
use millrace_types::{Address, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ErrorCode, Refusal};
use prost::Message as _;
use prost::encoding::encoded_len_varint;

use super::prepare::Router;
use super::tally::Tally;
use super::{Acknowledge, Amount, Entries, Partitioning, Publish};
use crate::base::argument::invalid;
use crate::publish::live::batches::{BatchKey, ListenedEntry, ListenedMessage};

/// Upper bound of the copies that one publish makes.
const COPIES_MAX: usize = 1_000_000;

/// The messages of a publish, and the targets of each.
pub(crate) struct Fanout {
    view: Arc<CatalogueView>,
    exchange: Address,
    acknowledge: Acknowledge,
    /// The batches that the client encoded; empty if it sent single messages.
    batches: Vec<v1::RecordBatch>,
    /// The messages that have a route, each with the index of its entry.
    messages: Vec<(usize, v1::Message)>,
    /// For each target, the indices of its messages in order.
    targets: BTreeMap<Address, Vec<u32>>,
    copies: usize,
    /// The entries with messages for watchers and inboxes.
    pub(crate) listened: Vec<ListenedEntry>,
    /// The messages once, and the bytes of all copies.
    amount: Amount,
}

/// A publish to one target.
pub(crate) struct Copies {
    pub(crate) target: Address,
    /// True if the target is a delayed exchange, in which the messages wait.
    pub(crate) is_delayed: bool,
    /// Refused if a message has no room for the address of the exchange.
    pub(crate) publish: Result<Publish, Refusal>,
    /// For each of its batches, the entry that each message came from.
    pub(crate) entries: Vec<Vec<usize>>,
}

/// A batch for a target that is being filled.
struct Piece {
    entries: Vec<usize>,
    records: Vec<u8>,
    /// Counts the pieces of one batch of the client.
    number: u32,
}

impl Fanout {
    /// Checks and routes all entries. The tally has the refusals of single entries.
    pub(super) fn new(router: &mut Router<'_>, publish: &Publish) -> (Self, Tally) {
        let entries = &publish.entries;
        let mut tally = Tally::new(entries.len());
        let mut fanout = Self {
            view: Arc::clone(router.view),
            exchange: publish.address.clone(),
            acknowledge: publish.acknowledge,
            batches: entries.batches().to_vec(),
            messages: Vec::new(),
            targets: BTreeMap::new(),
            copies: 0,
            listened: Vec::new(),
            amount: Amount::default(),
        };
        for entry in 0..entries.len() {
            let checked = match entries.messages().get(entry) {
                Some(message) => {
                    let (field, mut message) = (format!("messages[{entry}]"), message.clone());
                    router
                        .admit_message(&field, &mut message, &[], None)
                        .map(|()| vec![message])
                }
                None => router.admit_batch(&format!("batches[{entry}]"), &entries.batches()[entry]),
            };
            let added = checked.and_then(|messages| fanout.add(router, entry, messages, entries));
            if let Err(refusal) = added {
                tally.refuse(entry, refusal);
            }
        }
        (fanout, tally)
    }

    /// Routes the messages of an entry: all of them, or none.
    fn add(
        &mut self,
        router: &mut Router<'_>,
        entry: usize,
        all: Vec<v1::Message>,
        entries: &Entries,
    ) -> Result<(), Refusal> {
        let (mut routes, mut copies) = (Vec::with_capacity(all.len()), self.copies);
        let mut listened = Vec::new();
        for message in &all {
            let found = router.routes(message, &[])?;
            let reach = router.view.reach(&found);
            let (targets, has_listeners) = (found.targets, !found.listened.is_empty());
            let needs_subscriber = targets.is_empty() && entries.requires_route();
            if has_listeners {
                listened.push(ListenedMessage {
                    message: message.clone(),
                    exchanges: found.listened.into_iter().cloned().collect(),
                    if_missed: needs_subscriber.then(|| unroutable(&self.exchange, message)),
                });
            } else if needs_subscriber {
                router.counts.messages += 1;
                router.counts.unroutable += 1;
                router.counts.refused += 1;
                return Err(unroutable(&self.exchange, message));
            }
            copies += targets.len();
            if copies > COPIES_MAX {
                let text = format!("make more than {COPIES_MAX} copies; send fewer at a time");
                return Err(invalid("messages", text).with("limit", COPIES_MAX.to_string()));
            }
            routes.push((targets, reach));
        }
        self.copies = copies;
        if !listened.is_empty() {
            let (key, messages) = (self.batch_key(entry), listened);
            self.listened.push(ListenedEntry {
                entry,
                key,
                messages,
            });
        }
        for (message, (targets, reach)) in all.into_iter().zip(routes) {
            router.counts.messages += 1;
            router.counts.unroutable += u64::from(reach == Reach::Nobody);
            router.counts.reached.count(reach);
            self.amount.messages = self.amount.messages.saturating_add(1);
            self.amount.bytes += (message.encoded_len() * targets.len()) as u64;
            let at = u32::try_from(self.messages.len()).unwrap_or(u32::MAX);
            for target in &targets {
                match self.targets.get_mut(*target) {
                    Some(messages) => messages.push(at),
                    None => drop(self.targets.insert((*target).clone(), vec![at])),
                }
            }
            if !targets.is_empty() {
                self.messages.push((entry, message));
            }
        }
        Ok(())
    }

    /// What a repetition of an entry is recognised by: its producer's number, if it has one.
    fn batch_key(&self, entry: usize) -> Option<BatchKey> {
        let producer = self.batches.get(entry)?.producer.as_ref()?;
        let (id, number) = (
            self.derived(producer, 0).id,
            producer.sequence.to_le_bytes(),
        );
        Some([&id[..], &number].concat().into())
    }

    /// What the publish counts as in quotas.
    pub(crate) const fn amount(&self) -> Amount {
        self.amount
    }

    /// Each target with its messages.
    pub(crate) fn routes(
        &self,
    ) -> impl Iterator<Item = (&Address, impl Iterator<Item = &v1::Message>)> {
        self.targets.iter().map(move |(target, all)| {
            (
                target,
                all.iter().map(move |at| &self.messages[*at as usize].1),
            )
        })
    }

    pub(crate) fn targets(&self) -> Vec<&Address> {
        self.targets.keys().collect()
    }

    /// The publishes to one target, in order. There is more than one only near the limits of a
    /// publish.
    pub(crate) fn copies(&self, target: &Address) -> Vec<Copies> {
        let object = self.view.lookup(target);
        let object = object.expect("the view has the targets that it has chosen");
        let (mut all, mut pieces, mut bytes) = (Vec::new(), Vec::new(), 0);
        for piece in self.pieces(target, &object) {
            let is_full = bytes + piece.records.len() > BATCH_BYTES_MAX as usize
                || pieces.len() == BATCH_MESSAGES_MAX as usize;
            if is_full && !pieces.is_empty() {
                all.push(self.publish(target, std::mem::take(&mut pieces)));
                bytes = 0;
            }
            bytes += piece.records.len();
            pieces.push(piece);
        }
        all.push(self.publish(target, pieces));
        all
    }

    /// Encodes the messages of a target as batches that it can take. The same entries give the same
    /// batches each time.
    fn pieces(&self, target: &Address, object: &Object<'_>) -> Vec<Piece> {
        let (capacity, is_ordered) = match object.kind {
            ObjectKind::Queue {
                capacity, ordering, ..
            } => (capacity, ordering == Ordering::Key),
            ObjectKind::Topic { .. } => (Capacity::default(), false),
        };
        let messages_max = capacity.messages.unwrap_or(u64::MAX);
        let messages_max = messages_max.min(BATCH_MESSAGES_MAX.into());
        let bytes_max = capacity
            .bytes
            .unwrap_or(u64::MAX)
            .min(BATCH_BYTES_MAX.into());
        // A message that the target may refuse, or knows by an id, is alone in its batch.
        let is_alone = |message: &v1::Message| {
            !message.dedup_id.is_empty()
                || message.encoded_len() > object.message_bytes_max as usize
        };
        let mut pieces: Vec<Piece> = Vec::new();
        let mut before: Option<&(usize, v1::Message)> = None;
        for at in self.targets.get(target).into_iter().flatten() {
            let current @ (entry, message) = &self.messages[*at as usize];
            let plain = (is_ordered && message.priority.is_some()).then(|| v1::Message {
                priority: None,
                ..message.clone()
            });
            let length = message.encoded_len();
            let framed = length + encoded_len_varint(length as u64);
            let is_same_entry = before.is_some_and(|(earlier, _)| earlier == entry);
            let joins = before
                .zip(pieces.last())
                .is_some_and(|((_, earlier), piece)| {
                    (is_same_entry || self.batches.is_empty())
                        && !is_alone(earlier)
                        && !is_alone(message)
                        && (target.is_queue()
                            || object.is_exchange()
                            || earlier.key_bytes() == message.key_bytes())
                        && (piece.entries.len() as u64) < messages_max
                        && (piece.records.len() + framed) as u64 <= bytes_max
                });
            if !joins {
                let last = pieces.last().filter(|_| is_same_entry);
                pieces.push(Piece {
                    number: last.map_or(0, |last| last.number + 1),
                    entries: Vec::new(),
                    records: Vec::with_capacity(framed),
                });
            }
            if let Some(piece) = pieces.last_mut() {
                let copy = plain.as_ref().unwrap_or(message);
                let encoded = copy.encode_length_delimited(&mut piece.records);
                encoded.expect("a vector grows as needed");
                piece.entries.push(*entry);
            }
            before = Some(current);
        }
        pieces
    }

    fn publish(&self, target: &Address, pieces: Vec<Piece>) -> Copies {
        let (mut batches, mut entries) = (Vec::new(), Vec::new());
        for piece in pieces {
            let original = piece.entries.first().and_then(|at| self.batches.get(*at));
            let producer = original.and_then(|original| original.producer.as_ref());
            batches.push(v1::RecordBatch {
                count: u32::try_from(piece.entries.len()).unwrap_or(u32::MAX),
                crc32c: crc32c::crc32c(&piece.records),
                records: piece.records.into(),
                producer: producer.map(|producer| self.derived(producer, piece.number)),
                age_ms: original.map_or(0, |original| original.age_ms),
                ..v1::RecordBatch::default()
            });
            entries.push(piece.entries);
        }
        let publish = Entries::new(Vec::new(), batches).map(|entries| Publish {
            address: target.clone(),
            entries,
            partitioning: Partitioning::ByKey,
            acknowledge: self.acknowledge,
        });
        Copies {
            target: target.clone(),
            is_delayed: self.view.is_exchange(target),
            publish,
            entries,
        }
    }

    /// The producer of a piece. A client counts its batches for each address, so the same numbers
    /// can reach a target directly and through other exchanges.
    fn derived(&self, producer: &v1::Producer, piece: u32) -> v1::Producer {
        let prefix = format!("{}\n{piece}\n", self.exchange);
        let id = DedupId::derived_producer(&[prefix.as_bytes(), &producer.id].concat());
        v1::Producer {
            id: id.to_vec().into(),
            ..producer.clone()
        }
    }
}

pub(super) fn unroutable(exchange: &Address, message: &v1::Message) -> Refusal {
    let subject = &message.subject;
    let text = format!("no binding of {exchange} takes a message with the subject {subject:?}");
    Refusal::new(ErrorCode::Unroutable, text).with("address", exchange.to_string())
}
