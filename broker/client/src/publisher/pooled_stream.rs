//! One call that carries the frames of several publishers, its members. A task numbers the frames,
//! sends them within the server's credit, and passes each decision to its member.
//!
//! Promises: the frames of a member keep their order. A member gets credit only after the server
//! has granted some, so a call that cannot be opened leaves no message in doubt. All members learn
//! that the call drains or has ended. The call ends when its last member has left.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use millrace_proto::v1::publish_reply::Reply;
use millrace_proto::v1::{Drain, PublishCredit, PublishDecision, PublishFrame, PublishReply};
use tokio::sync::mpsc;

use super::batch::Credit;
use super::stream::{PATH, PooledReply, PublishStream, Replies};
use crate::error::Error;
use crate::routing::Route;
use crate::stream::Duplex;
use crate::task;

/// Upper bound for the members that ever join a stream, and so for those that one can delay. A
/// broker remembers the rights of a stream for as many addresses.
const MEMBERS_MAX: usize = 64;
/// Upper bound for the frames of a member without a decision.
pub(super) const MEMBER_FRAMES_MAX: usize = 4;
/// Upper bound for the bytes that wait in a member. A publisher with more needs its own stream.
pub(super) const MEMBER_BYTES_MAX: usize = 64 << 10;
/// A broker works on as many frames of a stream at once.
const FRAMES_MAX: usize = MEMBERS_MAX * MEMBER_FRAMES_MAX;
/// The sequence numbers of a member have its index above this bit.
const MEMBER_SHIFT: u32 = 56;

/// Lets publishers join a stream, without keeping it open.
#[derive(Debug)]
pub(super) struct PooledStream {
    members: Weak<Mutex<Members>>,
    frames: mpsc::WeakSender<PublishFrame>,
}

#[derive(Debug, Default)]
struct Members {
    replies: Vec<mpsc::UnboundedSender<PooledReply>>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The server has not granted credit yet.
    #[default]
    Opening,
    Open,
    /// The stream drains or has ended, and takes no more members.
    Closed,
}

impl PooledStream {
    /// Starts a stream with its first member. The stream drains when `renewal` resolves.
    pub(super) fn start(
        route: Route,
        renewal: impl Future<Output = ()> + Send + 'static,
    ) -> (Self, PublishStream) {
        let (frames, inbox) = mpsc::channel(FRAMES_MAX);
        let members: Arc<Mutex<Members>> = Arc::default();
        let stream = Self {
            members: Arc::downgrade(&members),
            frames: frames.downgrade(),
        };
        let first = lock(&members).add(frames);
        let driver = PooledDriver {
            members,
            inbox,
            waiting: VecDeque::new(),
            sent: VecDeque::new(),
            sequence: 0,
            credit: Credit::default(),
        };
        task::spawn(driver.run(route, renewal));
        (stream, first)
    }

    /// `None` if the stream takes no more members.
    pub(super) fn join(&self) -> Option<PublishStream> {
        let (members, frames) = (self.members.upgrade()?, self.frames.upgrade()?);
        let mut members = lock(&members);
        let has_room = members.stage != Stage::Closed && members.replies.len() < MEMBERS_MAX;
        has_room.then(|| members.add(frames))
    }

    pub(super) fn is_running(&self) -> bool {
        self.members.strong_count() > 0
    }
}

impl Members {
    fn add(&mut self, frames: mpsc::Sender<PublishFrame>) -> PublishStream {
        // The channel is bounded by the frames of the member.
        let (sender, replies) = mpsc::unbounded_channel();
        if self.stage == Stage::Open {
            drop(sender.send(permission()));
        }
        let sequence = (self.replies.len() as u64) << MEMBER_SHIFT;
        self.replies.push(sender);
        PublishStream {
            frames,
            replies: Replies::Pooled(replies),
            sequence,
        }
    }

    fn enter(&mut self, stage: Stage, notice: &PooledReply) {
        self.stage = stage;
        for member in &self.replies {
            // Sending fails if the member has left.
            drop(member.send(notice.clone()));
        }
    }
}

/// Owns the call.
struct PooledDriver {
    members: Arc<Mutex<Members>>,
    inbox: mpsc::Receiver<PublishFrame>,
    /// Frames that wait for credit or for the transport, with the numbers of their members.
    waiting: VecDeque<PublishFrame>,
    sent: VecDeque<SentFrame>,
    sequence: u64,
    credit: Credit,
}

/// A frame without a decision.
struct SentFrame {
    sequence: u64,
    member_sequence: u64,
}

impl PooledDriver {
    async fn run(mut self, route: Route, renewal: impl Future<Output = ()>) {
        if let Err(error) = self.serve(&route, renewal).await {
            lock(&self.members).enter(Stage::Closed, &Err(Arc::new(error)));
        }
    }

    /// Runs the call until all members have left.
    async fn serve(
        &mut self,
        route: &Route,
        renewal: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let open = |frames| route.queue_stream(PATH, frames);
        let mut call: Duplex<PublishFrame, PublishReply> =
            Duplex::open_buffered(FRAMES_MAX, None, open).await?;
        let (mut renewal, mut is_renewed) = (pin!(renewal), false);
        loop {
            self.send(&call.frames);
            // If the transport takes no more frames, the replies that are still to come tell why.
            let is_blocked = self.is_next_covered() && !call.frames.is_closed();
            tokio::select! {
                biased;
                reply = call.replies.message() => {
                    self.reply(reply?.ok_or_else(Error::connection_lost)?)?;
                }
                () = &mut renewal, if !is_renewed => {
                    is_renewed = true;
                    self.drain();
                }
                _ = call.frames.reserve(), if is_blocked => {}
                frame = self.inbox.recv() => match frame {
                    Some(frame) => self.gather(frame).await,
                    None => return Ok(()),
                },
            }
        }
    }

    /// Lets the members run that are ready, so that their frames share an HTTP/2 frame.
    async fn gather(&mut self, first: PublishFrame) {
        self.waiting.push_back(first);
        tokio::task::yield_now().await;
        while let Ok(frame) = self.inbox.try_recv() {
            self.waiting.push_back(frame);
        }
    }

    fn is_next_covered(&self) -> bool {
        let next = self.waiting.front();
        next.is_some_and(|frame| self.credit.covers(cost(frame)))
    }

    fn send(&mut self, transport: &mpsc::Sender<PublishFrame>) {
        while self.is_next_covered()
            && let Ok(slot) = transport.try_reserve()
            && let Some(mut frame) = self.waiting.pop_front()
        {
            self.credit.pay(cost(&frame));
            self.sequence += 1;
            self.sent.push_back(SentFrame {
                sequence: self.sequence,
                member_sequence: std::mem::replace(&mut frame.sequence, self.sequence),
            });
            slot.send(frame);
        }
    }

    fn reply(&mut self, reply: PublishReply) -> Result<(), Error> {
        match reply.reply {
            Some(Reply::Credit(more)) => {
                self.credit.add(more);
                let mut members = lock(&self.members);
                if members.stage == Stage::Opening {
                    members.enter(Stage::Open, &permission());
                }
            }
            Some(Reply::Decision(decision)) => return self.decided(decision),
            Some(Reply::Drain(_)) => self.drain(),
            // A reply of a newer protocol version, which can be ignored.
            None => {}
        }
        Ok(())
    }

    fn decided(&mut self, mut decision: PublishDecision) -> Result<(), Error> {
        let is_decided = |sent: &SentFrame| sent.sequence == decision.sequence;
        let at = self.sent.iter().position(is_decided);
        let Some(sent) = at.and_then(|at| self.sent.remove(at)) else {
            let text = "a decision came for a frame that was not sent";
            return Err(Error::protocol(text));
        };
        decision.sequence = sent.member_sequence;
        let index = usize::try_from(sent.member_sequence >> MEMBER_SHIFT).unwrap_or(usize::MAX);
        if let Some(member) = lock(&self.members).replies.get(index) {
            // Sending fails if the member has left.
            drop(member.send(notice(Reply::Decision(decision))));
        }
        Ok(())
    }

    fn drain(&self) {
        lock(&self.members).enter(Stage::Closed, &notice(Reply::Drain(Drain::default())));
    }
}

/// Tells a member that it may send. It does not count credit, because the stream does.
fn permission() -> PooledReply {
    notice(Reply::Credit(PublishCredit::default()))
}

fn notice(reply: Reply) -> PooledReply {
    Ok(PublishReply { reply: Some(reply) })
}

/// The messages of a frame, and the bytes of their records.
fn cost(frame: &PublishFrame) -> (u64, usize) {
    let messages = frame.batches.iter().map(|batch| u64::from(batch.count));
    let bytes = frame.batches.iter().map(|batch| batch.records.len());
    (messages.sum(), bytes.sum())
}

fn lock(members: &Mutex<Members>) -> MutexGuard<'_, Members> {
    // No code panics while it holds this lock.
    members.lock().unwrap_or_else(PoisonError::into_inner)
}
