//! Clients that declare, bind, use and delete queues of their own. Each queue has one client at a
//! time, so its client knows whether the queue exists, unless the outcome of a call is unknown.
//!
//! Checks that a declared queue is known at every node at once, and that only a client that asks
//! for it deletes messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use millrace_node::{Acknowledge, Batch, Deletion, Wanted};
use millrace_storage::records::push_record;
use millrace_types::{Applied, ErrorCode, Refusal};

use super::Client;
use crate::declared;
use crate::event::Event;
use crate::message::{self, Asked};
use crate::plan::Change;

/// How many queues clients may have.
pub(super) const QUOTA: u32 = 10;
/// Number that every message in these queues has. No other message has it.
const MESSAGE: u64 = 1 << 40;

/// What the client of a queue knows about it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OwnQueue {
    /// The node that has not answered the client's call yet.
    asked: Option<usize>,
    /// Whether the queue exists; `None` if that is unknown.
    exists: Option<bool>,
    /// Number of acknowledged messages.
    messages: u64,
}

impl OwnQueue {
    /// Notes that a node has stopped: its answer never comes.
    pub(super) fn forget_call(&mut self, node: usize) {
        if self.asked == Some(node) {
            self.asked = None;
            self.exists = None;
        }
    }
}

impl Client {
    /// Changes or uses a queue, unless its client still waits for an answer.
    pub(crate) fn change_own(&self, queue: usize, change: Change) {
        {
            let own = &mut self.state.numbers().own[queue];
            if own.asked.is_some() {
                return;
            }
            own.asked = Some(self.place.node);
            if matches!(change, Change::DeleteAll) {
                // The messages may be gone also if no answer comes.
                own.messages = 0;
            }
        }
        let client = self.clone();
        self.run(async move {
            let result = client.carry_out(queue, change).await;
            let what = format!("{change:?}: {result:?}");
            client.tell(&Event::ByClient { queue, what });
            client.note_own(queue, change, result);
        });
    }

    async fn carry_out(&self, queue: usize, change: Change) -> Result<(), Refusal> {
        let (address, broker) = (declared::by_client(queue), &self.broker);
        let binding = |topic| vec![declared::bound_by_client(queue, topic, &self.state.objects)];
        match change {
            Change::Declare => {
                let wanted = Wanted {
                    object: declared::declared_by_client(queue),
                    compare: Arc::new(|_| Ok(())),
                };
                let quotas = BTreeMap::from([(address.namespace().to_owned(), QUOTA)]);
                broker.declare(&[wanted], &quotas).await?;
                let change = |before: &Bytes| Ok(declared::changed_by_client(queue, before));
                let changed = broker.redeclare(&address, &change).await;
                // The queue exists, whatever has become of the change.
                changed.map_err(Refusal::unknown)
            }
            Change::DeleteEmpty => {
                let deleted = broker.delete(&[address], Deletion::IfEmpty).await;
                deleted.map(drop)
            }
            Change::DeleteAll => {
                let deleted = broker.delete(&[address], Deletion::WithMessages).await;
                deleted.map(drop)
            }
            Change::Bind { topic } => broker.bind(binding(topic), Vec::new()).await,
            Change::Unbind { topic } => broker.bind(Vec::new(), binding(topic)).await,
            Change::Publish => {
                // As the cluster API does: a node that was frozen has missed the declaration.
                broker.find(&address).await?;
                let mut records = Vec::new();
                push_record(
                    &mut records,
                    &message::make(MESSAGE, 0, Asked::default()).bytes,
                );
                let batch = Batch {
                    partition: None,
                    count: 1,
                    records: records.into(),
                    dedup: None,
                    pipeline: None,
                    produced: None,
                    is_packed: false,
                };
                self.state.watch.with(|state| state.facts.sent_besides += 1);
                let sent = broker.publish_as(&address, vec![batch], Acknowledge::Synced);
                let mut results = sent.await;
                results.pop().map_or(Ok(()), |result| result.map(drop))
            }
            Change::Find => broker.find(&address).await,
        }
    }

    /// Compares a result with what the client knows, and notes what it tells.
    fn note_own(&self, queue: usize, change: Change, result: Result<(), Refusal>) {
        // After such damage, acknowledged changes may be missing.
        let is_excused = self.state.watch.with(|state| state.facts.damage.may_lose());
        let violation = {
            let own = &mut self.state.numbers().own[queue];
            own.asked = None;
            let before = *own;
            let is_missing = |refusal: &Refusal| refusal.code == ErrorCode::NoSuchQueue;
            match (change, &result) {
                (Change::Declare, Ok(())) => own.exists = Some(true),
                (Change::DeleteEmpty | Change::DeleteAll, Ok(())) => {
                    (own.exists, own.messages) = (Some(false), 0);
                }
                (Change::Publish, Ok(())) => own.messages += 1,
                (Change::Declare | Change::DeleteEmpty | Change::DeleteAll, Err(refusal))
                    if refusal.applied != Applied::No =>
                {
                    own.exists = None;
                }
                _ => {}
            }
            match (change, result) {
                (Change::DeleteEmpty, Ok(())) if before.messages > 0 => {
                    let messages = before.messages;
                    Some(format!(
                        "queue c{queue} was deleted with {messages} messages"
                    ))
                }
                (_, Err(refusal)) if before.exists == Some(true) && is_missing(&refusal) => {
                    Some(format!("queue c{queue} is declared: {refusal}"))
                }
                _ => None,
            }
        };
        if let Some(what) = violation.filter(|_| !is_excused) {
            self.state.watch.violated("declared", what);
        }
    }
}
