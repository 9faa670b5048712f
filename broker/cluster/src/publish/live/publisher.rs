//! The publisher of one connection to one exchange. A message goes to the last values first, and
//! then to bound queues and topics, watchers and inboxes.
//!
//! Promises: each of these gets the messages in the order of the calls, and at most once. A change
//! of leader is a pause. An idle publisher has no task and no buffer.

use std::sync::Arc;

use millrace_node::{CatalogueView, LiveConfirm, LiveExchange, LiveMessage, MessageRoutes};
use millrace_proto::v1;
use millrace_types::{Address, Refusal};

use super::LiveOptions;
use super::held_back::HeldBack;
use crate::auth::authorize::subjects::SubjectRights;
use crate::base::caller::Caller;
use crate::catalogue::exchanges::entrance::Entrance;
use crate::publish::repeating::RepeatingPublisher;
use crate::publish::routed_counts::RoutedCounts;
use crate::publish::{Amount, PublishLayer};

/// Publishes single messages to the subscribers and bindings of an exchange.
#[derive(Debug)]
pub struct LivePublisher {
    cluster: PublishLayer,
    exchange: LiveExchange,
    rights: SubjectRights,
    /// `None` if the connection has no client session.
    epoch: Option<u64>,
    /// The reason why this client can store no last value here.
    barred: Option<Box<Refusal>>,
    /// False until the exchange was found to be one for subscribers.
    is_found: bool,
    /// Made for the first message that a binding matches.
    queues: Option<RepeatingPublisher>,
    /// Made for the first last value.
    held_back: Option<Arc<HeldBack>>,
}

/// A message that is checked and paid for.
pub(super) struct AdmittedLive {
    pub(super) live: Arc<LiveMessage>,
    is_delayed: bool,
    /// `None` if no binding matches.
    bound: Option<Box<BoundCopies>>,
}

/// The message for bound queues and topics, and for the listeners of further exchanges.
struct BoundCopies {
    queues: RepeatingPublisher,
    message: v1::Message,
    targets: Vec<Address>,
    further: Vec<Address>,
}

impl PublishLayer {
    /// Creates a publisher. Rights are checked for each message.
    #[crate::boxed]
    pub async fn live_publisher(&self, caller: &Caller, exchange: &Address) -> LivePublisher {
        LivePublisher {
            cluster: self.clone(),
            exchange: self.broker().live_exchange(exchange),
            rights: self.subject_rights(caller, exchange),
            epoch: None,
            barred: self.bar_last_values(caller, exchange).await.map(Box::new),
            is_found: false,
            queues: None,
            held_back: None,
        }
    }

    /// Sends an admitted message to all but the last values. `view` is one for routing.
    pub(super) async fn route_live(
        &self,
        view: &CatalogueView,
        exchange: &LiveExchange,
        admitted: AdmittedLive,
    ) -> LiveConfirm {
        if admitted.bound.is_some() {
            return Box::pin(self.route_bound(view, exchange, admitted)).await;
        }
        match admitted.is_delayed {
            true => LiveConfirm::ready(Ok(false)),
            false => exchange.publish(view, admitted.live).await,
        }
    }

    async fn route_bound(
        &self,
        view: &CatalogueView,
        exchange: &LiveExchange,
        admitted: AdmittedLive,
    ) -> LiveConfirm {
        let (mut confirm, mut further) = (LiveConfirm::ready(Ok(false)), Vec::new());
        if let Some(bound) = admitted.bound {
            let queues = &bound.queues;
            let stored = queues.send_paid(exchange.address(), bound.targets, &bound.message);
            let stored = stored.await;
            confirm = LiveConfirm::after(async { stored.await.map(|it| it.routed > 0) });
            further = bound.further;
        }
        if admitted.is_delayed {
            return confirm;
        }
        confirm = confirm.and(exchange.publish(view, Arc::clone(&admitted.live)).await);
        for address in further {
            let subscribers = self.broker().live_exchange(&address);
            confirm = confirm.and(subscribers.publish(view, Arc::clone(&admitted.live)).await);
        }
        confirm
    }
}

impl LivePublisher {
    /// Names the connection by the epoch of its client session. Its last values then do not replace
    /// those of the client's later connections, however late this node reads them.
    #[must_use]
    pub const fn with_epoch(mut self, epoch: u64) -> Self {
        self.epoch = Some(epoch);
        self
    }

    /// Takes a message. Waits while too many are undecided, the namespace publishes too fast, or
    /// the catalogue has no leader. If this call is dropped, the message may have gone out in part.
    ///
    /// The confirm is true if a queue, topic or subscriber has taken the message. Its refusal is
    /// `FORBIDDEN`, `INVALID_ARGUMENT`, `MESSAGE_TOO_LARGE`, `QUOTA_EXCEEDED`, `NO_SUCH_TOPIC`, or
    /// that of the last values, after which nothing was routed. After the refusal of a queue,
    /// others may have the message.
    #[crate::boxed]
    pub async fn send(&mut self, mut message: v1::Message, options: LiveOptions) -> LiveConfirm {
        let (view, admitted) = match self.admit(&mut message, options).await {
            Ok(admitted) => admitted,
            Err(refusal) => return LiveConfirm::ready(Err(refusal)),
        };
        let (cluster, exchange) = (&self.cluster, &self.exchange);
        if !admitted.live.retain && self.held_back.as_ref().is_none_or(|it| it.is_empty()) {
            return cluster.route_live(&view, exchange, admitted).await;
        }
        let new = || HeldBack::new(cluster, exchange);
        Box::pin(self.held_back.get_or_insert_with(new).push(admitted)).await
    }

    /// Checks a message and counts it against the quotas, for a caller that sends it in another
    /// way.
    ///
    /// # Errors
    /// As `send`.
    #[crate::boxed]
    pub async fn prepare(
        &mut self,
        mut message: v1::Message,
        options: LiveOptions,
    ) -> Result<LiveMessage, Refusal> {
        let (_, admitted) = self.admit(&mut message, options).await?;
        Ok(Arc::unwrap_or_clone(admitted.live))
    }

    /// Replaces the client's credentials. Messages that were taken before are not checked again.
    #[crate::boxed]
    pub async fn renew(&mut self, caller: &Caller) {
        self.rights = self.cluster.subject_rights(caller, self.exchange.address());
    }

    /// Waits until the messages that were sent before have arrived, so that a will does not
    /// overtake them. Cancel-safe.
    #[crate::boxed]
    pub async fn flushed(&self) {
        if let Some(held_back) = &self.held_back {
            held_back.emptied().await;
        }
        if let Some(queues) = &self.queues {
            queues.flushed().await;
        }
        Box::pin(self.exchange.flushed()).await;
    }

    /// Checks, routes and charges a message. Takes `message` if a binding matches it.
    async fn admit(
        &mut self,
        message: &mut v1::Message,
        options: LiveOptions,
    ) -> Result<(Arc<CatalogueView>, AdmittedLive), Refusal> {
        self.rights.check_message(message).await?;
        if let Some(refusal) = &self.barred
            && options.retain
            && !message.payload.is_empty()
        {
            return Err(Refusal::clone(refusal));
        }
        let (cluster, exchange) = (&self.cluster, self.exchange.address());
        if !self.is_found {
            let find = async {
                cluster
                    .find_live_exchange(&Caller::anyone(), exchange)
                    .await
            };
            Box::pin(find).await?;
            self.is_found = true;
        }
        let view = cluster
            .patiently(|| cluster.broker().routing_view())
            .await?;
        let (admitted, amount) = self.route(&view, message, options)?;
        let (cluster, exchange) = (&self.cluster, self.exchange.address());
        if cluster.has_quotas() {
            let charge = || cluster.charge_patiently(exchange, amount);
            Box::pin(cluster.patiently(charge)).await?;
        }
        Ok((view, admitted))
    }

    fn route(
        &mut self,
        view: &CatalogueView,
        message: &mut v1::Message,
        options: LiveOptions,
    ) -> Result<(AdmittedLive, Amount), Refusal> {
        let (cluster, exchange) = (&self.cluster, self.exchange.address());
        let entrance = Entrance::open_as(view, exchange, self.exchange.address_text().into())?;
        let mut live = cluster.checked_live(&entrance, message, options)?;
        live.epoch = self.epoch.filter(|_| live.retain);
        let is_delayed = LiveMessage::is_delayed(message, live.published_at);
        let (topology, mut routes) = (view.topology()?, MessageRoutes::default());
        // Routing allocates, and most exchanges of devices have no binding.
        if entrance.has_alternate() || topology.exchange_bindings().of(exchange).next().is_some() {
            routes = view.routes(exchange, &[&message.subject], &message.headers)?;
            routes.listened.retain(|it| *it != exchange);
        }
        let is_listened = topology.listeners(exchange).next().is_some();
        let has_listeners = (is_listened || !routes.listened.is_empty()) && !is_delayed;
        let is_routed = !routes.targets.is_empty() || has_listeners || live.retain;
        let counts = RoutedCounts {
            messages: 1,
            unroutable: u64::from(!is_routed),
        };
        cluster.count_routed(exchange, counts);
        let amount = cluster.routed_amount(routes.targets.iter().copied(), message);
        let mut bound = None;
        if !routes.targets.is_empty() || !routes.listened.is_empty() {
            let queues = match &self.queues {
                Some(queues) => queues,
                None => self
                    .queues
                    .insert(cluster.new_repeating_publisher(&Caller::anyone())?),
            };
            bound = Some(Box::new(BoundCopies {
                queues: queues.clone(),
                targets: routes.targets.into_iter().cloned().collect(),
                further: routes.listened.into_iter().cloned().collect(),
                message: std::mem::take(message),
            }));
        }
        let admitted = AdmittedLive {
            live: Arc::new(live),
            is_delayed,
            bound,
        };
        Ok((admitted, amount))
    }
}
