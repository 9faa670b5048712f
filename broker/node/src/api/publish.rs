//! Publishes batches: finds the partition, checks limits, sends the batch to its shard, and waits
//! for the answer.

mod moved;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_engine::catalogue::{Capacity, Object, ObjectKind};
use millrace_engine::command::{BatchHeader, Command};
use millrace_storage::records;
use millrace_types::{
    Address, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ErrorCode, LogId, MESSAGE_FRAMING_BYTES_MAX,
    Refusal, ShardId,
};
use smallvec::SmallVec;

use super::Broker;
use crate::base::deadline::Deadline;
use crate::base::gate::Permit;
use crate::base::options::{ANSWER_WAIT_MAX, CROWDED_WAIT, PUBLISH_LOOK, PUBLISH_WAIT_MAX};
use crate::base::partition::partition_of_id;
use crate::base::refusals::unanswered;
use crate::base::reply::{Pending, Reply};
use crate::model::requests::{Acknowledge, Acknowledged, Batch, Movable, PublishOptions};
use crate::shards::worker::input::{Caller, Proposal, Published, Publishing};
use crate::view::catalogue_view::CatalogueView;

/// One result for each batch, in the order of the batches.
type PublishResults = Vec<Result<Acknowledged, Refusal>>;

/// Resolves to one result for each batch, in the order of the batches.
pub struct PublishFuture(pub(super) Pin<Box<dyn Future<Output = PublishResults> + Send>>);

impl Future for PublishFuture {
    type Output = PublishResults;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

/// A valid batch with the place where it will be stored.
struct Checked {
    address: Arc<Address>,
    partition: u32,
    shard: ShardId,
    log: LogId,
    batch: Batch,
}

/// A batch that was proposed to its shard.
struct Sent {
    address: Arc<Address>,
    partition: u32,
    pending: Pending<Published>,
}

/// Each batch of a publish, as it was sent or refused.
type SentBatches = SmallVec<Result<Sent, Refusal>, 1>;

impl Broker {
    /// Publishes batches, each of which succeeds or fails on its own. They have been sent when this
    /// returns, so that consecutive calls for one queue or partition keep their order without
    /// waiting. Dropping the future does not cancel them.
    pub fn publish(&self, address: &Address, batches: Vec<Batch>) -> PublishFuture {
        self.publish_as(address, batches, Acknowledge::default())
    }

    /// Like `publish`, with a choice of when the publish is acknowledged.
    pub fn publish_as(
        &self,
        address: &Address,
        batches: Vec<Batch>,
        acknowledge: Acknowledge,
    ) -> PublishFuture {
        let options = PublishOptions {
            acknowledge,
            ..PublishOptions::default()
        };
        let view = self.core.view();
        let sent = batches.into_iter().map(|batch| {
            let checked = self.check(&view, address, batch)?;
            let permit = self.admit(&checked)?;
            Ok(self.send(checked, permit, options.acknowledge))
        });
        let until = self.core.host.now() + options.answer_within;
        self.answers(sent.collect(), Deadline::new(until, None))
    }

    /// Like `publish_as`, but slows the publisher down: waits a moment while memory is short, and
    /// up to `patience` before a batch is refused as overloaded. The batches have been sent or
    /// refused when this returns; the inner future waits for the answers.
    pub async fn publish_paced(
        &self,
        address: &Address,
        batches: Vec<Batch>,
        options: PublishOptions,
    ) -> PublishFuture {
        let (mut view, movable) = (self.core.view(), options.movable);
        let host = &self.core.host;
        let start = host.now();
        let bytes = batches.iter().map(|batch| batch.records.len() as u64);
        let seat = self.running.lobby.enter(bytes.sum());
        // The call may keep its batches in memory only if the lobby has reserved memory for them;
        // otherwise it must not wait.
        let patience = seat.as_ref().map_or(Duration::ZERO, |_| options.patience);
        let until = start + patience.min(PUBLISH_WAIT_MAX);
        let slowed = (start + CROWDED_WAIT).min(until);
        while start < slowed && self.core.is_crowded() && host.now() < slowed {
            host.sleep(PUBLISH_LOOK).await;
        }
        let stream = batches.first().and_then(|batch| batch.pipeline.clone());
        let mut sent = SentBatches::with_capacity(batches.len());
        let mut detours = match self.may_have_moved(&view, address, &batches, movable) {
            true => Box::pin(self.detours(&mut view, address, &batches, movable)).await,
            false => moved::Detours::new(),
        };
        for (at, batch) in batches.into_iter().enumerate() {
            let pipeline = batch.pipeline.clone();
            let result = match (self.check(&view, address, batch), detours.remove(&at)) {
                (Ok(checked), None) => {
                    let permit = self.admit_in_time(&checked, until).await;
                    permit.map(|permit| self.send(checked, permit, options.acknowledge))
                }
                (Ok(checked), Some(Ok(detour))) => detour.acknowledge(&view, checked),
                (Err(refusal), _) | (_, Some(Err(refusal))) => Err(refusal),
            };
            if let (Err(refusal), Some(pipeline)) = (&result, pipeline) {
                pipeline.refused(refusal);
            }
            sent.push(result);
        }
        drop(seat);
        let until = start + options.answer_within.min(ANSWER_WAIT_MAX);
        self.answers(sent, Deadline::new(until, stream))
    }

    /// Chooses the shard and partition of a batch and notes the partition in it, so that publishing
    /// it uses the same.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`, `NO_SUCH_PARTITION`, `SHARD_UNAVAILABLE`.
    pub fn aim(&self, address: &Address, batch: &mut Batch) -> Result<(ShardId, u32), Refusal> {
        let view = self.core.view();
        let object = view.require(address)?;
        let (partition, shard, _) = self.place(address, &object, batch)?;
        batch.partition = Some(partition);
        Ok((shard, partition))
    }

    fn answers(&self, sent: SentBatches, mut deadline: Deadline) -> PublishFuture {
        let broker = self.clone();
        PublishFuture(Box::pin(async move {
            let host = &broker.core.host;
            let sleep_until = |due: Instant| host.sleep(due.saturating_duration_since(host.now()));
            let mut results = Vec::with_capacity(sent.len());
            for sent in sent {
                let sent = match sent {
                    Ok(sent) => sent,
                    Err(refusal) => {
                        results.push(Err(refusal));
                        continue;
                    }
                };
                let (address, partition) = (sent.address, sent.partition);
                let answer = tokio::select! {
                    biased;
                    answer = sent.pending.answer() => answer,
                    () = deadline.passed(sleep_until) => Err(unanswered()),
                };
                results.push(broker.acknowledged(&address, partition, answer));
            }
            results
        }))
    }

    fn check(
        &self,
        view: &CatalogueView,
        address: &Address,
        batch: Batch,
    ) -> Result<Checked, Refusal> {
        let object = view.require(address)?;
        let (partition, shard, log) = self.place(address, &object, &batch)?;
        check(address, &object, &batch)?;
        self.check_delays(address, &object, &batch.records)?;
        let declared = object.address.cloned();
        Ok(Checked {
            address: declared.unwrap_or_else(|| Arc::new(address.clone())),
            partition,
            shard,
            log,
            batch,
        })
    }

    fn admit(&self, checked: &Checked) -> Result<Permit, Refusal> {
        let bytes = checked.batch.records.len() as u64;
        self.core.admit(checked.shard, bytes)
    }

    async fn admit_in_time(&self, checked: &Checked, until: Instant) -> Result<Permit, Refusal> {
        let host = &self.core.host;
        loop {
            match self.admit(checked) {
                Err(refusal) if refusal.code == ErrorCode::Overloaded && host.now() < until => {
                    host.sleep(PUBLISH_LOOK).await;
                }
                decided => return decided,
            }
        }
    }

    fn send(&self, checked: Checked, permit: Permit, acknowledge: Acknowledge) -> Sent {
        let Checked {
            address,
            partition,
            shard,
            log,
            batch,
        } = checked;
        let batch_header = header(&batch);
        let pipeline = batch.pipeline;
        let behind = pipeline.clone();
        // Mark the pipeline before the publisher gets the answer: by then the shard may have taken
        // the batches behind this one.
        let (reply, pending) = Reply::heard_by(move |answer| {
            if let (Err(refusal), Some(pipeline)) = (answer, behind) {
                pipeline.refused(refusal);
            }
        });
        // Copy the records: they may be a slice of a large receive buffer, which would stay in
        // memory as long as one of the messages.
        let body = self.core.copy_body(&batch.records);
        self.propose_publish(Proposal {
            shard,
            command: Command::Publish {
                log,
                batch: batch_header,
                dedup: batch.dedup,
            },
            body,
            caller: Caller::Publisher(Publishing {
                reply,
                acknowledge,
                pipeline,
                overflowed: Vec::new(),
                _permit: permit,
            }),
        });
        Sent {
            address,
            partition,
            pending,
        }
    }

    fn place(
        &self,
        address: &Address,
        object: &Object<'_>,
        batch: &Batch,
    ) -> Result<(u32, ShardId, LogId), Refusal> {
        let no_partition = |partition: u32, partitions: usize| {
            Refusal::new(
                ErrorCode::NoSuchPartition,
                format!("{address} has {partitions} partitions, none is number {partition}"),
            )
            .with("address", address.to_string())
        };
        match object.kind {
            ObjectKind::Queue { shard, log, .. } => match batch.partition {
                None | Some(0) => Ok((0, shard, log)),
                Some(partition) => Err(no_partition(partition, 1)),
            },
            ObjectKind::Topic { partitions } => {
                let count = u32::try_from(partitions.len()).unwrap_or(u32::MAX).max(1);
                let partition = match (batch.partition, &batch.dedup) {
                    (Some(partition), _) => partition,
                    (None, Some(dedup)) => partition_of_id(&dedup.id, count),
                    (None, None) => self.running.spread.fetch_add(1, Ordering::Relaxed) % count,
                };
                let place = usize::try_from(partition)
                    .ok()
                    .and_then(|at| partitions.get(at));
                let (shard, log) =
                    place.ok_or_else(|| no_partition(partition, partitions.len()))?;
                Ok((partition, *shard, *log))
            }
        }
    }

    fn acknowledged(
        &self,
        address: &Address,
        partition: u32,
        answer: Result<Published, Refusal>,
    ) -> Result<Acknowledged, Refusal> {
        match answer {
            Ok(Published {
                taken,
                replicas,
                overflowed,
            }) => Ok(Acknowledged {
                partition,
                taken,
                replicas,
                overflowed,
            }),
            Err(refusal) => Err(self.unconfigured(address, refusal)),
        }
    }
}

impl Default for PublishOptions {
    /// Acknowledges when the batch is synced. Does not wait for room, and waits for the answer as
    /// long as possible.
    fn default() -> Self {
        Self {
            patience: Duration::ZERO,
            answer_within: ANSWER_WAIT_MAX,
            acknowledge: Acknowledge::Synced,
            movable: Movable::Nothing,
        }
    }
}

fn header(batch: &Batch) -> BatchHeader {
    BatchHeader {
        count: batch.count,
        bytes: batch.records.len() as u64,
        produced: batch.produced,
        is_packed: batch.is_packed,
        // The shard adds the marks, because only it knows the queue's present rules and the
        // time.
        ..BatchHeader::default()
    }
}

/// Checks the number of messages and their encoded sizes. An encoded message may exceed the limit
/// by its framing; only the decoder, outside this crate, knows the exact size.
fn check(address: &Address, object: &Object<'_>, batch: &Batch) -> Result<(), Refusal> {
    let invalid = |message: String| {
        Refusal::new(ErrorCode::InvalidArgument, message).with("address", address.to_string())
    };
    if batch.is_packed {
        return match object.kind {
            ObjectKind::Topic { .. } => Ok(()),
            ObjectKind::Queue { .. } => Err(invalid("a queue stores no packed batch".to_owned())),
        };
    }
    if batch.count == 0 || batch.count > BATCH_MESSAGES_MAX {
        let count = batch.count;
        return Err(invalid(format!(
            "a batch has 1..={BATCH_MESSAGES_MAX} messages, not {count}"
        )));
    }
    // Check the sizes first: for one message that is too large, the publisher should get the limit
    // of the message and not of the batch.
    let limit = object.message_bytes_max;
    let mut found = 0_u32;
    for record in records::split(batch.records.clone()) {
        let record: Bytes = record.map_err(|error| invalid(error.to_string()))?;
        if record.len() as u64 > u64::from(limit) + u64::from(MESSAGE_FRAMING_BYTES_MAX) {
            return Err(too_large(address, limit, record.len()));
        }
        found = found.saturating_add(1);
    }
    if found != batch.count {
        let count = batch.count;
        return Err(invalid(format!(
            "the batch holds {found} messages, not {count}"
        )));
    }
    if batch.records.len() as u64 > u64::from(BATCH_BYTES_MAX) {
        let bytes = batch.records.len();
        return Err(invalid(format!(
            "a batch has at most {BATCH_BYTES_MAX} bytes, not {bytes}"
        )));
    }
    match object.kind {
        ObjectKind::Queue { capacity, .. } => check_capacity(address, capacity, batch),
        ObjectKind::Topic { .. } => Ok(()),
    }
}

/// Refuses a batch that would not fit even if the queue were empty. With `QUEUE_FULL`, its
/// publisher would wait for room that never comes.
fn check_capacity(address: &Address, capacity: Capacity, batch: &Batch) -> Result<(), Refusal> {
    if batch.dedup.is_some_and(|dedup| dedup.age_ms > 0) {
        // An earlier attempt may have been stored when the queue had a higher limit. Only the queue
        // can recognise a retry of it.
        return Ok(());
    }
    if capacity.takes_oversized && batch.count == 1 {
        return Ok(());
    }
    let (count, mut bytes) = (u64::from(batch.count), batch.records.len() as u64);
    if capacity.counts_bodies && capacity.bytes.is_some_and(|limit| bytes > limit) {
        let overheads = crate::base::marks::overheads(&batch.records);
        bytes -= overheads.into_iter().map(u64::from).sum::<u64>().min(bytes);
    }
    let limits = [
        ("messages", capacity.messages, count),
        ("bytes", capacity.bytes, bytes),
    ];
    for (unit, limit, actual) in limits {
        let Some(limit) = limit.filter(|limit| actual > *limit) else {
            continue;
        };
        let (code, text) = match count {
            1 => (
                ErrorCode::MessageTooLarge,
                format!("{address} holds at most {limit} {unit}, this message alone has {actual}"),
            ),
            _ => (
                ErrorCode::InvalidArgument,
                format!(
                    "{address} holds at most {limit} {unit}, a batch of {actual} never fits; send \
                     smaller batches"
                ),
            ),
        };
        return Err(Refusal::new(code, text)
            .with("address", address.to_string())
            .with("limit", format!("{limit} {unit}"))
            .with("actual", actual.to_string()));
    }
    Ok(())
}

fn too_large(address: &Address, limit: u32, actual: usize) -> Refusal {
    let text = format!("{address} takes messages of at most {limit} bytes, this one has {actual}");
    Refusal::new(ErrorCode::MessageTooLarge, text)
        .with("address", address.to_string())
        .with("limit", limit.to_string())
        .with("actual", actual.to_string())
}
