//! The task behind a publisher. It keeps one stream at a time, and opens a new one when the
//! connection is lost.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use millrace_proto::v1::{
    self, Acknowledgement, OffsetRange, PublishDecision, PublishFrame, PublishReply, PublishResult,
    publish_reply::Reply, publish_result::Outcome,
};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tonic::Code;

use super::batch::{
    Batch, Credit, FRAME_BYTES_MAX, FRAME_MESSAGES_MAX, Item, Sent, Unsent, next_frame,
};
use super::producer::Producer;
use super::stopped_keys::StoppedKeys;
use super::{Ack, Durability, PublisherOptions};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Applied, Error};
use crate::routing::Route;
use crate::stream::{Duplex, is_final};

/// Upper bound for frames without an answer: enough to keep sending during a round trip and a sync,
/// and few enough for the messages behind them to form large batches.
const FRAMES_IN_FLIGHT_MAX: usize = 64;
/// Upper bound for messages taken from the channel before the next frame is sent.
const TAKE_MAX: usize = 4096;

/// Reason of a server that shuts down. It will be back.
const DRAINING: &str = "DRAINING";
/// Reason of a server that cannot take more messages at the moment.
const OVERLOADED: &str = "OVERLOADED";
/// Reason of a server if a quota is used up. It says when to try again if clients only publish too
/// fast.
const QUOTA_EXCEEDED: &str = "QUOTA_EXCEEDED";

type PublishStream = Duplex<PublishFrame, PublishReply>;

/// Owns all messages without an outcome.
pub(super) struct PublishDriver {
    client: Client,
    address: String,
    options: PublisherOptions,
    /// The partition that gets all messages, if there is one.
    partition: Option<u32>,
    inbox: mpsc::UnboundedReceiver<Item>,
    inbox_open: bool,
    room: Arc<Semaphore>,
    producer: Producer,
    waiting: Unsent,
    /// Bytes of the messages that were never sent.
    waiting_bytes: usize,
    /// Frames without an answer, ordered by their sequence numbers.
    sent: VecDeque<Sent>,
    next_number: u64,
    /// Whether the current stream has had an acknowledgement. If so, the next attempt to connect
    /// follows soon.
    has_decided: bool,
    /// The last temporary refusal of the server. Messages that have waited too long are reported
    /// with it.
    refused: Option<Error>,
    stopped: StoppedKeys,
}

/// State of one stream.
struct Connection {
    credit: Credit,
    sequence: u64,
    /// Whether no more frames may be sent on this stream.
    draining: bool,
}

/// Why a stream has ended.
enum PublishEnd {
    /// All messages have an outcome, and all handles were dropped.
    Done,
    /// No more frames may be sent, and every frame that was sent has an answer.
    Drained,
    /// The connection was lost, or the server ended the stream.
    Lost(Error),
}

impl PublishDriver {
    pub(super) fn new(
        client: Client,
        address: String,
        options: PublisherOptions,
        inbox: mpsc::UnboundedReceiver<Item>,
        room: Arc<Semaphore>,
    ) -> Self {
        let producer = if options.dedup {
            Producer::identified()
        } else {
            Producer::anonymous()
        };
        Self {
            client,
            address,
            options,
            partition: None,
            inbox,
            inbox_open: true,
            room,
            producer,
            waiting: Unsent::default(),
            waiting_bytes: 0,
            sent: VecDeque::new(),
            next_number: 0,
            has_decided: false,
            refused: None,
            stopped: StoppedKeys::default(),
        }
    }

    /// Sends all messages to this partition of the topic, if it is set.
    pub(super) fn with_partition(self, partition: Option<u32>) -> Self {
        Self { partition, ..self }
    }

    /// Runs until the publisher was dropped and its messages have an outcome, or cannot have one
    /// soon.
    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new();
        loop {
            if self.waiting.is_empty() {
                match self.inbox.recv().await {
                    Some(item) => self.take(item),
                    None => return,
                }
            }
            // For a topic whose partitions have different leaders, the leader of partition 0
            // forwards the rest.
            let partition = self.partition.unwrap_or(0);
            let route = self.client.route_to(&self.address, partition).await;
            let end = match open(&route).await {
                Ok(stream) => {
                    self.has_decided = false;
                    let end = self.serve(stream, &route).await;
                    if self.has_decided {
                        backoff.reset();
                        self.client.succeeded(&route);
                    }
                    end
                }
                Err(error) => PublishEnd::Lost(error),
            };
            if let PublishEnd::Lost(error) = &end {
                self.client.failed(&route, error);
            }
            match end {
                PublishEnd::Done => return,
                PublishEnd::Drained => self.drained(),
                PublishEnd::Lost(error) => self.lost(&error),
            }
            self.wait(&mut backoff, &route).await;
            self.refused = None;
        }
    }

    /// Runs one stream until it ends.
    async fn serve(&mut self, mut stream: PublishStream, route: &Route) -> PublishEnd {
        let mut connection = Connection {
            credit: Credit::default(),
            sequence: 0,
            draining: false,
        };
        let mut taken = Vec::new();
        let mut leader_watch = self.client.leader_watch(route);
        let mut renewal = pin!(self.client.renewal());
        loop {
            self.fail_stopped();
            if self.waiting.is_empty() && self.sent.is_empty() && !self.inbox_open {
                return PublishEnd::Done;
            }
            if connection.draining && self.sent.is_empty() {
                return PublishEnd::Drained;
            }
            let wants_items = self.inbox_open
                && self.waiting.items.len() < FRAME_MESSAGES_MAX
                && self.waiting_bytes < FRAME_BYTES_MAX;
            let next = self.waiting.next();
            let ready = next.is_some_and(|next| connection.credit.covers(next))
                && !connection.draining
                && self.sent.len() < FRAMES_IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                reply = stream.replies.message() => match reply {
                    Ok(Some(reply)) => {
                        leader_watch.received();
                        if let Err(error) = self.reply(reply, &mut connection) {
                            return PublishEnd::Lost(error);
                        }
                    }
                    Ok(None) => return PublishEnd::Lost(Error::connection_lost()),
                    Err(status) => return PublishEnd::Lost(status.into()),
                },
                () = &mut renewal, if !connection.draining => connection.draining = true,
                () = leader_watch.silent() => return PublishEnd::Lost(Error::connection_lost()),
                count = self.inbox.recv_many(&mut taken, TAKE_MAX), if wants_items => {
                    self.inbox_open = count > 0;
                    taken.drain(..).for_each(|item| self.take(item));
                }
                slot = stream.frames.reserve(), if ready => match slot {
                    Ok(slot) => if let Some(frame) = self.frame(&mut connection) {
                        slot.send(frame);
                    },
                    // The transport has dropped the frame. The replies that are still to come tell
                    // why.
                    Err(_) => connection.draining = true,
                },
            }
        }
    }

    fn take(&mut self, mut item: Item) {
        item.number = self.next_number;
        self.next_number += 1;
        self.waiting_bytes += item.record.len();
        self.waiting.items.push_back(item);
    }

    /// Reports the waiting messages whose keys are stopped.
    fn fail_stopped(&mut self) {
        if self.stopped.is_empty() {
            return;
        }
        for item in std::mem::take(&mut self.waiting.items) {
            match self.stopped.check(&item) {
                Some(error) => {
                    self.waiting_bytes -= item.record.len();
                    self.answer(item, Err(error));
                }
                None => self.waiting.items.push_back(item),
            }
        }
    }

    fn frame(&mut self, connection: &mut Connection) -> Option<PublishFrame> {
        let sequence = connection.sequence + 1;
        let (credit, producer) = (&mut connection.credit, &mut self.producer);
        let (mut frame, sent) =
            next_frame(&mut self.waiting, credit, producer, sequence, &self.address)?;
        frame.acknowledge = super::wish(self.options.acknowledge).into();
        frame.partition = self.partition;
        frame.ignore_keys = self.partition.is_some();
        connection.sequence = sequence;
        let items = self.waiting.items.iter();
        self.waiting_bytes = items.map(|item| item.record.len()).sum();
        self.sent.push_back(sent);
        Some(frame)
    }

    fn reply(&mut self, reply: PublishReply, connection: &mut Connection) -> Result<(), Error> {
        match reply.reply {
            Some(Reply::Credit(more)) => {
                let credit = &mut connection.credit;
                credit.messages = credit.messages.saturating_add(more.messages.into());
                credit.bytes = credit.bytes.saturating_add(more.bytes);
                Ok(())
            }
            Some(Reply::Decision(decision)) => self.decided(decision, connection),
            Some(Reply::Drain(_)) => {
                connection.draining = true;
                Ok(())
            }
            // A reply of a newer protocol version, which can be ignored.
            None => Ok(()),
        }
    }

    fn decided(
        &mut self,
        decision: PublishDecision,
        connection: &mut Connection,
    ) -> Result<(), Error> {
        let at = self
            .sent
            .iter()
            .position(|sent| sent.sequence == decision.sequence);
        let Some(sent) = at.and_then(|at| self.sent.remove(at)) else {
            return Err(Error::protocol(
                "a decision came for a frame that was not sent",
            ));
        };
        if sent.batches.len() != decision.results.len() {
            self.sent.push_front(sent);
            return Err(Error::protocol(
                "a decision does not have a result for each batch",
            ));
        }
        for (batch, result) in sent.batches.into_iter().zip(decision.results) {
            match self.judge(&batch, result) {
                Verdict::Acknowledged(ack) => {
                    self.has_decided = true;
                    self.acknowledge(batch, ack);
                }
                Verdict::Later(error) => {
                    // Stop sending on this stream: later messages must not overtake this batch.
                    connection.draining = true;
                    let attempted = batch.attempted || error.applied == Applied::Unknown;
                    self.refused = Some(error);
                    self.waiting.again.push_back(Batch { attempted, ..batch });
                }
                Verdict::OneByOne => {
                    self.producer.decided(batch.number);
                    self.put_back(batch.items);
                }
                Verdict::Refused(error) => self.fail(batch, &error),
            }
        }
        self.sort_again();
        Ok(())
    }

    fn acknowledge(&mut self, batch: Batch, first: Ack) {
        self.producer.decided(batch.number);
        for (item, place) in batch.items.into_iter().zip(0..) {
            let offset = first.offset.map(|first| first + place);
            self.answer(item, Ok(Ack { offset, ..first }));
        }
    }

    fn fail(&mut self, batch: Batch, error: &Error) {
        self.producer.decided(batch.number);
        let error = match batch.attempted {
            true => error.clone().after_unknown(),
            false => error.clone(),
        };
        for item in batch.items {
            self.answer(item, Err(error.clone()));
        }
    }

    /// Restores the order of the batches that are sent again.
    fn sort_again(&mut self) {
        let again = self.waiting.again.make_contiguous();
        again.sort_by_key(|batch| batch.number);
    }

    /// Returns messages to their old places in the queue. Each will be sent in a batch of its own.
    fn put_back(&mut self, mut items: Vec<Item>) {
        items.iter_mut().for_each(|item| item.alone = true);
        self.waiting_bytes += items.iter().map(|item| item.record.len()).sum::<usize>();
        let waiting = &mut self.waiting.items;
        waiting.extend(items);
        waiting.make_contiguous().sort_by_key(|item| item.number);
    }

    /// Decides for all messages of a lost stream whether they are sent again or reported as failed.
    fn lost(&mut self, error: &Error) {
        // A temporary refusal of the whole stream with `Applied::No` says that frames without an
        // answer were not stored.
        let may_be_stored = error.applied != Applied::No || !is_temporary(error);
        let sent = self.sent.drain(..).flat_map(|sent| sent.batches);
        let sent: Vec<Batch> = sent
            .map(|batch| Batch {
                attempted: batch.attempted || may_be_stored,
                ..batch
            })
            .collect();
        if is_final(error) {
            // The server refuses the call itself, so nothing on this stream was stored. Batches
            // that were sent on an earlier stream may have been.
            self.take_all();
            let again: Vec<Batch> = self.waiting.again.drain(..).collect();
            sent.into_iter()
                .chain(again)
                .for_each(|batch| self.fail(batch, error));
            let items: Vec<Item> = self.waiting.items.drain(..).collect();
            self.waiting_bytes = 0;
            for item in items {
                self.answer(item, Err(error.clone()));
            }
        } else if self.options.retry_unknown || !may_be_stored {
            self.waiting.again.extend(sent);
            self.sort_again();
        } else {
            let mut unknown = error.clone();
            unknown.applied = Applied::Unknown;
            sent.into_iter()
                .for_each(|batch| self.fail(batch, &unknown));
        }
        self.expire(error);
    }

    /// After the end of a stream with a temporary refusal: reports messages that have waited too
    /// long.
    fn drained(&mut self) {
        if let Some(error) = self.refused.clone() {
            self.give_up(&error, Remaining::Waits);
        }
    }

    /// Reports messages that have waited too long; all messages if the publisher was dropped.
    fn expire(&mut self, error: &Error) {
        self.take_all();
        let rest = if self.inbox_open {
            Remaining::Waits
        } else {
            Remaining::Fail
        };
        self.give_up(error, rest);
    }

    /// Reports messages that have waited too long as failed, and treats the others as `rest` says.
    fn give_up(&mut self, error: &Error, rest: Remaining) {
        let (now, limit) = (Instant::now(), self.options.give_up_after);
        let mut error = error.clone();
        error.applied = Applied::No;
        let is_over = |since: Instant| {
            let late = limit.is_some_and(|limit| now.duration_since(since) >= limit);
            late || rest == Remaining::Fail
        };
        let over = |batch: &mut Batch| batch.waits_since().is_none_or(is_over);
        while let Some(batch) = self.waiting.again.pop_front_if(over) {
            self.fail(batch, &error);
        }
        while let Some(item) = self.waiting.items.pop_front_if(|item| is_over(item.since)) {
            self.waiting_bytes -= item.record.len();
            self.answer(item, Err(error.clone()));
        }
    }

    fn take_all(&mut self) {
        loop {
            match self.inbox.try_recv() {
                Ok(item) => self.take(item),
                Err(mpsc::error::TryRecvError::Empty) => return,
                Err(mpsc::error::TryRecvError::Disconnected) => {
                    self.inbox_open = false;
                    return;
                }
            }
        }
    }

    /// Waits before the next attempt to connect, but no longer than the oldest message may wait.
    async fn wait(&self, backoff: &mut Backoff, route: &Route) {
        let again = self.waiting.again.front().and_then(Batch::waits_since);
        let oldest = again.or(self.waiting.items.front().map(|item| item.since));
        let Some(oldest) = oldest else {
            return;
        };
        let asked = self.refused.as_ref().and_then(|error| error.retry_after);
        let mut delay = backoff.delay().max(asked.unwrap_or_default());
        if let Some(limit) = self.options.give_up_after {
            delay = delay.min(limit.saturating_sub(oldest.elapsed()));
        }
        self.client.pause(route, delay).await;
    }

    fn answer(&mut self, mut item: Item, outcome: Result<Ack, Error>) {
        if outcome
            .as_ref()
            .is_err_and(|it| it.code != Code::InvalidArgument)
        {
            self.stopped.stop(&mut item);
        }
        self.room.add_permits(item.cost as usize);
        // Sending fails if the caller dropped the handle, and does not need the outcome.
        drop(item.answer.send(outcome));
    }
}

async fn open(route: &Route) -> Result<PublishStream, Error> {
    let path = "/millrace.v1.Publisher/PublishStream";
    Duplex::open(None, |frames| route.queue_stream(path, frames)).await
}

/// What happens to messages that have not waited too long yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remaining {
    Waits,
    /// The messages are reported as failed, because the publisher was dropped.
    Fail,
}

/// What the answer of the server means for a batch.
enum Verdict {
    /// Stored. The acknowledgement is that of the first message.
    Acknowledged(Ack),
    /// Refused temporarily: send the batch again later, on another stream.
    Later(Error),
    /// Refused because of one of its messages: send each message in a batch of its own.
    OneByOne,
    Refused(Error),
}

impl PublishDriver {
    fn judge(&self, batch: &Batch, result: PublishResult) -> Verdict {
        let error = match result.outcome {
            Some(Outcome::Acknowledged(ack)) => return acknowledged(batch, &ack),
            Some(Outcome::Refused(refused)) => Error::from(refused),
            None => return Verdict::Refused(Error::protocol("a result says nothing")),
        };
        match error.applied {
            Applied::No if is_temporary(&error) => Verdict::Later(error),
            Applied::No
                if error.code == Code::InvalidArgument
                    && batch.items.len() > 1
                    && !batch.attempted =>
            {
                Verdict::OneByOne
            }
            // Send the batch again: the answer then tells whether it was stored.
            Applied::Unknown if self.options.retry_unknown && error.code == Code::Unavailable => {
                Verdict::Later(error)
            }
            _ => Verdict::Refused(error),
        }
    }
}

fn acknowledged(batch: &Batch, ack: &Acknowledgement) -> Verdict {
    let count = u64::try_from(batch.items.len()).ok();
    let length = |offsets: OffsetRange| offsets.end.checked_sub(offsets.first);
    let durability = match ack.durability() {
        v1::Durability::MajoritySynced => Durability::MajoritySynced,
        v1::Durability::Replicated => Durability::Replicated,
        v1::Durability::Received => Durability::Received,
        v1::Durability::Unspecified => {
            let text = "an acknowledgement does not say what it guarantees";
            return Verdict::Refused(Error::protocol(text));
        }
    };
    match (ack.offsets, durability) {
        (Some(offsets), _) if length(offsets) == count => {}
        (None, Durability::Replicated | Durability::Received) => {}
        (None, _) if ack.routed.is_some() => {}
        _ => {
            let text = "an acknowledgement does not cover its batch";
            return Verdict::Refused(Error::protocol(text));
        }
    }
    Verdict::Acknowledged(Ack {
        partition: ack.partition,
        offset: ack.offsets.map(|offsets| offsets.first),
        durability,
        replicas: ack.replicas,
        duplicate: ack.duplicate,
    })
}

/// Whether a refusal ends without anybody's help: the server is shutting down or overloaded, or
/// says when to try again. A damaged shard does not say so. Refusals that need help, such as a full
/// queue or disk, are reported to the caller.
fn is_temporary(error: &Error) -> bool {
    match error.reason.as_str() {
        DRAINING | OVERLOADED | Error::CREDENTIAL_EXPIRED => true,
        QUOTA_EXCEEDED => error.retry_after.is_some(),
        _ => error.code == Code::Unavailable && error.retry_after.is_some(),
    }
}
