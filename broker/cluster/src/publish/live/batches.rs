//! Gives the messages of a native publish to watchers and inboxes. A node remembers the latest
//! batches of producers that it has passed on, so one that is repeated at the same node is not
//! delivered again. Another node cannot tell: that a queue has the batch does not prove that the
//! subscribers have it.

use std::collections::{HashMap, VecDeque};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use millrace_node::CatalogueView;
use millrace_proto::v1;
use millrace_types::{Address, Refusal};
use parking_lot::MutexGuard;

use crate::publish::PublishLayer;

/// Upper bound of the batches that a node remembers; each takes about 300 bytes.
const BATCHES_MAX: usize = 32_768;
/// Upper bound of their messages, whose confirms stay in memory if a caller gives up.
const MESSAGES_MAX: usize = 500_000;

/// Stands for an exchange, a producer and its number for a batch.
pub(crate) type BatchKey = Box<[u8]>;

/// Resolves to the number of an entry's messages that subscribers have taken.
type BatchHits = Shared<BoxFuture<'static, Result<u32, Refusal>>>;

/// The messages of one entry of a publish that pass exchanges with listeners.
pub(crate) struct ListenedEntry {
    /// Index of the entry.
    pub(crate) entry: usize,
    /// `None` if a repetition cannot be recognised.
    pub(crate) key: Option<BatchKey>,
    pub(crate) messages: Vec<ListenedMessage>,
}

pub(crate) struct ListenedMessage {
    pub(crate) message: v1::Message,
    pub(crate) exchanges: Vec<Address>,
    /// The refusal if no subscriber takes the message.
    pub(crate) if_missed: Option<Refusal>,
}

/// An entry that is on its way to subscribers.
pub(crate) struct PassedEntry {
    pub(crate) entry: usize,
    pub(crate) hits: BatchHits,
    /// True if an earlier attempt has sent it.
    pub(crate) is_repeated: bool,
}

#[derive(Debug, Default)]
pub(crate) struct PassedBatches {
    hits: HashMap<BatchKey, BatchHits>,
    /// The oldest comes first; each has its number of messages.
    order: VecDeque<(BatchKey, usize)>,
    messages: usize,
}

impl PassedBatches {
    /// The result of an earlier attempt, unless that is known to have failed.
    fn find(&self, key: &BatchKey) -> Option<BatchHits> {
        let found = self.hits.get(key);
        found
            .filter(|it| it.peek().is_none_or(Result::is_ok))
            .cloned()
    }

    fn remember(&mut self, key: BatchKey, hits: BatchHits, messages: usize) {
        if self.hits.insert(key.clone(), hits).is_none() {
            self.order.push_back((key, messages));
            self.messages += messages;
        }
        while (self.order.len() > BATCHES_MAX || self.messages > MESSAGES_MAX)
            && let Some((oldest, messages)) = self.order.pop_front()
        {
            self.hits.remove(&oldest);
            self.messages -= messages;
        }
    }
}

impl PublishLayer {
    /// Sends entries to subscribers, in order. Waits only while a lane is full.
    pub(crate) async fn pass_entries(
        &self,
        view: &CatalogueView,
        entries: &[ListenedEntry],
    ) -> Vec<PassedEntry> {
        let mut passed = Vec::with_capacity(entries.len());
        for listened in entries {
            let earlier = (listened.key.as_ref()).and_then(|key| self.passed_batches().find(key));
            passed.push(PassedEntry {
                entry: listened.entry,
                is_repeated: earlier.is_some(),
                hits: match earlier {
                    Some(hits) => hits,
                    None => self.pass_entry(view, listened).await,
                },
            });
        }
        passed
    }

    async fn pass_entry(&self, view: &CatalogueView, listened: &ListenedEntry) -> BatchHits {
        let mut confirms = Vec::with_capacity(listened.messages.len());
        for one in &listened.messages {
            let exchanges: Vec<&Address> = one.exchanges.iter().collect();
            let confirm = self
                .broker()
                .pass_to_listeners(view, &exchanges, &one.message);
            confirms.push((confirm.await, one.if_missed.clone().map(Box::new)));
        }
        let counted = async {
            let (mut hits, mut missed) = (0, None);
            for (confirm, if_missed) in confirms {
                match confirm.await? {
                    true => hits += 1,
                    false => missed = missed.or(if_missed),
                }
            }
            match missed {
                Some(refusal) if hits > 0 => Err(refusal.unknown()),
                Some(refusal) => Err(*refusal),
                None => Ok(hits),
            }
        };
        let hits = counted.boxed().shared();
        if let Some(key) = &listened.key {
            let count = listened.messages.len();
            self.passed_batches()
                .remember(key.clone(), hits.clone(), count);
        }
        hits
    }

    fn passed_batches(&self) -> MutexGuard<'_, PassedBatches> {
        self.live_batches().lock()
    }
}
