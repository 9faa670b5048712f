//! `/api/policies`. A policy of RabbitMQ is the `defaults` of a queue policy, and an operator
//! policy its `ceilings`. What a client has put reads back as it was sent.

use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use millrace_proto::v1::queue_policy::Target;
use millrace_proto::v1::queue_rules::Overflow;
use millrace_proto::{DELIVERIES_UNLIMITED, v1};
use millrace_types::Address;
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use crate::call::Call;
use crate::fault::HttpFault;

const BODY_BYTES_MAX: usize = 8 << 10;
const BODY_WITHIN: Duration = Duration::from_secs(10);
/// A higher limit becomes none, since a lower one would drop messages that RabbitMQ keeps.
const DELIVERY_LIMIT_MAX: u32 = 999;
/// Beginnings of the keys that tune RabbitMQ's storage and replication, and have no effect here.
const TUNING: [&str; 5] = [
    "ha-",
    "queue-",
    "max-in-memory-",
    "dead-letter-strategy",
    "target-group-size",
];

/// Beginnings of the keys that only classic queues have.
const CLASSIC_KEYS: [&str; 3] = ["ha-", "queue-mode", "queue-master-locator"];
/// Beginnings of the keys that only quorum queues have.
const QUORUM_KEYS: [&str; 4] = [
    "delivery-limit",
    "dead-letter-strategy",
    "max-in-memory-",
    "target-group-size",
];

/// Answers a GET. `kind` is `policies` or `operator-policies`; `rest` has the host and the name.
pub(crate) async fn get(call: &Call<'_>, kind: &str, rest: &[&str]) -> Result<Value, HttpFault> {
    let host = rest.first().copied();
    let namespace = host
        .map(|it| call.namespace(it))
        .transpose()?
        .unwrap_or_default();
    let all = call
        .cluster
        .policies(Some(call.caller.clone()), &namespace)
        .await?;
    let mut shown = all.iter().filter_map(|policy| {
        let settings = if kind == "policies" {
            &policy.defaults
        } else {
            &policy.ceilings
        };
        let (namespace, name) = (policy.namespace.clone(), String::new());
        let mut object = as_put(policy, settings.as_ref()?);
        // Several hosts can lead to a namespace, and a hash does not tell its host.
        let is_current = |it: &&str| call.namespace(it).is_ok_and(|it| it == policy.namespace);
        let host = host.or(object["vhost"].as_str().filter(is_current));
        let host = call.host(host, &Address::Queue { namespace, name });
        object["vhost"] = json!(host);
        object["name"] = json!(policy.name);
        object["pattern"] = json!(policy.pattern);
        object["priority"] = json!(policy.priority);
        Some(object)
    });
    match rest {
        [] | [_] => Ok(shown.collect()),
        [_, name] => shown.find(|it| it["name"] == *name).ok_or_else(unknown),
        _ => Err(unknown()),
    }
}

/// Returns true for a new policy.
pub(crate) async fn put(
    call: &Call<'_>,
    host: &str,
    name: &str,
    body: Incoming,
) -> Result<bool, HttpFault> {
    let namespace = call.namespace(host)?;
    let Ok(Ok(body)) = timeout(BODY_WITHIN, Limited::new(body, BODY_BYTES_MAX).collect()).await
    else {
        let text =
            format!("a policy is at most {BODY_BYTES_MAX} bytes, sent within {BODY_WITHIN:?}");
        return Err(HttpFault::bad(text));
    };
    let parsed = serde_json::from_slice(&body.to_bytes()).map_err(|it| format!("no JSON: {it}"));
    let policy = parsed.and_then(|it: Value| parse(&it, host, namespace, name));
    let policy =
        policy.map_err(|why| HttpFault::bad(format!("policy {name:?} is not applied: {why}")))?;
    let request = v1::PutPolicyRequest {
        policy: Some(policy),
        dry_run: false,
    };
    Ok(!call
        .cluster
        .put_policy(&call.caller, request)
        .await?
        .existed)
}

pub(crate) async fn delete(call: &Call<'_>, host: &str, name: &str) -> Result<(), HttpFault> {
    let request = v1::DeletePolicyRequest {
        namespace: call.namespace(host)?,
        name: name.to_owned(),
        dry_run: false,
    };
    let outcome = call.cluster.delete_policy(&call.caller, request).await?;
    outcome.existed.then_some(()).ok_or_else(unknown)
}

/// Adds what policies make of a queue to its object.
pub(crate) fn add_to_queue(call: &Call<'_>, address: &Address, object: &mut Value) {
    let Some(governed) = call.cluster.governed(address) else {
        return;
    };
    if let Some(policy) = &governed.policy
        && let Some(defaults) = &policy.defaults
    {
        object["policy"] = json!(policy.name);
        object["effective_policy_definition"] = as_put(policy, defaults)["definition"].take();
    }
    let mut sources = governed.sources.iter();
    if let Some(ceiling) = sources.find(|it| it.kind() == v1::setting_source::Kind::Ceiling) {
        object["operator_policy"] = json!(ceiling.policy);
    }
    if let Some(limit) = object.get_mut("delivery_limit") {
        *limit = match governed
            .effective
            .and_then(|it| it.delivery)
            .unwrap_or_default()
            .max_deliveries
        {
            0 | DELIVERIES_UNLIMITED => json!("unlimited"),
            deliveries => json!(deliveries - 1),
        };
    }
}

fn unknown() -> HttpFault {
    HttpFault::not_found("there is no such policy")
}

fn parse(
    body: &Value,
    host: &str,
    namespace: String,
    name: &str,
) -> Result<v1::QueuePolicy, String> {
    let definition = body["definition"]
        .as_object()
        .ok_or("definition must be an object")?;
    let apply_to = body.get("apply-to").map_or(Some("all"), Value::as_str);
    let target = queues_meant(apply_to, definition)?;
    let priority = body.get("priority").map_or(Some(0), Value::as_i64);
    let priority = priority.and_then(|it| i32::try_from(it).ok());
    let sent = json!({"apply-to": apply_to, "definition": definition, "vhost": host});
    Ok(v1::QueuePolicy {
        defaults: Some(settings(definition, &namespace)?),
        namespace,
        name: name.to_owned(),
        pattern: body["pattern"]
            .as_str()
            .ok_or("pattern must be a text")?
            .to_owned(),
        priority: priority.ok_or("priority must be an integer of 32 bits")?,
        apply_to: target.into(),
        client_data: sent.to_string(),
        ..v1::QueuePolicy::default()
    })
}

/// RabbitMQ passes over a whole policy for a type of queue that lacks one of its keys.
fn queues_meant(apply_to: Option<&str>, definition: &Map<String, Value>) -> Result<Target, String> {
    let cause = |only: &'static str, starts: &[&str]| {
        let mut keys = definition.keys().map(String::as_str);
        let key = keys.find(|key| starts.iter().any(|it| key.starts_with(*it)));
        key.or((apply_to == Some(only)).then_some(only))
    };
    if !matches!(
        apply_to,
        Some("all" | "queues" | "classic_queues" | "quorum_queues")
    ) {
        return Err("apply-to must be all, queues, classic_queues or quorum_queues".into());
    }
    let classic = cause("classic_queues", &CLASSIC_KEYS);
    match (classic, cause("quorum_queues", &QUORUM_KEYS)) {
        (None, None) => Ok(Target::Queues),
        (Some(_), None) => Ok(Target::ClassicQueues),
        (None, Some(_)) => Ok(Target::QuorumQueues),
        (Some(one), Some(other)) => {
            Err(format!("no type of queue fits both {one:?} and {other:?}"))
        }
    }
}

fn settings(
    definition: &Map<String, Value>,
    namespace: &str,
) -> Result<v1::PolicySettings, String> {
    let mut all = v1::PolicySettings::default();
    for (key, value) in definition {
        let wrong = || format!("{key} cannot be {value}");
        let positive = || value.as_u64().filter(|it| *it > 0).ok_or_else(wrong);
        let span = |millis| Duration::from_millis(millis).try_into().ok();
        match (key.as_str(), value.as_str()) {
            ("message-ttl", _) => all.ttl = span(value.as_u64().ok_or_else(wrong)?),
            ("expires", _) => all.unused_ttl = span(positive()?),
            ("max-length", _) => all.max_messages = positive()?,
            ("max-length-bytes", _) => all.max_bytes = positive()?,
            ("delivery-limit", _) => {
                all.max_deliveries = match u32::try_from(value.as_i64().ok_or_else(wrong)?) {
                    Ok(limit @ ..=DELIVERY_LIMIT_MAX) => limit + 1,
                    _ => DELIVERIES_UNLIMITED,
                };
            }
            ("overflow", Some("drop-head")) => all.set_overflow(Overflow::DropOldest),
            ("overflow", Some("reject-publish")) => all.set_overflow(Overflow::Reject),
            ("dead-letter-exchange", Some("")) => {
                all.dead_letter.get_or_insert_default().by_subject = true
            }
            ("dead-letter-exchange", Some(name)) => {
                let (namespace, name) = (namespace.to_owned(), name.to_owned());
                let topic = Address::Topic { namespace, name };
                all.dead_letter.get_or_insert_default().topic = topic.to_string();
            }
            ("dead-letter-routing-key", Some(subject)) => {
                all.dead_letter.get_or_insert_default().subject = Some(subject.to_owned());
            }
            ("overflow" | "dead-letter-exchange" | "dead-letter-routing-key", _) => {
                return Err(wrong());
            }
            _ if TUNING.iter().any(|it| key.starts_with(it)) => {}
            _ => return Err(format!("Millrace has no setting like {key:?}")),
        }
    }
    all.bury_expired = all.dead_letter.is_some();
    if all.bury_expired && all.overflow() == Overflow::DropOldest {
        all.set_overflow(Overflow::DeadLetter);
    }
    Ok(all)
}

/// An object with `apply-to` and `definition`: the client's own, if they make these settings.
fn as_put(policy: &v1::QueuePolicy, given: &v1::PolicySettings) -> Value {
    let sent: Value = serde_json::from_str(&policy.client_data).unwrap_or_default();
    let made = sent["definition"]
        .as_object()
        .map(|it| settings(it, &policy.namespace));
    if made.is_some_and(|it| it.as_ref() == Ok(given)) {
        return sent;
    }
    let [ttl, expires] = [given.ttl, given.unused_ttl]
        .map(|it| it.map(|it| it.seconds * 1_000 + i64::from(it.nanos / 1_000_000)));
    let dead = given.dead_letter.clone().unwrap_or_default();
    let name = |address: &str| {
        address
            .parse::<Address>()
            .ok()
            .map(|it| it.name().to_owned())
    };
    let is_direct = dead.by_subject || !dead.queue.is_empty();
    let mut definition = json!({
        "message-ttl": ttl,
        "expires": expires,
        "max-length": Some(given.max_messages).filter(|it| *it > 0),
        "max-length-bytes": Some(given.max_bytes).filter(|it| *it > 0),
        "delivery-limit": match given.max_deliveries {
            DELIVERIES_UNLIMITED => Some(-1),
            deliveries => deliveries.checked_sub(1).map(i64::from),
        },
        "overflow": given.overflow.map(|_| match given.overflow() {
            Overflow::Reject => "reject-publish",
            Overflow::DeadLetterNewest => "reject-publish-dlx",
            Overflow::DropOldest | Overflow::DeadLetter => "drop-head",
        }),
        "dead-letter-exchange": name(&dead.topic).or(is_direct.then(String::new)),
        "dead-letter-routing-key": name(&dead.queue).or(dead.subject),
    });
    if let Some(fields) = definition.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    let apply_to = policy.apply_to().as_str_name().to_lowercase();
    json!({"apply-to": apply_to, "definition": definition})
}
