//! The first stage of every publish, whatever its protocol: authorize, find the address, check and
//! route the messages, charge the quotas. Nothing is stored or sent before it has succeeded.
//!
//! The second stage takes a [`Prepared`], which only this file can construct.

mod rights;
mod router;

use std::borrow::Cow;
use std::sync::Arc;

use millrace_access::{Mode, Verb};
use millrace_engine::catalogue::HandoverStage;
use millrace_node::CatalogueView;
use millrace_types::{Address, ErrorCode, Refusal};

use super::{Amount, PublishLayer};
use crate::auth::authorize::subjects::SubjectScope;
use crate::auth::quotas::Payment;
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::base::reply_subject::ReplySubject;
use crate::base::retry::{Retry, RetryPolicy, is_missing};

pub(super) use rights::PublishRights;
pub(super) use router::Router;

/// A publish that has passed all checks and is paid for.
pub(super) struct Prepared<P> {
    view: Arc<CatalogueView>,
    plan: P,
}

impl<P> Prepared<P> {
    /// The plan, and the catalogue by which it was made.
    pub(super) const fn plan_mut(&mut self) -> &mut P {
        &mut self.plan
    }

    pub(super) fn into_parts(self) -> (P, Arc<CatalogueView>) {
        (self.plan, self.view)
    }
}

/// The way in of a publish. It decides which side waits and repeats, never what is checked.
pub(super) enum Entrance<'a> {
    /// A single call. `prepare` adds the caller's identity, for other nodes.
    Call(&'a mut Caller),
    /// A stream whose client repeats what is refused.
    Stream(&'a PublishRights),
    /// A connection whose client cannot repeat a message, so the broker does.
    Repeating(&'a PublishRights),
    /// Like `Repeating`, but the client is told at once of a right that cannot be decided.
    Live(&'a PublishRights),
}

impl Entrance<'_> {
    pub(super) fn caller(&self) -> &Caller {
        match self {
            Self::Call(caller) => caller,
            Self::Stream(it) | Self::Repeating(it) | Self::Live(it) => it.client(),
        }
    }
}

/// How the address of a publish is found.
#[derive(Clone, Copy)]
pub(super) enum Lookup {
    /// In the catalogue, with this partition if it is a topic.
    Catalogue(Option<u32>),
    /// It has to be an exchange for subscribers.
    Watchable,
    /// An earlier publish has found it to be an exchange.
    Exchange,
    /// It may be a queue in memory, which a search would enter in the catalogue.
    Memory,
}

/// The messages of one publish: a request with entries, or a single message.
pub(super) trait Publishable: Send + Sync {
    /// The checked messages with their destinations.
    type Plan: Send;

    fn lookup(&self) -> Lookup;

    fn reply_subjects(&self) -> Vec<ReplySubject>;

    /// True if the sender says that the messages are part of a transaction.
    fn has_received_ticket(&self) -> bool {
        false
    }

    /// True if this node has put the messages into a transaction.
    fn is_enlisted(&self) -> bool {
        false
    }

    /// True if only temporary queues get the messages.
    fn is_temporary(_: &Self::Plan, _: &CatalogueView) -> bool {
        false
    }

    /// Makes compressed messages ready for their checks.
    fn unpack(&mut self, _: &PublishLayer) -> impl Future<Output = Result<(), Refusal>> + Send {
        std::future::ready(Ok(()))
    }

    /// Plans for a queue or a stored topic. The amount is what counts against quotas.
    fn plan(
        self,
        cluster: &PublishLayer,
        view: &CatalogueView,
    ) -> Result<(Self::Plan, Amount), Refusal>;

    /// Like `plan`, for an exchange.
    fn route(
        self,
        cluster: &PublishLayer,
        router: &mut Router<'_>,
    ) -> Result<(Self::Plan, Amount), Refusal>;
}

impl PublishLayer {
    /// # Errors
    /// A refusal of the whole publish. Those of single entries or targets are in the plan.
    pub(super) async fn prepare<M: Publishable>(
        &self,
        entrance: &mut Entrance<'_>,
        address: &Address,
        mut messages: M,
        mut payment: Payment,
    ) -> Result<Prepared<M::Plan>, Refusal> {
        self.authorize_publish(entrance, address).await?;
        let entrance = &*entrance;
        // Shards trust a ticket, so it has to come from the node that has asked the coordinator.
        if messages.has_received_ticket() && !entrance.caller().is_of_node() {
            return Err(invalid("producer.order.transaction", "is for brokers only"));
        }
        if self.has_handovers() {
            Box::pin(self.await_handover(entrance, address, messages.is_enlisted())).await?;
        }
        let is_exchange = self.find(entrance, address, messages.lookup()).await?;
        messages.unpack(self).await?;
        if self.access().mode() != Mode::Open && !entrance.caller().is_of_node() {
            // The router checks those at its own exchange, and refuses only their messages.
            for reply in messages.reply_subjects() {
                if reply.exchange != *address {
                    Box::pin(self.authorize_reply(entrance, &reply)).await?;
                }
            }
        }
        let (view, (plan, amount), routed) = if is_exchange {
            let view = self
                .outlasting(entrance, || self.broker().routing_view())
                .await?;
            // No shard would refuse what goes to sessions and last values.
            let stage = self.closing_stage_for(entrance.caller(), HandoverStage::Closed);
            self.check_handover(&view, entrance.caller(), address, stage)?;
            let scope = self.publish_scope(entrance, &view, address).await?;
            let mut router = Router::open(&view, address, scope.as_deref())?;
            let (planned, counts) = (messages.route(self, &mut router)?, router.counts);
            // An exchange neither refuses a large publish nor lets it pay afterwards.
            if !matches!(payment, Payment::Deletion) {
                payment = Payment::InParts;
            }
            (view, planned, Some(counts))
        } else {
            let view = self.broker().catalogue().borrow().clone();
            let planned = messages.plan(self, &view)?;
            (view, planned, None)
        };
        if self.has_quotas() && amount.messages > 0 {
            if matches!(payment, Payment::InParts) && M::is_temporary(&plan, &view) {
                payment = Payment::Temporary;
            }
            let charge = || self.charge(entrance.caller(), address, amount, payment);
            Box::pin(self.outlasting(entrance, charge)).await?;
        }
        if let Some(counts) = routed {
            self.count_routed(address, &counts);
        }
        Ok(Prepared { view, plan })
    }

    /// Checks the right to publish.
    ///
    /// # Errors
    /// As `admit`. Where the broker repeats, a hidden address is `FORBIDDEN`, because those fronts
    /// drop messages for a missing queue in silence.
    pub(super) async fn authorize_publish(
        &self,
        entrance: &mut Entrance<'_>,
        address: &Address,
    ) -> Result<(), Refusal> {
        let mut checked = match *entrance {
            Entrance::Call(ref mut caller) => {
                if let Cow::Owned(admitted) =
                    Box::pin(self.admit(caller, Verb::Publish, address)).await?
                {
                    **caller = admitted;
                }
                return Ok(());
            }
            Entrance::Stream(it) | Entrance::Repeating(it) | Entrance::Live(it)
                if it.knows(self, address) =>
            {
                return Ok(());
            }
            Entrance::Stream(rights) => return Box::pin(rights.check(self, address)).await,
            Entrance::Live(rights) => Box::pin(rights.check(self, address)).await,
            Entrance::Repeating(rights) => {
                Box::pin(self.patiently().run(|| rights.check(self, address))).await
            }
        };
        if let Err(refusal) = &mut checked
            && is_missing(refusal)
        {
            refusal.code = ErrorCode::Forbidden;
        }
        checked
    }

    /// Waits while a planned promotion is under way, and refuses after it. An open transaction
    /// can be completed until all publishes wait.
    async fn await_handover(
        &self,
        entrance: &Entrance<'_>,
        address: &Address,
        is_enlisted: bool,
    ) -> Result<(), Refusal> {
        let look = || {
            let (view, caller) = (self.present_view(), entrance.caller());
            let topology = view.topology().ok();
            let stage = topology.filter(|it| !is_enlisted && it.handover(address).is_some());
            let stage = stage.map_or(HandoverStage::Closed, |it| it.closing_stage(address));
            let stage = self.closing_stage_for(caller, stage);
            let checked = self.check_handover(&view, caller, address, stage);
            std::future::ready(match checked {
                Err(refusal) if refusal.code == ErrorCode::ShardUnavailable => Err(refusal),
                decided => Ok(decided),
            })
        };
        self.outlasting(entrance, look).await?
    }

    async fn authorize_reply(
        &self,
        entrance: &Entrance<'_>,
        reply: &ReplySubject,
    ) -> Result<(), Refusal> {
        let current = || self.broker().routing_view();
        let view = self.outlasting(entrance, current).await?;
        let scope = self.publish_scope(entrance, &view, &reply.exchange).await?;
        scope.map_or(Ok(()), |it| it.check_reply_subject(&reply.subject))
    }

    /// Makes sure that the address exists, and returns true if it is that of an exchange. If this
    /// node does not know it, the catalogue's leader is asked.
    async fn find(
        &self,
        entrance: &Entrance<'_>,
        address: &Address,
        lookup: Lookup,
    ) -> Result<bool, Refusal> {
        let partition = match (lookup, address) {
            (Lookup::Exchange, _) => return Ok(true),
            (Lookup::Watchable, _) => {
                let find = async { self.find_live_exchange(&Caller::anyone(), address).await };
                return Box::pin(find).await.map(|()| true);
            }
            // The plan refuses a dead-letter queue, whether or not it exists.
            (Lookup::Memory, _) | (_, Address::DeadLetter { .. }) => return Ok(false),
            (Lookup::Catalogue(partition), _) => partition.filter(|_| !address.is_queue()),
        };
        let broker = self.broker();
        let known = || {
            let views = broker.catalogue();
            let view = views.borrow();
            match partition {
                Some(partition) => view.require_partition(address, partition).map(|_| false),
                None => view.require(address).map(|object| object.is_exchange()),
            }
        };
        if let Ok(is_exchange) = known() {
            return Ok(is_exchange);
        }
        let find = || async move {
            match partition {
                Some(partition) => broker.find_partition(address, partition).await,
                None => broker.find(address).await,
            }
        };
        Box::pin(self.outlasting(entrance, find)).await?;
        known()
    }

    /// The subjects that the client may use at an exchange; `None` if no rule limits them.
    async fn publish_scope(
        &self,
        entrance: &Entrance<'_>,
        view: &CatalogueView,
        exchange: &Address,
    ) -> Result<Option<Arc<SubjectScope>>, Refusal> {
        if !self.limits_subjects(view, exchange)? {
            return Ok(None);
        }
        Ok(Some(match entrance {
            Entrance::Call(caller) => {
                Arc::new(Box::pin(self.subject_scope(caller, view, exchange)).await?)
            }
            Entrance::Stream(it) | Entrance::Repeating(it) | Entrance::Live(it) => {
                it.scope(self, view, exchange).await?
            }
        }))
    }

    /// Repeats a step by the retry policy of the entrance.
    pub(super) async fn outlasting<T, F>(
        &self,
        entrance: &Entrance<'_>,
        step: impl Fn() -> F,
    ) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        match entrance {
            Entrance::Call(_) | Entrance::Stream(_) => {
                self.awaiting_catalogue(entrance.caller(), step).await
            }
            Entrance::Repeating(_) | Entrance::Live(_) => self.patiently().run(step).await,
        }
    }

    pub(super) fn patiently(&self) -> Retry<'_> {
        self.retries(RetryPolicy::PATIENT)
    }
}
