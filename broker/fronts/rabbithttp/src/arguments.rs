//! The type and the arguments of a queue. Pure.

use bytes::Buf as _;
use millrace_proto::v1::AmqpType;
use millrace_proto::{DELIVERIES_UNLIMITED, v1};
use serde_json::{Map, Value, json};

/// A queue that no client of AMQP has declared shows its delivery limit as the argument of a quorum
/// queue. Frameworks that retry by themselves look for it there.
pub(crate) fn of_queue(spec: &v1::QueueSpec) -> Value {
    let deliveries = spec.delivery.as_ref().map(|it| it.max_deliveries);
    let limit = deliveries
        .filter(|it| *it != DELIVERIES_UNLIMITED)
        .and_then(|it| it.checked_sub(1));
    let mut durable = json!(spec.owner.is_none());
    let arguments = match (table(&spec.client_arguments), limit) {
        (Some(mut kept), _) => {
            durable = kept.remove("durable").unwrap_or(durable);
            kept.remove("auto_delete");
            Value::Object(kept)
        }
        (None, _) if spec.amqp_type() != AmqpType::Unspecified => of_resource(spec),
        (None, Some(limit)) => json!({"x-queue-type": "quorum", "x-delivery-limit": limit}),
        (None, None) => json!({}),
    };
    let kind = arguments["x-queue-type"].as_str().unwrap_or("classic");
    let mut fields =
        json!({"type": kind, "arguments": arguments, "effective_policy_definition": {}});
    fields["durable"] = durable;
    if kind == "quorum" {
        fields["delivery_limit"] = limit.map_or_else(|| "unlimited".into(), Value::from);
    }
    fields
}

/// The arguments that would make a queue like this one of YAML.
fn of_resource(spec: &v1::QueueSpec) -> Value {
    let (rules, mut own) = (spec.rules.unwrap_or_default(), v1::PolicySettings::of(spec));
    let is_quorum = spec.amqp_type() == AmqpType::Quorum;
    if own.max_deliveries == if is_quorum { 21 } else { DELIVERIES_UNLIMITED } {
        own.max_deliveries = 0;
    }
    let mut all = crate::policies::definition(&own);
    all.retain(|_, value| *value != "drop-head");
    let more = [
        ("queue-type", is_quorum.then(|| json!("quorum"))),
        (
            "single-active-consumer",
            rules.single_consumer.then_some(Value::Bool(true)),
        ),
        (
            "max-priority",
            rules
                .priorities
                .filter(|it| *it > 0 && !is_quorum)
                .map(Value::from),
        ),
    ];
    all.extend(
        more.into_iter()
            .filter_map(|(key, it)| Some((key.to_owned(), it?))),
    );
    all.into_iter()
        .map(|(key, value)| (format!("x-{key}"), value))
        .collect()
}

/// The entries of a table of AMQP 0-9-1. Queues keep only booleans, integers and texts.
fn table(encoded: &[u8]) -> Option<Map<String, Value>> {
    let text = |rest: &mut &[u8], length_bytes| {
        let length = usize::try_from(rest.try_get_uint(length_bytes).ok()?).ok()?;
        String::from_utf8(rest.split_off(..length)?.to_vec()).ok()
    };
    let (mut rest, mut entries) = (encoded.get(4..)?, Map::new());
    while !rest.is_empty() {
        let name = text(&mut rest, 1)?;
        let value: Value = match rest.try_get_u8().ok()? {
            b't' => (rest.try_get_u8().ok()? != 0).into(),
            b'b' => rest.try_get_i8().ok()?.into(),
            b'B' => rest.try_get_u8().ok()?.into(),
            b's' => rest.try_get_i16().ok()?.into(),
            b'u' => rest.try_get_u16().ok()?.into(),
            b'I' => rest.try_get_i32().ok()?.into(),
            b'i' => rest.try_get_u32().ok()?.into(),
            b'l' => rest.try_get_i64().ok()?.into(),
            b'S' => text(&mut rest, 4)?.into(),
            _ => return None,
        };
        entries.insert(name, value);
    }
    Some(entries)
}
