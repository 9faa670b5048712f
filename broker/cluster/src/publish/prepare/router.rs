//! What an exchange does with the message of a client, whatever the way in: it checks content and
//! subjects, stamps the message, and finds its routes.

use std::iter::once;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millrace_engine::exchange::DeclaredExchange;
use millrace_engine::outbox::OUTBOX_LEVEL;
use millrace_node::{CatalogueView, MessageRoutes, asked_delay_ms};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal};
use prost::Message as _;

use crate::auth::authorize::subjects::SubjectScope;
use crate::base::argument::invalid;
use crate::base::content::{self, Rules};
use crate::publish::dedup;
use crate::publish::routed_counts::RoutedCounts;

/// An exchange that takes publishes of clients.
pub(crate) struct Router<'a> {
    exchange: &'a DeclaredExchange,
    pub(crate) view: &'a Arc<CatalogueView>,
    address: &'a Address,
    scope: Option<&'a SubjectScope>,
    rules: Rules,
    /// What the exchange shows as its traffic, unless the whole publish is refused.
    pub(crate) counts: RoutedCounts,
}

impl<'a> Router<'a> {
    /// # Errors
    /// `NO_SUCH_TOPIC`, `ORPHANED`, `WRONG_KIND`; `NOT_ALLOWED` for an internal exchange.
    pub(crate) fn open(
        view: &'a Arc<CatalogueView>,
        address: &'a Address,
        scope: Option<&'a SubjectScope>,
    ) -> Result<Self, Refusal> {
        let object = view.require(address)?;
        let exchange = view.topology()?.exchange(address);
        let exchange = exchange.ok_or_else(|| not_exchange(address))?;
        let refused = |code, why: &str| {
            let refusal = Refusal::new(code, format!("{address} {why}"));
            Err(refusal.with("address", address.to_string()))
        };
        if object.orphaned {
            let why = match object.is_waiting {
                true => "is frozen: its resource has not been applied since a restore",
                false => "is frozen: its resource was removed",
            };
            return refused(ErrorCode::Orphaned, why);
        }
        // No queue would refuse a delayed message before it is acknowledged.
        if exchange.is_delayed
            && let Some(role) = view.topology()?.role(address)
        {
            role.check_writable(address)?;
        }
        if exchange.is_internal {
            let why = "is internal: it takes messages from other exchanges, and none from clients";
            return refused(ErrorCode::NotAllowed, why);
        }
        Ok(Self {
            exchange,
            view,
            address,
            scope,
            counts: RoutedCounts::default(),
            rules: Rules {
                message_bytes_max: exchange.message_bytes_max,
                feature_level: view.roster().feature_level(),
            },
        })
    }

    /// Checks and stamps a message. `name` is the exchange's address, if the caller has it as text.
    pub(crate) fn admit_message(
        &self,
        field: &str,
        message: &mut v1::Message,
        more_keys: &[String],
        name: Option<&str>,
    ) -> Result<(), Refusal> {
        content::message(field, message, self.rules)?;
        let name = name.map_or_else(|| self.address.to_string(), str::to_owned);
        self.stamp(message, more_keys, name)
    }

    /// The messages of a batch that a client has encoded, checked and stamped.
    pub(crate) fn admit_batch(
        &self,
        field: &str,
        batch: &v1::RecordBatch,
    ) -> Result<Vec<v1::Message>, Refusal> {
        let checked = content::batch(field, batch, self.rules)?;
        if batch.producer.as_ref().is_some_and(|it| it.order.is_some()) {
            let text = "counts the messages of one queue or partition, which an exchange is not";
            return Err(invalid(format!("{field}.producer.order"), text));
        }
        dedup::of_batch(field, batch, checked.dedup_id.as_deref())?;
        let (mut records, name) = (batch.records.clone(), self.address.to_string());
        let next = |_| {
            let message = v1::Message::decode_length_delimited(&mut records);
            let mut message = message.map_err(|error| invalid(field, error.to_string()))?;
            self.stamp(&mut message, &[], name.clone())?;
            Ok(message)
        };
        (0..batch.count).map(next).collect()
    }

    /// Where a message goes by its subject and by `more_keys`.
    pub(crate) fn routes(
        &self,
        message: &v1::Message,
        more_keys: &[String],
    ) -> Result<MessageRoutes<'a>, Refusal> {
        let (topology, address) = (self.view.topology()?, self.address);
        // Most exchanges of devices have no binding.
        if self.exchange.alternate.is_none()
            && !self.exchange.is_delayed
            && topology.exchange_bindings().of(address).next().is_none()
        {
            let listened = Vec::from_iter(topology.listeners(address).next().map(|_| address));
            return Ok(MessageRoutes {
                targets: Vec::new(),
                listened,
            });
        }
        let keys = once(&message.subject).chain(more_keys);
        let keys: Vec<&str> = keys.map(String::as_str).collect();
        self.view
            .routes(address, &keys, message, self.view.passage(message))
    }

    /// Checks the subjects of a message, and notes the exchange in it.
    fn stamp(
        &self,
        message: &mut v1::Message,
        more_keys: &[String],
        name: String,
    ) -> Result<(), Refusal> {
        if let Some(scope) = self.scope {
            let mut keys = once(&message.subject).chain(more_keys);
            keys.try_for_each(|key| scope.check_publish(key))?;
            scope.check_reply(&message.reply_to)?;
        }
        message.published_to = name;
        // Below this level only queues can hold a message back, so it is routed at once.
        if self.exchange.is_delayed
            && self.rules.feature_level < OUTBOX_LEVEL
            && let Some(millis) = asked_delay_ms(message)
        {
            let due = SystemTime::now() + Duration::from_millis(millis.into());
            message.deliver_at = Some(due.into());
        }
        Ok(())
    }
}

fn not_exchange(address: &Address) -> Refusal {
    let text = format!("{address} keeps its messages, and is no exchange");
    Refusal::new(ErrorCode::WrongKind, text).with("address", address.to_string())
}
