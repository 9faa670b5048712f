//! Requests to queues and topics, and their answers. All clones of a client share one address for
//! answers, which the first request opens. `reply` is the other end.
//!
//! Promises: a request ends with its answer, or with an error as soon as no answer can come any
//! more, and at the latest after its time limit. It is published once, even if a connection is lost
//! in between. An answer counts for one request only; a second one is ignored.

mod awaited;
mod deadline;
mod driver;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use millrace_proto::v1::{Message, PublishRequest, publish_result::Outcome};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

pub(crate) use self::deadline::Callers;

use self::awaited::{Awaited, Expected};
use self::deadline::with_deadline;
use self::driver::{AddressState, AnswerDriver};
use crate::backoff::Backoff;
use crate::client::{Client, OnSilence};
use crate::error::{Applied, Error};
use crate::publisher::{Publisher, PublisherOptions};
use crate::routing::Route;
use crate::task;

/// Upper bound for the publishers that are kept for later requests, each for one address.
const PUBLISHERS_MAX: usize = 64;
/// How long an answer is published again while brokers restart.
const REPLY_WITHIN: Duration = Duration::from_secs(5);
/// How long an answer is still tried after its request has expired.
const REPLY_MARGIN: Duration = Duration::from_secs(1);
/// Beginning of the addresses that clients open for answers.
const ANSWER_ADDRESS: &str = "reply/";

/// State of the requests that all clones of a client share.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    answering: Mutex<Option<Answering>>,
    publishers: Mutex<BTreeMap<String, Publisher>>,
}

/// Handle of the task that receives the answers. The task ends when all handles are dropped.
#[derive(Clone, Debug)]
struct Answering {
    place: watch::Receiver<AddressState>,
    awaited: Arc<Awaited>,
}

/// How far a request has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The request waits until the client has an address for answers.
    Opening,
    /// The request was handed over to the publisher.
    Publishing,
    /// A queue or topic has it.
    Published,
}

impl Client {
    /// Publishes a request to a queue or topic, and waits for its answer. The request gets the
    /// `reply_to` and `correlation_id` of this client. Unless it has a time to live, it gets
    /// `limit`, and the header `millrace-deadline`, by which workers skip it after that time.
    ///
    /// # Errors
    /// `NO_ANSWER` if none came in time, or none can come any more: the request may have been
    /// handled nevertheless. Otherwise why the request could not be published.
    pub async fn request(
        &self,
        address: &str,
        request: Message,
        limit: Duration,
    ) -> Result<Message, Error> {
        let answering = self.answering();
        let mut progress = Progress::Opening;
        let asked = self.ask(
            &answering,
            address,
            with_deadline(request, limit),
            &mut progress,
        );
        let answer = timeout(limit, asked).await;
        answer.unwrap_or_else(|_| Err(answering.late(progress, limit)))
    }

    async fn ask(
        &self,
        answering: &Answering,
        address: &str,
        mut request: Message,
        progress: &mut Progress,
    ) -> Result<Message, Error> {
        let (reply_to, mut expected) = answering.expect().await?;
        *progress = Progress::Publishing;
        request.reply_to = reply_to;
        request.correlation_id = expected.id().to_owned();
        let publisher = self.request_publisher(address);
        let mut published = pin!(publisher.publish(request));
        loop {
            tokio::select! {
                biased;
                answer = expected.answer() => return answer,
                outcome = &mut published, if *progress == Progress::Publishing => {
                    outcome?;
                    *progress = Progress::Published;
                }
            }
        }
    }

    /// Publishes the answer to a request: to its `reply_to`, with its `correlation_id`. Accept the
    /// request afterwards. Returns false if nobody waits for the answer any more, which is no
    /// failure of the request.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the message asks for no answer; otherwise why the answer could not be
    /// published.
    pub async fn reply(&self, request: &Message, answer: Message) -> Result<bool, Error> {
        let ttl = request.ttl.and_then(|ttl| Duration::try_from(ttl).ok());
        self.reply_within(request, answer, ttl).await
    }

    /// As `reply`, to a caller that waits at most for the time that is `left`.
    pub(crate) async fn reply_within(
        &self,
        request: &Message,
        answer: Message,
        left: Option<Duration>,
    ) -> Result<bool, Error> {
        let replying = self.repeat_reply(request, answer);
        if !request.reply_to.starts_with(ANSWER_ADDRESS) {
            return replying.await;
        }
        // A frozen broker with the caller's inbox must not hold up the handler.
        let needed = left.map_or(Duration::MAX, |left| left.saturating_add(REPLY_MARGIN));
        match timeout(needed.min(REPLY_WITHIN), replying).await {
            Ok(replied) => replied,
            Err(_) if needed <= REPLY_WITHIN => Ok(false),
            Err(_) => Err(Error::connection_lost()),
        }
    }

    async fn repeat_reply(&self, request: &Message, answer: Message) -> Result<bool, Error> {
        if request.reply_to.is_empty() {
            let text = "the message asks for no reply: it has no reply_to".to_owned();
            let code = Code::InvalidArgument;
            return Err(Error::local("INVALID_ARGUMENT", code, Applied::No, text));
        }
        let answer = Message {
            correlation_id: request.correlation_id.clone(),
            ..answer
        };
        let publish = PublishRequest {
            address: request.reply_to.clone(),
            messages: vec![answer],
            ..PublishRequest::default()
        };
        // The other client ignores a second answer. A queue would keep it.
        let is_repeatable = request.reply_to.starts_with(ANSWER_ADDRESS);
        let (start, mut backoff) = (Instant::now(), Backoff::new());
        loop {
            let Err(error) = self.publish_answer(&publish).await else {
                return Ok(true);
            };
            if error.is_not_found() {
                return Ok(false);
            }
            let is_safe = is_repeatable || error.applied == Applied::No;
            let is_transient = error.is_retryable() || error.is_unreachable();
            if !is_safe || !is_transient || start.elapsed() >= REPLY_WITHIN {
                return Err(error);
            }
            sleep(backoff.delay()).await;
        }
    }

    async fn publish_answer(&self, publish: &PublishRequest) -> Result<(), Error> {
        let ask = |route: Route| {
            let publish = publish.clone();
            async move { route.publisher().publish(publish).await }
        };
        let publishing = self.call_with(OnSilence::Fail, None, Duration::ZERO, ask);
        let answer = publishing.await?;
        match answer.results.into_iter().next().and_then(|it| it.outcome) {
            Some(Outcome::Acknowledged(_)) => Ok(()),
            Some(Outcome::Refused(error)) => Err(error.into()),
            None => Err(Error::protocol("a result says nothing")),
        }
    }

    /// The handle of the task that receives answers. Starts the task if it does not run.
    fn answering(&self) -> Answering {
        let mut answering = lock(&self.requests().answering);
        if let Some(running) = answering.as_ref().filter(|it| it.is_running()) {
            return running.clone();
        }
        let (sender, place) = watch::channel(AddressState::Opening(None));
        let awaited = Arc::new(Awaited::new());
        let driver = AnswerDriver::new(self.routing(), sender, Arc::clone(&awaited));
        task::spawn(driver.run());
        answering.insert(Answering { place, awaited }).clone()
    }

    fn request_publisher(&self, address: &str) -> Publisher {
        let mut publishers = lock(&self.requests().publishers);
        if let Some(publisher) = publishers.get(address) {
            return publisher.clone();
        }
        if publishers.len() >= PUBLISHERS_MAX {
            // Requests that are under way have clones of their own.
            publishers.clear();
        }
        // The publisher must not keep alive the state that it is stored in.
        let client = self.without_requests();
        let publisher = client.publisher(address, PublisherOptions::default());
        publishers.insert(address.to_owned(), publisher.clone());
        publisher
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code panics while it holds one of these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Answering {
    /// Whether the task runs. It ends when the server refuses to open an address, and the next
    /// request starts another one.
    fn is_running(&self) -> bool {
        self.place.has_changed().is_ok()
            && !matches!(*self.place.borrow(), AddressState::Refused(_))
    }

    /// Waits for an address for answers, and registers a request there.
    async fn expect(&self) -> Result<(String, Expected), Error> {
        let mut place = self.place.clone();
        loop {
            let open = match &*place.borrow_and_update() {
                AddressState::Open { address, number } => Some((address.clone(), *number)),
                AddressState::Opening(_) => None,
                AddressState::Refused(error) => return Err(error.clone()),
            };
            if let Some((address, number)) = open
                && let Some(expected) = self.awaited.expect(number)
            {
                return Ok((address, expected));
            }
            let changed = place.changed().await;
            changed.map_err(|_| Error::closed(Applied::No))?;
        }
    }

    /// The error of a request whose time is over.
    fn late(&self, progress: Progress, limit: Duration) -> Error {
        let (applied, text) = match progress {
            Progress::Opening => {
                if let AddressState::Opening(Some(error)) = &*self.place.borrow() {
                    return Error {
                        applied: Applied::No,
                        ..error.clone()
                    };
                }
                (Applied::No, "no reply inbox could be opened")
            }
            Progress::Publishing => (Applied::Unknown, "the request was not confirmed"),
            Progress::Published => (Applied::Unknown, "no reply came"),
        };
        let text = format!("{text} within {limit:?}");
        Error::local(Error::NO_ANSWER, Code::DeadlineExceeded, applied, text)
    }
}
