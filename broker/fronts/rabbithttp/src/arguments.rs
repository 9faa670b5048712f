//! The type and the arguments of a queue. Pure.

use bytes::Buf as _;
use millrace_proto::{DELIVERIES_UNLIMITED, v1};
use serde_json::{Map, Value, json};

/// A queue that no client of AMQP has declared shows its delivery limit as the argument of a quorum
/// queue. Frameworks that retry by themselves look for it there.
pub(crate) fn of_queue(spec: &v1::QueueSpec) -> Value {
    let deliveries = spec.delivery.as_ref().map(|it| it.max_deliveries);
    let limit = deliveries
        .filter(|it| *it != DELIVERIES_UNLIMITED)
        .and_then(|it| it.checked_sub(1));
    let arguments = match (table(&spec.client_arguments), limit) {
        (Some(kept), _) => Value::Object(kept),
        (None, Some(limit)) => json!({"x-queue-type": "quorum", "x-delivery-limit": limit}),
        (None, None) => json!({}),
    };
    let kind = arguments["x-queue-type"].as_str().unwrap_or("classic");
    let mut fields =
        json!({"type": kind, "arguments": arguments, "effective_policy_definition": {}});
    if kind == "quorum" {
        fields["delivery_limit"] = limit.map_or_else(|| "unlimited".into(), Value::from);
    }
    fields
}

/// The `x-` entries of a table of AMQP 0-9-1. Queues keep only booleans, integers and texts.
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
        if name.starts_with("x-") {
            entries.insert(name, value);
        }
    }
    Some(entries)
}
