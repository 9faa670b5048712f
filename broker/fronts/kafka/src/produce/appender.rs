//! Sends the batches of one connection to their partitions, in order, without waiting for results.
//!
//! A [`Publisher`] ends after a refusal that clients retry, while Kafka's clients keep their
//! connection. It is replaced once all its batches are decided.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use millrace_cluster::{
    Acknowledge, Decided, Decision, Kind, Layout, Partitioning, Publish, Publisher,
    TransactionFault,
};
use millrace_front::{Link, MemoryAccount, Reservation};
use millrace_records::{KafkaBatch, ProducerSequence};
use millrace_types::{ErrorCode, NAME_BYTES_MAX, NAMESPACE_BYTES_MAX, Offset, Refusal};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::BatchFault;
use super::convert::parts;
use super::enlistment::RequestTicket;
use super::order::{Admission, Pair, ProducerOrders};
use crate::call::{Call, partition};

/// Bounds of one pause for a quota. A limit that is raised meanwhile takes effect after it.
const PAUSE_MS_MIN: u64 = 10;
const PAUSE_MS_MAX: u64 = 1_000;

/// No topic has a longer name with its namespace, so a longer one is not remembered.
const TOPIC_BYTES_MAX: usize = NAMESPACE_BYTES_MAX + 1 + NAME_BYTES_MAX;

/// The request whose batches are being sent.
pub(super) struct Producing<'a> {
    pub(super) call: &'a Call,
    pub(super) enlistment: RequestTicket,
    pub(super) memory: Option<&'a Reservation>,
    /// End of the wait for a quota of messages; `None` if the wait has no end.
    pub(super) quota_until: Option<Instant>,
    /// False with `acks=0`. Such a client cannot be sent to the leader, so its batches are
    /// forwarded.
    pub(super) is_answered: bool,
    /// Time that the request has waited for a quota.
    pub(super) throttled: Duration,
}

/// A partition as a request names it.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) name: &'a str,
    pub(super) layout: &'a Result<Layout, BatchFault>,
    pub(super) index: i32,
}

/// The future results of the parts of one batch.
pub(super) struct Appended(Vec<oneshot::Receiver<Result<Offset, Refusal>>>);

/// The state of a connection between its Produce requests.
pub(crate) struct Appender {
    publisher: Option<Publisher>,
    account: MemoryAccount,
    flight: Arc<Flight>,
}

/// The state that the tasks of undecided batches change.
#[derive(Default)]
struct Flight {
    undecided: watch::Sender<usize>,
    is_broken: AtomicBool,
    orders: Mutex<ProducerOrders>,
}

/// An idempotent producer, and the place behind its batch.
type Numbered = (Pair, ProducerSequence);

impl Appended {
    /// The offset of the first record, or the first refusal of any part.
    pub(super) async fn first_offset(self, until: Instant) -> Result<Offset, Refusal> {
        let mut first = None;
        for part in self.0 {
            let result = timeout_at(until, part).await.ok().and_then(Result::ok);
            first.get_or_insert(result.ok_or_else(undecided)??);
        }
        first.ok_or_else(undecided)
    }
}

impl Appender {
    pub(crate) fn new(account: &MemoryAccount) -> Self {
        Self {
            publisher: None,
            account: account.clone(),
            flight: Arc::default(),
        }
    }

    /// Makes the next batch use the credential of a new login.
    pub(crate) fn forget_caller(&self) {
        self.flight.is_broken.store(true, Ordering::Relaxed);
    }

    pub(super) async fn append(
        &mut self,
        request: &mut Producing<'_>,
        to: Destination<'_>,
        batch: KafkaBatch,
    ) -> Result<Appended, BatchFault> {
        let Some(first) = batch.producer.filter(|_| to.name.len() <= TOPIC_BYTES_MAX) else {
            return self.send(request, to, &batch, None).await;
        };
        let pair = Pair {
            topic: to.name.to_owned(),
            index: to.index,
            producer: first.id,
        };
        let next = first.after(batch.count);
        let sent = loop {
            let now = Instant::now().into_std();
            let admission = self.flight.orders().admit(&pair, first, now);
            match admission {
                Admission::Send => {
                    let numbered = Some((pair.clone(), next));
                    break self.send(request, to, &batch, numbered).await;
                }
                Admission::Wait => self.flight.settled().await,
                Admission::Refuse => {
                    let text = "the batch before this one was not stored; send this one after it";
                    break Err(Refusal::new(ErrorCode::NotLeader, text).into());
                }
            }
        };
        sent.inspect_err(|fault| match fault.refusal.code {
            ErrorCode::QuotaExceeded => self.flight.orders().held_back(&pair, next),
            _ => self.flight.orders().refused(&pair, next),
        })
    }

    async fn send(
        &mut self,
        request: &mut Producing<'_>,
        to: Destination<'_>,
        batch: &KafkaBatch,
        mut numbered: Option<Numbered>,
    ) -> Result<Appended, BatchFault> {
        let (call, layout) = (request.call, to.layout.as_ref().map_err(BatchFault::clone)?);
        let number = match request.is_answered {
            true => call.served_partition(layout, to.index)?,
            false => partition(layout, to.index)?.0,
        };
        let ticket = request.enlistment.ticket(batch, layout, to.index)?;
        let since = Instant::now();
        let parts = parts(request, &self.account, batch, layout).await?;
        if self.flight.is_broken.load(Ordering::Relaxed) {
            self.renew().await;
        }
        let mut results = Vec::new();
        for mut part in parts {
            if let Some(ticket) = ticket {
                part.entries.in_transaction(ticket);
            }
            let publish = Publish {
                address: layout.address.clone(),
                entries: part.entries,
                partitioning: Partitioning::All(number),
                acknowledge: Acknowledge::OnSync,
            };
            // A refusal between two parts would make each retry pay for the first one again.
            let until = request.quota_until.filter(|_| results.is_empty());
            let decision = self.publish(request, publish, until).await?;
            let decision = counted(decision, call.link.clone(), since);
            results.push(self.follow(call, decision, part.memory, numbered.take()));
        }
        Ok(Appended(results))
    }

    /// A quota of messages slows the connection down, as in Kafka, and refuses only at `until`.
    async fn publish(
        &mut self,
        request: &mut Producing<'_>,
        publish: Publish,
        until: Option<Instant>,
    ) -> Result<Decision, Refusal> {
        let call = request.call;
        loop {
            let publisher = match self.publisher.clone() {
                Some(publisher) => publisher,
                None => call.cluster.publisher(&call.caller).await?,
            };
            self.publisher = Some(publisher.clone());
            let mut decision = publisher.send_until(publish.clone(), until).await;
            let Some(decided) = (&mut decision).now_or_never() else {
                return Ok(decision);
            };
            let Some((refusal, pause)) = pause_for_quota(&decided) else {
                // The next batch must not be given to a publisher that has ended.
                let is_broken = decided.broken.is_some();
                self.flight.is_broken.fetch_or(is_broken, Ordering::Relaxed);
                return Ok(Box::pin(std::future::ready(decided)));
            };
            if until.is_some_and(|until| until <= Instant::now() + pause) {
                self.flight.is_broken.store(true, Ordering::Relaxed);
                return Err(refusal.clone());
            }
            request.throttled += pause;
            sleep(pause).await;
            self.renew().await;
        }
    }

    async fn renew(&mut self) {
        self.flight.settled().await;
        self.flight.is_broken.store(false, Ordering::Relaxed);
        self.publisher = None;
    }

    /// Awaits a decision in a task of its own, because later batches may wait for it.
    fn follow(
        &self,
        call: &Call,
        decision: impl Future<Output = Decided> + Send + 'static,
        memory: Reservation,
        numbered: Option<Numbered>,
    ) -> oneshot::Receiver<Result<Offset, Refusal>> {
        let (flight, stop) = (
            Arc::clone(&self.flight),
            call.cluster.tasks().stop().clone(),
        );
        let (sender, receiver) = oneshot::channel();
        flight.undecided.send_modify(|count| *count += 1);
        let following = async move {
            let result = tokio::select! {
                biased;
                () = stop.ended() => Err(undecided()),
                decided = decision => flight.note(decided),
            };
            drop(memory);
            flight.leave(numbered, &result);
            // The receiver is gone if the connection is.
            sender.send(result).ok();
            Ok::<(), Infallible>(())
        };
        let tasks = call.cluster.tasks();
        tasks.spawn(Kind::Stream, "kafka batch", following);
        receiver
    }
}

impl Flight {
    async fn settled(&self) {
        // The sender lives as long as this value.
        let mut undecided = self.undecided.subscribe();
        undecided.wait_for(|count| *count == 0).await.ok();
    }

    fn note(&self, decided: Decided) -> Result<Offset, Refusal> {
        let is_broken = decided.broken.is_some();
        self.is_broken.fetch_or(is_broken, Ordering::Relaxed);
        let result = decided.results.into_iter().next();
        let acknowledged = result.ok_or_else(undecided)??;
        Ok(acknowledged.offsets().ok_or_else(undecided)?.start)
    }

    fn leave(&self, numbered: Option<Numbered>, result: &Result<Offset, Refusal>) {
        if let Some((pair, next)) = numbered {
            // A partition checks the transaction before it looks at the producer.
            match result
                .as_ref()
                .map_err(|it| (it.code, TransactionFault::of(it)))
            {
                Ok(_) | Err((ErrorCode::OutOfSequence | ErrorCode::StaleProducer, None)) => {
                    self.orders().known(&pair, Instant::now().into_std());
                }
                Err(_) => self.orders().refused(&pair, next),
            }
        }
        self.undecided.send_modify(|count| *count -= 1);
    }

    fn orders(&self) -> MutexGuard<'_, ProducerOrders> {
        self.orders.lock()
    }
}

/// Counts the messages of a publish when they are acknowledged.
async fn counted(decision: Decision, link: Link, since: Instant) -> Decided {
    let decided = decision.await;
    let stored = decided.results.iter().flatten();
    let offsets = stored.filter_map(|it| it.offsets());
    link.count_published(offsets.map(|it| it.start.until(it.end)).sum(), since);
    decided
}

/// The refusal by a quota of messages, and the pause before the next attempt.
fn pause_for_quota(decided: &Decided) -> Option<(&Refusal, Duration)> {
    let refusal = decided.results.first()?.as_ref().err()?;
    let millis = refusal.retry_after_ms?.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
    (refusal.code == ErrorCode::QuotaExceeded).then_some((refusal, Duration::from_millis(millis)))
}

fn undecided() -> Refusal {
    let text = "the batch was not decided in time, and may still be stored";
    Refusal::new(ErrorCode::Overloaded, text).unknown()
}
