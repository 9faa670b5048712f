//! The leader's task for a consumer that has a selector or drains. It reads bodies and proposes
//! leases for the matches, and finds the moment at which nothing more is ready. It ends with the
//! connection. Other consumers have no such task.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::Command;
use millrace_engine::outcome::Outcome;
use millrace_engine::{Queue, ScanStep, SelectorScan};
use millrace_proto::v1::Message;
use millrace_storage::ReadError;
use millrace_types::{Expression, Offset, Refusal};
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;

use super::connection::{Connection, DrainStage, Notice};
use crate::base::selectable::Selectable;
use crate::shards::core::Core;

/// Approximate upper bound of the bodies that a scan has in memory.
const PAGE_BYTES_MAX: u64 = 1 << 20;
/// After this much work, a scan rests for as long, so that other tasks get their turn.
const SLICE: Duration = Duration::from_millis(2);
/// Reading this many bytes counts as a microsecond of work, which spares the disk.
const BYTES_PER_MICROSECOND: u64 = 64;
/// Pause after the shard has refused a command or a question.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Dispatcher {
    core: Arc<Core>,
    connection: Arc<Connection>,
    scan: SelectorScan,
    /// Allows the scan a large cache. The consumer's account covers only a small one.
    large_cache: Option<OwnedSemaphorePermit>,
    /// The work of this pass since its last rest.
    work: Duration,
}

impl Dispatcher {
    pub(super) fn start(core: &Arc<Core>, connection: &Arc<Connection>) {
        let dispatcher = Self {
            core: Arc::clone(core),
            connection: Arc::clone(connection),
            scan: SelectorScan::default(),
            large_cache: None,
            work: Duration::ZERO,
        };
        core.spawn(dispatcher.run());
    }

    async fn run(mut self) {
        while !self.connection.is_over() {
            match self.serve().await {
                Ok(()) => self.connection.dispatcher_woken().await,
                // If the refusal lasts, the worker closes the connection.
                Err(_) => self.core.host.sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn serve(&mut self) -> Result<(), Refusal> {
        match self.connection.drain_stage() {
            None | Some(DrainStage::Sending) => return self.lease_matches().await,
            Some(DrainStage::Leasing) if self.connection.is_returning() => return Ok(()),
            Some(DrainStage::Leasing) => {
                // A committed command proves that this node leads and knows all earlier publishes.
                self.commit_window().await?;
                while self.is_delivering().await? && self.wants_more() {
                    self.commit_window().await?;
                }
                self.lease_matches().await?;
                self.connection.advance_drain(DrainStage::Closing);
            }
            Some(DrainStage::Closing) => {}
        }
        self.commit_window().await?;
        let (connection, now) = (Arc::clone(&self.connection), self.core.host.now());
        let aligned = self.core.ask(self.connection.shard, move |shard| {
            // The effect of a delivery can be lost.
            if let Some(queue) = shard.queue(connection.queue)
                && queue.session_holds(connection.session) != Some(connection.holds())
            {
                connection.align(
                    &queue.session_leases(connection.session, shard.elapsed()),
                    now,
                );
            }
        });
        aligned.await?;
        self.connection.advance_drain(DrainStage::Sending);
        Ok(())
    }

    fn wants_more(&self) -> bool {
        !self.connection.is_over() && !self.connection.is_drain_satisfied()
    }

    /// True if the queue had more to deliver than one entry may.
    async fn is_delivering(&self) -> Result<bool, Refusal> {
        let Connection { shard, queue, .. } = *self.connection;
        let asked = (self.core).ask(shard, move |it| {
            it.queue(queue).is_some_and(Queue::is_unfinished)
        });
        asked.await
    }

    async fn commit_window(&self) -> Result<Outcome, Refusal> {
        let (session, window) = (self.connection.session, self.connection.room());
        self.commit(Command::SetWindow { session, window }).await
    }

    async fn commit(&self, command: Command) -> Result<Outcome, Refusal> {
        let pending = self
            .core
            .start(self.connection.shard, command, Bytes::new());
        self.core.in_time(Duration::ZERO, pending.answer()).await
    }

    /// Returns when no ready message matches, or the session can take no more.
    async fn lease_matches(&mut self) -> Result<(), Refusal> {
        let Some(selector) = self.connection.selector.clone() else {
            return Ok(());
        };
        let Connection {
            shard,
            queue,
            session,
            ..
        } = *self.connection;
        self.scan.restart();
        self.work = Duration::ZERO;
        while self.wants_more() {
            let mut scan = std::mem::take(&mut self.scan);
            let asked = self.core.ask(shard, move |shard| {
                let step = shard.queue(queue).map(|queue| scan.step(queue, session));
                (scan, step.unwrap_or(ScanStep::Done))
            });
            let (scan, step) = asked.await?;
            self.scan = scan;
            match step {
                ScanStep::Read(offsets) => self.evaluate(&selector, offsets).await?,
                ScanStep::Pick(offsets) => {
                    let leased = self.commit(Command::Pick { session, offsets }).await?;
                    if matches!(leased, Outcome::Numbered(1..)) {
                        self.scan.restart();
                    }
                }
                ScanStep::Continue => {}
                ScanStep::Done => break,
            }
        }
        Ok(())
    }

    /// Keeps the scan's cache small while other scans have all the memory for large ones.
    fn bound_cache(&mut self) {
        if self.scan.is_small() {
            self.large_cache = None;
        } else if self.large_cache.is_none() {
            let permits = Arc::clone(&self.core.disk.readers.large_scans);
            self.large_cache = permits.try_acquire_owned().ok();
            if self.large_cache.is_none() {
                self.scan.make_small();
            }
        }
    }

    /// Evaluates the selector for the first of these messages, and as many more as a page and a
    /// slice of time allow.
    async fn evaluate(
        &mut self,
        selector: &Expression,
        offsets: Vec<Offset>,
    ) -> Result<(), Refusal> {
        self.bound_cache();
        let (host, bodies) = (&self.core.host, self.core.bodies(self.connection.shard)?);
        let _turn = self.core.disk.readers.scans.acquire().await;
        let records = bodies
            .each(self.connection.queue, offsets.clone(), PAGE_BYTES_MAX)
            .await;
        let (began, mut bytes) = (host.now(), 0);
        let spent = || host.now().saturating_duration_since(began);
        for (offset, record) in offsets.into_iter().zip(records) {
            let message = match record {
                Ok(record) => {
                    bytes += record.message.len() as u64;
                    Message::decode(record.message).ok()
                }
                // The message has been settled since the shard was asked.
                Err(ReadError::Discarded { .. }) => None,
                Err(error) => {
                    let refusal = bodies.unreadable(&error);
                    self.connection.tell(Notice::Closed(refusal.clone()));
                    return Err(refusal);
                }
            };
            let result = message.and_then(|it| selector.evaluate(&Selectable(&it)));
            self.scan.note(offset, result);
            if spent() >= SLICE {
                break;
            }
        }
        self.work += spent() + Duration::from_micros(bytes / BYTES_PER_MICROSECOND);
        if self.work >= SLICE {
            host.sleep(std::mem::take(&mut self.work)).await;
        }
        Ok(())
    }
}
