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
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Code;

use super::prefetch::{Handled, Prefetch};
use super::{Consumer, ConsumerOptions, Delivery};
use crate::client::Client;
use crate::commit::{NOT_COMMITTED, REFUSAL_PAUSE};
use crate::error::{Applied, Error};
use crate::queue::Settle;
use crate::task;

/// Upper bound for the messages that wait for an earlier one with the same key, per concurrent
/// handler. Other consumers can handle the rest.
const BEHIND_MAX: usize = 10;
/// Longest reason that brokers accept with a settlement.
const NOTE_BYTES_MAX: usize = 1024;
/// How long a worker that ends waits for the confirmation of its settlements.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);
/// Upper bound for the wait of a batch: the longest lease.
const BATCH_WAIT_MAX: Duration = Duration::from_hours(12);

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

/// How [`Client::work_batches`] forms batches.
#[derive(Clone, Copy, Debug)]
pub struct BatchOptions {
    /// Upper bound for the messages of one call of the handler, 100 by default.
    pub size: usize,
    /// How long the first message of a batch waits for more, 50 ms by default.
    pub wait: Duration,
}

impl Default for BatchOptions {
    fn default() -> Self {
        let wait = Duration::from_millis(50);
        Self { size: 100, wait }
    }
}

/// A worker that does not run yet, for settings beyond [`WorkOptions`].
#[derive(Debug)]
#[must_use = "nothing is taken before `run` or `run_batches`"]
pub struct Worker {
    client: Client,
    address: String,
    options: WorkOptions,
    selector: String,
    prefetch: Option<u32>,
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
        self.worker(address, options).run(handler, stop).await
    }

    /// As `work`, but calls `handler` with several messages. It may settle single ones; its result
    /// settles all others. `concurrency` counts batches.
    ///
    /// # Errors
    /// As `work`, when `size` is 0, and with `order_by_key`.
    pub async fn work_batches<F>(
        &self,
        address: impl Into<String>,
        handler: impl Fn(Vec<Arc<Delivery>>) -> F,
        batches: BatchOptions,
        options: WorkOptions,
        stop: impl Future,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let worker = self.worker(address, options);
        worker.run_batches(handler, batches, stop).await
    }

    /// Prepares a worker, to give it a selector or a fixed buffer.
    pub fn worker(&self, address: impl Into<String>, options: WorkOptions) -> Worker {
        Worker {
            client: self.clone(),
            address: address.into(),
            options,
            selector: String::new(),
            prefetch: None,
        }
    }
}

impl Worker {
    /// Takes only messages that fulfil a condition, such as `region = 'eu'`. Needs feature level 5.
    pub fn with_selector(self, selector: impl Into<String>) -> Self {
        let selector = selector.into();
        Self { selector, ..self }
    }

    /// As [`Consumer::with_prefetch`].
    pub fn with_prefetch(self, messages: u32) -> Self {
        let prefetch = Some(messages);
        Self { prefetch, ..self }
    }

    /// Runs as [`Client::work`] does.
    ///
    /// # Errors
    /// As [`Client::work`].
    pub async fn run<F>(
        self,
        handler: impl Fn(Arc<Delivery>) -> F,
        stop: impl Future,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let single = move |mut batch: Vec<Arc<Delivery>>| handler(batch.swap_remove(0));
        let (size, wait) = (1, Duration::ZERO);
        self.run_batches(single, BatchOptions { size, wait }, stop)
            .await
    }

    /// Runs as [`Client::work_batches`] does.
    ///
    /// # Errors
    /// As [`Client::work_batches`].
    pub async fn run_batches<F>(
        self,
        handler: impl Fn(Vec<Arc<Delivery>>) -> F,
        batches: BatchOptions,
        stop: impl Future,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let options = self.options;
        let mistake = match (options.concurrency, batches.size) {
            (0, _) => Some("concurrency 0: at least 1"),
            (_, 0) => Some("size 0: at least 1"),
            (_, 2..) if options.order_by_key => Some("order_by_key is not for batches"),
            _ => None,
        };
        if let Some(text) = mistake {
            let (code, text) = (Code::InvalidArgument, text.to_owned());
            return Err(Error::local(Error::INVALID_OPTION, code, Applied::No, text));
        }
        let (settings, places) = (options.consumer.clone(), options.concurrency);
        let free = places.saturating_mul(batches.size);
        let mut prefetch = Prefetch::for_worker(settings.prefetch_messages, places, free);
        if let Some(messages) = self.prefetch {
            prefetch.fix(messages);
        }
        let (client, address, selector) = (self.client, self.address, self.selector);
        let mut consumer = Consumer::start(client, address, settings, None, selector, prefetch);
        let mut schedule = Schedule {
            handler,
            options,
            batches,
            batch: Vec::new(),
            batch_due: Instant::now(),
            tasks: JoinSet::new(),
            running: HashMap::new(),
            behind: HashMap::new(),
            behind_count: 0,
        };
        let result = schedule.run(&mut consumer, stop).await;
        consumer
            .close_after(schedule.finish(), CONFIRM_WITHIN)
            .await;
        result
    }
}

/// The task of a handler and its result, or why it has none.
type Joined = Result<(Id, Result<(), Failure>), JoinError>;

/// Decides which messages the handlers of a running worker begin.
struct Schedule<H> {
    handler: H,
    options: WorkOptions,
    batches: BatchOptions,
    /// The next batch, and when it begins even if it is not full. A handler is free for it.
    batch: Vec<Arc<Delivery>>,
    batch_due: Instant,
    tasks: JoinSet<Result<(), Failure>>,
    /// The messages of each task, and when it began.
    running: HashMap<Id, (Vec<Arc<Delivery>>, Instant)>,
    /// For each key that is being handled, the messages that wait for it.
    behind: HashMap<Vec<u8>, VecDeque<Delivery>>,
    behind_count: usize,
}

impl<H, F> Schedule<H>
where
    H: Fn(Vec<Arc<Delivery>>) -> F,
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    /// Runs until `stop` resolves, the consumer fails, or its last message is handled.
    async fn run(&mut self, consumer: &mut Consumer, stop: impl Future) -> Result<(), Error> {
        let mut stop = pin!(stop);
        let (mut has_more, mut handled) = (true, None);
        while has_more || !self.tasks.is_empty() {
            let free = self.free();
            consumer.deliveries.note_handlers(free, handled.take());
            tokio::select! {
                biased;
                _ = &mut stop => break,
                Some(joined) = self.tasks.join_next_with_id() => handled = self.settle(joined),
                delivery = consumer.next(), if has_more && free > 0 => match delivery {
                    Some(delivery) => self.hand_over(delivery?),
                    None => {
                        has_more = false;
                        self.start();
                    }
                },
                () = sleep_until(self.batch_due), if !self.batch.is_empty() => self.start(),
            }
        }
        Ok(())
    }

    /// Number of messages that handlers could begin now.
    fn free(&self) -> usize {
        let places = self.options.concurrency;
        if self.behind_count >= places.saturating_mul(BEHIND_MAX) {
            return 0;
        }
        (places - self.tasks.len()).saturating_mul(self.batches.size) - self.batch.len()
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
        self.add(delivery);
    }

    fn add(&mut self, delivery: Delivery) {
        self.batch.push(Arc::new(delivery));
        if self.batch.len() == self.batches.size {
            self.start();
        } else if self.batch.len() == 1 {
            self.batch_due = Instant::now() + self.batches.wait.min(BATCH_WAIT_MAX);
        }
    }

    fn start(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        let (batch, begun) = (std::mem::take(&mut self.batch), Instant::now());
        let handling = task::guarded(&self.handler, batch.clone());
        let task = self.tasks.spawn(handling);
        self.running.insert(task.id(), (batch, begun));
    }

    /// Settles the messages of a task that has ended, and starts the next one with its key.
    fn settle(&mut self, joined: Joined) -> Option<Handled> {
        let (id, result) = joined.unwrap_or_else(|panic| (panic.id(), Err(panic.into())));
        let (batch, begun) = self.running.remove(&id)?;
        let (messages, took) = (batch.len(), begun.elapsed());
        let is_later = (batch.iter()).any(|it| it.may_commit_later.load(Ordering::Relaxed));
        for delivery in batch {
            if !delivery.handle.is_settled.load(Ordering::Relaxed) {
                let settle = match settlement(&delivery, result.clone()) {
                    // One refusal ends the handler for all messages of its batch.
                    Settle::Retry { delay: None, .. } if is_later => Settle::Release {
                        delay: REFUSAL_PAUSE,
                    },
                    settle => settle,
                };
                // The driver repeats the settlement until it is confirmed.
                drop(delivery.settle(settle));
            }
            if let Some(key) = delivery.message.key_bytes() {
                self.start_next(key);
            }
        }
        Some(Handled { messages, took })
    }

    fn start_next(&mut self, key: &[u8]) {
        match self.behind.get_mut(key).and_then(VecDeque::pop_front) {
            Some(next) => {
                self.behind_count -= 1;
                self.add(next);
            }
            None => drop(self.behind.remove(key)),
        }
    }

    /// Releases the messages that wait, and gives running handlers the grace period.
    async fn finish(mut self) {
        for delivery in self.batch.drain(..) {
            drop(delivery.release());
        }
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

/// What the result of a handler means for one of its messages.
fn settlement(delivery: &Delivery, result: Result<(), Failure>) -> Settle {
    let result = match result {
        Ok(()) if delivery.is_in_commit.load(Ordering::Relaxed) => Err(NOT_COMMITTED.into()),
        result => result,
    };
    match result {
        Ok(()) => Settle::Accept,
        Err(Failure(settle)) => settle,
    }
}
