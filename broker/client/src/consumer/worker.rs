//! Passes the messages of a queue to a handler, and settles them by its result.
//!
//! Promises: a message is accepted only after its handler has succeeded. A worker that is asked to
//! end returns all messages that it does not finish to the queue, without a failure. Does not stop
//! a handler whose lease is lost: `Delivery::extend` tells the handler whether it still has it.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::{Instant, timeout};
use tonic::Code;

use super::prefetch::Prefetch;
use super::{Consumer, ConsumerOptions, Delivery};
use crate::client::Client;
use crate::commit::{NOT_COMMITTED, REFUSAL_PAUSE};
use crate::error::{Applied, Error};
use crate::queue::Settle;
use crate::{feature_level, task};

/// Upper bound for the messages that wait for an earlier one with the same key, per concurrent
/// handler. Other consumers can handle the rest.
const BEHIND_MAX: usize = 10;
/// Longest reason that brokers accept with a settlement.
const NOTE_BYTES_MAX: usize = 1024;
/// How long a worker that ends waits for the confirmation of its settlements.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);

/// Settings of [`Client::work`].
#[derive(Clone, Debug)]
pub struct WorkOptions {
    /// Number of handlers that run at the same time, 1 by default.
    pub concurrency: usize,
    /// Whether messages with the same key are handled one after the other, in order. Later messages
    /// may overtake one that is retried. Workers in other processes are not taken into account.
    pub order_by_key: bool,
    /// Time that running handlers have when the worker ends, 25 s by default.
    pub grace: Duration,
    /// Settings of the worker's consumer.
    pub consumer: ConsumerOptions,
}

impl Default for WorkOptions {
    fn default() -> Self {
        Self {
            concurrency: 1,
            order_by_key: false,
            grace: Duration::from_secs(25),
            consumer: ConsumerOptions::default(),
        }
    }
}

/// Why a handler has not handled its message. `?` turns any error into a retry after the queue's
/// backoff. After a commit that can succeed later, the message returns without a failure instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(Settle);

impl Failure {
    /// The message can never be handled, and becomes a dead letter at once.
    #[must_use]
    pub fn reject(reason: impl Into<String>) -> Self {
        let note = note(reason.into());
        Self(Settle::Reject { note })
    }

    /// The message is delivered again after this delay, or becomes a dead letter if it failed too
    /// often.
    #[must_use]
    pub fn retry_after(delay: Duration, reason: impl Into<String>) -> Self {
        let (delay, note) = (Some(delay), note(reason.into()));
        Self(Settle::Retry { delay, note })
    }
}

impl<E: Into<Box<dyn std::error::Error>>> From<E> for Failure {
    fn from(error: E) -> Self {
        let (delay, note) = (None, note(error.into().to_string()));
        Self(Settle::Retry { delay, note })
    }
}

fn note(mut reason: String) -> String {
    reason.truncate(reason.floor_char_boundary(NOTE_BYTES_MAX));
    reason
}

impl Client {
    /// Calls `handler` for each message of a queue, in tasks of their own, until `stop` resolves.
    /// `Ok` accepts the message; after a [`Failure`] or a panic, it is retried or rejected. A
    /// handler may also settle the message itself. One that was given to a commit is accepted only
    /// by that commit: `Ok` without its success is a failure.
    ///
    /// After `stop`, running handlers have the grace period to finish. Then they are cancelled, and
    /// their messages return to the queue.
    ///
    /// # Errors
    /// When `concurrency` is 0, or the consumer ends with an error: see [`Consumer::next`].
    pub async fn work<F>(
        &self,
        address: impl Into<String>,
        handler: impl Fn(Arc<Delivery>) -> F,
        options: WorkOptions,
        stop: impl Future,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        if options.concurrency == 0 {
            let (code, text) = (
                Code::InvalidArgument,
                "concurrency 0: at least 1".to_owned(),
            );
            return Err(Error::local(Error::INVALID_OPTION, code, Applied::No, text));
        }
        let (client, settings) = (self.clone(), options.consumer.clone());
        let prefetch = Prefetch::for_worker(settings.prefetch_messages, options.concurrency);
        let (address, selector) = (address.into(), String::new());
        let mut consumer =
            Consumer::with_prefetch(client, address, settings, None, selector, prefetch);
        let mut worker = Worker {
            handler,
            options,
            tasks: JoinSet::new(),
            running: HashMap::new(),
            behind: HashMap::new(),
            behind_count: 0,
        };
        let stop = async {
            let mut stop = pin!(stop);
            // Below this level, the buffer returns to the queue only after half a lease.
            let level = self.require_level(feature_level::DRAINS, "drain", None);
            tokio::select! {
                biased;
                _ = &mut stop => return,
                _ = level => {}
            }
            stop.await;
        };
        let result = worker.run(&mut consumer, stop).await;
        consumer.close_after(worker.finish(), CONFIRM_WITHIN).await;
        result
    }
}

/// The task of a handler and its result, or why it has none.
type Joined = Result<(Id, Result<(), Failure>), JoinError>;

struct Worker<H> {
    handler: H,
    options: WorkOptions,
    tasks: JoinSet<Result<(), Failure>>,
    /// The message of each task, and when it began.
    running: HashMap<Id, (Arc<Delivery>, Instant)>,
    /// For each key that is being handled, the messages that wait for it.
    behind: HashMap<Vec<u8>, VecDeque<Delivery>>,
    behind_count: usize,
}

impl<H, F> Worker<H>
where
    H: Fn(Arc<Delivery>) -> F,
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    /// Runs until `stop` resolves, the consumer fails, or its last message is handled.
    async fn run(&mut self, consumer: &mut Consumer, stop: impl Future) -> Result<(), Error> {
        let mut stop = pin!(stop);
        let (mut has_more, mut took) = (true, None);
        while has_more || !self.tasks.is_empty() {
            let places = self.options.concurrency;
            let has_room =
                self.tasks.len() < places && self.behind_count < places.saturating_mul(BEHIND_MAX);
            let free = if has_room {
                places - self.tasks.len()
            } else {
                0
            };
            consumer.deliveries.note_handlers(free, took.take());
            tokio::select! {
                biased;
                _ = &mut stop => break,
                Some(joined) = self.tasks.join_next_with_id() => took = self.settle(joined),
                delivery = consumer.next(), if has_more && has_room => match delivery {
                    Some(delivery) => self.hand_over(delivery?),
                    None => has_more = false,
                },
            }
        }
        Ok(())
    }

    fn hand_over(&mut self, delivery: Delivery) {
        let key = delivery.message.key_bytes();
        if let Some(key) = key.filter(|_| self.options.order_by_key) {
            if let Some(waiting) = self.behind.get_mut(key) {
                waiting.push_back(delivery);
                self.behind_count += 1;
                return;
            }
            self.behind.insert(key.to_vec(), VecDeque::new());
        }
        self.start(delivery);
    }

    fn start(&mut self, delivery: Delivery) {
        let delivery = Arc::new(delivery);
        let begun = Instant::now();
        let handling = task::guarded(&self.handler, Arc::clone(&delivery));
        let task = self.tasks.spawn(handling);
        self.running.insert(task.id(), (delivery, begun));
    }

    /// Settles the message of a task that has ended, and starts the next one with its key.
    /// Returns how long the handler took.
    fn settle(&mut self, joined: Joined) -> Option<Duration> {
        let (id, result) = joined.unwrap_or_else(|panic| (panic.id(), Err(panic.into())));
        let (delivery, begun) = self.running.remove(&id)?;
        if !delivery.handle.is_settled.load(Ordering::Relaxed) {
            let is_later = delivery.may_commit_later.load(Ordering::Relaxed);
            let is_in_commit = delivery.is_in_commit.load(Ordering::Relaxed);
            let result = match result {
                Ok(()) if is_in_commit => Err(NOT_COMMITTED.into()),
                result => result,
            };
            let settle = match result {
                Ok(()) => Settle::Accept,
                Err(Failure(Settle::Retry { delay: None, .. })) if is_later => Settle::Release {
                    delay: REFUSAL_PAUSE,
                },
                Err(Failure(settle)) => settle,
            };
            // The driver repeats the settlement until it is confirmed.
            drop(delivery.settle(settle));
        }
        let took = begun.elapsed();
        if let Some(key) = delivery.message.key_bytes() {
            self.start_next(key);
        }
        Some(took)
    }

    fn start_next(&mut self, key: &[u8]) {
        match self.behind.get_mut(key).and_then(VecDeque::pop_front) {
            Some(next) => {
                self.behind_count -= 1;
                self.start(next);
            }
            None => drop(self.behind.remove(key)),
        }
    }

    /// Releases the messages that wait, and gives running handlers the grace period.
    async fn finish(mut self) {
        for delivery in self.behind.drain().flat_map(|(_, waiting)| waiting) {
            drop(delivery.release());
        }
        let grace = self.options.grace;
        let finishing = async {
            while let Some(joined) = self.tasks.join_next_with_id().await {
                self.settle(joined);
            }
        };
        // Dropping `tasks` cancels late handlers, and closing the session releases their messages.
        timeout(grace, finishing).await.ok();
    }
}
