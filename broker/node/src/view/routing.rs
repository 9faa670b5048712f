//! Routes messages of the protocol by a view of the catalogue.

use millrace_engine::exchange::{DeclaredExchange, Envelope, HeaderValue, Passage};
use millrace_engine::outbox::OUTBOX_LEVEL;
use millrace_engine::spec::QueueRules;
use millrace_proto::v1::header::Value;
use millrace_proto::v1::{Header, Message};
use millrace_types::{Address, Refusal, Wall};
use prost::Message as _;

use super::catalogue_view::CatalogueView;
use crate::base::json_body::WithBody;
use crate::base::message::has_header;
use crate::base::selectable::Selectable;
use crate::model::reach::{Reach, is_lasting};

/// Where a message goes that is sent to an exchange.
#[derive(Debug, Default)]
pub struct MessageRoutes<'a> {
    /// The queues, stored topics and delayed exchanges, in order of their addresses.
    pub targets: Vec<&'a Address>,
    /// The exchanges that it passes and that have watchers or lasting sessions.
    pub listened: Vec<&'a Address>,
}

impl CatalogueView {
    /// Whether queues of a stored topic's own namespace are bound to it.
    #[must_use]
    pub fn has_subscribers(&self, topic: &Address) -> bool {
        self.subscribers().has(topic)
    }

    /// Number of those queues that will get a copy of a new message.
    #[must_use]
    pub fn subscribers_of(&self, topic: &Address, message: &Message) -> usize {
        let header_is = |name: &str, value: Option<&str>| has_header(message, name, value);
        // These filters apply at all times.
        let (index, any_time) = (self.subscribers(), Wall::from_millis(0));
        index
            .selecting(
                topic,
                &message.subject,
                any_time,
                &Selectable(message),
                header_is,
            )
            .len()
    }

    /// The queues and stored topics that get a message which is sent to an exchange, in order of
    /// their addresses. `keys` has its subject first.
    ///
    /// # Errors
    /// If this node has no catalogue.
    pub fn route<'a>(
        &'a self,
        exchange: &'a Address,
        keys: &[&str],
        message: &Message,
    ) -> Result<Vec<&'a Address>, Refusal> {
        Ok(self
            .routes(exchange, keys, message, Passage::Direct)?
            .targets)
    }

    /// The receivers of a message with these routes.
    #[must_use]
    pub fn reach(&self, routes: &MessageRoutes<'_>) -> Reach {
        let Ok(topology) = self.topology() else {
            return Reach::Nobody;
        };
        if routes.targets.iter().any(|it| is_lasting(topology, it)) {
            return Reach::Lasting;
        }
        let reach = match (routes.targets.is_empty(), routes.listened.is_empty()) {
            (false, _) => Reach::TemporaryQueues,
            (true, false) => Reach::Watchers,
            (true, true) => return Reach::Nobody,
        };
        let is_shared = |it: &&Address| topology.rules(it).is_some_and(QueueRules::is_of_group);
        // MQTT's clients with a clean session are watchers, by default of `amq.topic`, the only
        // built-in exchange that can have any.
        let has_sessions = |it: &&Address| {
            DeclaredExchange::builtin(it).is_some() || topology.session_homes(it).is_some()
        };
        match routes.targets.iter().any(is_shared) || routes.listened.iter().any(has_sessions) {
            true => reach.among_subscribers(),
            false => reach,
        }
    }

    /// How a message passes delayed exchanges. One that has a due time is not delayed again.
    #[must_use]
    pub fn passage(&self, message: &Message) -> Passage {
        match asked_delay_ms(message) {
            Some(_) if self.roster().feature_level() >= OUTBOX_LEVEL => Passage::Delayed,
            _ => Passage::Direct,
        }
    }

    /// True if a target of a message is a delayed exchange, and no queue or stored topic.
    #[must_use]
    pub fn is_exchange(&self, target: &Address) -> bool {
        !target.is_queue() && self.lookup(target).is_some_and(|it| it.is_exchange())
    }

    /// Like `route`, with the exchanges whose listeners get the message.
    ///
    /// # Errors
    /// As `route`.
    pub fn routes<'a>(
        &'a self,
        exchange: &'a Address,
        keys: &[&str],
        message: &Message,
        passage: Passage,
    ) -> Result<MessageRoutes<'a>, Refusal> {
        let values = |name: &str| -> Vec<HeaderValue> {
            let named = message.all_headers().filter(|header| header.name == name);
            named.map(|it| header_value(it.value.as_ref())).collect()
        };
        let envelope = Envelope {
            keys,
            headers: &values,
            fields: &WithBody::new(message),
        };
        let topology = self.topology()?;
        // Subscriptions of MQTT are no bindings, so the alternate would get all their traffic.
        if topology.diverts_from_listeners(exchange, envelope)
            && (message.origin.as_ref()).is_some_and(|it| it.protocol.starts_with("mqtt"))
        {
            let (targets, listened) = (Vec::new(), vec![exchange]);
            return Ok(MessageRoutes { targets, listened });
        }
        let (targets, passed) = topology.trace(exchange, envelope, passage);
        let mut listened = Vec::new();
        if topology.has_listeners() {
            let passed = passed.into_iter();
            listened.extend(passed.filter(|it| topology.listeners(it).next().is_some()));
        }
        Ok(MessageRoutes { targets, listened })
    }
}

/// The header `x-delay` of a message without a due time. As in RabbitMQ, a fraction is cut off, and
/// a value that is no number of 1 to 2^32 - 1 counts as none.
#[must_use]
pub fn asked_delay_ms(message: &Message) -> Option<u32> {
    let header = message.all_headers().find(|it| it.name == "x-delay")?;
    let millis: i64 = match header.value.as_ref()? {
        Value::Integer(millis) => *millis,
        #[expect(
            clippy::cast_possible_truncation,
            reason = "it saturates, and NaN is 0"
        )]
        Value::Decimal(millis) => *millis as i64,
        Value::Text(text) => text.parse().ok()?,
        _ => return None,
    };
    let millis = u32::try_from(millis).ok()?;
    (millis > 0 && message.deliver_at.is_none()).then_some(millis)
}

/// The value of a header as exchanges compare it.
#[must_use]
pub fn header_value(value: Option<&Value>) -> HeaderValue {
    match value {
        None => HeaderValue::Void,
        Some(Value::Text(text)) => HeaderValue::Text(text.clone()),
        Some(Value::Binary(bytes)) => HeaderValue::Binary(bytes.to_vec()),
        Some(Value::Integer(number)) => HeaderValue::Integer(*number),
        Some(Value::Boolean(flag)) => HeaderValue::Boolean(*flag),
        Some(Value::Decimal(_) | Value::Time(_) | Value::List(_) | Value::Table(_)) => {
            let (name, value) = (String::new(), value.cloned());
            HeaderValue::Encoded(Header { name, value }.encode_to_vec())
        }
    }
}
