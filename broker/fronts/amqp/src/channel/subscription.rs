//! The task of one consumer: it writes the deliveries of a session, and settles them in batches.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use millrace_cluster::{
    Caller, ConsumerEvent, Delivered, QueueConsumer, QueueDeclaration, SETTLE_TAGS_MAX,
    SettleResults, SettleTag,
};
use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};

use super::holder::{Delivery, Notice, Order, Post, is_late, release, settlement};
use crate::client::is_missing;
use crate::fault::{Code, Fault};
use crate::outbox::Traffic;
use crate::wire::{Reply, Verdict};

/// Time after which the messages of a consumer return if its broker has died.
pub(crate) const SESSION_TTL: Duration = Duration::from_secs(10);
const TOUCH_EVERY: Duration = Duration::from_secs(1);
/// Ticks of all consumers fall on multiples of this, so that many share a wake-up and a packet.
const TICK_GRID_MS: u64 = 50;
/// While this many settlements are under way, later acks gather for one command.
const SETTLING_MAX: usize = 2;

/// What the client has asked for in `basic.consume`.
#[derive(Debug)]
pub(super) struct Wishes {
    pub(super) tag: String,
    pub(super) queue: QueueDeclaration,
    pub(super) no_ack: bool,
    /// Time in which the client has to settle each message, in place of that of the queue.
    pub(super) ack_timeout: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Subscription {
    post: Post,
    wishes: Wishes,
    consumer: QueueConsumer,
    /// Number of messages that the client has not settled.
    held: usize,
    gathered: Vec<SettleTag>,
    last_sequence: u64,
    /// Number of settlements without a result.
    settling: usize,
    flushes: Vec<oneshot::Sender<()>>,
    is_cancelled: bool,
    /// A draining node ends sessions at other nodes without giving their messages back. So the
    /// session is not read any more, and stays until the channel closes it.
    is_draining: bool,
}

impl Subscription {
    /// `callers` has to be from before the consumer was opened, so that no new secret is missed.
    pub(super) fn run(
        post: Post,
        wishes: Wishes,
        consumer: QueueConsumer,
        callers: watch::Receiver<Caller>,
    ) -> impl Future<Output = ()> {
        let this = Box::new(Self {
            post,
            wishes,
            consumer,
            held: 0,
            gathered: Vec::new(),
            last_sequence: 0,
            settling: 0,
            flushes: Vec::new(),
            is_cancelled: false,
            is_draining: false,
        });
        this.serve_to_end(callers)
    }

    async fn serve_to_end(mut self: Box<Self>, callers: watch::Receiver<Caller>) {
        if let Err(notice) = self.serve(callers).await {
            self.post.outlet.notify(notice);
        }
        // If this is refused, the end of the session gives the messages back.
        self.send_gathered().ok();
        if self.post.outlet.client.lost.is_cancelled() {
            self.consumer.vanished();
        } else {
            let closing = self.consumer.close();
            // A session that cannot be closed ends after its time to live.
            drop(timeout(SESSION_TTL, closing).await);
        }
    }

    async fn serve(&mut self, mut callers: watch::Receiver<Caller>) -> Result<(), Notice> {
        let client = Arc::clone(&self.post.outlet.client);
        let mut draining = std::pin::pin!(client.cluster.tasks().stop().draining());
        let (memory, starved) = (Mutex::new(None), Notify::new());
        let room = |bytes| {
            let room = client.outbox.reserve(bytes, &memory);
            if room == 0 && bytes > 0 {
                starved.notify_one();
            }
            room
        };
        let mut ticks = touch_ticks();
        while !(self.is_cancelled && self.held == 0 && self.is_flushed()) {
            let fed = async {
                starved.notified().await;
                client.outbox.roomy(Traffic::Deliveries).await;
            };
            tokio::select! {
                biased;
                () = &mut draining, if !self.is_draining => self.is_draining = true,
                _ = ticks.tick() => self.tick()?,
                orders = self.post.orders.recv_many(SETTLE_TAGS_MAX) => {
                    if orders.is_empty() {
                        return Ok(());
                    }
                    for order in orders {
                        self.obey(order).await?;
                    }
                }
                Ok(()) = callers.changed() => {
                    let renewed = self.consumer.renew(&client.caller()).await;
                    renewed.map_err(|refusal| self.failed(&refusal))?;
                }
                event = self.consumer.next(&room), if !self.is_draining => {
                    room(0);
                    self.hear(event).await?;
                }
                () = fed, if !self.is_draining => {}
            }
            self.settle()?;
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Notice> {
        self.consumer.touch();
        // Results of settlements wait behind deliveries while the client does not read.
        self.send_gathered()?;
        let outlet = &self.post.outlet;
        let Some(since) = (self.held > 0)
            .then(|| outlet.oldest(self.post.id))
            .flatten()
        else {
            return Ok(());
        };
        // A policy may have changed since the consumer began.
        let (cluster, queue) = (&outlet.client.cluster, &self.wishes.queue);
        let of_queue = || crate::arguments::ack_timeout(queue, cluster.consumer_timeout(queue));
        let limit = self.wishes.ack_timeout.or_else(of_queue);
        match limit.filter(|limit| since.elapsed() > *limit) {
            None => Ok(()),
            Some(limit) => {
                let text = format!(
                    "delivery acknowledgement on channel {} timed out. Timeout value used: {} ms",
                    outlet.channel,
                    limit.as_millis()
                );
                Err(Notice::Failed(Fault::precondition(text).uncounted()))
            }
        }
    }

    async fn obey(&mut self, order: Order) -> Result<(), Notice> {
        match order {
            Order::Settle(tag) => {
                self.held = self.held.saturating_sub(1);
                self.gathered.push(tag);
            }
            Order::Forget(tag) => {
                self.held = self.held.saturating_sub(1);
                self.consumer.forget(&[tag]);
            }
            Order::Flush(done) => self.flushes.push(done),
            Order::Window(messages) if !self.wishes.no_ack => self.consumer.set_window(messages),
            Order::Window(_) | Order::Hold(_) => {}
            Order::Cancel(done) => {
                self.flushes.push(done);
                self.is_cancelled = true;
                self.send_gathered()?;
                if let Err(refusal) = self.consumer.cancel().await {
                    return Err(self.ended(refusal).await);
                }
            }
        }
        Ok(())
    }

    async fn hear(&mut self, event: Option<ConsumerEvent>) -> Result<(), Notice> {
        match event {
            Some(ConsumerEvent::Deliveries(delivered)) => self.deliver(delivered),
            Some(ConsumerEvent::Settled(SettleResults { refused, .. })) => {
                self.settling = self.settling.saturating_sub(1);
                // A lease that is not settled would last as long as the session.
                match refused.into_iter().find(|(_, refusal)| !is_late(refusal)) {
                    Some((_, refusal)) => Err(self.ended(refusal).await),
                    None => Ok(()),
                }
            }
            Some(ConsumerEvent::LeasesLost(_) | ConsumerEvent::Drain | ConsumerEvent::CaughtUp) => {
                Ok(())
            }
            Some(ConsumerEvent::Closed(refusal)) => Err(self.ended(refusal).await),
            None => Err(Notice::Failed(Fault::shutdown())),
        }
    }

    fn deliver(&mut self, delivered: Vec<Delivered>) -> Result<(), Notice> {
        let (outlet, wishes) = (&self.post.outlet, &self.wishes);
        let link = &outlet.client.link;
        link.count_waits(&wishes.queue.address, &delivered);
        let delivery = |one: &Delivered| {
            Ok(Delivery {
                message: outlet.outbound(one, &wishes.queue.spec)?,
                count: one.acquired,
                lease: (!wishes.no_ack).then(|| (self.post.id, one.tag.clone())),
            })
        };
        let deliveries: Result<Vec<_>, Fault> = delivered.iter().map(delivery).collect();
        let deliveries = deliveries.map_err(Notice::Failed)?;
        let is_written = outlet.write(&deliveries, |it| Reply::Deliver(&wishes.tag, it));
        let tags = delivered.into_iter().map(|one| one.tag);
        if !is_written {
            self.gathered.extend(tags.map(release));
        } else if wishes.no_ack {
            self.gathered
                .extend(tags.map(|tag| settlement(tag, Verdict::Ack)));
        } else {
            self.held += tags.len();
        }
        Ok(())
    }

    fn is_flushed(&self) -> bool {
        self.gathered.is_empty() && self.settling == 0
    }

    /// Sends the gathered settlements if it is their turn, and ends the waits for them.
    fn settle(&mut self) -> Result<(), Notice> {
        if self.settling < SETTLING_MAX || self.is_draining {
            self.send_gathered()?;
        }
        if self.is_flushed() {
            // The channel waits for the end of the sender.
            self.flushes.clear();
        } else if self.is_draining && !self.flushes.is_empty() {
            return Err(Notice::Failed(Fault::shutdown()));
        }
        Ok(())
    }

    fn send_gathered(&mut self) -> Result<(), Notice> {
        while !self.gathered.is_empty() {
            let later = self
                .gathered
                .split_off(self.gathered.len().min(SETTLE_TAGS_MAX));
            let tags = std::mem::replace(&mut self.gathered, later);
            self.last_sequence += 1;
            self.settling += 1;
            let sent = self.consumer.settle(self.last_sequence, tags);
            sent.map_err(|refusal| self.failed(&refusal))?;
        }
        Ok(())
    }

    /// Finds out whether the session has ended with its queue.
    ///
    /// The exclusive and auto-delete queues of a silent node are deleted. Clients declare them
    /// again after a lost connection, but not after `basic.cancel`.
    async fn ended(&mut self, mut refusal: Refusal) -> Notice {
        if !self.is_cancelled && self.consumer.was_cut_off() {
            let why = &refusal.message;
            let text = format!("this broker was cut off from the leader of the queue: {why}");
            return Notice::Failed(Fault::new(Code::ConnectionForced, text));
        }
        let client = &self.post.outlet.client;
        if refusal.code == ErrorCode::SessionExpired {
            let (caller, queue) = (client.caller(), &self.wishes.queue.address);
            let found = client.cluster.queue_counts(&caller, queue).await;
            refusal = found.err().unwrap_or(refusal);
        }
        if is_missing(&refusal) || refusal.code == ErrorCode::Orphaned {
            return Notice::QueueGone(self.post.id);
        }
        self.failed(&refusal)
    }

    fn failed(&self, refusal: &Refusal) -> Notice {
        let client = &self.post.outlet.client;
        Notice::Failed(client.refused(&self.wishes.queue.address, refusal))
    }
}

/// The times at which a consumer tells its leader that it is alive.
pub(crate) fn touch_ticks() -> Interval {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let passed = u64::try_from(ORIGIN.elapsed().as_millis()).unwrap_or(0);
    let first = *ORIGIN + Duration::from_millis(passed.next_multiple_of(TICK_GRID_MS));
    let mut ticks = interval_at(first, TOUCH_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}
