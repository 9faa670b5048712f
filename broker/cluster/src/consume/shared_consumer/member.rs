//! The task of a member: passes messages to its handle, gathers settlements, and joins again when
//! its session is lost.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::Settle;
use millrace_node::{ConsumerEvent, Credit, Delivered, SettleTag};
use millrace_proto::v1;
use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::joining::{Joining, SESSION_TTL, SharedGroup};
use super::{Prefetched, SHARED_WINDOW_MAX, SharedDelivery, SharedTag};
use crate::base::memory::Unread;
use crate::base::tasks::draining;
use crate::consume::consumer::Consumer;

const TOUCH_EVERY: Duration = Duration::from_secs(1);
/// Pause before a member joins again, so that a session which ends at once does not make it spin.
const REJOIN_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two attempts to join a queue that is gone.
const ABSENT_PAUSE: Duration = Duration::from_secs(2);

/// What the handle asks of the task.
#[derive(Debug)]
pub(super) enum ShareRequest {
    Settle(SharedTag, Settle),
    /// Has what the handle has not read. The sender is dropped when no more messages are taken.
    Cancel(mpsc::UnboundedReceiver<Prefetched>, oneshot::Sender<()>),
    /// The sender is dropped when the member has left.
    Leave(oneshot::Sender<()>),
}

pub(super) struct Member {
    pub(super) joining: Joining,
    orders: mpsc::UnboundedReceiver<ShareRequest>,
    deliveries: mpsc::UnboundedSender<Prefetched>,
    unread: Option<Arc<Unread>>,
    /// The deliveries of the present session that are not settled. Other tags are ignored.
    held: BTreeSet<Bytes>,
    gathered: Vec<SettleTag>,
    last_sequence: u64,
    /// Number of settlements without a result.
    settling: usize,
    is_cancelled: bool,
}

/// Why a session is over.
enum End {
    Left(oneshot::Sender<()>),
    /// The handle was dropped.
    Lost,
    /// The queue or its leader has ended the session.
    Closed,
    Refused(Refusal),
}

impl Member {
    pub(super) const fn new(
        joining: Joining,
        orders: mpsc::UnboundedReceiver<ShareRequest>,
        deliveries: mpsc::UnboundedSender<Prefetched>,
        unread: Option<Arc<Unread>>,
    ) -> Self {
        Self {
            joining,
            orders,
            deliveries,
            unread,
            held: BTreeSet::new(),
            gathered: Vec::new(),
            last_sequence: 0,
            settling: 0,
            is_cancelled: false,
        }
    }

    /// Joins a queue when it exists again. Returns `None` if the member ends before that.
    pub(super) async fn wait_for_queue(&mut self) -> Option<Consumer> {
        // A handle without messages can only leave or be dropped.
        while timeout(ABSENT_PAUSE, self.orders.recv()).await.is_err() && !self.is_draining() {
            match Box::pin(self.joining.join()).await {
                Ok(consumer) => return Some(consumer),
                Err(refusal) if refusal.code == ErrorCode::NoSuchQueue => {}
                Err(refusal) => {
                    // The handle may be gone.
                    self.deliveries.send(Err(refusal)).ok();
                    break;
                }
            }
        }
        None
    }

    pub(super) async fn run(mut self, consumer: Consumer) {
        let stop = self.joining.cluster.tasks().stop().clone();
        tokio::select! {
            biased;
            () = stop.ended() => {}
            () = self.run_sessions(consumer) => {}
        }
    }

    async fn run_sessions(&mut self, mut consumer: Consumer) {
        loop {
            let refusal = match self.serve(&mut consumer).await {
                End::Closed if self.is_cancelled => return consumer.vanished(),
                End::Closed => match Box::pin(self.join_again(consumer)).await {
                    Ok(next) => {
                        consumer = next;
                        continue;
                    }
                    Err(refusal) => refusal,
                },
                End::Refused(refusal) => {
                    Box::pin(self.close(consumer)).await;
                    refusal
                }
                End::Lost if self.joining.group.is_none() && !self.is_draining() => {
                    // What the member held has failed, which stops a message that kills consumers.
                    self.flush(&mut consumer).await;
                    return consumer.vanished();
                }
                End::Lost => return Box::pin(self.close(consumer)).await,
                End::Left(_done) => return Box::pin(self.close(consumer)).await,
            };
            // The handle may be gone.
            self.deliveries.send(Err(refusal)).ok();
            return;
        }
    }

    async fn serve(&mut self, consumer: &mut Consumer) -> End {
        let mut ticks = interval(TOUCH_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut orders = Vec::new();
        let (unread, reading, starved) = (self.unread.clone(), Mutex::new(None), Notify::new());
        let room = |bytes| {
            let Some(unread) = &unread else {
                return bytes;
            };
            let mut reading = reading.lock();
            *reading = None;
            *reading = unread.try_take(bytes);
            if reading.is_none() && bytes > 0 {
                starved.notify_one();
            }
            reading.as_ref().map_or(0, |it| it.bytes())
        };
        loop {
            let fed = async {
                starved.notified().await;
                if let Some(unread) = &unread {
                    unread.roomy().await;
                }
            };
            tokio::select! {
                biased;
                _ = ticks.tick() => consumer.touch(),
                count = self.orders.recv_many(&mut orders, SHARED_WINDOW_MAX.into()) => {
                    if count == 0 {
                        return End::Lost;
                    }
                    for order in orders.drain(..) {
                        match order {
                            ShareRequest::Settle(SharedTag(tag), how) => self.gather(tag, how),
                            ShareRequest::Cancel(unread, _done) => {
                                if let Err(refusal) = self.cancel(consumer, unread).await {
                                    return End::Refused(refusal);
                                }
                            }
                            ShareRequest::Leave(done) => return End::Left(done),
                        }
                    }
                }
                event = consumer.next(&room) => match event {
                    Some(ConsumerEvent::Deliveries(delivered)) => {
                        room(0);
                        if let Err(refusal) = self.pass_on(delivered).await {
                            return End::Refused(refusal);
                        }
                    }
                    Some(ConsumerEvent::Settled(_)) => {
                        self.settling = self.settling.saturating_sub(1);
                    }
                    Some(ConsumerEvent::LeasesLost(_) | ConsumerEvent::Drain) => {}
                    Some(ConsumerEvent::CaughtUp) => {}
                    Some(ConsumerEvent::Closed(_)) | None => return End::Closed,
                },
                () = fed => {}
            }
            // What is settled while a settlement is under way goes together with the next one.
            if self.settling == 0 {
                self.settle(consumer);
            }
        }
    }

    async fn cancel(
        &mut self,
        consumer: &mut Consumer,
        mut unread: mpsc::UnboundedReceiver<Prefetched>,
    ) -> Result<(), Refusal> {
        self.is_cancelled = true;
        while let Ok(Ok((delivery, _))) = unread.try_recv() {
            self.gather(delivery.tag.0, Settle::Release { delay_ms: 0 });
        }
        consumer.cancel().await
    }

    async fn pass_on(&mut self, delivered: Vec<Delivered>) -> Result<(), Refusal> {
        for one in delivered {
            self.held.insert(one.tag.clone());
            let memory = self
                .unread
                .as_ref()
                .map(|it| it.enter(one.message.len() as u64));
            let Ok(message) = v1::Message::decode(one.message) else {
                let note = "the message cannot be decoded".to_owned();
                self.gather(one.tag, Settle::Reject { note });
                continue;
            };
            if let Some(SharedGroup { filter, rights }) = &mut self.joining.group {
                // A binding takes more than its filter: first words with `$`, any word in place of
                // a word `*`, and messages by their further keys.
                if !filter.matches(&message.subject) {
                    self.gather(one.tag, Settle::Accept);
                    continue;
                }
                if rights.receives_now(&message.subject) != Some(true) {
                    rights.check_filter(filter).await?;
                }
            }
            let delivery = SharedDelivery {
                tag: SharedTag(one.tag),
                message,
                time_left: one.time_left,
                is_repeat: one.acquired > 1,
            };
            // If the handle is gone, the next turn notices it.
            self.deliveries.send(Ok((delivery, memory))).ok();
        }
        Ok(())
    }

    fn gather(&mut self, tag: Bytes, settle: Settle) {
        if self.held.remove(&tag) {
            let lease = None;
            self.gathered.push(SettleTag { tag, settle, lease });
        }
    }

    /// Credit follows the settlements, so the handle never has more than a window of this session.
    fn settle(&mut self, consumer: &mut Consumer) {
        if self.gathered.is_empty() {
            return;
        }
        let (tags, bytes) = (std::mem::take(&mut self.gathered), 0);
        let messages = tags.len() as u64;
        self.last_sequence += 1;
        // A window has fewer tags than a settlement may have.
        self.settling += usize::from(consumer.settle(self.last_sequence, tags).is_ok());
        consumer.credit(Credit { messages, bytes });
    }

    /// Waits until the queue has all settlements, so that these messages go to no other member.
    async fn flush(&mut self, consumer: &mut Consumer) {
        if !self.gathered.is_empty() {
            self.last_sequence += 1;
            let settled = consumer.settle(self.last_sequence, std::mem::take(&mut self.gathered));
            self.settling += usize::from(settled.is_ok());
        }
        let settled = async {
            while self.settling > 0 {
                match consumer.next(&|bytes| bytes).await {
                    Some(ConsumerEvent::Settled(_)) => self.settling -= 1,
                    Some(ConsumerEvent::Closed(_)) | None => break,
                    Some(_) => {}
                }
            }
        };
        // Messages whose settlement is lost are delivered again.
        timeout(SESSION_TTL, settled).await.ok();
    }

    /// If a step fails, the leader of the queue takes it by itself after a while.
    async fn close(&mut self, mut consumer: Consumer) {
        self.flush(&mut consumer).await;
        let Joining { cluster, queue, .. } = &self.joining;
        let is_group = self.joining.group.is_some();
        let closed = async {
            if consumer.close().await.is_ok() && is_group {
                drop(cluster.broker().remove_unneeded_group(queue).await);
            }
        };
        timeout(SESSION_TTL, closed).await.ok();
    }

    /// A member that has lost its right, or whose declared queue is gone, is refused here.
    async fn join_again(&mut self, closed: Consumer) -> Result<Consumer, Refusal> {
        closed.vanished();
        (self.held, self.gathered, self.settling) = (BTreeSet::new(), Vec::new(), 0);
        if self.is_draining() {
            return Err(draining());
        }
        sleep(REJOIN_PAUSE).await;
        self.joining.join().await
    }

    fn is_draining(&self) -> bool {
        self.joining.cluster.tasks().stop().is_draining()
    }
}
