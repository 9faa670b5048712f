//! Access to a node's workers.

use std::sync::Arc;

use millrace_types::ShardId;

use super::inlet::Inlet;
use super::input::Input;
use crate::base::inbox::Inbox;
use crate::base::reply::{Pending, Reply};

/// The inboxes of a node's workers.
pub(crate) struct Workers {
    /// One inbox for each worker.
    pub(crate) inboxes: Vec<Arc<Inbox<Input>>>,
    /// One inlet for each worker, for messages of other nodes.
    pub(crate) inlets: Vec<Inlet>,
}

impl Workers {
    /// Creates an inlet for each of these inboxes.
    pub(crate) fn new(inboxes: Vec<Arc<Inbox<Input>>>) -> Self {
        Self {
            inlets: inboxes.iter().map(Inlet::new).collect(),
            inboxes,
        }
    }

    /// Sends an input to each worker.
    pub(crate) fn tell(&self, input: impl Fn() -> Input) {
        self.inboxes.iter().for_each(|inbox| inbox.send(input()));
    }

    /// Sends a request to each worker at once, and returns the pending answers.
    pub(crate) fn ask<T: Send + 'static>(&self, input: fn(Reply<T>) -> Input) -> Vec<Pending<T>> {
        let ask = |inbox: &Arc<Inbox<Input>>| {
            let (reply, pending) = Reply::channel();
            inbox.send(input(reply));
            pending
        };
        self.inboxes.iter().map(ask).collect()
    }
}

/// Number of the worker that owns a shard.
pub(crate) fn worker_of(shard: ShardId, workers: usize) -> usize {
    usize::try_from(shard.get()).map_or(0, |shard| shard.saturating_sub(1) % workers)
}
