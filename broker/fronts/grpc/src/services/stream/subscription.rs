//! Serves the `Subscribe` stream of one client: sends the messages of a topic within the client's
//! credit.
//!
//! If the client ends its frames, it still receives messages until its credit is used up. If the
//! node drains, the stream ends after a `Drain` frame, and the client can continue at another node
//! from the offsets that it knows.

use std::time::Duration;

use millrace_cluster::argument::{self, invalid};
use millrace_cluster::{
    ANSWER_BYTES_MAX, Cluster, Credit, PartitionRecords, Subscribe, Subscription, draining,
};
use millrace_front::Portion;
use millrace_proto::encoded::subscribe_reply::Reply;
use millrace_proto::v1;
use millrace_proto::v1::subscribe_frame::Frame;
use millrace_types::Refusal;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::lender::Lender;
use super::member::MemberStream;
use super::replies::{self, Pieces};
use crate::convert;
use crate::services::consumer::Client;
use crate::services::consumer::session::pings;
use crate::services::outbox::{Gone, Outbox};
use crate::services::unreadable;

/// Time limit for the first frame of a stream.
const OPEN_WITHIN: Duration = Duration::from_secs(10);
/// Upper bound for the messages of one frame. After it, the next partition has its turn.
const FRAME_MESSAGES_MAX: u32 = 1_000;

pub(super) type SubscriptionEnd = Result<Result<(), Refusal>, Gone>;

/// Serves a stream to its end.
pub(super) async fn serve(
    cluster: Cluster,
    client: Client,
    lender: Lender,
    mut frames: Streaming<v1::SubscribeFrame>,
    outbox: Outbox<Pieces>,
) {
    let ended = match first_frame(&mut frames).await {
        Ok(first) if !first.group.is_empty() => {
            let stream = MemberStream {
                cluster: &cluster,
                client,
                lender: first.stored_batches.then_some(lender),
                outbox: &outbox,
                frames,
            };
            Box::pin(stream.serve(first)).await
        }
        Ok(first) => match open(&cluster, client, lender, first, &outbox).await {
            Ok((stream, opened)) => stream.run(&cluster, opened, frames).await,
            Err(refusal) => Ok(Err(refusal)),
        },
        Err(refusal) => Ok(Err(refusal)),
    };
    if let Ok(Err(refusal)) = ended {
        outbox.fail(refusal).await;
    }
}

async fn first_frame(
    frames: &mut Streaming<v1::SubscribeFrame>,
) -> Result<v1::SubscribeOpen, Refusal> {
    let late = |_| invalid("open", format!("did not come within {OPEN_WITHIN:?}"));
    let first = timeout(OPEN_WITHIN, frames.message()).await.map_err(late)?;
    let first = first.map_err(|status| unreadable(&status))?;
    let Some(Frame::Open(open)) = first.and_then(|frame| frame.frame) else {
        let text = "is missing: it is the first frame of a stream";
        return Err(invalid("open", text));
    };
    Ok(open)
}

async fn open<'a>(
    cluster: &Cluster,
    client: Client,
    lender: Lender,
    open: v1::SubscribeOpen,
    outbox: &'a Outbox<Pieces>,
) -> Result<(TopicStream<'a>, v1::SubscribeOpened), Refusal> {
    let mut credit = Balance::default();
    credit.add(open.credit.map(convert::credit).unwrap_or_default());
    let lender = open.stored_batches.then_some(lender);
    let (reads_all, topic_id) = (open.all_partitions, open.topic_id.clone());
    let subscribed = cluster.resubscribe(&client.caller, wanted(open)?, &topic_id);
    let (mut subscription, starts) = subscribed.await?;
    if reads_all {
        subscription.include_all_partitions();
    }
    let starts = starts.into_iter().map(|(partition, start)| {
        let start = start.get();
        v1::PartitionOpened { partition, start }
    });
    let opened = v1::SubscribeOpened {
        partitions: starts.collect(),
        topic_id: subscription.topic_id(),
    };
    let stream = TopicStream {
        subscription,
        client,
        lender,
        outbox,
        credit,
        input: SubscriptionInput::Open,
    };
    Ok((stream, opened))
}

fn wanted(open: v1::SubscribeOpen) -> Result<Subscribe, Refusal> {
    let address = argument::address(&open.address)?;
    let has_ids = !open.instance.is_empty() || !open.member.is_empty() || open.attempt > 0;
    if has_ids || !open.held.is_empty() || open.session_timeout.is_some() {
        return Err(invalid(
            "group",
            "is missing, but fields of a member are set",
        ));
    }
    let starts = open.partitions.into_iter().enumerate();
    let starts = starts.map(|(n, start)| {
        let field = format!("partitions[{n}]");
        let from = start.from.map(|from| convert::position(&field, Some(from)));
        Ok((start.partition, from.transpose()?))
    });
    Ok(Subscribe {
        address,
        from: convert::position("from", open.from)?,
        partitions: starts.collect::<Result<_, Refusal>>()?,
    })
}

struct TopicStream<'a> {
    subscription: Subscription,
    client: Client,
    /// `None` unless the client takes stored batches.
    lender: Option<Lender>,
    outbox: &'a Outbox<Pieces>,
    credit: Balance,
    input: SubscriptionInput,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubscriptionInput {
    Open,
    Ended,
}

/// Credit that is left. `bytes` is `None` if the client has set no limit, and negative after a
/// message that was larger than the rest of the credit.
#[derive(Debug, Default)]
struct Balance {
    messages: u64,
    bytes: Option<i64>,
}

impl Balance {
    fn add(&mut self, more: Credit) {
        self.messages = self.messages.saturating_add(more.messages);
        if more.bytes > 0 || self.bytes.is_some() {
            let bytes = i64::try_from(more.bytes).unwrap_or(i64::MAX);
            self.bytes = Some(self.bytes.unwrap_or(0).saturating_add(bytes));
        }
    }

    fn spend(&mut self, messages: usize, bytes: usize) {
        self.messages = self.messages.saturating_sub(messages as u64);
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.bytes = self.bytes.map(|left| left.saturating_sub(bytes));
    }

    /// Upper bounds for messages and bytes of the next frame; `None` if there is no credit.
    fn frame(&self) -> Option<(u32, u64)> {
        let bytes = self.bytes.unwrap_or(i64::MAX);
        let bytes = u64::try_from(bytes).ok().filter(|bytes| *bytes > 0)?;
        let messages = u32::try_from(self.messages).unwrap_or(u32::MAX);
        let messages = messages.min(FRAME_MESSAGES_MAX);
        (messages > 0).then(|| (messages, bytes.min(ANSWER_BYTES_MAX)))
    }
}

impl TopicStream<'_> {
    async fn run(
        mut self,
        cluster: &Cluster,
        opened: v1::SubscribeOpened,
        mut frames: Streaming<v1::SubscribeFrame>,
    ) -> SubscriptionEnd {
        send(self.outbox, Reply::Opened(opened)).await?;
        let stop = cluster.tasks().stop();
        let mut ping = pings();
        loop {
            let frame = self.credit.frame();
            if frame.is_none() && self.input == SubscriptionInput::Ended {
                return Ok(Ok(()));
            }
            let has_room = self.client.unread.has_room();
            let sending = frame.is_some() && self.subscription.is_due();
            tokio::select! {
                biased;
                () = stop.ended() => return Ok(Err(draining())),
                () = stop.draining() => {
                    let reason = "the node is going down".to_owned();
                    send(self.outbox, Reply::Drain(v1::Drain { reason })).await?;
                    return Ok(Ok(()));
                }
                () = self.outbox.closed() => return Err(Gone),
                frame = frames.message(), if self.input == SubscriptionInput::Open => {
                    if let Err(refusal) = self.take(frame) {
                        return Ok(Err(refusal));
                    }
                }
                more = self.subscription.more() => if let Err(refusal) = more {
                    return Ok(Err(refusal));
                },
                _ = ping.tick() => send(self.outbox, Reply::Ping(v1::Ping {})).await?,
                () = self.client.unread.roomy(), if sending && !has_room => {}
                () = std::future::ready(()), if sending && has_room => {
                    if let Some(limits) = frame
                        && let Err(refusal) = self.advance(limits).await?
                    {
                        return Ok(Err(refusal));
                    }
                }
            }
        }
    }

    fn take(&mut self, frame: Result<Option<v1::SubscribeFrame>, Status>) -> Result<(), Refusal> {
        let Some(frame) = frame.map_err(|status| unreadable(&status))? else {
            self.input = SubscriptionInput::Ended;
            return Ok(());
        };
        match frame.frame {
            Some(Frame::Credit(credit)) => self.credit.add(convert::credit(credit)),
            Some(Frame::Pong(v1::Pong {})) => {}
            Some(Frame::Open(_)) => {
                return Err(invalid("open", "came twice; it is the first frame only"));
            }
            Some(Frame::Commit(_) | Frame::Released(_) | Frame::Leave(_)) => {
                return Err(invalid("frame", "is for members of a group only"));
            }
            None => return Err(invalid("frame", "is empty or of a kind not known")),
        }
        Ok(())
    }

    /// Sends the messages of the next partition in turn. The inner error ends the stream.
    async fn advance(&mut self, (messages_max, bytes_max): (u32, u64)) -> SubscriptionEnd {
        let room = self.client.unread.take_some(bytes_max);
        let found = match self.subscription.read(messages_max, room.bytes()).await {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(Ok(())),
            Err(refusal) => return Ok(Err(refusal)),
        };
        let bytes = found.records.iter().map(|it| it.message.len()).sum();
        self.credit.spend(found.records.len(), bytes);
        self.client.count_delivered(found.records.len());
        send_records(self.outbox, self.lender.as_ref(), found, room)
            .await
            .map(Ok)
    }
}

pub(super) async fn send(outbox: &Outbox<Pieces>, reply: Reply) -> Result<(), Gone> {
    outbox.send(replies::plain(reply)).await
}

/// Sends the gap and the messages of one read, for which `room` was reserved.
pub(super) async fn send_records(
    outbox: &Outbox<Pieces>,
    lender: Option<&Lender>,
    found: PartitionRecords,
    room: Portion,
) -> Result<(), Gone> {
    let (partition, records) = (found.partition, &found.records);
    if let Some(missing) = &found.missing {
        let missing = Some(convert::offsets(missing));
        send(outbox, Reply::Gap(v1::Gap { partition, missing })).await?;
    }
    if records.is_empty() {
        return Ok(());
    }
    let bytes: usize = records.iter().map(|record| record.message.len()).sum();
    let pieces = match lender {
        Some(lender) => lender.encode(&found),
        None => vec![replies::copied(partition, records)],
    };
    // The reply may have to wait, and the records would keep their batches in memory.
    drop(found);
    outbox.send_large(pieces, room.fit(bytes as u64)).await
}
