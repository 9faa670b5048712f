//! Exchanges and their bindings. A stored topic is shown as an exchange of type `topic`, as over
//! AMQP, and without its bindings.

use std::collections::BTreeSet;

use millrace_cluster::{ExchangeDeclaration, List};
use millrace_proto::v1;
use millrace_proto::v1::binding::Match;
use millrace_proto::v1::exchange::Type;
use millrace_proto::v1::header::Value as HeaderValue;
use millrace_types::{Address, Refusal};
use serde_json::{Map, Value, json};

use crate::call::Call;
use crate::fault::HttpFault;
use crate::listing::{self, Selection};
use crate::{queues, streams};

/// The exchanges that every namespace has.
const BUILT_IN: [&str; 5] = [
    "amq.direct",
    "amq.fanout",
    "amq.headers",
    "amq.match",
    "amq.topic",
];
/// Upper bound for the bindings that one request collects.
const BINDINGS_MAX: usize = 2 * listing::ITEMS_MAX;

pub(crate) async fn one(call: &Call<'_>, host: &str, name: &str) -> Result<Value, HttpFault> {
    Ok(object(host, &find(call, host, name).await?))
}

pub(crate) async fn all(call: &Call<'_>, host: Option<&str>) -> Result<Value, HttpFault> {
    let addresses = visible(call, host).await?;
    let selection = Selection::new(call.target, addresses, Address::name).await?;
    let mut objects = Vec::new();
    for address in &selection.items {
        let found = unless_hidden(call.cluster.exchange(&call.caller, address).await)?;
        objects.extend(found.map(|it| object(&call.host(host, address), &it)));
    }
    Ok(selection.reply(call.target, objects))
}

pub(crate) async fn bindings(call: &Call<'_>, host: Option<&str>) -> Result<Value, HttpFault> {
    let queues = queues::visible(call, host).await?;
    if queues.len() > BINDINGS_MAX {
        return Err(too_many());
    }
    let implicit = |queue| of_default_exchange(&call.host(host, queue), queue);
    let mut objects: Vec<Value> = queues.iter().map(implicit).collect();
    objects.extend(collect(call, host, visible(call, host).await?, None).await?);
    listing::of_objects(call.target, objects, "destination").await
}

pub(crate) async fn of_queue(call: &Call<'_>, host: &str, name: &str) -> Result<Value, HttpFault> {
    let queue = queues::find(call, host, name).await?;
    let sources = visible(call, Some(host)).await?;
    let mut objects = vec![of_default_exchange(host, &queue)];
    objects.extend(collect(call, Some(host), sources, Some(&queue)).await?);
    listing::of_objects(call.target, objects, "destination").await
}

pub(crate) async fn of_source(call: &Call<'_>, host: &str, name: &str) -> Result<Value, HttpFault> {
    let source = find(call, host, name).await?.address;
    // Unlike a list of several exchanges, this one fails without the right to it.
    call.cluster
        .exchange_bindings(&call.caller, &source)
        .await?;
    let objects = collect(call, Some(host), vec![source], None).await?;
    listing::of_objects(call.target, objects, "destination").await
}

pub(crate) async fn of_destination(
    call: &Call<'_>,
    host: &str,
    name: &str,
) -> Result<Value, HttpFault> {
    let destination = find(call, host, name).await?.address;
    let sources = visible(call, Some(host)).await?;
    let objects = collect(call, Some(host), sources, Some(&destination)).await?;
    listing::of_objects(call.target, objects, "source").await
}

/// The caller's own virtual host, and those in which it may browse something.
pub(crate) async fn hosts(call: &Call<'_>) -> Result<Value, HttpFault> {
    let mut addresses = visible(call, None).await?;
    addresses.dedup_by(|a, b| a.namespace() == b.namespace());
    let object = |it: &Address| json!({"name": call.host(None, it), "namespace": it.namespace()});
    listing::of_objects(call.target, addresses.iter().map(object).collect(), "name").await
}

async fn find(call: &Call<'_>, host: &str, name: &str) -> Result<ExchangeDeclaration, HttpFault> {
    let address = topic(&call.namespace(host)?, name);
    if address.to_string().parse::<Address>().is_err() {
        return Err(HttpFault::not_found("no exchange can have this name"));
    }
    Ok(call.cluster.exchange(&call.caller, &address).await?)
}

/// The topics that the caller may browse, and the built-in exchanges of the namespaces in use.
async fn visible(call: &Call<'_>, host: Option<&str>) -> Result<Vec<Address>, HttpFault> {
    let kinds = List {
        queues: host.is_none(),
        topics: true,
        ..List::default()
    };
    let mut addresses = call.survey(host, kinds).await?;
    let mut namespaces = BTreeSet::from([call.namespace(host.unwrap_or("/"))?]);
    namespaces.extend(addresses.iter().map(|it| it.namespace().to_owned()));
    addresses.retain(|it| !it.is_queue() && !call.cluster.knows_stream(it));
    for namespace in &namespaces {
        addresses.extend(BUILT_IN.map(|name| topic(namespace, name)));
    }
    addresses.sort();
    addresses.dedup();
    Ok(addresses)
}

/// The bindings of exchanges, to one destination or to all.
async fn collect(
    call: &Call<'_>,
    host: Option<&str>,
    sources: Vec<Address>,
    destination: Option<&Address>,
) -> Result<Vec<Value>, HttpFault> {
    let mut objects = Vec::new();
    for source in &sources {
        let found = call.cluster.exchange_bindings(&call.caller, source).await;
        let found = unless_hidden(found)?.unwrap_or_default();
        if found.count > found.listed.len() as u64 {
            let (count, listed) = (found.count, found.listed.len());
            let text = format!("{source} has {count} bindings, and only {listed} can be listed");
            return Err(HttpFault::bad(text));
        }
        for v1::QueueBinding { queue, binding } in found.listed {
            let (Ok(bound), Some(binding)) = (queue.parse::<Address>(), binding) else {
                continue;
            };
            // For a stored topic, the cluster lists the bindings that lead to it.
            if binding.topic == source.to_string() && destination.is_none_or(|it| *it == bound) {
                let is_queue = bound.is_queue() || call.cluster.knows_stream(&bound);
                objects.push(json!({
                    "source": source.name(),
                    "vhost": call.host(host, source),
                    "destination": if is_queue { streams::name(&bound) } else { bound.name() },
                    "destination_type": if is_queue { "queue" } else { "exchange" },
                    "routing_key": binding.pattern,
                    "arguments": arguments(&binding),
                    "properties_key": properties_key(&binding.pattern),
                }));
            }
        }
        if objects.len() > BINDINGS_MAX {
            return Err(too_many());
        }
        tokio::task::yield_now().await;
    }
    Ok(objects)
}

fn object(host: &str, declared: &ExchangeDeclaration) -> Value {
    let exchange = declared.exchange.clone().unwrap_or_default();
    let mut kind = match exchange.r#type() {
        Type::Topic => "topic",
        Type::Direct => "direct",
        Type::Fanout => "fanout",
        Type::Headers => "headers",
        Type::ConsistentHash => "x-consistent-hash",
    };
    let mut arguments = json!({});
    if exchange.delayed {
        arguments["x-delayed-type"] = std::mem::replace(&mut kind, "x-delayed-message").into();
    }
    if let Ok(alternate) = exchange.alternate.parse::<Address>() {
        arguments["alternate-exchange"] = alternate.name().into();
    }
    json!({
        "name": declared.address.name(),
        "vhost": host,
        "type": kind,
        "durable": true,
        "auto_delete": exchange.auto_delete,
        "internal": exchange.internal,
        "arguments": arguments,
    })
}

fn of_default_exchange(host: &str, queue: &Address) -> Value {
    json!({
        "source": "",
        "vhost": host,
        "destination": streams::name(queue),
        "destination_type": "queue",
        "routing_key": streams::name(queue),
        "properties_key": properties_key(streams::name(queue)),
        "arguments": {},
    })
}

/// A routing key as RabbitMQ writes it in the URL of a binding without arguments.
fn properties_key(key: &str) -> String {
    let escaped = key.bytes().map(|byte| match byte {
        b' ' => "+".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b".-_".contains(&byte) => char::from(byte).into(),
        _ => format!("%{byte:02X}"),
    });
    if key.is_empty() {
        "~".to_owned()
    } else {
        escaped.collect()
    }
}

/// A value that JSON has no type for is null.
fn arguments(binding: &v1::Binding) -> Map<String, Value> {
    let argument = |header: &v1::HeaderMatch| {
        let value = match header.typed.as_ref().and_then(|it| it.value.as_ref()) {
            Some(HeaderValue::Text(text)) => json!(text),
            Some(HeaderValue::Integer(number)) => json!(number),
            Some(HeaderValue::Decimal(number)) => json!(number),
            Some(HeaderValue::Boolean(truth)) => json!(truth),
            _ => json!(header.value),
        };
        (header.name.clone(), value)
    };
    let mut arguments: Map<_, _> = binding.headers.iter().map(argument).collect();
    let matching = match binding.r#match() {
        _ if arguments.is_empty() => return arguments,
        Match::All => "all-with-x",
        Match::Any => "any-with-x",
        Match::AllButX => "all",
        Match::AnyButX => "any",
        Match::Unspecified | Match::NotCompared => return arguments,
    };
    arguments.insert("x-match".to_owned(), matching.into());
    arguments
}

/// `None` for an exchange that is gone, or to which the caller has no right.
fn unless_hidden<T>(result: Result<T, Refusal>) -> Result<Option<T>, HttpFault> {
    use millrace_types::ErrorCode::{Forbidden, NoSuchTopic, Orphaned};
    match result {
        Err(refusal) if matches!(refusal.code, NoSuchTopic | Forbidden | Orphaned) => Ok(None),
        result => Ok(Some(result?)),
    }
}

fn topic(namespace: &str, name: &str) -> Address {
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    Address::Topic { namespace, name }
}

fn too_many() -> HttpFault {
    HttpFault::bad(format!(
        "there are more than {BINDINGS_MAX} bindings: ask for those of one exchange"
    ))
}
