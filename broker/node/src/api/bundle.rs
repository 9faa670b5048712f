//! Joins the publishes that a task makes in a row into one command for each shard, in which equal
//! records occur once. The code that publishes does not know of this, and gets its answers as ever.
//!
//! Publishes are held back only during one poll of a future. So none waits for another, and those
//! to one shard keep their order.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, ThreadId};

use bytes::Bytes;
use millrace_engine::command::{Command, PUBLISH_PARTS_MAX, PublishPart};
use millrace_types::{BATCH_MESSAGES_MAX, EXCHANGES_LEVEL, ShardId};
use parking_lot::{Mutex, MutexGuard};

use super::Broker;
use crate::model::requests::Acknowledge;
use crate::shards::worker::input::{Caller, Proposal};

/// Upper bound of the records of all parts of a command, each of which its queue stores.
const BYTES_MAX: usize = 8 << 20;

/// The publishes that a node holds back, for each thread that is inside of `Broker::bundled`.
#[derive(Default)]
pub(crate) struct HeldPublishes {
    /// Number of those threads. While there is none, a publish takes no lock.
    holders: AtomicUsize,
    by_thread: Mutex<Vec<(ThreadId, Vec<Proposal>)>>,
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
        if !self.core.has_level(EXCHANGES_LEVEL) {
            return future.await;
        }
        poll_fn(|context| {
            let _holding = self.running.held.begin().then(|| Holding(self));
            future.as_mut().poll(context)
        })
        .await
    }

    #[inline]
    pub(super) fn propose_publish(&self, proposal: Proposal) {
        // A thread sees at least its own beginning, and only that matters.
        if self.running.held.holders.load(Ordering::Relaxed) == 0 {
            self.core.propose(proposal);
        } else if let Some(proposal) = self.running.held.hold(proposal) {
            self.core.propose(proposal);
        }
    }
}

impl HeldPublishes {
    /// Holds this thread's publishes from now on. False if they are held already.
    fn begin(&self) -> bool {
        let (thread, mut all) = (thread::current().id(), self.lock());
        let is_outermost = all.iter().all(|(holder, _)| *holder != thread);
        if is_outermost {
            all.push((thread, Vec::new()));
            self.holders.store(all.len(), Ordering::Relaxed);
        }
        is_outermost
    }

    /// Keeps a proposal, or returns it if this thread holds none back.
    fn hold(&self, proposal: Proposal) -> Option<Proposal> {
        let (thread, mut all) = (thread::current().id(), self.lock());
        let Some((_, held)) = all.iter_mut().find(|(holder, _)| *holder == thread) else {
            return Some(proposal);
        };
        held.push(proposal);
        None
    }

    /// Returns the proposals of this thread, and holds no more.
    fn end(&self) -> Vec<Proposal> {
        let (thread, mut all) = (thread::current().id(), self.lock());
        let place = all.iter().position(|(holder, _)| *holder == thread);
        let held = place.map(|place| all.swap_remove(place).1);
        self.holders.store(all.len(), Ordering::Relaxed);
        held.unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(ThreadId, Vec<Proposal>)>> {
        self.by_thread.lock()
    }
}

impl Holding<'_> {
    fn propose(&self, shard: ShardId, bundle: Bundle) {
        if let Some(proposal) = bundle.into_proposal(shard) {
            self.0.core.propose(proposal);
        }
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        let mut bundles: BTreeMap<ShardId, Bundle> = BTreeMap::new();
        for proposal in self.0.running.held.end() {
            let shard = proposal.shard;
            let bundle = bundles.entry(shard).or_default();
            let messages = messages(&proposal);
            if messages.is_none_or(|messages| !bundle.has_room(messages, &proposal.body)) {
                self.propose(shard, std::mem::take(bundle));
            }
            match messages {
                Some(messages) => bundle.add(messages, proposal),
                None => self.0.core.propose(proposal),
            }
        }
        for (shard, bundle) in bundles {
            self.propose(shard, bundle);
        }
    }
}

/// Number of messages in a publish; `None` if it needs a command of its own, because it is
/// packed or may be acknowledged before it is applied.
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
