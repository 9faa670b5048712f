//! The task that receives a client's answers. It keeps one address open, and resumes it after a
//! lost connection. An address whose broker stops or freezes is replaced at once, and left when
//! all its requests have their answers.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_proto::v1::{AnswersOpened, AnswersReply, OpenAnswersRequest, answers_reply::Reply};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Streaming};

use super::awaited::Awaited;
use crate::backoff::Backoff;
use crate::error::{Applied, Error};
use crate::feature_level;
use crate::message::duration;
use crate::routing::{Route, Routing};
use crate::stream::{OPEN_TIMEOUT, is_final};
use crate::task;

/// Reason by which the server refuses to resume an address that it no longer has.
const SESSION_EXPIRED: &str = "SESSION_EXPIRED";

/// The address for answers, as requests see it.
#[derive(Debug)]
pub(super) enum AddressState {
    /// There is none at the moment. Has the error of the last attempt to open one.
    Opening(Option<Error>),
    /// The address, and the number that the client gave it.
    Open { address: String, number: u64 },
    /// The server refuses to open one. The task has ended.
    Refused(Error),
}

/// Owns the address for answers.
pub(super) struct AnswerDriver {
    routing: Arc<Routing>,
    place: Arc<watch::Sender<AddressState>>,
    awaited: Arc<Awaited>,
    session: Option<AnswerSession>,
    /// Number of the last address.
    last: u64,
}

/// An address that can be resumed.
struct AnswerSession {
    id: Bytes,
    number: u64,
    ttl: Duration,
    /// When its connection was lost; `None` while it is open.
    lost_at: Option<Instant>,
}

impl AnswerDriver {
    pub(super) fn new(
        routing: Arc<Routing>,
        place: watch::Sender<AddressState>,
        awaited: Arc<Awaited>,
    ) -> Self {
        Self {
            routing,
            place: Arc::new(place),
            awaited,
            session: None,
            last: 0,
        }
    }

    /// Runs until the client is dropped, or the server refuses to open an address.
    pub(super) async fn run(mut self) {
        let place = Arc::clone(&self.place);
        tokio::select! {
            biased;
            () = place.closed() => {}
            error = self.receive() => {
                place.send_replace(AddressState::Refused(error));
            }
        }
    }

    /// Receives answers until the server refuses to open an address. Returns the reason.
    async fn receive(&mut self) -> Error {
        let mut backoff = Backoff::new();
        loop {
            let route = self.routing.configured();
            let Err(error) = self.serve(&route).await else {
                continue;
            };
            if self.session.as_ref().is_some_and(|it| it.lost_at.is_none()) {
                backoff.reset();
            }
            self.routing.failed(&route, &error);
            let is_gone = self.is_gone(&error);
            if is_gone {
                self.lose();
            }
            if self.session.is_none() && !is_gone && is_final(&error) {
                return error;
            }
            self.place.send_replace(AddressState::Opening(Some(error)));
            if !is_gone {
                sleep(backoff.delay()).await;
            }
        }
    }

    /// Whether the address cannot be resumed any more.
    fn is_gone(&mut self, error: &Error) -> bool {
        let Some(session) = &mut self.session else {
            return false;
        };
        let was_open = session.lost_at.is_none();
        let lost_at = *session.lost_at.get_or_insert_with(Instant::now);
        // A delayed attempt to resume can end a stream that was accepted later. The address exists
        // then, and the next attempt tells.
        (error.reason == SESSION_EXPIRED && !was_open) || lost_at.elapsed() >= session.ttl
    }

    /// Fails the requests whose answers would have arrived at the address.
    fn lose(&mut self) {
        if let Some(session) = self.session.take() {
            self.awaited.lost(session.number, &lost());
        }
    }

    /// Opens or resumes the address, and receives answers until the stream ends. Without an error,
    /// the next stream follows at once.
    async fn serve(&mut self, route: &Route) -> Result<(), Error> {
        let mut renewal = pin!(self.routing.renewal());
        let session = self.session.as_ref().map(|session| session.id.clone());
        let session = session.unwrap_or_default();
        let mut answers = route.answers();
        let opening = answers.open(OpenAnswersRequest { session });
        let opening = Arc::clone(&self.routing).watched(route, opening);
        let opened = timeout(OPEN_TIMEOUT, opening).await;
        let mut replies = opened.map_err(|_| unopened())??.into_inner();
        loop {
            let reply = tokio::select! {
                biased;
                reply = replies.message() => reply?.ok_or_else(Error::connection_lost)?,
                () = &mut renewal => {
                    // What the server has sent before the next stream takes over still arrives.
                    task::spawn(finish(replies, Arc::clone(&self.awaited)));
                    return Ok(());
                }
                () = self.silent(route) => {
                    self.replace(replies);
                    return Ok(());
                }
            };
            match reply.reply {
                Some(Reply::Opened(opened)) => self.opened(opened, route),
                Some(Reply::Answer(answer)) => {
                    self.awaited.answered(answer.message.unwrap_or_default());
                }
                Some(Reply::Drain(_)) => {
                    self.replace(replies);
                    return Ok(());
                }
                // A reply of a newer protocol version, which can be ignored.
                None => {}
            }
        }
    }

    /// Resolves when requests wait, and the server is frozen.
    async fn silent(&self, route: &Route) {
        loop {
            self.awaited.any().await;
            if self.routing.stays_silent(route).await {
                return;
            }
        }
    }

    /// Lets new requests wait for another address. Earlier ones can still get their answers.
    fn replace(&mut self, replies: Streaming<AnswersReply>) {
        self.place.send_replace(AddressState::Opening(None));
        if let Some(session) = self.session.take() {
            self.awaited.leaving(session.number);
            let awaited = Arc::clone(&self.awaited);
            task::spawn(leave(replies, awaited, session.number));
        }
    }

    fn opened(&mut self, opened: AnswersOpened, route: &Route) {
        self.routing.succeeded(route);
        // Brokers open addresses from this level on.
        self.routing.reached_level(feature_level::MESSAGES);
        let number = match &self.session {
            Some(session) => session.number,
            None => {
                self.last += 1;
                self.last
            }
        };
        self.session = Some(AnswerSession {
            id: opened.session,
            number,
            ttl: duration(opened.session_ttl),
            lost_at: None,
        });
        self.awaited.opened(number);
        let address = opened.address;
        self.place
            .send_replace(AddressState::Open { address, number });
    }
}

/// Receives the answers that are still on their way in a stream.
async fn finish(mut replies: Streaming<AnswersReply>, awaited: Arc<Awaited>) {
    while let Ok(Some(reply)) = replies.message().await {
        if let Some(Reply::Answer(answer)) = reply.reply {
            awaited.answered(answer.message.unwrap_or_default());
        }
    }
}

/// Receives the last answers from a broker that stops. Leaves as soon as nothing is awaited there.
async fn leave(replies: Streaming<AnswersReply>, awaited: Arc<Awaited>, number: u64) {
    tokio::select! {
        () = finish(replies, Arc::clone(&awaited)) => {}
        () = awaited.none_at(number) => {}
    }
    awaited.lost(number, &lost());
}

fn lost() -> Error {
    let text = "the broker that kept the reply inbox has stopped or cannot be reached; \
                the request may have been handled";
    let code = Code::Unavailable;
    Error::local(Error::NO_ANSWER, code, Applied::Unknown, text.to_owned())
}

fn unopened() -> Error {
    let text = format!("the server did not open the stream within {OPEN_TIMEOUT:?}");
    let code = Code::DeadlineExceeded;
    Error::local(Error::UNREACHABLE, code, Applied::No, text)
}
