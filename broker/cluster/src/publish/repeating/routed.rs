//! Sends a single message through an exchange.

use std::iter::once;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use millrace_node::{CatalogueView, LiveConfirm, MessageRoutes};
use millrace_proto::v1;
use millrace_types::{Address, Refusal};

use super::{Confirmation, RepeatingPublisher, Targets};
use crate::base::argument::invalid;
use crate::base::content;
use crate::catalogue::exchanges::entrance::Entrance;
use crate::publish::routed_counts::RoutedCounts;

/// Resolves to the number of queues and topics that have stored a message, plus one if subscribers
/// have taken it; 0 if it has no route. Dropping it does not stop the message.
#[derive(Debug)]
pub struct RoutedConfirm {
    stored: Confirmation,
    /// `None` if no exchange on the way has listeners.
    listeners: Option<Box<ListenersConfirm>>,
}

#[derive(Debug)]
enum ListenersConfirm {
    Open(LiveConfirm),
    Decided(Result<bool, Refusal>),
}

/// A message that passes exchanges with listeners.
struct Listened {
    view: Arc<CatalogueView>,
    exchanges: Vec<Address>,
    message: v1::Message,
}

impl RoutedConfirm {
    /// Takes the result if it is known already. The future must not be polled after that.
    pub fn now(&mut self) -> Option<Result<u32, Refusal>> {
        match self.listeners {
            None => self.stored.now().map(|result| result.map(|it| it.routed)),
            Some(_) => self.now_or_never(),
        }
    }
}

impl Future for RoutedConfirm {
    type Output = Result<u32, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(listeners) = self.listeners.as_deref_mut()
            && let ListenersConfirm::Open(confirm) = listeners
        {
            *listeners = ListenersConfirm::Decided(ready!(confirm.poll_unpin(context)));
        }
        let stored = ready!(self.stored.poll_unpin(context)).map(|it| it.routed);
        Poll::Ready(match self.listeners.take().map(|it| *it) {
            Some(ListenersConfirm::Decided(Ok(true))) => {
                stored.map(|copies| copies + 1).map_err(Refusal::unknown)
            }
            Some(ListenersConfirm::Decided(Err(refusal))) => Err(refusal),
            _ => stored,
        })
    }
}

impl RepeatingPublisher {
    /// Like `send`, for an exchange or a stored topic. An exchange routes by the subject and by
    /// `more_keys`. Also waits while this node may have missed a binding.
    ///
    /// The refusal is `NO_SUCH_TOPIC` if the exchange does not exist, and `NOT_ALLOWED` if it is
    /// internal. After the refusal of one target, others may have their copies.
    #[crate::boxed]
    pub async fn send_routed(
        &self,
        exchange: &Address,
        mut message: v1::Message,
        more_keys: &[String],
    ) -> RoutedConfirm {
        let (stored, listeners) = match self.route(exchange, &mut message, more_keys).await {
            Ok((targets, None)) => (self.send_to(exchange, targets, message).await, None),
            Ok((targets, Some(listened))) => {
                return Box::pin(self.send_listened(exchange, targets, listened)).await;
            }
            Err(refusal) => (Confirmation::ready(Err(refusal)), None),
        };
        RoutedConfirm { stored, listeners }
    }

    /// Sends a message to its targets and to subscribers, unless the quotas refuse it.
    async fn send_listened(
        &self,
        exchange: &Address,
        targets: Targets,
        listened: Box<Listened>,
    ) -> RoutedConfirm {
        let (cluster, message) = (&self.0.cluster, &listened.message);
        let targets = match targets {
            Targets::Routed(targets) => targets,
            Targets::Named => Vec::new(),
        };
        let amount = cluster.routed_amount(&targets, message);
        let charge = || cluster.charge_patiently(exchange, amount);
        if let Err(refusal) = cluster.patiently(charge).await {
            let (stored, listeners) = (Confirmation::ready(Err(refusal)), None);
            return RoutedConfirm { stored, listeners };
        }
        let stored = self.send_paid(exchange, targets, message).await;
        let exchanges: Vec<&Address> = listened.exchanges.iter().collect();
        let confirm = cluster
            .broker()
            .pass_to_listeners(&listened.view, &exchanges, message);
        let listeners = Some(Box::new(ListenersConfirm::Open(confirm.await)));
        RoutedConfirm { stored, listeners }
    }

    /// Checks and stamps a message, and chooses its targets. Takes it if listeners get it too.
    async fn route(
        &self,
        exchange: &Address,
        message: &mut v1::Message,
        more_keys: &[String],
    ) -> Result<(Targets, Option<Box<Listened>>), Refusal> {
        if exchange.is_queue() {
            return Err(invalid("address", format!("{exchange} is no topic")));
        }
        self.admit(exchange).await?;
        let broker = self.0.cluster.broker();
        self.0.cluster.patiently(|| broker.find(exchange)).await?;
        let is_exchange = broker.catalogue().borrow().require(exchange)?.is_exchange();
        if !is_exchange {
            message.published_to = exchange.to_string();
            return Ok((Targets::Named, None));
        }
        let view = self.0.cluster.patiently(|| broker.routing_view()).await?;
        let entrance = Entrance::open(&view, exchange)?;
        content::message("message", message, entrance.rules)?;
        entrance.stamp(message);
        let keys = once(&message.subject).chain(more_keys);
        let keys: Vec<&str> = keys.map(String::as_str).collect();
        let client = self.client();
        let scope = self.0.cluster.subject_scope(&client, &view, exchange);
        let scope = scope.await?;
        keys.iter().try_for_each(|key| scope.check_publish(key))?;
        scope.check_reply(&message.reply_to)?;
        let MessageRoutes { targets, listened } = view.routes(exchange, &keys, &message.headers)?;
        let counts = RoutedCounts {
            messages: 1,
            unroutable: (targets.is_empty() && listened.is_empty()).into(),
        };
        self.0.cluster.count_routed(exchange, counts);
        let targets = Targets::Routed(targets.into_iter().cloned().collect());
        if listened.is_empty() {
            return Ok((targets, None));
        }
        let listened = Listened {
            exchanges: listened.into_iter().cloned().collect(),
            message: std::mem::take(message),
            view,
        };
        Ok((targets, Some(Box::new(listened))))
    }
}
