//! A `PublishStream` to another node, on behalf of one client's stream. Frames are sent within the
//! credit of that node, and each result is returned to the sender of its frame.
//!
//! If the stream breaks, frames that were sent and have no result may have been stored. Frames that
//! were not sent were not stored.

use std::collections::VecDeque;
use std::future::Future;

use millrace_proto::v1;
use millrace_proto::v1::publish_reply::Reply;
use millrace_types::{ErrorCode, Refusal, ShardId};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::base::caller::Caller;
use crate::base::tasks::{Kind, Stop, Tasks, draining};
use crate::base::wire;
use crate::forward::remote::{GRACE, Remote, not_applied};
use crate::forward::shared_stream::{Inbound, PUBLISH_METHOD};
use crate::publish::{Amount, PublishLayer, Published};

/// Upper bound for frames that wait for credit or the transport. Meanwhile the next one can be
/// prepared.
const WAITING_MAX: usize = 2;
/// Upper bound for frames in the channel to the transport.
const FRAMES_MAX: usize = 4;

/// Handle of the stream. Cheap to clone. After the last clone is dropped, the stream ends as soon
/// as all frames have results.
#[derive(Clone)]
pub(super) struct Link(mpsc::Sender<Ship>);

/// A frame, and the channel for its results.
struct Ship {
    shard: ShardId,
    frame: v1::PublishFrame,
    answer: oneshot::Sender<Vec<Published>>,
}

impl Ship {
    fn refuse(self, refusal: &Refusal) {
        let answers = vec![Err(refusal.clone()); self.frame.batches.len()];
        // The receiver is gone if the client's stream has ended.
        self.answer.send(answers).ok();
    }
}

impl Link {
    /// Opens the stream in a task of its own.
    pub(super) fn open(cluster: &PublishLayer, caller: &Caller, remote: Remote) -> Self {
        let (sender, ships) = mpsc::channel(WAITING_MAX);
        let (caller, tasks) = (caller.clone(), cluster.tasks());
        let own_tasks = tasks.clone();
        tasks.spawn(Kind::Stream, "publish stream to a leader", async move {
            run(remote, caller, ships, own_tasks).await;
            Ok::<(), Refusal>(())
        });
        Self(sender)
    }

    /// Whether the stream still accepts frames.
    pub(super) fn is_open(&self) -> bool {
        !self.0.is_closed()
    }

    /// Sends a frame as soon as there is room, and returns its future results.
    pub(super) async fn send(
        &self,
        shard: ShardId,
        frame: v1::PublishFrame,
    ) -> impl Future<Output = Vec<Published>> + Send + 'static {
        let count = frame.batches.len();
        let (answer, answers) = oneshot::channel();
        let ship = Ship {
            shard,
            frame,
            answer,
        };
        if let Err(mpsc::error::SendError(ship)) = self.0.send(ship).await {
            ship.refuse(&not_sent());
        }
        async move {
            let answers = answers.await;
            answers.unwrap_or_else(|_| vec![Err(not_sent().unknown()); count])
        }
    }
}

/// State of the stream: frames without results, credit, and the last sequence number.
struct Connection {
    /// Frames without results, in the order in which they were sent.
    sent: VecDeque<Ship>,
    messages: u64,
    bytes: u64,
    sequence: u64,
}

async fn run(remote: Remote, caller: Caller, mut ships: mpsc::Receiver<Ship>, tasks: Tasks) {
    let (frames, receiver) = mpsc::channel(FRAMES_MAX);
    let (stop, requests) = (tasks.stop(), ReceiverStream::new(receiver));
    let opening = remote.open_stream(PUBLISH_METHOD, (&caller, &tasks), requests);
    let opened = tokio::select! {
        biased;
        () = stop.ended() => Err(draining()),
        opened = opening => opened,
    };
    let mut connection = Connection {
        sent: VecDeque::new(),
        messages: 0,
        bytes: 0,
        sequence: 0,
    };
    let ended = match opened {
        Ok(replies) => {
            connection
                .serve(&remote, (frames, replies), &mut ships, stop)
                .await
        }
        Err(refusal) => refusal,
    };
    // Sent frames are refused before the channel is closed: a publisher that finds the stream
    // closed has to know already which frames were lost.
    for ship in connection.sent {
        ship.refuse(&ended.clone().unknown());
    }
    let refusal = not_applied(ended);
    tokio::select! {
        biased;
        () = refuse_waiting(ships, &refusal) => {}
        () = stop.ended() => {}
    }
}

/// Closes the channel and refuses its frames. A sender that got its place before may still add a
/// frame; `recv` waits for that one, while `try_recv` would leave it without an answer.
async fn refuse_waiting(mut ships: mpsc::Receiver<Ship>, refusal: &Refusal) {
    ships.close();
    while let Some(ship) = ships.recv().await {
        ship.refuse(refusal);
    }
}

fn not_sent() -> Refusal {
    Refusal::new(
        ErrorCode::NotLeader,
        "the connection to the leader was lost",
    )
    .retry_after_millis(RETRY_AFTER_MS)
}

/// Approximate time until another node leads the shard.
const RETRY_AFTER_MS: u64 = 50;

impl Connection {
    /// Sends frames and receives results until the stream ends, or no frame can follow and all have
    /// results. Returns the reason.
    async fn serve(
        &mut self,
        remote: &Remote,
        (frames, mut replies): (mpsc::Sender<v1::PublishFrame>, Inbound<v1::PublishReply>),
        ships: &mut mpsc::Receiver<Ship>,
        stop: &Stop,
    ) -> Refusal {
        let mut next: Option<Ship> = None;
        let (mut open, mut is_draining) = (true, false);
        // When the awaited shard moved to another leader, or when this node last sent something
        // after that.
        let mut moved: Option<Instant> = None;
        loop {
            if self.sent.is_empty() && (is_draining || (!open && next.is_none())) {
                break;
            }
            let sendable =
                next.as_ref().is_some_and(|ship| self.covers(&ship.frame)) && !is_draining;
            tokio::select! {
                biased;
                () = stop.ended() => {
                    refuse(next, &draining());
                    return draining();
                }
                reply = replies.message() => match self.hear(remote, reply) {
                    Ok(drains) => {
                        is_draining |= drains;
                        moved = None;
                    }
                    Err(refusal) => {
                        refuse(next, &not_applied(refusal.clone()));
                        return refusal;
                    }
                },
                () = silence(remote, moved, self.awaited(next.as_ref())) => {
                    if moved.is_none() {
                        moved = Some(Instant::now());
                        continue;
                    }
                    refuse(next, &not_applied(remote.silent()));
                    return remote.silent();
                }
                slot = frames.reserve(), if sendable => {
                    let (Ok(slot), Some(ship)) = (slot, next.take()) else {
                        // The node does not read the stream any more. The reason arrives as a
                        // reply.
                        is_draining = true;
                        continue;
                    };
                    slot.send(self.number(&ship.frame));
                    self.sent.push_back(ship);
                }
                ship = ships.recv(), if open && next.is_none() && !is_draining => {
                    open = ship.is_some();
                    next = ship;
                }
            }
        }
        refuse(next, &not_sent());
        not_sent()
    }

    /// The shard whose result is expected next.
    fn awaited(&self, next: Option<&Ship>) -> Option<ShardId> {
        let first = self.sent.front().or(next);
        first.map(|ship| ship.shard)
    }

    fn covers(&self, frame: &v1::PublishFrame) -> bool {
        let cost = Amount::of_batches(&frame.batches);
        u64::from(cost.messages) <= self.messages && cost.bytes <= self.bytes
    }

    /// Numbers a frame and subtracts it from the credit.
    fn number(&mut self, frame: &v1::PublishFrame) -> v1::PublishFrame {
        let cost = Amount::of_batches(&frame.batches);
        self.messages -= u64::from(cost.messages);
        self.bytes -= cost.bytes;
        self.sequence += 1;
        v1::PublishFrame {
            sequence: self.sequence,
            ..frame.clone()
        }
    }

    /// Handles a reply. Returns whether the node has stopped accepting frames.
    fn hear(
        &mut self,
        remote: &Remote,
        reply: Result<Option<v1::PublishReply>, Status>,
    ) -> Result<bool, Refusal> {
        let reply = reply.map_err(|status| remote.failed(&status))?;
        let Some(reply) = reply else {
            return Err(not_sent());
        };
        match reply.reply {
            Some(Reply::Credit(more)) => {
                self.messages = self.messages.saturating_add(more.messages.into());
                self.bytes = self.bytes.saturating_add(more.bytes);
            }
            Some(Reply::Decision(decision)) => {
                // Results arrive in the order of the frames.
                if let Some(ship) = self.sent.pop_front() {
                    let results = decision.results.into_iter();
                    let answers = results.map(wire::published).collect();
                    ship.answer.send(answers).ok();
                }
            }
            Some(Reply::Drain(_)) => return Ok(true),
            // A reply of a later version, which this version can ignore.
            None => {}
        }
        Ok(false)
    }
}

/// Resolves when another node becomes the leader of the awaited shard. If that has happened
/// already, resolves once this node has been silent for [`GRACE`]. Cancel-safe.
async fn silence(remote: &Remote, moved: Option<Instant>, awaited: Option<ShardId>) {
    match (awaited, moved) {
        (None, _) => std::future::pending().await,
        (Some(shard), None) => remote.moved(shard).await,
        (Some(_), Some(since)) => sleep_until(since + GRACE).await,
    }
}

fn refuse(ship: Option<Ship>, refusal: &Refusal) {
    if let Some(ship) = ship {
        ship.refuse(refusal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_frame_that_is_added_while_the_stream_ends_gets_an_answer() {
        let (link, ships) = mpsc::channel(WAITING_MAX);
        let (answer, mut answers) = oneshot::channel();
        let place = link.reserve().await.unwrap();
        let add = async {
            link.closed().await;
            place.send(Ship {
                shard: ShardId::new(1),
                frame: v1::PublishFrame::default(),
                answer,
            });
        };

        let refusal = not_sent();
        tokio::join!(refuse_waiting(ships, &refusal), add);

        assert!(answers.try_recv().is_ok());
    }
}
