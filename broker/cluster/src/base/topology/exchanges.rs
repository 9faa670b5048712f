//! Decodes and encodes exchanges, their bindings, and the routes of dead letters.

use millrace_engine::catalogue::DeadRoute;
use millrace_engine::exchange::{
    Condition, DeclaredExchange, ExchangeBinding, ExchangeType, Expected, HeaderValue, Matching,
    Selector,
};
use millrace_node::header_value;
use millrace_proto::v1;
use millrace_proto::v1::binding::Match;
use millrace_proto::v1::exchange::Type;
use millrace_proto::v1::header::Value;
use millrace_types::{Address, Expression, Refusal, SUBJECT_BYTES_MAX};
use prost::Message as _;

use super::{declarable, deletion, message_bytes, to_exchanges};
use crate::base::argument::{self, invalid, length, over};

/// Upper bound of `Exchange.client_data`.
const CLIENT_DATA_BYTES_MAX: usize = 4 << 10;
/// A queue name that only the rights to all names of a namespace cover.
const ANY_NAME: &str = "*";

const TYPES: [(Type, ExchangeType); 5] = [
    (Type::Topic, ExchangeType::Topic),
    (Type::Direct, ExchangeType::Direct),
    (Type::Fanout, ExchangeType::Fanout),
    (Type::Headers, ExchangeType::Headers),
    (Type::ConsistentHash, ExchangeType::ConsistentHash),
];

const MATCHES: [(Match, Matching); 5] = [
    (Match::All, Matching::All),
    (Match::Any, Matching::Any),
    (Match::AllButX, Matching::AllButX),
    (Match::AnyButX, Matching::AnyButX),
    (Match::NotCompared, Matching::NotCompared),
];

pub(super) fn exchange(
    spec: &v1::TopicSpec,
    exchange: &v1::Exchange,
) -> Result<DeclaredExchange, Refusal> {
    let rest = v1::TopicSpec {
        exchange: None,
        max_message_bytes: 0,
        deletion_policy: 0,
        orphan_ttl: None,
        takes_policies: false,
        jms_topic: None,
        bindings: Vec::new(),
        retention: spec.retention.filter(|it| *it != Default::default()),
        ..spec.clone()
    };
    if rest != v1::TopicSpec::default() {
        let text = "keeps no messages, so it goes without partitions, retention and the other \
                    settings of a stored topic";
        return Err(invalid("topic.exchange", text));
    }
    let known = TYPES.iter().find(|it| it.0 as i32 == exchange.r#type);
    let unknown = || invalid("topic.exchange.type", "is not known");
    if exchange.client_data.len() > CLIENT_DATA_BYTES_MAX {
        let (field, bytes) = ("topic.exchange.client_data", exchange.client_data.len());
        return Err(over(field, CLIENT_DATA_BYTES_MAX, bytes));
    }
    let alternate = Some(&exchange.alternate).filter(|text| !text.is_empty());
    let alternate = alternate.map(|text| topic("topic.exchange.alternate", text));
    Ok(DeclaredExchange {
        kind: known.ok_or_else(unknown)?.1,
        alternate: alternate.transpose()?,
        is_internal: exchange.internal,
        auto_delete: exchange.auto_delete,
        is_delayed: exchange.delayed,
        message_bytes_max: message_bytes("topic.max_message_bytes", spec.max_message_bytes)?,
        deletion: deletion("topic", spec.deletion_policy, spec.orphan_ttl.as_ref())?,
        bindings: to_exchanges(&spec.bindings)?,
        subjects: super::subjects::rules(exchange)?,
    })
}

/// The declaration that a built-in exchange would have.
pub(crate) fn builtin_exchange(address: &Address) -> Option<v1::TopicSpec> {
    let builtin = DeclaredExchange::builtin(address)?;
    let (kind, _) = TYPES.iter().find(|it| it.1 == builtin.kind)?;
    Some(v1::TopicSpec {
        max_message_bytes: builtin.message_bytes_max.into(),
        exchange: Some(v1::Exchange {
            r#type: (*kind).into(),
            ..v1::Exchange::default()
        }),
        ..v1::TopicSpec::default()
    })
}

/// Decodes how the queue at an address routes its dead letters; `None` if it does not.
pub(crate) fn dead_route(
    queue: &Address,
    spec: &v1::queue_spec::DeadLetter,
) -> Result<Option<DeadRoute>, Refusal> {
    let subject = spec.subject.clone();
    let field = "queue.dead_letter.subject";
    length(field, subject.as_deref().unwrap_or(""), SUBJECT_BYTES_MAX)?;
    let targets = [
        !spec.queue.is_empty(),
        !spec.topic.is_empty(),
        spec.by_subject,
    ];
    let to = match targets {
        [_, false, false] if subject.is_some() => {
            return Err(invalid(field, "goes with topic or by_subject"));
        }
        [_, false, false] => return Ok(None),
        [false, true, false] => topic("queue.dead_letter.topic", &spec.topic)?,
        [false, false, true] => {
            let is_name = |name: &&str| !name.is_empty() && !name.contains(char::is_control);
            let name = subject.as_deref().filter(is_name).unwrap_or(ANY_NAME);
            Address::Queue {
                namespace: queue.namespace().to_owned(),
                name: name.to_owned(),
            }
        }
        _ => {
            let text = "has more than one of queue, topic and by_subject";
            return Err(invalid("queue.dead_letter", text));
        }
    };
    Ok(Some(DeadRoute { to, subject }))
}

fn topic(field: &str, text: &str) -> Result<Address, Refusal> {
    match text.parse::<Address>() {
        Ok(address) if address.is_queue() => Err(invalid(field, format!("{address} is no topic"))),
        Ok(address) => Ok(address),
        Err(error) => Err(invalid(field, error.to_string())),
    }
}

/// Decodes a binding to an exchange; `field` is its place in the request.
pub(crate) fn exchange_binding(
    field: &str,
    wire: v1::QueueBinding,
) -> Result<ExchangeBinding, Refusal> {
    let part = |name: &str| format!("{field}.binding.{name}");
    let binding = wire.binding.unwrap_or_default();
    if binding.start_at.is_some() || binding.start() == v1::binding::Start::At {
        return Err(invalid(
            part("start"),
            "is no time: an exchange keeps no messages",
        ));
    }
    let matching = match MATCHES.iter().find(|it| it.0 as i32 == binding.r#match) {
        Some((_, matching)) => *matching,
        None if binding.r#match == 0 && binding.headers.is_empty() => Matching::All,
        None => return Err(invalid(part("match"), "is missing or not known")),
    };
    let mut conditions = Vec::with_capacity(binding.headers.len());
    for (n, header) in binding.headers.into_iter().enumerate() {
        let expected = match (header.value, header.typed) {
            (None, None) => Expected::Present,
            (Some(text), None) => Expected::Written(text),
            (None, Some(typed)) => expected(&typed),
            (Some(_), Some(_)) => {
                let field = part(&format!("headers[{n}].typed"));
                return Err(invalid(field, "goes without value"));
            }
        };
        let name = header.name;
        conditions.push(Condition { name, expected });
    }
    let expression = argument::selector(&part("selector"), &binding.selector)?;
    Ok(ExchangeBinding {
        destination: declarable(&wire.queue)?,
        source: topic(&part("topic"), &binding.topic)?,
        selector: Selector::new(binding.pattern, conditions, matching).with(expression),
    })
}

/// The condition that a header has this value with its type. Without a value, any will do.
pub(crate) fn expected(header: &v1::Header) -> Expected {
    match &header.value {
        None => Expected::Present,
        value => Expected::Equal(header_value(value.as_ref())),
    }
}

pub(crate) fn encoded_exchange_binding(binding: &ExchangeBinding) -> v1::QueueBinding {
    let selector = &binding.selector;
    let headers = selector.conditions().iter().map(|condition| {
        let (value, typed) = match &condition.expected {
            Expected::Present => (None, None),
            Expected::Written(text) => (Some(text.clone()), None),
            Expected::Equal(value) => (None, Some(typed(value))),
        };
        let name = condition.name.clone();
        v1::HeaderMatch { name, value, typed }
    });
    let matching = MATCHES.iter().find(|it| it.1 == selector.matching());
    v1::QueueBinding {
        queue: binding.destination.to_string(),
        binding: Some(v1::Binding {
            topic: binding.source.to_string(),
            pattern: selector.key.clone(),
            selector: Expression::text_of(selector.expression.as_ref()).to_owned(),
            headers: headers.collect(),
            r#match: matching.map_or(0, |it| it.0.into()),
            ..v1::Binding::default()
        }),
    }
}

fn typed(value: &HeaderValue) -> v1::Header {
    let value = match value {
        HeaderValue::Void => None,
        HeaderValue::Text(text) => Some(Value::Text(text.clone())),
        HeaderValue::Binary(bytes) => Some(Value::Binary(bytes.clone().into())),
        HeaderValue::Integer(number) => Some(Value::Integer(*number)),
        HeaderValue::Boolean(flag) => Some(Value::Boolean(*flag)),
        HeaderValue::Encoded(bytes) => v1::Header::decode(&bytes[..]).ok().and_then(|it| it.value),
    };
    let name = String::new();
    v1::Header { name, value }
}
