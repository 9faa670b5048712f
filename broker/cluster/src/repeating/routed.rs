//! Sends a single message through an exchange.

use std::iter::once;
use std::pin::Pin;
use std::task::{Context, Poll};

use millrace_proto::v1;
use millrace_types::{Address, Refusal};

use super::{Confirmation, RepeatingPublisher, Targets};
use crate::argument::invalid;
use crate::content;
use crate::exchanges::entrance::Entrance;
use crate::watch::RoutedCounts;

/// Resolves to the number of queues and topics that have stored a message; 0 if it has no route.
/// Dropping it does not stop the message.
#[derive(Debug)]
pub struct RoutedConfirm(Confirmation);

impl RoutedConfirm {
    /// Takes the result if it is known already. The future must not be polled after that.
    pub fn now(&mut self) -> Option<Result<u32, Refusal>> {
        self.0.now().map(|result| result.map(|it| it.routed))
    }
}

impl Future for RoutedConfirm {
    type Output = Result<u32, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_ok(|it| it.routed)
    }
}

impl RepeatingPublisher {
    /// Like `send`, for an exchange or a stored topic. An exchange routes by the subject and by
    /// `more_keys`. Also waits while this node may have missed a binding.
    ///
    /// The refusal is `NO_SUCH_TOPIC` if the exchange does not exist, and `NOT_ALLOWED` if it is
    /// internal. After the refusal of one target, others may have their copies.
    pub async fn send_routed(
        &self,
        exchange: &Address,
        mut message: v1::Message,
        more_keys: &[String],
    ) -> RoutedConfirm {
        RoutedConfirm(match self.route(exchange, &mut message, more_keys).await {
            Ok(targets) => self.send_to(exchange, targets, message).await,
            Err(refusal) => Confirmation::ready(Err(refusal)),
        })
    }

    /// Checks and stamps a message, and chooses its targets.
    async fn route(
        &self,
        exchange: &Address,
        message: &mut v1::Message,
        more_keys: &[String],
    ) -> Result<Targets, Refusal> {
        if exchange.is_queue() {
            return Err(invalid("address", format!("{exchange} is no topic")));
        }
        self.admit(exchange).await?;
        let broker = self.0.cluster.broker();
        self.patiently(|| broker.find(exchange)).await?;
        let is_exchange = broker.catalogue().borrow().require(exchange)?.is_exchange();
        if !is_exchange {
            message.published_to = exchange.to_string();
            return Ok(Targets::Named);
        }
        let view = self.patiently(|| broker.routing_view()).await?;
        let entrance = Entrance::open(&view, exchange)?;
        content::message("message", message, entrance.rules)?;
        entrance.stamp(message);
        let keys = once(&message.subject).chain(more_keys);
        let keys: Vec<&str> = keys.map(String::as_str).collect();
        let client = self.client();
        let scope = self.0.cluster.subject_scope(&client, &view, exchange);
        let scope = scope.await?;
        keys.iter().try_for_each(|key| scope.check_publish(key))?;
        let targets = view.route(exchange, &keys, &message.headers)?;
        let counts = RoutedCounts {
            messages: 1,
            unroutable: targets.is_empty().into(),
        };
        self.0.cluster.count_routed(exchange, counts);
        Ok(Targets::Routed(targets.into_iter().cloned().collect()))
    }
}
