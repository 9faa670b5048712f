//! The methods by which a client gets and settles messages.

use std::collections::HashMap;
use std::time::Duration;

use futures::FutureExt as _;
use millrace_cluster::{
    ANSWER_BYTES_MAX, ConsumerOptions, Credit, FailurePolicy, OpenConsumer, Receive, Window,
};
use millrace_types::{ErrorCode, IN_FLIGHT_MAX, TEXT_BYTES_MAX};
use tokio::sync::oneshot;

use super::holder::{Delivery, HolderId, Notice, Order, settlement};
use super::stream_consumer::StreamConsumer;
use super::subscription::{SESSION_TTL, Subscription, Wishes};
use super::{Channel, leases, replies};
use crate::arguments::ConsumerArguments;
use crate::client::{general_fault, random_name};
use crate::fault::{Code, Fault};
use crate::names::{self, DIRECT_REPLY};
use crate::outbox::Traffic;
use crate::wire::{Consume, Get, Qos, Reply, Verdict};

/// Upper bound for the consumers of a channel, each of which has a task and a session.
const CONSUMERS_MAX: usize = 10_000;
/// The window of a consumer without acks, whose messages are accepted as they are written.
const NO_ACK_PREFETCH: u16 = 10_000;
/// Estimate of the memory of a consumer's task and session.
const CONSUMER_BYTES: u64 = 8 << 10;

/// The consumers of a channel that are not cancelled.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    by_tag: HashMap<String, HolderId>,
    /// The prefetch count of new consumers; 0 for no limit.
    prefetch: u16,
    /// The consumer of direct replies, and the routing key that reaches it.
    replies: Option<(HolderId, String)>,
    /// The holder of the messages from `basic.get`.
    gets: Option<HolderId>,
}

impl Consumers {
    pub(super) fn reply_to(&self) -> Option<&str> {
        self.replies.as_ref().map(|(_, key)| key.as_str())
    }
}

impl Channel {
    pub(super) fn qos(&mut self, qos: Qos) -> Result<(), Fault> {
        if qos.bytes != 0 {
            let text = format!("prefetch_size!=0 ({})", qos.bytes);
            return Err(Fault::new(Code::NotImplemented, text));
        }
        self.consumers.prefetch = qos.messages;
        if qos.is_global || self.client.terms.changes_running_consumers {
            for id in self.consumers.by_tag.values() {
                self.holders.order(*id, Order::Window(window(qos.messages)));
            }
        }
        self.reply(Reply::QosOk);
        Ok(())
    }

    pub(super) async fn consume(&mut self, mut consume: Consume) -> Result<(), Fault> {
        if consume.tag.is_empty() {
            consume.tag = random_name("amq.ctag-")?;
        }
        if self.consumers.by_tag.contains_key(&consume.tag) {
            let text = format!("attempt to reuse consumer tag '{}'", consume.tag);
            return Err(Fault::new(Code::NotAllowed, text));
        }
        if self.holders.count() >= CONSUMERS_MAX {
            let text = format!("reached maximum ({CONSUMERS_MAX}) of consumers per channel");
            return Err(Fault::new(Code::NotAllowed, text).because(ErrorCode::LimitReached));
        }
        let tag = consume.tag.clone();
        let id = match consume.queue.as_str() {
            DIRECT_REPLY => self.consume_replies(consume).await?,
            _ => self.consume_queue(consume).await?,
        };
        self.consumers.by_tag.insert(tag, id);
        Ok(())
    }

    async fn consume_queue(&mut self, consume: Consume) -> Result<HolderId, Fault> {
        let (client, name) = (&self.client, self.queue_name(&consume.queue)?);
        if let Some(topic) = client.stream_to_read(&name, &consume.arguments).await? {
            let opening = StreamConsumer::open(client, topic, &consume, self.consumers.prefetch);
            let consumer = opening.await?;
            let memory = client.keep("a consumer", CONSUMER_BYTES + consumer.arguments.bytes())?;
            self.reply_unless(consume.no_wait, Reply::ConsumeOk(&consume.tag));
            return Ok(self
                .holders
                .start(|post| consumer.run(post).map(|()| drop(memory))));
        }
        let callers = self.client.callers.subscribe();
        let queue = self.find_queue(&consume.queue).await?;
        let memory = self.client.keep("a consumer", CONSUMER_BYTES)?;
        let described = self.client.describe(&queue.address);
        let asked = ConsumerArguments::parse(&consume.arguments, &described)?;
        let prefetch = if consume.no_ack {
            NO_ACK_PREFETCH
        } else {
            self.consumers.prefetch
        };
        let name = consume.tag.replace(char::is_control, "");
        let open = OpenConsumer {
            address: queue.address.clone(),
            consumer: name[..name.floor_char_boundary(TEXT_BYTES_MAX)].to_owned(),
            resume: None,
            in_flight: Window {
                messages: window(prefetch),
                bytes: 0,
            },
            credit: Credit::default(),
            lease: Some(Duration::MAX),
            policy: FailurePolicy::Requeue,
            options: ConsumerOptions {
                session_ttl: Some(SESSION_TTL),
                exclusive: consume.exclusive,
                priority: asked.priority,
                selector: None,
                prefetches: false,
            },
        };
        let (client, caller) = (&self.client, self.client.caller());
        let opened = client.cluster.consume_own(&caller, open);
        let consumer = opened
            .await
            .map_err(|it| client.refused(&queue.address, &it))?;
        self.reply_unless(consume.no_wait, Reply::ConsumeOk(&consume.tag));
        let wishes = Wishes {
            tag: consume.tag,
            no_ack: consume.no_ack,
            ack_timeout: asked.ack_timeout,
            queue,
        };
        let run = |post| Subscription::run(post, wishes, consumer, callers).map(|()| drop(memory));
        Ok(self.holders.start(run))
    }

    async fn consume_replies(&mut self, consume: Consume) -> Result<HolderId, Fault> {
        if !consume.no_ack {
            return Err(Fault::precondition("reply consumer cannot acknowledge"));
        }
        if self.consumers.replies.is_some() {
            return Err(Fault::precondition("reply consumer already set"));
        }
        let (callers, caller) = (self.client.callers.subscribe(), self.client.caller());
        let inbox = self.client.cluster.answers(&caller, &[]).await;
        let inbox = inbox.map_err(|refusal| general_fault(&refusal))?;
        let key = names::reply_key(&self.client.terms.namespace, inbox.address());
        self.reply_unless(consume.no_wait, Reply::ConsumeOk(&consume.tag));
        let run = |post| replies::forward(post, consume.tag, inbox, callers);
        let id = self.holders.start(run);
        self.consumers.replies = Some((id, key));
        Ok(id)
    }

    /// Stops the deliveries of a consumer. The client can still settle those that it has.
    pub(super) async fn cancel(&mut self, tag: &str) -> Result<(), Fault> {
        let Some(id) = self.consumers.by_tag.remove(tag) else {
            return Ok(());
        };
        self.consumers.replies.take_if(|(own, _)| *own == id);
        let (done, cancelled) = oneshot::channel();
        self.holders.order(id, Order::Cancel(done));
        cancelled.await.ok();
        self.catch_up().await
    }

    pub(super) async fn get(&mut self, get: Get) -> Result<(), Fault> {
        let name = self.queue_name(&get.queue)?;
        self.client.refuse_stream(&name, "basic.get").await?;
        let queue = self.find_queue(&get.queue).await?;
        let (client, caller) = (&self.client, self.client.caller());
        client.outbox.roomy(Traffic::Deliveries).await;
        let receive = Receive {
            address: queue.address.clone(),
            messages_max: 1,
            bytes_max: ANSWER_BYTES_MAX,
            wait: Duration::ZERO,
            lease: Some(leases::LEASE),
            id: None,
            policy: FailurePolicy::Requeue,
        };
        let received = client.cluster.receive_own(&caller, receive);
        let received = received
            .await
            .map_err(|it| client.refused(&queue.address, &it))?;
        client.link.count_waits(&queue.address, &received.messages);
        let Some(one) = received.messages.first() else {
            self.reply(Reply::GetEmpty);
            return Ok(());
        };
        let start = || self.holders.start(leases::hold);
        let id = *self.consumers.gets.get_or_insert_with(start);
        self.holders.order(id, Order::Hold(one.tag.clone()));
        let outlet = &self.holders.outlet;
        let delivery = Delivery {
            message: outlet.outbound(one, &queue.spec)?,
            count: one.acquired,
            lease: (!get.no_ack).then(|| (id, one.tag.clone())),
        };
        if outlet.write(&[delivery], |it| Reply::GetOk(it, received.ready)) && get.no_ack {
            let accept = settlement(one.tag.clone(), Verdict::Ack);
            self.holders.order(id, Order::Settle(accept));
        }
        Ok(())
    }

    pub(super) async fn settle(
        &mut self,
        tag: u64,
        multiple: bool,
        verdict: Verdict,
    ) -> Result<(), Fault> {
        self.publishes.admitted().await?;
        let taken = self.holders.take(tag, multiple)?;
        match &mut self.transaction {
            Some(transaction) => transaction.settle(taken, verdict),
            None => self.holders.settle(taken, verdict),
        }
        Ok(())
    }

    pub(super) fn hear(&mut self, notice: Notice) -> Result<(), Fault> {
        let id = match notice {
            Notice::Failed(fault) => return Err(fault),
            Notice::QueueGone(id) => id,
        };
        let gone = self.consumers.by_tag.extract_if(|_, own| *own == id).next();
        match gone {
            Some((tag, _)) if self.client.terms.takes_cancel => self.reply(Reply::Cancel(&tag)),
            // The client would wait for ever otherwise.
            Some((tag, _)) => {
                let text = format!("the queue of consumer '{tag}' was deleted");
                return Err(Fault::new(Code::NotFound, text).uncounted());
            }
            None => {}
        }
        Ok(())
    }
}

/// The number of messages that a consumer with this prefetch count may hold.
fn window(prefetch: u16) -> u32 {
    match prefetch {
        0 => IN_FLIGHT_MAX,
        prefetch => prefetch.into(),
    }
}
