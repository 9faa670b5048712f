//! Carries out SUBSCRIBE and UNSUBSCRIBE. Each filter has its own result, and the plain filters of
//! a burst go to the session together. A refusal that a new connection may not meet ends this one,
//! because clients subscribe again after a reconnect, and hardly ever after a failed SUBACK.

use std::sync::Arc;

use millrace_cluster::{ClientSession, SharedConsumer, SharedTarget};
use millrace_types::{ErrorCode, Qos, Refusal, SubjectSubscription};

use super::client::Client;
use super::count_refusal;
use super::members::Members;
use super::retained::{Backlog, Retained};
use crate::fault::{Fault, lasting_reason};
use crate::filter::Filter;
use crate::packet::{Diagnostics, ReasonCode, RetainHandling, SubAck, Subscribe, Unsubscribe};
use crate::reserved;

/// Upper bound for the shared subscriptions of a connection.
const MEMBERS_MAX: usize = 100;
/// A member takes this many messages in advance at most, so that the others get their part.
const MEMBER_WINDOW_MAX: u16 = 128;

/// Upper bound for the parsed filters that wait for the session. Each can take 30 times its text.
pub(super) const STEP_MAX: usize = 100;

type Outcome = Result<ReasonCode, Fault>;

/// The parts of a connection that its subscriptions change.
pub(super) struct Subscriptions<'a> {
    pub(super) client: &'a Arc<Client>,
    pub(super) session: &'a mut ClientSession,
    pub(super) members: &'a mut Members,
    pub(super) retained: &'a mut Retained,
    /// Upper bound for the client's unacknowledged deliveries.
    pub(super) window: u16,
}

impl Subscriptions<'_> {
    pub(super) async fn subscribe(&mut self, burst: Vec<Subscribe>) -> Result<Vec<SubAck>, Fault> {
        let packets = Vec::from_iter(burst.iter().map(|it| (it.packet_id, it.filters.len())));
        let filters = (burst.into_iter())
            .flat_map(|it| std::iter::repeat(it.subscription_id).zip(it.filters));
        let (mut outcomes, mut plain) = (Vec::new(), Vec::new());
        let is_bridge = self.client.is_bridge;
        for (at, (id, asked)) in filters.enumerate() {
            let subscription = |filter: &Filter, qos| SubjectSubscription {
                filter: filter.subjects(),
                qos,
                no_local: asked.no_local || is_bridge && matches!(filter, Filter::Plain(_)),
                retain_as_published: asked.retain_as_published || is_bridge,
                id,
            };
            self.client.note_filter(&asked.filter);
            let served = self.served(&asked.filter);
            outcomes.push(match served {
                Ok(filter @ Filter::Plain(_)) => {
                    plain.push((at, asked.retain_handling, subscription(&filter, asked.qos)));
                    Ok(ReasonCode::granted(asked.qos))
                }
                Ok(ref filter @ Filter::Shared(ref target)) => {
                    // A delivery with QoS 2 could not go to another member after a failure.
                    let qos = asked.qos.min(Qos::AtLeastOnce);
                    let shared = self.share(&asked.filter, target, subscription(filter, qos));
                    match shared.await {
                        Ok(()) => Ok(ReasonCode::granted(qos)),
                        Err(refusal) => self.refused(refusal)?,
                    }
                }
                Err(fault) => Err(fault),
            });
            if plain.len() == STEP_MAX {
                self.subscribe_plain(std::mem::take(&mut plain), &mut outcomes)
                    .await?;
            }
        }
        self.subscribe_plain(plain, &mut outcomes).await?;
        let reply = |(id, count)| reply(self.client, id, outcomes.drain(..count).collect());
        Ok(packets.into_iter().map(reply).collect())
    }

    /// Parses a filter, and refuses one that would stay silent.
    fn served(&self, text: &str) -> Result<Filter, Fault> {
        let filter = Filter::parse(text)?;
        match &filter {
            Filter::Plain(plain) => reserved::check_filter(plain)?,
            Filter::Shared(_) if self.members.has(text) => {}
            Filter::Shared(_) => reserved::check_shared(&filter.subjects())?,
        }
        Ok(filter)
    }

    /// Each subscription comes with its index in `outcomes`.
    async fn subscribe_plain(
        &mut self,
        plain: Vec<(usize, RetainHandling, SubjectSubscription)>,
        outcomes: &mut [Outcome],
    ) -> Result<(), Fault> {
        let subscriptions = plain.iter().map(|it| it.2.clone()).collect();
        let results = self.session.subscribe(subscriptions).await;
        let mut places = Vec::new();
        for ((at, handling, subscription), result) in plain.into_iter().zip(results) {
            match (result, handling) {
                (Ok(_), RetainHandling::Always) | (Ok(true), RetainHandling::IfNew) => {
                    let mut backlog = Backlog::Unstored;
                    if self.session.is_lasting() && subscription.qos != Qos::AtMostOnce {
                        places.push((subscription.filter.clone(), Some(String::new())));
                        backlog = Backlog::Stored;
                    }
                    self.retained.add(subscription, backlog);
                }
                (Ok(_), _) => {}
                (Err(refusal), _) => outcomes[at] = self.refused(refusal)?,
            }
        }
        self.session.note_retained(places).await?;
        Ok(())
    }

    /// Older versions cannot be told of a failure, so any refusal ends the connection.
    pub(super) async fn unsubscribe(&mut self, request: Unsubscribe) -> Result<SubAck, Fault> {
        let existed = |existed| match existed {
            true => Ok(ReasonCode::Success),
            false => Ok(ReasonCode::NoSubscriptionExisted),
        };
        let (mut outcomes, mut places, mut plain) = (Vec::new(), Vec::new(), Vec::new());
        for (at, text) in request.filters.into_iter().enumerate() {
            outcomes.push(match Filter::parse(&text) {
                Ok(Filter::Plain(filter)) => {
                    self.retained.remove(&filter);
                    places.push(at);
                    plain.push(filter);
                    existed(false)
                }
                Ok(Filter::Shared(_)) if self.members.has(&text) => {
                    self.members.set(&text, None).await;
                    self.session.remember_shared(text, None).await?;
                    existed(true)
                }
                Ok(Filter::Shared(_)) => existed(false),
                Err(fault) => Err(fault),
            });
        }
        self.members.leave_finished().await;
        for (at, result) in places
            .into_iter()
            .zip(self.session.unsubscribe(plain).await?)
        {
            outcomes[at] = existed(result);
        }
        Ok(reply(self.client, request.packet_id, outcomes))
    }

    /// Joins the queues of a resumed session again. A refusal ends the connection. A forbidden
    /// queue is not forgotten, because the right may return, and a group would be deleted with its
    /// messages.
    pub(super) async fn restore(&mut self) -> Result<(), Fault> {
        for subscription in self.session.subscriptions() {
            self.client.note_filter(&subscription.filter.to_string());
        }
        for (subscription, after) in self.session.take_retained() {
            self.retained.add(subscription, Backlog::Resumed(after));
        }
        for (text, subscription) in self.session.shared_subscriptions() {
            self.client.note_filter(&text);
            let Filter::Shared(target) = Filter::parse(&text)? else {
                continue;
            };
            if let Err(refusal) = self.rejoin(&text, target, subscription).await {
                let may_pass = refusal.code.is_retryable() || refusal.code == ErrorCode::Forbidden;
                if !may_pass && lasting_reason(&refusal).is_some() {
                    self.session.remember_shared(text, None).await?;
                }
                return Err(self.client.refused(refusal));
            }
        }
        Ok(())
    }

    /// Keeps the subscription to a queue that is gone or hidden: the client has been told that its
    /// session is present, and will not subscribe again.
    async fn rejoin(
        &mut self,
        text: &str,
        target: SharedTarget,
        subscription: SubjectSubscription,
    ) -> Result<(), Refusal> {
        let (client, window) = (self.client, self.window.min(MEMBER_WINDOW_MAX));
        let (cluster, caller) = (&client.cluster, &client.caller);
        let member = match self.join(&target).await {
            Err(refusal) if refusal.code == ErrorCode::NoSuchQueue => {
                cluster.join_shared_later(caller, &client.exchange, target, window)?
            }
            joined => joined?,
        };
        self.members.add(text, member, subscription);
        Ok(())
    }

    async fn share(
        &mut self,
        text: &str,
        target: &SharedTarget,
        subscription: SubjectSubscription,
    ) -> Result<(), Refusal> {
        let joined = match self.members.has(text) {
            true => None,
            false => Some(self.join(target).await?),
        };
        let stored = Some(subscription.clone());
        let remembered = self.session.remember_shared(text.to_owned(), stored).await;
        match (joined, &remembered) {
            (Some(member), Ok(())) => self.members.add(text, member, subscription),
            (Some(member), Err(_)) => member.leave().await,
            (None, Ok(())) => self.members.set(text, Some(subscription)).await,
            (None, Err(_)) => {}
        }
        remembered
    }

    async fn join(&mut self, target: &SharedTarget) -> Result<SharedConsumer, Refusal> {
        if self.members.len() >= MEMBERS_MAX {
            let text = format!("a connection has at most {MEMBERS_MAX} shared subscriptions");
            let refusal = Refusal::new(ErrorCode::LimitReached, text);
            return Err(refusal.with("limit", MEMBERS_MAX.to_string()));
        }
        let (client, window) = (self.client, self.window.min(MEMBER_WINDOW_MAX));
        let joining =
            (client.cluster).join_shared(&client.caller, &client.exchange, target.clone(), window);
        joining.await
    }

    /// The outer error ends the connection.
    fn refused(&self, refusal: Refusal) -> Result<Outcome, Fault> {
        let reason = match refusal.code {
            ErrorCode::InvalidArgument => Some(ReasonCode::TopicFilterInvalid),
            _ => lasting_reason(&refusal),
        };
        let fault = self.client.refused(refusal);
        match reason {
            Some(reason) => Ok(Err(Fault { reason, ..fault })),
            None => Err(fault),
        }
    }
}

/// Counts the failures. The first one gives the Reason String.
fn reply(client: &Client, packet_id: u16, outcomes: Vec<Outcome>) -> SubAck {
    for fault in outcomes.iter().filter_map(|it| it.as_ref().err()) {
        count_refusal(&client.link, fault);
    }
    let reason = |outcome: &Outcome| outcome.as_ref().map_or_else(|it| it.reason, |it| *it);
    let reasons = outcomes.iter().map(reason).collect();
    let fault = outcomes.into_iter().find_map(Result::err);
    SubAck {
        packet_id,
        reasons,
        diagnostics: fault
            .map(|it| Diagnostics::text(it.text))
            .unwrap_or_default(),
    }
}
