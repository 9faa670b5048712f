//! Serves the `Consume` stream of one client: opens or resumes its session, forwards frames and
//! events, keeps the session alive and ends it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_cluster::argument::{self, invalid};
use millrace_cluster::{
    Cluster, Consumer, ConsumerEvent, ConsumerOptions, Delivered, Inbound, LeaderChange,
    OpenConsumer, Resume, SETTLE_TAGS_MAX, SettleResults, Window, draining,
};
use millrace_front::{Portion, Unread};
use millrace_proto::encoded::consume_reply::Reply;
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::{encoded, v1};
use millrace_types::{ErrorCode, RULES_LEVEL, Refusal, SessionId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};
use tonic::Status;

use super::{Client, Refused, refusals, split};
use crate::convert;
use crate::convert::time::{duration, lease};
use crate::services::outbox::{Gone, Outbox};
use crate::services::rare::Rare;
use crate::services::{has_had_time, unreadable};

/// Interval of pings. A client can miss three of them before the time to live of its session is
/// over.
const PING_EVERY: Duration = Duration::from_secs(10);
/// Upper bound of the time to live that a client may ask for, which is the broker's own.
const SESSION_TTL_MAX: Duration = Duration::from_secs(30);
/// Number of pings in the time to live of a session, if that makes them more frequent.
const PINGS_MIN: u32 = 3;
/// Time limit for the first frame of a stream.
const OPEN_WITHIN: Duration = Duration::from_secs(10);
/// Upper bound for undecided settlement frames. Further frames of the client wait in the transport.
const SETTLES_MAX: usize = 1_000;

type SessionEnd = Result<Result<(), Refusal>, Gone>;

/// Serves a stream to its end.
pub(super) async fn serve(
    cluster: Cluster,
    client: Client,
    mut frames: Inbound<v1::ConsumeFrame>,
    outbox: Outbox<encoded::ConsumeReply>,
) {
    let opened = tokio::select! {
        biased;
        () = cluster.tasks().stop().ended() => Err(draining()),
        () = outbox.closed() => return,
        // Boxed, so that an idle session does not keep the memory of this call.
        opened = Box::pin(open(&cluster, &client, &mut frames)) => opened,
    };
    let ended = match opened {
        Ok(consumer) => {
            let session = Session::new(cluster, consumer, &outbox, &client);
            session.run(frames).await
        }
        Err(refusal) => Ok(Err(refusal)),
    };
    if let Ok(Err(refusal)) = ended {
        outbox.fail(refusal).await;
    }
}

/// Opens the session that the first frame describes. If the leader of the queue changes, the stream
/// ends, and the client has to attach to its session again.
async fn open(
    cluster: &Cluster,
    client: &Client,
    frames: &mut Inbound<v1::ConsumeFrame>,
) -> Result<Consumer, Refusal> {
    let late = |_| invalid("open", format!("did not come within {OPEN_WITHIN:?}"));
    let first = timeout(OPEN_WITHIN, frames.message()).await.map_err(late)?;
    let first = first.map_err(|status| unreadable(&status))?;
    let Some(v1::ConsumeFrame {
        frame: Some(Frame::Open(open)),
        begun,
        in_flight_max: None,
        cancel: false,
        ..
    }) = first
    else {
        let text = "is missing: it is the first frame, without `in_flight_max` and `cancel`";
        return Err(invalid("open", text));
    };
    check_begun(&begun)?;
    let open = request(open)?;
    let change = LeaderChange::Ends;
    let mut consumer = cluster.consume(&client.caller, open, change).await?;
    consumer.begin(&begun);
    if client.caller.is_passed_on() {
        consumer.relay();
    }
    Ok(consumer)
}

fn check_begun(tags: &[Bytes]) -> Result<(), Refusal> {
    if tags.len() <= SETTLE_TAGS_MAX {
        return Ok(());
    }
    let text = format!("has {} tags; want at most {SETTLE_TAGS_MAX}", tags.len());
    Err(invalid("begun", text))
}

fn request(open: v1::ConsumeOpen) -> Result<OpenConsumer, Refusal> {
    let resume = if open.session.is_empty() {
        None
    } else {
        Some(Resume {
            session: session_id(&open.session)?,
            held: open.held,
        })
    };
    let lease = match &open.lease {
        Some(_) if open.lease_until_session_ends => {
            return Err(invalid(
                "lease",
                "does not go with `lease_until_session_ends`",
            ));
        }
        None if open.lease_until_session_ends => Some(Duration::MAX),
        open_lease => open_lease.as_ref().map(lease).transpose()?,
    };
    let ttl = open.session_ttl.as_ref();
    let ttl_ms = ttl.map(|ttl| argument::millis("session_ttl", ttl, SESSION_TTL_MAX));
    Ok(OpenConsumer {
        address: argument::address(&open.address)?,
        consumer: open.consumer,
        resume,
        in_flight: Window {
            messages: open.in_flight_max,
            bytes: open.in_flight_bytes_max,
        },
        credit: open.credit.map(convert::credit).unwrap_or_default(),
        lease,
        policy: super::failure_policy(open.failure_policy)?,
        options: ConsumerOptions {
            session_ttl: ttl_ms.transpose()?.map(Duration::from_millis),
            exclusive: open.exclusive,
            priority: open.priority,
            selector: argument::consumer_selector(&open.selector)?,
            prefetches: open.prefetches,
        },
    })
}

/// Decodes the id of a session: 8 bytes, big-endian.
fn session_id(session: &Bytes) -> Result<SessionId, Refusal> {
    let bytes: [u8; 8] = session.as_ref().try_into().map_err(|_| {
        let text = "this is no session of ours; open a new one";
        Refusal::new(ErrorCode::SessionExpired, text).with("field", "session")
    })?;
    Ok(SessionId::new(u64::from_be_bytes(bytes)))
}

struct Session<'a> {
    cluster: Cluster,
    consumer: Consumer,
    outbox: &'a Outbox<encoded::ConsumeReply>,
    client: &'a Client,
    room: DeliveryRoom<'a>,
    /// Undecided settlement frames, by a number that this stream assigns: the numbers of the client
    /// may repeat.
    settles: HashMap<u64, Settling>,
    sequence: u64,
    heard: Instant,
    input: SessionInput,
    /// When the client was told that the node drains; `None` if it was not told yet.
    told: Option<Instant>,
}

/// A settlement frame without a complete result.
struct Settling {
    /// Number that the client gave the frame.
    sequence: u64,
    /// Tags that were refused before the cluster saw them.
    refused: Refused,
}

/// The state of the client's half of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionInput {
    Open,
    /// The client has ended its frames. The session stays and can be resumed.
    Ended,
    /// The client has closed the session.
    Closed,
}

/// Memory for the deliveries that are being read.
struct DeliveryRoom<'a> {
    unread: &'a Arc<Unread>,
    taken: Mutex<Option<Portion>>,
    /// Notified when deliveries got no memory, because the client has to read earlier ones first.
    blocked: Notify,
}

impl DeliveryRoom<'_> {
    /// Reserves memory for deliveries and returns its size, which may be smaller than `bytes`.
    /// Returns 0 if the client has to read earlier deliveries first.
    fn take(&self, bytes: u64) -> u64 {
        let mut taken = self.lock();
        // Releases the reservation of a read that returned nothing.
        *taken = None;
        *taken = self.unread.try_take(bytes);
        if taken.is_none() {
            self.blocked.notify_one();
        }
        taken.as_ref().map_or(0, Portion::bytes)
    }

    /// Takes the reservation for deliveries that have been read, and adjusts it to their size.
    fn of(&self, bytes: u64) -> Portion {
        let taken = self.lock().take();
        let taken = taken.unwrap_or_else(|| self.unread.enter(0));
        taken.fit(bytes)
    }

    /// Resolves when deliveries that got no memory may get some now. Cancel-safe, because the next
    /// read asks for memory again.
    async fn unblocked(&self) {
        self.blocked.notified().await;
        self.unread.roomy().await;
    }

    fn lock(&self) -> MutexGuard<'_, Option<Portion>> {
        self.taken.lock()
    }
}

impl<'a> Session<'a> {
    fn new(
        cluster: Cluster,
        consumer: Consumer,
        outbox: &'a Outbox<encoded::ConsumeReply>,
        client: &'a Client,
    ) -> Self {
        Self {
            cluster,
            consumer,
            outbox,
            client,
            room: DeliveryRoom {
                unread: &client.unread,
                taken: Mutex::new(None),
                blocked: Notify::new(),
            },
            settles: HashMap::new(),
            sequence: 0,
            heard: Instant::now(),
            input: SessionInput::Open,
            told: None,
        }
    }

    async fn run(mut self, mut frames: Inbound<v1::ConsumeFrame>) -> SessionEnd {
        self.send(Reply::Opened(self.opened())).await?;
        let stop = self.cluster.tasks().stop().clone();
        let mut stopped = Rare::new(stop.ended());
        let mut ping = pings_every(PING_EVERY.min(self.consumer.session_ttl() / PINGS_MIN));
        loop {
            match self.input {
                SessionInput::Ended if self.settles.is_empty() => return Ok(Ok(())),
                SessionInput::Closed if self.settles.is_empty() => {
                    return Ok(self.consumer.close().await);
                }
                SessionInput::Open | SessionInput::Ended | SessionInput::Closed => {}
            }
            // Another node reads only as fast as its client, and has its own limits for that. Its
            // settlements and signs of life must not wait for the replies.
            let is_shared = frames.is_shared();
            let is_full = is_shared && self.outbox.is_full();
            let listening =
                self.input == SessionInput::Open && (self.settles.len() < SETTLES_MAX || is_shared);
            let is_idle = self.settles.is_empty() && !self.consumer.is_busy();
            let room = |bytes| self.room.take(bytes);
            tokio::select! {
                biased;
                () = stopped.happened() => return Ok(Err(self.unfinished())),
                () = self.outbox.closed() => return Err(Gone),
                () = has_had_time(self.told), if is_idle => return Ok(Err(draining())),
                event = self.consumer.next(&room), if !is_full => match event {
                    Some(event) => match self.tell(event).await? {
                        Ok(()) => {}
                        Err(refusal) => return Ok(Err(refusal)),
                    },
                    None => return Ok(Err(expired("the session is over"))),
                },
                frame = frames.message(), if listening => {
                    if let Err(refusal) = self.take(frame).await? {
                        return Ok(Err(refusal));
                    }
                }
                () = self.room.unblocked(), if !is_full => {}
                () = self.outbox.roomy(), if is_full => {}
                _ = ping.tick() => {
                    let is_silent = self.heard.elapsed() > self.consumer.session_ttl();
                    // A client that holds messages may be too busy with them to answer pings, so
                    // only an idle one is disconnected.
                    if listening && is_silent && !self.consumer.may_be_silent() {
                        return Ok(Err(self.silent().await));
                    }
                    if !is_full {
                        self.send(Reply::Ping(v1::Ping {})).await?;
                    }
                }
            }
        }
    }

    fn opened(&self) -> v1::ConsumeOpened {
        let window = self.consumer.in_flight();
        v1::ConsumeOpened {
            session: self.consumer.session().get().to_be_bytes().to_vec().into(),
            session_ttl: Some(duration(self.consumer.session_ttl())),
            in_flight_max: window.messages,
            in_flight_bytes_max: window.bytes,
        }
    }

    /// Handles a frame of the client.
    async fn take(
        &mut self,
        frame: Result<Option<v1::ConsumeFrame>, Status>,
    ) -> Result<Result<(), Refusal>, Gone> {
        let frame = match frame {
            Ok(frame) => frame,
            Err(status) => return Ok(Err(unreadable(&status))),
        };
        self.heard = Instant::now();
        self.consumer.touch();
        let Some(frame) = frame else {
            self.input = SessionInput::Ended;
            return Ok(Ok(()));
        };
        if let Err(refusal) = check_begun(&frame.begun) {
            return Ok(Err(refusal));
        }
        self.consumer.begin(&frame.begun);
        if frame.client_gone {
            self.consumer.client_gone();
            self.input = SessionInput::Ended;
            return Ok(Ok(()));
        }
        let changes = frame.cancel || frame.in_flight_max.is_some();
        if changes && let Err(refusal) = Box::pin(self.change(&frame)).await {
            return Ok(Err(refusal));
        }
        match frame.frame {
            None if changes => {}
            Some(Frame::Credit(credit)) => self.consumer.credit(convert::credit(credit)),
            Some(Frame::Settle(batch)) => return self.settle(batch).await,
            Some(Frame::Drain(v1::ConsumeDrain {})) => return Ok(self.consumer.drain()),
            Some(Frame::Pong(v1::Pong {})) => {}
            Some(Frame::Close(v1::ConsumeClose {})) => self.input = SessionInput::Closed,
            Some(Frame::Open(_)) => {
                return Ok(Err(invalid(
                    "open",
                    "came twice; it is the first frame only",
                )));
            }
            None => return Ok(Err(invalid("frame", "is empty or of a kind not known"))),
        }
        Ok(Ok(()))
    }

    /// Changes the window of the session, or cancels it.
    async fn change(&mut self, frame: &v1::ConsumeFrame) -> Result<(), Refusal> {
        let field = "in_flight_max or cancel";
        self.cluster.require_level(RULES_LEVEL, field).await?;
        if let Some(messages) = frame.in_flight_max {
            self.consumer.set_window(messages);
        }
        match frame.cancel {
            true => self.consumer.cancel().await,
            false => Ok(()),
        }
    }

    /// Forwards settlements to the cluster. The inner error ends the stream.
    async fn settle(&mut self, batch: v1::SettleBatch) -> Result<Result<(), Refusal>, Gone> {
        let sequence = batch.sequence;
        let (entries, refused) = match split(batch.settlements) {
            Ok(split) => split,
            Err(refusal) => return Ok(Err(refusal.with("sequence", sequence.to_string()))),
        };
        let settling = Settling { sequence, refused };
        if entries.is_empty() {
            let results = settling.results(Vec::new(), 0);
            return self.send(Reply::Results(results)).await.map(Ok);
        }
        self.sequence += 1;
        self.settles.insert(self.sequence, settling);
        Ok(self.consumer.settle(self.sequence, entries))
    }

    /// Sends an event to the client. The inner error ends the stream.
    async fn tell(&mut self, event: ConsumerEvent) -> Result<Result<(), Refusal>, Gone> {
        match event {
            ConsumerEvent::Deliveries(delivered) => self.deliver(delivered).await?,
            ConsumerEvent::Settled(SettleResults {
                sequence,
                settled,
                refused,
            }) => {
                if let Some(settling) = self.settles.remove(&sequence) {
                    let results = settling.results(refused, settled);
                    self.send(Reply::Results(results)).await?;
                }
            }
            ConsumerEvent::LeasesLost(tags) => {
                // The tags of a large window would exceed the frame size that clients accept.
                for tags in tags.chunks(SETTLE_TAGS_MAX) {
                    let tags = tags.to_vec();
                    self.send(Reply::Lost(v1::LeasesLost { tags })).await?;
                }
            }
            ConsumerEvent::CaughtUp => self.send(Reply::CaughtUp(v1::CaughtUp {})).await?,
            ConsumerEvent::Drain => {
                let reason = "the node is going down".to_owned();
                self.send(Reply::Drain(v1::Drain { reason })).await?;
                self.told = Some(Instant::now());
            }
            ConsumerEvent::Closed(refusal) => return Ok(Err(refusal)),
        }
        Ok(Ok(()))
    }

    /// Sends the deliveries of one event. They always fit into one frame.
    async fn deliver(&mut self, mut delivered: Vec<Delivered>) -> Result<(), Gone> {
        self.client.count_leased(self.consumer.queue(), &delivered);
        convert::detach(delivered.iter_mut().map(|one| &mut one.message));
        let bytes: usize = delivered.iter().map(|one| one.message.len()).sum();
        let deliveries = delivered.into_iter().map(convert::delivery).collect();
        let reply = Reply::Deliveries(encoded::Deliveries { deliveries });
        let reply = encoded::ConsumeReply { reply: Some(reply) };
        let room = self.room.of(bytes as u64);
        self.outbox.send_large(reply, room).await
    }

    /// The refusal when the stream has to end. Undecided settlements may still be applied.
    fn unfinished(&self) -> Refusal {
        if self.settles.is_empty() {
            draining()
        } else {
            draining().unknown()
        }
    }

    /// Closes the session of a client that gave no sign of life. If it holds messages, the session
    /// stays for its time to live, as when the connection is lost.
    async fn silent(self) -> Refusal {
        let ttl = self.consumer.session_ttl();
        if !self.consumer.is_busy() {
            // If the session cannot be closed now, it ends after its time to live.
            let _ends_anyway = self.consumer.close().await;
        }
        expired(&format!(
            "nothing was heard for {ttl:?}; the session is closed"
        ))
    }

    async fn send(&mut self, reply: Reply) -> Result<(), Gone> {
        let reply = encoded::ConsumeReply { reply: Some(reply) };
        self.outbox.send(reply).await
    }
}

impl Settling {
    fn results(self, refused: Vec<(Bytes, Refusal)>, settled: u32) -> v1::SettleResults {
        v1::SettleResults {
            sequence: self.sequence,
            refused: refusals(self.refused, refused),
            settled,
        }
    }
}

/// A timer for the pings of a stream.
pub(crate) fn pings() -> Interval {
    pings_every(PING_EVERY)
}

fn pings_every(period: Duration) -> Interval {
    let period = period.max(Duration::from_millis(1));
    let mut pings = interval_at(Instant::now() + period, period);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pings
}

fn expired(text: &str) -> Refusal {
    Refusal::new(ErrorCode::SessionExpired, text)
}
