//! The shared subscriptions of a connection. Each is a consumer of a queue, and a message leaves
//! its queue when the client acknowledges it, or with QoS 0 when it is sent.

use std::mem::take;
use std::task::{Context, Poll};

use futures::future::join_all;
use millrace_cluster::{SharedConsumer, SharedDelivery, SharedTag};
use millrace_types::{Qos, Refusal, SubjectSubscription};

use super::client::Client;
use super::deliveries::{Deliveries, Source};
use super::output::Output;
use crate::codec::PublishHeader;
use crate::message::Outbound;
use crate::packet::ReasonCode;

/// A message that a member has sent to its client.
#[derive(Debug)]
pub(super) struct Lease {
    member: u64,
    tag: SharedTag,
}

struct Member {
    number: u64,
    /// The filter as the client wrote it.
    text: String,
    /// `None` after UNSUBSCRIBE: the member stays until its open messages are acknowledged, and
    /// another SUBSCRIBE makes a new one.
    subscription: Option<SubjectSubscription>,
    consumer: SharedConsumer,
    open: usize,
}

#[derive(Default)]
pub(super) struct Members {
    /// The first one has the next turn.
    all: Vec<Member>,
    last_number: u64,
}

impl Members {
    /// The number of subscriptions.
    pub(super) fn len(&self) -> usize {
        self.all.iter().flat_map(|it| &it.subscription).count()
    }

    pub(super) fn has(&self, text: &str) -> bool {
        self.all.iter().any(|it| it.serves(text))
    }

    pub(super) fn add(
        &mut self,
        text: &str,
        consumer: SharedConsumer,
        subscription: SubjectSubscription,
    ) {
        self.last_number += 1;
        self.all.push(Member {
            number: self.last_number,
            text: text.to_owned(),
            subscription: Some(subscription),
            consumer,
            open: 0,
        });
    }

    /// Replaces or ends a subscription.
    pub(super) async fn set(&mut self, text: &str, subscription: Option<SubjectSubscription>) {
        if let Some(member) = self.all.iter_mut().find(|it| it.serves(text)) {
            member.subscription = subscription;
            if member.subscription.is_none() && member.open > 0 {
                member.consumer.cancel().await;
            }
        }
    }

    /// Sends one message, of the first member in turn that has any.
    pub(super) fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        deliveries: &mut Deliveries,
        client: &Client,
        out: &mut Output,
    ) -> Poll<Result<(), Refusal>> {
        for (at, member) in self.all.iter_mut().enumerate() {
            if member.subscription.is_some()
                && let Poll::Ready(delivery) = member.consumer.poll_next(context)?
            {
                member.send(delivery, deliveries, client, out);
                self.all.rotate_left(at + 1);
                return Poll::Ready(Ok(()));
            }
        }
        Poll::Pending
    }

    /// The filter of a member of `$share` whose only open message this is. The group of such a
    /// member can end with the PUBACK.
    pub(super) fn group_held_by(&self, lease: &Lease) -> Option<&str> {
        let member = self.all.iter().find(|it| it.number == lease.member)?;
        Some(member.text.as_str()).filter(|it| member.open == 1 && it.starts_with("$share/"))
    }

    /// Takes the client's PUBACK. A message that the client refuses becomes a dead letter.
    pub(super) fn settle(&mut self, lease: Lease, reason: ReasonCode) {
        if let Some(member) = self.all.iter_mut().find(|it| it.number == lease.member) {
            member.open -= 1;
            match reason.is_failure() {
                true => member.consumer.reject(lease.tag),
                false => member.consumer.accept(lease.tag),
            }
        }
    }

    pub(super) fn has_finished(&self) -> bool {
        self.all.iter().any(Member::is_finished)
    }

    /// Ends the members that have neither a subscription nor open messages.
    pub(super) async fn leave_finished(&mut self) {
        let finished = self.all.extract_if(.., |it| it.is_finished());
        let leaving = join_all(finished.map(|it| it.consumer.leave()));
        leaving.await;
    }

    /// Gives all open messages to the other members, without counting a failure.
    pub(super) async fn leave(&mut self) {
        join_all(
            take(&mut self.all)
                .into_iter()
                .map(|it| it.consumer.leave()),
        )
        .await;
    }
}

impl Member {
    fn serves(&self, text: &str) -> bool {
        self.subscription.is_some() && self.text == text
    }

    fn is_finished(&self) -> bool {
        self.subscription.is_none() && self.open == 0
    }

    fn send(
        &mut self,
        delivery: SharedDelivery,
        deliveries: &mut Deliveries,
        client: &Client,
        out: &mut Output,
    ) {
        let other_topic = Some(self.text.as_str()).filter(|it| it.starts_with("$queue/"));
        let outbound = Outbound::of(&delivery.message, &client.exchange, other_topic);
        let (Some(outbound), Some(subscription)) = (outbound, &self.subscription) else {
            return self.consumer.reject(delivery.tag);
        };
        // A declared queue has stored the message, so its worker chooses whether to acknowledge.
        let qos = other_topic.map_or(outbound.qos.min(subscription.qos), |_| subscription.qos);
        let left_s = delivery.time_left.map(|it| it.as_millis().div_ceil(1_000));
        let header = PublishHeader {
            qos,
            packet_id: deliveries.free_id(qos),
            is_repeat: false,
            retain: outbound.retain && subscription.retain_as_published,
            expiry_s: left_s.map(|it| it.try_into().unwrap_or(u32::MAX)),
            subscription_ids: subscription.id.as_slice(),
            alias: None,
        };
        let source = Source::Shared(Lease {
            member: self.number,
            tag: delivery.tag.clone(),
        });
        if !deliveries.send(client.body(&outbound), header, source, client, out) {
            self.consumer.reject(delivery.tag);
        } else if qos == Qos::AtMostOnce {
            self.consumer.accept(delivery.tag);
        } else {
            self.open += 1;
        }
    }
}
