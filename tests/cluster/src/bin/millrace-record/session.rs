//! Steps with consumers' sessions. They use the protocol directly, because the client library would
//! extend leases, resume sessions and close them by itself.

use anyhow::{Context as _, Result, bail};
use futures::channel::mpsc::{UnboundedSender, unbounded};
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::v1::consume_reply::Reply;
use millrace_proto::v1::consumer_client::ConsumerClient;
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::{
    ConsumeClose, ConsumeCredit, ConsumeFrame, ConsumeOpen, ConsumeReply, Delivery,
    DescribeResponse, Pong, QueueRules, SettleBatch, Settlement,
};
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;

use crate::level_5::{SELECTOR, in_region};
use crate::story::{LATER, LIMIT, SECOND, Story, retry_at_once, settlement, span};

/// The connection of a consumer. Dropping it is what the broker sees of a client that vanishes.
pub(crate) struct Session {
    pub(crate) address: String,
    id: Vec<u8>,
    held: Vec<Delivery>,
    frames: UnboundedSender<ConsumeFrame>,
    replies: Streaming<ConsumeReply>,
    /// End of all waits for replies.
    deadline: Instant,
}

impl Session {
    /// Connects with credit for `count` messages, and waits until they have arrived.
    async fn open(story: &Story, short: &str, count: u32, open: ConsumeOpen) -> Result<Self> {
        let address = story.address(short);
        let open = ConsumeOpen {
            address: address.clone(),
            consumer: format!("consumer of {count}"),
            credit: Some(ConsumeCredit {
                messages: count,
                bytes: 1 << 20,
            }),
            in_flight_max: (count + u32::try_from(open.held.len())?).max(1),
            in_flight_bytes_max: 1 << 20,
            ..open
        };
        let (frames, stream) = unbounded();
        frames.unbounded_send(frame(Frame::Open(open)))?;
        let request = story.request(stream)?;
        let mut consumer = ConsumerClient::new(story.channel.clone());
        let mut session = Self {
            address,
            id: Vec::new(),
            held: Vec::new(),
            frames,
            replies: consumer.consume(request).await?.into_inner(),
            deadline: Instant::now() + LIMIT,
        };
        while session.id.is_empty() || session.held.len() < count as usize {
            session.next().await.context(short.to_owned())?;
        }
        Ok(session)
    }

    async fn next(&mut self) -> Result<Reply> {
        let reply = timeout_at(self.deadline, self.replies.message()).await??;
        let reply = reply.and_then(|it| it.reply).context("the stream ended")?;
        match &reply {
            Reply::Opened(opened) => self.id = opened.session.to_vec(),
            Reply::Deliveries(them) => self.held.extend(them.deliveries.clone()),
            Reply::Ping(_) => self.frames.unbounded_send(frame(Frame::Pong(Pong {})))?,
            Reply::Results(results) if !results.refused.is_empty() => bail!("{results:?}"),
            _ => {}
        }
        Ok(reply)
    }

    /// Settles a message, and reports that the work on others has begun.
    async fn settle(&mut self, settlement: Settlement, begun: &[Delivery]) -> Result<()> {
        let mut frame = frame(Frame::Settle(SettleBatch {
            sequence: 1,
            settlements: vec![settlement],
        }));
        frame.begun = begun.iter().map(|one| one.tag.clone()).collect();
        self.frames.unbounded_send(frame)?;
        while !matches!(self.next().await?, Reply::Results(_)) {}
        Ok(())
    }

    /// Drops the connection, and waits until the broker has noticed.
    async fn vanish(self, story: &mut Story) -> Result<()> {
        let address = self.address.clone();
        drop(self);
        let is_gone = |queue: &DescribeResponse| queue.consumers.iter().any(|it| !it.connected);
        story.described(&address, is_gone).await?;
        story.deserted.push(address);
        Ok(())
    }
}

fn frame(frame: Frame) -> ConsumeFrame {
    ConsumeFrame {
        frame: Some(frame),
        ..ConsumeFrame::default()
    }
}

/// A consumer resumes its session, gets a smaller window and closes. Another one lets its leases
/// end, and a third one vanishes.
pub(crate) async fn level_1(story: &mut Story) -> Result<()> {
    let queue = "queue/resumed";
    story.queue(queue, |_| ()).await?;
    story.fill(queue, 4).await?;
    let mut first = Session::open(story, queue, 3, ConsumeOpen::default()).await?;
    let accept = settlement(&first.held[0], Outcome::Accept);
    first.settle(accept, &[]).await?;
    let resume = ConsumeOpen {
        session: first.id.clone().into(),
        held: vec![first.held[1].tag.clone()],
        ..ConsumeOpen::default()
    };
    first.vanish(story).await?;
    let mut second = Session::open(story, queue, 2, resume).await?;
    let narrow = |spec: &mut millrace_proto::v1::QueueSpec| {
        spec.delivery.get_or_insert_default().max_in_flight = 1;
    };
    story.queue(queue, narrow).await?;

    let silent = "queue/silent";
    let declared = story.queue(silent, |spec| {
        spec.delivery.get_or_insert_default().ack_deadline = span(SECOND);
    });
    declared.await?;
    story.fill(silent, 2).await?;
    let mut session = Session::open(story, silent, 2, ConsumeOpen::default()).await?;
    while !matches!(session.next().await?, Reply::Lost(_)) {}
    session.vanish(story).await?;

    let close = frame(Frame::Close(ConsumeClose {}));
    second.frames.unbounded_send(close)?;
    while second.next().await.is_ok() {}
    story.queue(queue, |_| ()).await?;

    story.queue("queue/lost", |_| ()).await?;
    story.fill("queue/lost", 4).await?;
    let session = Session::open(story, "queue/lost", 3, ConsumeOpen::default()).await?;
    session.vanish(story).await
}

/// A consumer says which message it has begun before it vanishes. A suspect fails again and dies.
pub(crate) async fn level_3(story: &mut Story) -> Result<()> {
    story.queue("queue/begun", |_| ()).await?;
    story.fill("queue/begun", 3).await?;
    let own_lease = ConsumeOpen {
        lease: span(LATER / 2),
        ..ConsumeOpen::default()
    };
    let mut session = Session::open(story, "queue/begun", 3, own_lease).await?;
    let extend = Settlement {
        lease: span(LATER),
        ..settlement(&session.held[0], Outcome::Extend)
    };
    session.settle(extend, &[session.held[0].clone()]).await?;
    session.vanish(story).await?;

    let queue = "queue/suspects";
    story.queue(queue, |spec| retry_at_once(spec, 1)).await?;
    story.fill(queue, 3).await?;
    story.take_for::<3>(queue, Some(SECOND)).await?;
    story.counts(queue, |it| it.ready == 3).await?;
    story.take_for::<1>(queue, Some(SECOND)).await?;
    story.counts(queue, |it| it.dead_lettered == 1).await
}

/// An exclusive consumer and a preferred one vanish. A connection takes a session from another.
pub(crate) async fn level_4(story: &mut Story) -> Result<()> {
    for (queue, exclusive, priority) in [("queue/alone", true, 0), ("queue/preferred", false, 5)] {
        story.queue(queue, |_| ()).await?;
        story.fill(queue, 2).await?;
        let open = ConsumeOpen {
            exclusive,
            priority,
            ..ConsumeOpen::default()
        };
        let session = Session::open(story, queue, 1, open).await?;
        session.vanish(story).await?;
    }
    let queue = "queue/taken-over";
    story.queue(queue, |_| ()).await?;
    story.fill(queue, 2).await?;
    let first = Session::open(story, queue, 1, ConsumeOpen::default()).await?;
    let resume = ConsumeOpen {
        session: first.id.clone().into(),
        held: vec![first.held[0].tag.clone()],
        ..ConsumeOpen::default()
    };
    let second = Session::open(story, queue, 1, resume).await?;
    second.vanish(story).await
}

/// A consumer with a selector gets a message from the middle of its queue, and vanishes.
pub(crate) async fn level_5(story: &mut Story) -> Result<()> {
    let queue = "queue/picked";
    story.queue(queue, |_| ()).await?;
    story.publish(queue, ["us", "eu", "us"], in_region).await?;
    let open = ConsumeOpen {
        selector: SELECTOR.into(),
        ..ConsumeOpen::default()
    };
    let session = Session::open(story, queue, 1, open).await?;
    session.vanish(story).await
}

/// Waits until the sessions of all consumers that are gone have ended.
pub(crate) async fn await_lost(story: &Story) -> Result<()> {
    for address in &story.deserted {
        let has_none = |queue: &DescribeResponse| queue.consumers.is_empty();
        story.described(address, has_none).await?;
    }
    Ok(())
}

/// Leaves consumers with messages, connected and not, for the kill that follows. They stay for 30 s
/// without a sign of life.
pub(crate) async fn hold(story: &mut Story, name: &str) -> Result<()> {
    let queue = &format!("queue/{name}");
    story.queue(queue, |_| ()).await?;
    story.fill(queue, 5).await?;
    let stays = Session::open(story, queue, 2, ConsumeOpen::default()).await?;
    story.sessions.push(stays);
    let leaves = Session::open(story, queue, 2, ConsumeOpen::default()).await?;
    leaves.vanish(story).await?;
    if story.level < 3 {
        return Ok(());
    }
    let single = &format!("queue/{name}-single");
    let rules = Some(QueueRules {
        single_consumer: true,
        ..QueueRules::default()
    });
    story.queue(single, |spec| spec.rules = rules).await?;
    story.fill(single, 3).await?;
    let untimed = ConsumeOpen {
        lease_until_session_ends: true,
        ..ConsumeOpen::default()
    };
    let active = Session::open(story, single, 2, untimed).await?;
    let waiting = Session::open(story, single, 0, ConsumeOpen::default()).await?;
    story.sessions.extend([active, waiting]);
    Ok(())
}
