//! What the clients of transactions have tried and were told, and its comparison with the messages
//! that the queues and topics have.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use millrace_proto::v1::Message;
use millrace_types::{Applied, Refusal};
use prost::Message as _;

use crate::plan::transactions::{BOUND, COMPACTED, INPUTS, TOPIC};

/// Names a message: the index of its unit, and its place in there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Piece(pub(super) usize, pub(super) usize);

/// The messages of each object.
pub(crate) type Contents = BTreeMap<usize, Vec<Piece>>;

/// What must take effect as a whole: a transaction, a commit, or the publish of one input.
#[derive(Debug, Default)]
pub(super) struct Unit {
    /// The object of each message. The first one is not compacted.
    pub(super) outputs: Vec<usize>,
    /// The messages that it accepts.
    pub(super) inputs: Vec<Piece>,
    /// The partition whose cursor it sets to its own index.
    pub(super) cursor: Option<u32>,
    /// That cursor was read as stable between its write and the decision.
    pub(super) was_stable: bool,
    /// The key of its messages.
    pub(super) key: u64,
    pub(super) told: Told,
}

/// What a client knows of its unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Told {
    /// It has not asked for a commit, or was refused.
    #[default]
    NotApplied,
    Unknown,
    Applied,
}

/// What one reader has got from the start of a partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Sighting {
    pub(super) partition: u32,
    pub(super) messages: Vec<(u64, Piece)>,
    pub(super) next: u64,
}

#[derive(Default)]
pub(crate) struct History {
    pub(super) units: Vec<Unit>,
    pub(super) sightings: Vec<Sighting>,
}

impl Piece {
    pub(crate) fn of(encoded: &Bytes) -> Self {
        let text = Message::decode(encoded.clone())
            .expect("a stored message decodes")
            .id;
        let numbers = text
            .split_once('.')
            .and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
        let (unit, place) = numbers.expect("a script has published each message");
        Self(unit, place)
    }
}

impl Told {
    pub(super) fn of<T>(reply: &Result<T, Refusal>) -> Self {
        match reply {
            Ok(_) => Self::Applied,
            Err(refusal) if refusal.applied == Applied::No => Self::NotApplied,
            Err(_) => Self::Unknown,
        }
    }
}

impl History {
    pub(crate) const fn is_used(&self) -> bool {
        !self.units.is_empty()
    }

    pub(super) fn add(&mut self, unit: Unit) -> usize {
        self.units.push(unit);
        self.units.len() - 1
    }

    pub(super) fn encode(&self, Piece(unit, place): Piece) -> Bytes {
        let message = Message {
            id: format!("{unit}.{place}"),
            key: self.units[unit].key.to_string(),
            payload: vec![7; unit % 5 * 60].into(),
            ..Message::default()
        };
        message.encode_to_vec().into()
    }

    /// Checks that each unit is there whole and once, or not at all. Returns those that are there,
    /// with the inputs that they have consumed.
    pub(crate) fn check_whole(&self, contents: &Contents) -> Result<BTreeSet<usize>, String> {
        let count = |object: usize, piece: Piece| {
            contents
                .get(&object)
                .into_iter()
                .flatten()
                .filter(|it| **it == piece)
                .count()
        };
        let (mut applied, mut keys) = (BTreeSet::new(), BTreeSet::new());
        // From the last one on, so that a message comes after what consumes or supersedes it.
        for (index, unit) in self.units.iter().enumerate().rev() {
            let is_there = count(unit.outputs[0], Piece(index, 0)) > 0;
            for (place, &object) in unit.outputs.iter().enumerate() {
                let found = count(object, Piece(index, place));
                let is_superseded = is_there && object == COMPACTED && !keys.insert(unit.key);
                if found != usize::from(is_there) && !(is_superseded && found == 0) {
                    return Err(format!(
                        "message {place} of {index} is there {found} times: {unit:?}"
                    ));
                }
            }
            if !is_there {
                continue;
            }
            if unit.told == Told::NotApplied || unit.was_stable {
                return Err(format!("{index} has taken effect: {unit:?}"));
            }
            applied.insert(index);
            for &input in &unit.inputs {
                if !applied.insert(input.0) || INPUTS.into_iter().any(|it| count(it, input) > 0) {
                    return Err(format!(
                        "{index} has results, and has not consumed {input:?}"
                    ));
                }
            }
        }
        Ok(applied)
    }

    /// Checks the last state. `partitions` and `cursors` are those of the topic.
    pub(super) fn check_final(
        &self,
        contents: &Contents,
        partitions: &[Sighting],
        cursors: &BTreeMap<u32, u64>,
    ) -> Result<(), String> {
        let (applied, mut expected) = (self.check_whole(contents)?, BTreeMap::new());
        for (index, unit) in self.units.iter().enumerate() {
            if applied.contains(&index) {
                expected.extend(unit.cursor.map(|partition| (partition, index as u64)));
            } else if unit.told == Told::Applied {
                return Err(format!("{index} is lost: {unit:?}"));
            }
        }
        if expected != *cursors {
            return Err(format!("the cursors are {cursors:?}, not {expected:?}"));
        }
        let sorted = |object: usize| {
            let mut pieces = contents[&object].clone();
            pieces.sort_unstable();
            pieces
        };
        if let Some(queue) = BOUND.into_iter().find(|it| sorted(*it) != sorted(TOPIC)) {
            let (has, wanted) = (contents[&queue].len(), contents[&TOPIC].len());
            return Err(format!(
                "queue {queue} has {has} copies, not the topic's {wanted} messages"
            ));
        }
        for seen in &self.sightings {
            let all = &partitions[seen.partition as usize].messages;
            if !all.iter().filter(|it| it.0 < seen.next).eq(&seen.messages) {
                return Err(format!("a reader has got {seen:?} of {all:?}"));
            }
        }
        Ok(())
    }
}
