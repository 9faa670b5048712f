//! A session whose queue is led by another node. Credit and settlements are sent as frames, and the
//! leader's frames are returned as events, as fast as the client takes them. The connection ends
//! when the leader disconnects or is replaced.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use millrace_node::{ConsumerEvent, Credit, OpenConsumer, SettleResults};
use millrace_proto::encoded::consume_reply::Reply;
use millrace_proto::{encoded, v1};
use millrace_types::{ErrorCode, Expression, Refusal, SessionId};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::Status;

use super::Opened;
use super::frames::Frames;
use crate::base::caller::Caller;
use crate::base::tasks::{Kind, Tasks, draining};
use crate::base::{failed, wire};
use crate::forward::remote::{Remote, not_applied};
use crate::forward::shared_stream::{CONSUME_METHOD, Inbound};

/// How long to wait until the leader has received the report that a client has disconnected.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// This node's end of a connection to a session on another node.
pub(super) struct RemoteSession {
    remote: Remote,
    frames: Arc<Frames>,
    /// The leader's frames; `None` while this value is being dropped.
    replies: Option<Inbound<encoded::ConsumeReply>>,
    /// Resolves a moment after another node has become the leader of the queue.
    replaced: Pin<Box<dyn Future<Output = ()> + Send>>,
    tasks: Tasks,
    /// Events that are returned before any others.
    next: VecDeque<ConsumerEvent>,
    is_over: bool,
}

impl RemoteSession {
    /// Opens or resumes a session.
    ///
    /// # Errors
    /// The leader's refusal, always with `Applied::No`: a session whose opening was not confirmed
    /// has no effect, so it may be opened again at another node.
    pub(super) async fn open(
        remote: Remote,
        caller: &Caller,
        open: &OpenConsumer,
        tasks: &Tasks,
    ) -> Result<(Self, Opened), Refusal> {
        let frames = Frames::new(opening(open));
        frames.credit(Credit {
            messages: open.credit.messages.saturating_sub(u32::MAX.into()),
            bytes: 0,
        });
        let opening = async {
            let failed = |status| not_applied(remote.turned_away(&status));
            let requests = Arc::clone(&frames).stream();
            let opening = remote.open_stream(CONSUME_METHOD, (caller, tasks), requests);
            let mut replies: Inbound<encoded::ConsumeReply> = opening.await?;
            let first = replies.message().await.map_err(failed)?;
            match first.and_then(|reply| reply.reply) {
                Some(Reply::Opened(opened)) => Ok((replies, opened)),
                _ => Err(not_applied(remote.silent())),
            }
        };
        let opened = tokio::select! {
            biased;
            () = tasks.stop().ended() => Err(draining()),
            opened = opening => opened,
            () = remote.replaced() => Err(not_applied(remote.silent())),
        };
        let (replies, opened) = opened.inspect_err(|_| frames.end())?;
        let (in_flight, session_ttl) = wire::opened(&opened);
        let opened = Opened {
            session: session(&opened.session)?,
            session_ttl,
            in_flight,
        };
        let session = Self {
            replaced: Box::pin(remote.replaced()),
            remote,
            frames,
            replies: Some(replies),
            tasks: tasks.clone(),
            next: VecDeque::new(),
            is_over: false,
        };
        Ok((session, opened))
    }

    pub(super) fn frames(&self) -> &Frames {
        &self.frames
    }

    /// Returns the next event, as described at `Consumer::next`.
    pub(super) async fn next(
        &mut self,
        room: &(impl Fn(u64) -> u64 + Sync),
    ) -> Option<ConsumerEvent> {
        loop {
            if let Some(event) = self.next.pop_front() {
                return Some(event);
            }
            if self.is_over {
                return None;
            }
            // If there is no memory for an answer, leave the frames in the transport.
            let has_room = room(1) > 0;
            if has_room {
                room(0);
            }
            tokio::select! {
                biased;
                () = self.tasks.stop().draining() => {
                    self.next.push_back(ConsumerEvent::Drain);
                    self.close_with(draining().unknown());
                }
                reply = message(&mut self.replies), if has_room => match reply {
                    Ok(Some(reply)) => self.hear(reply),
                    Ok(None) => self.close_with(self.remote.silent()),
                    Err(status) => self.close_with(self.remote.failed(&status)),
                },
                () = &mut self.replaced => self.close_with(self.remote.silent()),
            }
        }
    }

    pub(super) fn close_with(&mut self, refusal: Refusal) {
        self.next.push_back(ConsumerEvent::Closed(refusal));
        self.is_over = true;
    }

    fn hear(&mut self, reply: encoded::ConsumeReply) {
        let event = match reply.reply {
            Some(Reply::Deliveries(encoded::Deliveries { deliveries })) => {
                self.frames.delivered(deliveries.len());
                let delivered = deliveries.into_iter().map(wire::delivered);
                ConsumerEvent::Deliveries(delivered.collect())
            }
            Some(Reply::Results(results)) => ConsumerEvent::Settled(settled(results)),
            Some(Reply::Lost(v1::LeasesLost { tags })) => ConsumerEvent::LeasesLost(tags),
            Some(Reply::Drain(_)) => ConsumerEvent::Drain,
            Some(Reply::CaughtUp(_)) => {
                self.frames.caught_up();
                ConsumerEvent::CaughtUp
            }
            Some(Reply::Ping(_)) => return self.frames.asked(),
            // The frame repeats the first one, or comes from a later version. Neither needs an
            // action.
            Some(Reply::Opened(_)) | None => return,
        };
        self.next.push_back(event);
    }

    /// Ends the connection without reporting that the client is gone, because the client will use
    /// another connection.
    pub(super) fn leave(mut self) {
        self.is_over = true;
    }

    /// Ends the session.
    ///
    /// # Errors
    /// If the leader did not confirm it.
    pub(super) async fn close(mut self) -> Result<(), Refusal> {
        self.frames.close();
        self.is_over = true;
        loop {
            tokio::select! {
                biased;
                reply = message(&mut self.replies) => match reply {
                    Ok(Some(_)) => {}
                    Ok(None) => return Ok(()),
                    Err(status) => return Err(self.remote.failed(&status)),
                },
                () = &mut self.replaced => return Err(self.remote.silent()),
                () = self.tasks.stop().ended() => return Err(draining().unknown()),
            }
        }
    }
}

impl Drop for RemoteSession {
    fn drop(&mut self) {
        if self.is_over || self.tasks.stop().is_draining() {
            self.frames.end();
            return;
        }
        self.frames.client_gone();
        // Keep reading the replies: otherwise, the connection would end before the last frame was
        // sent.
        if let (Some(mut replies), Ok(_)) = (self.replies.take(), Handle::try_current()) {
            self.tasks.spawn(Kind::Stream, "farewell", async move {
                let ended = async { while let Ok(Some(_)) = replies.message().await {} };
                // If the report does not arrive in time, the leader blames no message.
                drop(timeout(FAREWELL_MAX, ended).await);
                Ok::<(), Refusal>(())
            });
        }
    }
}

/// The next reply of the leader. Cancel-safe.
async fn message(
    replies: &mut Option<Inbound<encoded::ConsumeReply>>,
) -> Result<Option<encoded::ConsumeReply>, Status> {
    match replies {
        Some(replies) => replies.message().await,
        None => Ok(None),
    }
}

impl fmt::Debug for RemoteSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteSession")
            .field("remote", &self.remote)
            .finish_non_exhaustive()
    }
}

fn opening(open: &OpenConsumer) -> v1::ConsumeOpen {
    let resume = open.resume.as_ref();
    v1::ConsumeOpen {
        address: open.address.to_string(),
        consumer: open.consumer.clone(),
        session: resume.map_or_else(Default::default, |resume| {
            resume.session.get().to_be_bytes().to_vec().into()
        }),
        held: resume.map_or_else(Vec::new, |resume| resume.held.clone()),
        credit: Some(wire::credit(open.credit)),
        in_flight_max: open.in_flight.messages,
        in_flight_bytes_max: open.in_flight.bytes,
        lease: open
            .lease
            .filter(|&lease| lease < Duration::MAX)
            .map(wire::duration),
        lease_until_session_ends: open.lease == Some(Duration::MAX),
        failure_policy: wire::failure_policy(open.policy).into(),
        session_ttl: open.options.session_ttl.map(wire::duration),
        exclusive: open.options.exclusive,
        priority: open.options.priority,
        selector: Expression::text_of(open.options.selector.as_ref()).to_owned(),
        prefetches: open.options.prefetches,
    }
}

fn session(session: &[u8]) -> Result<SessionId, Refusal> {
    let session = session.try_into().map(u64::from_be_bytes);
    session.map(SessionId::new).map_err(|_| {
        let text = "another node opened a session without a number";
        Refusal::new(ErrorCode::Internal, text)
    })
}

fn settled(results: v1::SettleResults) -> SettleResults {
    let refused = results.refused.into_iter().map(|one| {
        let error = one.error.unwrap_or_default();
        (one.tag, failed::refusal(error))
    });
    SettleResults {
        sequence: results.sequence,
        settled: results.settled,
        refused: refused.collect(),
    }
}
