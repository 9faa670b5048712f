//! Joins the frames of an open connection to commands, and passes these to their channels.
//!
//! Publishes and other commands each have a window of bytes that are not finished. The socket is
//! read until a command finds its window full, so acks pass the publishes that wait before them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt as _;
use millrace_front::{Purpose, Reservation, Share};
use millrace_types::{ErrorCode, MESSAGE_BYTES_MAX};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;

use super::Ending;
use super::socket::FrameSource;
use crate::channel::{Channel, ChannelHandle, Command, Incoming};
use crate::client::Client;
use crate::fault::{Code, Fault};
use crate::outbox::Traffic;
use crate::wire::{Content, ContentHeader, Frame, FrameKind, Method, MethodId, Publish};

const PUBLISH_WINDOW_BYTES: u32 = 8 << 20;
const METHOD_WINDOW_BYTES: u32 = 1 << 20;
/// Approximate memory of a command beside its frames.
const COMMAND_BYTES: usize = 1 << 10;
/// Estimate of the memory of an idle channel with its task.
const CHANNEL_BYTES: u64 = 4 << 10;
/// Upper bound for silence in the middle of a message, whose memory is reserved.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Interval at which a connection that is not read is checked. A client is told that it is blocked
/// after this time.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Upper bound of the wait for memory that the connection itself may be holding.
const SELF_WAIT_MAX: Duration = Duration::from_secs(10);

/// A method that concerns the whole connection.
#[derive(Debug)]
pub(super) enum Request {
    UpdateSecret(MethodId, Bytes),
}

#[derive(Debug)]
pub(super) struct Dispatcher {
    client: Arc<Client>,
    channels: HashMap<u16, ChannelHandle>,
    /// The publish of each channel whose content is not complete.
    partial: HashMap<u16, Partial>,
    tasks: TaskTracker,
    publishes: Arc<Semaphore>,
    methods: Arc<Semaphore>,
}

#[derive(Debug)]
enum Partial {
    Method(Publish),
    Body(PartialBody),
    /// The number of body bytes to come of a message that is refused.
    Skipped(u64),
}

#[derive(Debug)]
struct PartialBody {
    publish: Publish,
    properties: Bytes,
    body: BytesMut,
    body_bytes: usize,
    memory: Option<Reservation>,
}

impl Dispatcher {
    pub(super) fn new(client: Arc<Client>) -> Self {
        Self {
            client,
            channels: HashMap::new(),
            partial: HashMap::new(),
            tasks: TaskTracker::new(),
            publishes: Arc::new(Semaphore::new(PUBLISH_WINDOW_BYTES as usize)),
            methods: Arc::new(Semaphore::new(METHOD_WINDOW_BYTES as usize)),
        }
    }

    /// Tells the channels that no command follows, and returns their tasks.
    pub(super) fn into_channels(self) -> TaskTracker {
        self.tasks.close();
        self.tasks
    }

    /// Reads until the connection itself is concerned. If this is dropped, a command may be lost.
    pub(super) async fn run(&mut self, source: &mut FrameSource) -> Result<Request, Ending> {
        let silence_max = self.client.terms.heartbeat.map(|heartbeat| heartbeat * 2);
        let pause_max = Some(silence_max.map_or(PAUSE_MAX, |it| it.min(PAUSE_MAX)));
        loop {
            self.client.outbox.roomy(Traffic::Replies).await;
            let patience = if self.partial.is_empty() {
                silence_max
            } else {
                pause_max
            };
            // An incomplete message keeps memory, for which others may be blocked.
            source.excuses_blocked = self.partial.is_empty();
            let frame = source.next(patience).await?;
            let number = frame.channel;
            let partial = match frame.kind {
                FrameKind::Heartbeat => continue,
                _ => self.partial.remove(&number),
            };
            match (frame.kind, partial) {
                (FrameKind::Method, None) => {
                    if let Some(request) = self.method(frame).await? {
                        return Ok(request);
                    }
                }
                (FrameKind::Header, Some(Partial::Method(publish))) => {
                    let header = ContentHeader::decode(frame.payload)?;
                    self.header(number, publish, header).await?;
                }
                (FrameKind::Body, Some(Partial::Body(partial))) => {
                    self.body(number, partial, frame.payload).await?;
                }
                (FrameKind::Body, Some(Partial::Skipped(left))) => {
                    let left = left.saturating_sub(frame.payload.len() as u64);
                    if left > 0 {
                        self.partial.insert(number, Partial::Skipped(left));
                    }
                }
                (_, partial) => return Err(unexpected(partial.as_ref()).into()),
            }
        }
    }

    async fn method(&mut self, frame: Frame) -> Result<Option<Request>, Ending> {
        let (number, bytes) = (frame.channel, frame.payload.len());
        let (id, method) = Method::decode(frame.payload)?;
        self.client.link.count_request();
        let refuse = |code, text: &str| Err(Fault::new(code, text).of(id).into());
        let (is_open, channel_max) = (
            self.channels.contains_key(&number),
            self.client.terms.channel_max,
        );
        match method {
            Method::Close if number == 0 => return Err(Ending::Closed),
            Method::UpdateSecret { secret } if number == 0 => {
                return Ok(Some(Request::UpdateSecret(id, secret)));
            }
            _ if number == 0 => {
                return refuse(
                    Code::ChannelError,
                    "unexpected method in connection state running",
                );
            }
            Method::OpenChannel if is_open => {
                return refuse(Code::ChannelError, "second 'channel.open' seen");
            }
            Method::OpenChannel if number > channel_max => {
                let text =
                    format!("channel {number} is above the negotiated channel_max ({channel_max})");
                return refuse(Code::NotAllowed, &text);
            }
            Method::OpenChannel => {
                let memory = self
                    .client
                    .keep("a channel", CHANNEL_BYTES)
                    .map_err(|it| it.of(id))?;
                let (handle, channel) = Channel::open(Arc::clone(&self.client), number);
                let running = self.tasks.track_future(Box::pin(Box::new(channel).run()));
                self.client
                    .spawn("AMQP channel", running.map(|()| drop(memory)));
                self.channels.insert(number, handle);
            }
            // If both sides close a channel at the same time, it is gone before the `close-ok`.
            Method::CloseChannelOk => drop(self.channels.remove(&number)),
            _ if !is_open => return refuse(Code::ChannelError, "expected 'channel.open'"),
            Method::Publish(publish) => drop(self.partial.insert(number, Partial::Method(publish))),
            method => {
                let is_last = matches!(method, Method::CloseChannel);
                let place = self.place(&self.methods, METHOD_WINDOW_BYTES, bytes).await;
                self.send(number, Command::Method(id, method, place));
                if is_last {
                    self.channels.remove(&number);
                }
            }
        }
        Ok(None)
    }

    async fn header(
        &mut self,
        number: u16,
        publish: Publish,
        header: ContentHeader,
    ) -> Result<(), Fault> {
        let fitting = u32::try_from(header.body_bytes).ok();
        let Some(body_bytes) = fitting.filter(|bytes| *bytes <= MESSAGE_BYTES_MAX) else {
            let bytes = header.body_bytes;
            let text = format!(
                "message size {bytes} is larger than configured max size {MESSAGE_BYTES_MAX}"
            );
            let place = self.place(&self.methods, METHOD_WINDOW_BYTES, 0).await;
            let fault = Fault::precondition(text).of(MethodId::PUBLISH);
            let fault = fault.because(ErrorCode::MessageTooLarge);
            self.send(number, Command::Refuse(fault, place));
            self.partial.insert(number, Partial::Skipped(bytes));
            return Ok(());
        };
        let body_bytes = body_bytes as usize;
        // The properties are kept as they came, and once more as native fields.
        let bytes = body_bytes + 2 * header.properties.len() + COMMAND_BYTES;
        let partial = PartialBody {
            publish,
            memory: self.memory(bytes).await?,
            // Copied like the body: a slice would keep a whole read buffer, which is not counted.
            properties: Bytes::copy_from_slice(&header.properties),
            body: BytesMut::new(),
            body_bytes,
        };
        self.body(number, partial, Bytes::new()).await
    }

    async fn body(
        &mut self,
        number: u16,
        mut partial: PartialBody,
        part: Bytes,
    ) -> Result<(), Fault> {
        let missing = partial.body_bytes - partial.body.len();
        if part.len() > missing {
            let text = format!(
                "a body has more than the {} bytes of its header",
                partial.body_bytes
            );
            return Err(Fault::new(Code::FrameError, text).of(MethodId::PUBLISH));
        }
        partial.body.extend_from_slice(&part);
        if part.len() < missing {
            self.partial.insert(number, Partial::Body(partial));
            return Ok(());
        }
        let (properties, body) = (partial.properties, partial.body.freeze());
        let bytes = body.len() + properties.len();
        let incoming = Incoming {
            publish: partial.publish,
            content: Content { properties, body },
            _memory: partial.memory,
            place: Some(
                self.place(&self.publishes, PUBLISH_WINDOW_BYTES, bytes)
                    .await,
            ),
        };
        self.send(number, Command::Publish(incoming));
        Ok(())
    }

    /// Waits for memory of the node's budget. Incomplete and uncommitted messages of this client
    /// keep theirs until it is read on, so with any of these the wait has a limit.
    async fn memory(&self, bytes: usize) -> Result<Option<Reservation>, Fault> {
        let (client, mut blocked) = (&self.client, None);
        loop {
            match timeout(LOOK_EVERY, client.link.reserve(Purpose::Publish, bytes)).await {
                Ok(Ok(memory)) => return Ok(memory),
                Ok(Err(_)) => sleep(LOOK_EVERY / 10).await,
                Err(_) => client.outbox.probe(),
            }
            let block = || (Instant::now(), client.block("low on memory"));
            let since = blocked.get_or_insert_with(block).0;
            let holds_some = client.uncommitted.load(Ordering::Relaxed) > 0
                || self
                    .partial
                    .values()
                    .any(|it| matches!(it, Partial::Body(_)));
            if holds_some && since.elapsed() >= SELF_WAIT_MAX {
                let held = client.link.memory().map(|it| it.describe(Share::Publishes));
                let text = format!(
                    "there is no memory for more incomplete or uncommitted messages: {}",
                    held.unwrap_or_default()
                );
                return Err(Fault::new(Code::ResourceError, text).of(MethodId::PUBLISH));
            }
        }
    }

    /// Waits for a place in a window. A command that is larger than the window passes alone.
    async fn place(
        &self,
        window: &Arc<Semaphore>,
        size: u32,
        bytes: usize,
    ) -> OwnedSemaphorePermit {
        let cost = u32::try_from(bytes + COMMAND_BYTES).map_or(size, |cost| cost.min(size));
        loop {
            match timeout(LOOK_EVERY, Arc::clone(window).acquire_many_owned(cost)).await {
                Ok(place) => return place.expect("nothing closes the semaphore"),
                // Only a failed write shows that a client is gone while it is not read.
                Err(_) => self.client.outbox.probe(),
            }
        }
    }

    fn send(&self, number: u16, command: Command) {
        if let Some(channel) = self.channels.get(&number) {
            channel.send(command);
        }
    }
}

fn unexpected(partial: Option<&Partial>) -> Fault {
    let text = match partial {
        None => "expected method frame, got non method frame instead",
        Some(Partial::Method(_)) => {
            "expected content header for class 60, got non content header frame instead"
        }
        Some(_) => "expected content body, got non content body frame instead",
    };
    let fault = Fault::new(Code::UnexpectedFrame, text);
    fault.of(partial.map_or_else(MethodId::default, |_| MethodId::PUBLISH))
}
