//! Joins the publishes that a task makes in a row into one command for each shard, in which equal
//! records occur once. The code that publishes does not know of this, and gets its answers as ever.
//!
//! Publishes are held back only during one poll of a future. So none waits for another, and those
//! to one shard keep their order.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;

use bytes::Bytes;
use millrace_engine::command::{Command, PUBLISH_PARTS_MAX, PublishPart};
use millrace_types::{BATCH_MESSAGES_MAX, EXCHANGES_LEVEL, ShardId};

use super::Broker;
use super::api::Acknowledge;
use crate::worker::input::{Caller, Proposal};

/// Upper bound of the records of all parts of a command, each of which its queue stores.
const BYTES_MAX: usize = 8 << 20;

thread_local! {
    /// The publishes of the future that is being polled; `None` outside of `Broker::bundled`.
    static HELD: RefCell<Option<Vec<Proposal>>> = const { RefCell::new(None) };
}

/// Proposes the publishes that were held back when it is dropped, also after a panic.
struct Holding<'a>(&'a Broker);

/// Publishes to one shard that become one command.
#[derive(Default)]
struct Bundle {
    proposals: Vec<Proposal>,
    messages: u32,
    bytes: usize,
}

impl Broker {
    /// Runs a future that publishes to many queues and topics through this broker. The batches that
    /// it sends without waiting in between share commands, if their publishers wait for the sync.
    pub async fn bundled<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        if !self.node.has_level(EXCHANGES_LEVEL) {
            return future.await;
        }
        poll_fn(|context| {
            let is_outermost = HELD.with_borrow(Option::is_none);
            let _holding = is_outermost.then(|| Holding::begin(self));
            future.as_mut().poll(context)
        })
        .await
    }

    pub(super) fn propose_publish(&self, proposal: Proposal) {
        if HELD.with_borrow(Option::is_none) {
            return self.node.propose(proposal);
        }
        HELD.with_borrow_mut(|held| held.get_or_insert_default().push(proposal));
    }
}

impl<'a> Holding<'a> {
    fn begin(broker: &'a Broker) -> Self {
        HELD.set(Some(Vec::new()));
        Self(broker)
    }

    fn propose(&self, shard: ShardId, bundle: Bundle) {
        if let Some(proposal) = bundle.into_proposal(shard) {
            self.0.node.propose(proposal);
        }
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        let mut bundles: BTreeMap<ShardId, Bundle> = BTreeMap::new();
        for proposal in HELD.take().unwrap_or_default() {
            let shard = proposal.shard;
            let bundle = bundles.entry(shard).or_default();
            let messages = messages(&proposal);
            if messages.is_none_or(|messages| !bundle.has_room(messages, &proposal.body)) {
                self.propose(shard, std::mem::take(bundle));
            }
            match messages {
                Some(messages) => bundle.add(messages, proposal),
                None => self.0.node.propose(proposal),
            }
        }
        for (shard, bundle) in bundles {
            self.propose(shard, bundle);
        }
    }
}

/// Number of messages in a publish; `None` if it needs a command of its own, because it is packed or
/// may be acknowledged before it is applied.
fn messages(proposal: &Proposal) -> Option<u32> {
    match (&proposal.command, proposal.caller.acknowledge()) {
        (Command::Publish { batch, .. }, Some(Acknowledge::Synced)) if !batch.is_packed => {
            Some(batch.count)
        }
        _ => None,
    }
}

impl Bundle {
    fn has_room(&self, messages: u32, records: &Bytes) -> bool {
        self.proposals.len() < PUBLISH_PARTS_MAX
            && self.messages + messages <= BATCH_MESSAGES_MAX
            && self.bytes + records.len() <= BYTES_MAX
    }

    fn add(&mut self, messages: u32, proposal: Proposal) {
        self.messages += messages;
        self.bytes += proposal.body.len();
        self.proposals.push(proposal);
    }

    /// Returns `None` for an empty bundle. A single publish stays what it is.
    fn into_proposal(mut self, shard: ShardId) -> Option<Proposal> {
        if self.proposals.len() < 2 {
            return self.proposals.pop();
        }
        let (mut parts, mut publishers, mut body) = (Vec::new(), Vec::new(), Vec::new());
        let mut places: BTreeMap<Bytes, usize> = BTreeMap::new();
        for proposal in self.proposals {
            let (Command::Publish { log, batch, dedup }, Caller::Publisher(publishing)) =
                (proposal.command, proposal.caller)
            else {
                unreachable!("a bundle takes only the publishes of publishers");
            };
            let first_byte = *places.entry(proposal.body).or_insert_with_key(|records| {
                body.extend_from_slice(records);
                body.len() - records.len()
            });
            parts.push(PublishPart {
                log,
                batch,
                dedup,
                first_byte,
            });
            publishers.push(publishing);
        }
        Some(Proposal {
            shard,
            command: Command::PublishMany { parts },
            body: body.into_boxed_slice().into(),
            caller: Caller::Publishers(publishers),
        })
    }
}
