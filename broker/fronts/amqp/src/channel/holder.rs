//! The deliveries of a channel that are not acknowledged, and the tasks that hold their leases: one
//! for each consumer, and one for `basic.get`.
//!
//! A holder gives its messages back when its inbox closes. They count as failed if the client is
//! lost by then.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use millrace_cluster::{Delivered, Settle, SettleTag};
use millrace_proto::v1;
use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::client::Client;
use crate::fault::{Code, Fault};
use crate::inbox::{Inbox, InboxSender, inbox};
use crate::message::Outbound;
use crate::outbox::Traffic;
use crate::wire::{Envelope, Reply, Verdict};

/// Number of a holder in its channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct HolderId(u64);

/// What a channel asks of a holder. The deliveries of the holder bound the number of orders.
#[derive(Debug)]
pub(super) enum Order {
    Settle(SettleTag),
    /// Answers when earlier settlements have taken effect, or have failed with a [`Notice`].
    Flush(oneshot::Sender<()>),
    /// A commit has settled this lease.
    Forget(Bytes),
    /// Keeps the lease of a `basic.get`.
    Hold(Bytes),
    /// Changes the prefetch count.
    Window(u32),
    /// Answers when no more deliveries follow.
    Cancel(oneshot::Sender<()>),
}

/// What a holder tells its channel.
#[derive(Debug)]
pub(super) enum Notice {
    QueueGone(HolderId),
    Failed(Fault),
}

/// A delivery that the client has to settle.
#[derive(Debug)]
pub(super) struct Unacked {
    holder: HolderId,
    pub(super) lease: Bytes,
    since: Instant,
}

#[derive(Debug, Default)]
struct DeliveryTags {
    last: u64,
    unacked: BTreeMap<u64, Unacked>,
}

/// The way on which messages reach the client. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Outlet {
    pub(super) client: Arc<Client>,
    pub(super) channel: u16,
    tags: Arc<Mutex<DeliveryTags>>,
    notices: InboxSender<Notice>,
}

/// A holder's end of its channel.
#[derive(Debug)]
pub(super) struct Post {
    pub(super) id: HolderId,
    pub(super) outlet: Outlet,
    pub(super) orders: Inbox<Order>,
}

/// A message that is ready to be written.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) message: Outbound,
    /// Number of deliveries, including this one.
    pub(super) count: u32,
    /// `None` if the client does not acknowledge it.
    pub(super) lease: Option<(HolderId, Bytes)>,
}

/// The channel's end of its holders.
#[derive(Debug)]
pub(super) struct Holders {
    pub(super) outlet: Outlet,
    inboxes: HashMap<HolderId, InboxSender<Order>>,
    /// Holders with settlements since the last flush.
    unflushed: Vec<HolderId>,
    last_id: u64,
    tasks: TaskTracker,
}

impl Holders {
    pub(super) fn new(client: Arc<Client>, channel: u16) -> (Self, Inbox<Notice>) {
        let (notices, heard) = inbox();
        let holders = Self {
            outlet: Outlet {
                client,
                channel,
                tags: Arc::default(),
                notices,
            },
            inboxes: HashMap::new(),
            unflushed: Vec::new(),
            last_id: 0,
            tasks: TaskTracker::new(),
        };
        (holders, heard)
    }

    /// Number of holders that are running.
    pub(super) fn count(&mut self) -> usize {
        self.inboxes.retain(|_, inbox| !inbox.is_closed());
        self.unflushed.retain(|id| self.inboxes.contains_key(id));
        self.inboxes.len()
    }

    pub(super) fn start<F>(&mut self, run: impl FnOnce(Post) -> F) -> HolderId
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.last_id += 1;
        let (id, (inbox, orders)) = (HolderId(self.last_id), inbox());
        let outlet = self.outlet.clone();
        let running = self
            .tasks
            .track_future(Box::pin(run(Post { id, outlet, orders })));
        self.outlet.client.spawn("AMQP consumer", running);
        self.inboxes.insert(id, inbox);
        id
    }

    /// A holder that has ended has no leases, and needs no orders.
    pub(super) fn order(&mut self, id: HolderId, order: Order) {
        let is_settlement = matches!(order, Order::Settle(_));
        let is_sent = self.inboxes.get(&id).is_some_and(|it| it.send(order));
        if is_sent && is_settlement && !self.unflushed.contains(&id) {
            self.unflushed.push(id);
        }
    }

    /// Takes the deliveries that an ack or nack names.
    pub(super) fn take(&self, tag: u64, multiple: bool) -> Result<BTreeMap<u64, Unacked>, Fault> {
        let unacked = &mut self.outlet.tags.lock().unacked;
        if multiple && tag == 0 {
            return Ok(std::mem::take(unacked));
        }
        let unknown = || {
            Fault::precondition(format!("unknown delivery tag {tag}"))
                .because(ErrorCode::InvalidTag)
        };
        let named = unacked.remove(&tag).ok_or_else(unknown)?;
        let mut taken = BTreeMap::new();
        if multiple {
            let later = unacked.split_off(&tag);
            taken = std::mem::replace(unacked, later);
        }
        taken.insert(tag, named);
        Ok(taken)
    }

    /// Undoes [`Holders::take`].
    pub(super) fn put_back(&self, taken: BTreeMap<u64, Unacked>) {
        self.outlet.tags.lock().unacked.extend(taken);
    }

    pub(super) fn settle(&mut self, taken: BTreeMap<u64, Unacked>, verdict: Verdict) {
        for one in taken.into_values() {
            self.order(one.holder, Order::Settle(settlement(one.lease, verdict)));
        }
    }

    /// Tells the holders that a commit has settled these deliveries.
    pub(super) fn forget(&mut self, taken: BTreeMap<u64, Unacked>) {
        for one in taken.into_values() {
            self.order(one.holder, Order::Forget(one.lease));
        }
    }

    /// Gives all deliveries back, which does not count as a failure.
    pub(super) fn requeue_all(&mut self) {
        self.settle_all(release);
    }

    /// Gives all deliveries back at once, each as failed.
    pub(super) fn fail_all(&mut self) {
        self.settle_all(|tag| SettleTag {
            tag,
            settle: Settle::Retry {
                delay_ms: Some(0),
                note: "the channel was closed".to_owned(),
            },
            lease: None,
        });
    }

    fn settle_all(&mut self, settlement: impl Fn(Bytes) -> SettleTag) {
        let all = std::mem::take(&mut self.outlet.tags.lock().unacked);
        for one in all.into_values() {
            self.order(one.holder, Order::Settle(settlement(one.lease)));
        }
    }

    /// Waits until all settlements have their results.
    pub(super) async fn flush(&mut self) {
        let mut answers = Vec::new();
        for id in std::mem::take(&mut self.unflushed) {
            let (done, answer) = oneshot::channel();
            self.order(id, Order::Flush(done));
            answers.push(answer);
        }
        futures::future::join_all(answers).await;
    }

    /// Ends all holders, and waits until they have given their messages back.
    pub(super) async fn close(&mut self) {
        self.inboxes.clear();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl Outlet {
    pub(super) fn notify(&self, notice: Notice) {
        // A channel that is closing needs no notices.
        self.notices.send(notice);
    }

    /// Converts a stored message. Consumers learn how often a message has failed in a quorum
    /// queue, and in any other that limits that.
    pub(super) fn outbound(
        &self,
        one: &Delivered,
        spec: &v1::QueueSpec,
    ) -> Result<Outbound, Fault> {
        let limit = spec.delivery.as_ref().map(|it| it.max_deliveries);
        let is_limited = limit != Some(millrace_proto::DELIVERIES_UNLIMITED);
        let is_told = || is_limited || spec.rabbitmq_type() == Some(v1::AmqpType::Quorum);
        let failures = Some(one.attempts).filter(|failures| *failures > 0 && is_told());
        self.decode(one.message.clone(), failures)
    }

    pub(super) fn decode(&self, message: Bytes, failures: Option<u32>) -> Result<Outbound, Fault> {
        let message = v1::Message::decode(message).map_err(|error| {
            let text = format!("a stored message cannot be read: {error}");
            Fault::new(Code::InternalError, text)
        })?;
        Ok(Outbound::of(
            message,
            &self.client.terms.namespace,
            failures,
        ))
    }

    /// Numbers and writes deliveries. Returns false if the connection has ended.
    pub(super) fn write<'a>(
        &self,
        deliveries: &'a [Delivery],
        method: impl Fn(Envelope<'a>) -> Reply<'a>,
    ) -> bool {
        self.client.link.count_delivered(deliveries.len());
        let (tags, since) = (&mut *self.tags.lock(), Instant::now());
        self.client.outbox.put(Traffic::Deliveries, |out| {
            for one in deliveries {
                tags.last += 1;
                method(one.message.envelope(tags.last, one.count)).encode(out, self.channel);
                let frame_bytes_max = self.client.terms.frame_bytes_max;
                one.message
                    .content
                    .encode(out, self.channel, frame_bytes_max);
                if let Some((holder, lease)) = one.lease.clone() {
                    let unacked = Unacked {
                        holder,
                        lease,
                        since,
                    };
                    tags.unacked.insert(tags.last, unacked);
                }
            }
        })
    }

    /// The time of a holder's oldest delivery that is not settled.
    pub(super) fn oldest(&self, holder: HolderId) -> Option<Instant> {
        let tags = self.tags.lock();
        let first = tags.unacked.values().find(|one| one.holder == holder);
        first.map(|one| one.since)
    }
}

/// A requeue counts as a failure, so that the delivery limit ends a loop.
pub(super) fn settlement(tag: Bytes, verdict: Verdict) -> SettleTag {
    let note = String::new();
    let settle = match verdict {
        Verdict::Ack => Settle::Accept,
        Verdict::Requeue => Settle::Retry {
            delay_ms: None,
            note,
        },
        Verdict::Discard => Settle::Reject { note },
    };
    let lease = None;
    SettleTag { tag, settle, lease }
}

pub(crate) const fn release(tag: Bytes) -> SettleTag {
    let (settle, lease) = (Settle::Release { delay_ms: 0 }, None);
    SettleTag { tag, settle, lease }
}

/// True if a settlement was refused because its lease or its queue is gone. AMQP has no word for
/// that: the message is delivered again, if it still exists.
pub(crate) fn is_late(refusal: &Refusal) -> bool {
    use ErrorCode::{NoSuchQueue, Orphaned, StaleDelivery};
    matches!(refusal.code, StaleDelivery | NoSuchQueue | Orphaned)
}
