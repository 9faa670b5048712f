//! The `Publisher` service: publishes messages to queues and topics. Each answer reports the
//! durability. If a stream ends early, its last error says whether undecided frames may have been
//! applied.

mod in_order;

use std::collections::VecDeque;
use std::future::poll_fn;

use futures::future::BoxFuture;
use millrace_cluster::argument::{self, Destination, invalid};
use millrace_cluster::{
    Amount, Caller, Decided, Decision, Entries, Inbound, Lapse, Partitioning, Publish,
    ReplySubject, draining,
};
use millrace_proto::v1;
use millrace_proto::v1::publish_reply::Reply;
use millrace_proto::v1::publisher_server::Publisher;
use millrace_types::{Address, Applied, ErrorCode, Refusal};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use super::credit::{Account, Idle};
use super::outbox::{Gone, Outbox, Replies, outbox};
use super::rare::Rare;
use super::serve::serve;
use super::{Front, caller, has_had_time, unreadable};
use crate::convert;
use crate::convert::durability;
use crate::refusals::Weights;
use crate::status::status;
use crate::transport::Spawner;
use in_order::InOrder;

/// Upper bound for undecided frames of one stream. Some dozen streams of small frames stay below
/// the limit at which a shard refuses messages. Further frames wait in the flow-control window of
/// the connection.
const FRAMES_MAX: usize = 256;

/// Implements `Publisher`.
#[derive(Clone, Debug)]
pub(super) struct PublisherService(pub(super) Front);

serve! {
    impl Publisher for PublisherService {
        type PublishStreamStream = Replies<v1::PublishReply>;
        fn publish(v1::PublishRequest) -> v1::PublishResponse;
        fn publish_stream(Streaming<v1::PublishFrame>) -> Replies<v1::PublishReply>;
    }
}

impl PublisherService {
    async fn publish(
        &self,
        request: Request<v1::PublishRequest>,
    ) -> Result<Response<v1::PublishResponse>, Status> {
        let destination = argument::destination(&request.get_ref().address);
        // While the node drains, clients still get the answers that they wait for.
        if !matches!(destination, Ok(Destination::Requester(_))) {
            self.0.admit()?;
        }
        let caller = caller(&request);
        let v1::PublishRequest {
            address,
            messages,
            batches,
            acknowledge,
            partition,
            ignore_keys,
            require_route,
        } = request.into_inner();
        let mut entries = Entries::new(messages, batches).map_err(status)?;
        if require_route {
            entries.require_route();
        }
        let destination = or_reply_subject(destination, &address, &mut entries).map_err(status)?;
        let (weights, since) = (Weights::of(&entries), Instant::now());
        let count = entries.len();
        let partitioning = partitioning(partition, ignore_keys).map_err(status)?;
        let cluster = &self.0.cluster;
        let results = match destination {
            Destination::Requester(address) => cluster.answer(&caller, address, &entries).await,
            Destination::Declared(address) => {
                match publish(address, entries, acknowledge, partitioning) {
                    Ok(publish) => cluster.publish(&caller, publish).await,
                    Err(refusal) => vec![Err(refusal); count],
                }
            }
        };
        let results = results.into_iter().map(convert::published).collect();
        let results = convert::bounded::results(results);
        if !caller.is_passed_on() {
            self.0.refusals.published(&weights, &results);
            self.0
                .meter
                .published(weights.acknowledged(&results), since);
        }
        Ok(Response::new(v1::PublishResponse { results }))
    }

    async fn publish_stream(
        &self,
        request: Request<Streaming<v1::PublishFrame>>,
    ) -> Result<Response<Replies<v1::PublishReply>>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let needs_offsets = !caller.is_passed_on() && durability::needs_offsets(request.metadata());
        let connection = request.extensions().get().cloned();
        let frames = request.into_inner().into();
        let started = start(&self.0, connection, &caller, frames, needs_offsets);
        started.await.map(Response::new)
    }
}

/// Begins to serve a `PublishStream`.
pub(super) async fn start(
    front: &Front,
    connection: Option<Spawner>,
    caller: &Caller,
    frames: Inbound<v1::PublishFrame>,
    needs_offsets: bool,
) -> Result<Replies<v1::PublishReply>, Status> {
    let (outbox, replies) = outbox();
    let (account, grant) = Account::open();
    let publisher = front.cluster.publisher(caller).await.map_err(status)?;
    let stream = PublishStream {
        is_passed_on: caller.is_passed_on(),
        needs_offsets,
        lapse: publisher.lapse(),
        publisher,
        front: front.clone(),
        outbox,
        account,
        sending: None,
        pending: InOrder::new(),
        frames: VecDeque::new(),
        sequence: 0,
    };
    let serving = Box::pin(stream.run(grant, frames));
    front.run_stream(connection, "publish stream", serving);
    Ok(replies)
}

/// Reads which partitions a publisher wants.
fn partitioning(partition: Option<u32>, ignore_keys: bool) -> Result<Partitioning, Refusal> {
    match (partition, ignore_keys) {
        (Some(partition), true) => Ok(Partitioning::All(partition)),
        (Some(partition), false) => Ok(Partitioning::Unkeyed(partition)),
        (None, true) => Err(invalid("ignore_keys", "is set without a partition")),
        (None, false) => Ok(Partitioning::ByKey),
    }
}

/// Builds the publish that a frame or request asks for.
///
/// # Errors
/// If the acknowledgement is invalid. Then every entry is refused.
fn publish(
    address: Address,
    entries: Entries,
    acknowledge: i32,
    partitioning: Partitioning,
) -> Result<Publish, Refusal> {
    Ok(Publish {
        address,
        acknowledge: durability::acknowledge(acknowledge)?,
        entries,
        partitioning,
    })
}

/// Turns a publish to the reply address of a subject into one to its exchange.
fn or_reply_subject(
    parsed: Result<Destination, Refusal>,
    address: &str,
    entries: &mut Entries,
) -> Result<Destination, Refusal> {
    parsed.or_else(|refusal| ReplySubject::parse(address).ok_or(refusal)?.direct(entries))
}

/// The error that ends a stream after a message was not stored: later messages must not overtake
/// it. The undecided frames were not applied.
fn cut(why: &Refusal) -> Refusal {
    let text = format!(
        "the stream ends, so that nothing overtakes: {}",
        why.message
    );
    Refusal {
        code: ErrorCode::NotLeader,
        message: text,
        applied: Applied::No,
        ..why.clone()
    }
}

/// Waits until the pending frame is sent; forever if there is none. Cancel-safe.
async fn sending(frame: &mut Option<BoxFuture<'static, Decision>>) -> Decision {
    match frame {
        Some(frame) => frame.await,
        None => std::future::pending().await,
    }
}

/// A publish stream of one client.
struct PublishStream {
    /// Whether another node forwards the stream. That node counts the refusals.
    is_passed_on: bool,
    /// Whether the client takes `MAJORITY_SYNCED` only with offsets.
    needs_offsets: bool,
    publisher: millrace_cluster::Publisher,
    /// Ends the stream when the client's credential expires.
    lapse: Lapse,
    front: Front,
    outbox: Outbox<v1::PublishReply>,
    account: Account,
    /// The last frame, while it waits to be sent. Meanwhile no other frame is read, and later ones
    /// wait in the flow-control window of the connection.
    sending: Option<BoxFuture<'static, Decision>>,
    pending: InOrder<Decision>,
    /// The frames of `pending`, and then that of `sending`.
    frames: VecDeque<Frame>,
    /// Number of the last frame that was read.
    sequence: u64,
}

/// A frame without results.
struct Frame {
    sequence: u64,
    weights: Weights,
    cost: Amount,
    read_at: Instant,
}

impl PublishStream {
    async fn run(mut self, grant: v1::PublishCredit, frames: Inbound<v1::PublishFrame>) {
        match self.serve(grant, frames).await {
            Ok(Ok(())) | Err(Gone) => {}
            Ok(Err(refusal)) => self.outbox.fail(refusal).await,
        }
    }

    /// Serves the stream until the client has ended it and all frames have results. After an error
    /// no more frames are read, and the error follows the last result.
    async fn serve(
        &mut self,
        grant: v1::PublishCredit,
        mut frames: Inbound<v1::PublishFrame>,
    ) -> Result<Result<(), Refusal>, Gone> {
        self.send(Reply::Credit(grant)).await?;
        let stop = self.front.stop().clone();
        let (mut stopped, mut drains) = (Rare::new(stop.ended()), Rare::new(stop.draining()));
        let mut told = None;
        let mut end: Option<Result<(), Refusal>> = None;
        loop {
            if self.is_idle()
                && let Some(end) = end
            {
                return Ok(end);
            }
            let room = self.pending.len() < FRAMES_MAX && self.sending.is_none();
            let listening = end.is_none() && room;
            let is_idle = self.is_idle();
            tokio::select! {
                biased;
                () = stopped.happened() => return Ok(Err(self.undecided())),
                () = self.outbox.closed() => return Err(Gone),
                () = has_had_time(told), if is_idle => return Ok(Err(draining())),
                () = drains.happened(), if told.is_none() => {
                    told = Some(Instant::now());
                    let reason = "the node is going down".to_owned();
                    self.send(Reply::Drain(v1::Drain { reason })).await?;
                }
                Some(decided) = poll_fn(|it| self.pending.poll_next(it)), if !is_idle => {
                    self.tell(decided.results).await?;
                    if let (None, Some(why)) = (&end, decided.broken) {
                        end = Some(Err(cut(&why)));
                    }
                }
                decision = sending(&mut self.sending) => {
                    self.sending = None;
                    self.pending.push(decision);
                }
                // Frames that were read before the credential expired still get their results.
                refusal = self.lapse.ended(), if end.is_none() => end = Some(Err(refusal)),
                frame = frames.message(), if listening => end = self.take(frame),
            }
        }
    }

    /// Handles a frame of the client. Returns `Some` if no more frames are read.
    #[expect(
        clippy::async_yields_async,
        reason = "sending ends before the decision"
    )]
    fn take(
        &mut self,
        frame: Result<Option<v1::PublishFrame>, Status>,
    ) -> Option<Result<(), Refusal>> {
        let frame = match frame {
            Ok(Some(frame)) => frame,
            Ok(None) => return Some(Ok(())),
            Err(status) => return Some(Err(unreadable(&status))),
        };
        let v1::PublishFrame {
            sequence,
            address,
            messages,
            batches,
            acknowledge,
            partition,
            ignore_keys,
            require_route,
        } = frame;
        let mut entries = match self.check(sequence, messages, batches) {
            Ok(entries) => entries,
            Err(refusal) => return Some(Err(refusal.with("sequence", sequence.to_string()))),
        };
        if require_route {
            entries.require_route();
        }
        self.sequence = sequence;
        self.frames.push_back(Frame {
            sequence,
            weights: Weights::of(&entries),
            cost: entries.amount(),
            read_at: Instant::now(),
        });
        let count = entries.len();
        let destination = or_reply_subject(argument::destination(&address), &address, &mut entries);
        let destination = partitioning(partition, ignore_keys)
            .and_then(|partitioning| Ok((partitioning, destination?)));
        let publisher = self.publisher.clone();
        self.sending = Some(Box::pin(async move {
            let publish = match destination {
                Ok((_, Destination::Requester(address))) => {
                    return publisher.answer(address, entries).await;
                }
                Ok((partitioning, Destination::Declared(address))) => {
                    publish(address, entries, acknowledge, partitioning)
                }
                Err(refusal) => Err(refusal),
            };
            match publish {
                Ok(publish) => publisher.send(publish).await,
                Err(refusal) => Box::pin(std::future::ready(Decided {
                    results: vec![Err(refusal); count],
                    broken: None,
                })),
            }
        }));
        None
    }

    fn is_idle(&self) -> bool {
        self.frames.is_empty()
    }

    fn check(
        &mut self,
        sequence: u64,
        messages: Vec<v1::Message>,
        batches: Vec<v1::RecordBatch>,
    ) -> Result<Entries, Refusal> {
        let expected = self.sequence + 1;
        if sequence != expected {
            let text = format!("is {sequence}; want {expected}");
            return Err(invalid("sequence", text));
        }
        let entries = Entries::new(messages, batches)?;
        self.account.spend(entries.amount())?;
        Ok(entries)
    }

    /// Sends the results of the oldest frame.
    async fn tell(&mut self, results: Vec<millrace_cluster::Published>) -> Result<(), Gone> {
        let frame = self.frames.pop_front().expect("each decision has a frame");
        let results = results.into_iter().map(convert::published).collect();
        let mut results = convert::bounded::results(results);
        if self.needs_offsets {
            results.iter_mut().for_each(durability::understate);
        }
        if !self.is_passed_on {
            self.front.refusals.published(&frame.weights, &results);
            let messages = frame.weights.acknowledged(&results);
            self.front.meter.published(messages, frame.read_at);
        }
        let sequence = frame.sequence;
        let decision = v1::PublishDecision { sequence, results };
        self.send(Reply::Decision(decision)).await?;
        let idle = if self.is_idle() { Idle::Yes } else { Idle::No };
        match self.account.decide(frame.cost, idle) {
            Some(grant) => self.send(Reply::Credit(grant)).await,
            None => Ok(()),
        }
    }

    /// The refusal if the node stops while frames are undecided. They may still be applied.
    fn undecided(&self) -> Refusal {
        if self.is_idle() {
            draining()
        } else {
            let frames = self.frames.len();
            draining().unknown().with("frames", frames.to_string())
        }
    }

    async fn send(&mut self, reply: Reply) -> Result<(), Gone> {
        self.outbox
            .send(v1::PublishReply { reply: Some(reply) })
            .await
    }
}
