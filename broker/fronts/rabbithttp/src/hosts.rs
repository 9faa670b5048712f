//! `/api/vhosts`. Every virtual host exists. Its settings are a policy of its namespace, so they
//! have the permissions of one, and reach each node and a linked cluster like one.

use std::collections::BTreeMap;

use millrace_cluster::List;
use millrace_proto::v1::{self, AmqpType};
use millrace_types::Address;
use serde_json::{Value, json};

use crate::call::Call;
use crate::definitions;
use crate::fault::HttpFault;

const POLICY_NAME: &str = "vhost:settings";

pub(crate) async fn one(call: &Call<'_>, host: &str) -> Result<Value, HttpFault> {
    let namespace = call.namespace(host)?;
    let stored = stored(call, &namespace).await?;
    Ok(object(call, host, &namespace, stored.first()))
}

/// The caller's own virtual host, and those in which it may browse something.
pub(crate) async fn all(call: &Call<'_>) -> Result<Vec<Value>, HttpFault> {
    let kinds = List {
        queues: true,
        topics: true,
        ..List::default()
    };
    let (addresses, stored) = (call.survey(None, kinds).await?, stored(call, "").await?);
    let own = call.namespace("/")?;
    let used = addresses.iter().map(Address::namespace).chain([&*own]);
    let mut hosts = BTreeMap::from_iter(used.map(|it| (it, None)));
    hosts.extend(stored.iter().map(|it| (&*it.namespace, Some(it))));
    let shown = |(namespace, policy): (&str, Option<&v1::QueuePolicy>)| {
        let sent = settings(policy);
        let is_current = |it: &&str| call.namespace(it).is_ok_and(|it| it == namespace);
        let host = call.host(
            sent["name"].as_str().filter(is_current),
            &any_queue(namespace),
        );
        object(call, &host, namespace, policy)
    };
    Ok(hosts.into_iter().map(shown).collect())
}

/// A setting that the body does not have stays as it is.
pub(crate) async fn put(call: &Call<'_>, host: &str, body: &Value) -> Result<(), HttpFault> {
    let namespace = call.namespace(host)?;
    if body["tracing"] == true {
        return Err(HttpFault::bad("Millrace does not trace virtual hosts"));
    }
    let before = settings(stored(call, &namespace).await?.first());
    let mut after = before.clone();
    let given = |name: &str| body.get(name).or(body["metadata"].get(name));
    if let Some(Value::String(text)) = given("description") {
        after["description"] = json!(text);
    }
    match given("tags") {
        Some(Value::String(text)) => {
            after["tags"] = text
                .split(',')
                .map(str::trim)
                .filter(|it| !it.is_empty())
                .collect();
        }
        Some(list @ Value::Array(_)) => after["tags"] = list.clone(),
        _ => {}
    }
    match given("default_queue_type").and_then(Value::as_str) {
        None | Some("" | "undefined") => {}
        Some(kind @ ("classic" | "quorum" | "stream")) => after["default_queue_type"] = kind.into(),
        Some(_) => {
            return Err(HttpFault::bad(
                "default_queue_type must be classic, quorum or stream",
            ));
        }
    }
    if after == before {
        return Ok(());
    }
    after["name"] = host.into();
    let policy = Some(v1::QueuePolicy {
        namespace,
        name: POLICY_NAME.to_owned(),
        // Above the policy that the import writes.
        priority: 1,
        default_queue_type: i32::from(match after["default_queue_type"].as_str() {
            Some("quorum") => AmqpType::Quorum,
            Some("stream") => AmqpType::Stream,
            Some(_) => AmqpType::Classic,
            None => AmqpType::Unspecified,
        }),
        client_data: after.to_string(),
        ..v1::QueuePolicy::default()
    });
    let dry_run = false;
    let request = v1::PutPolicyRequest { policy, dry_run };
    call.cluster.put_policy(&call.caller, request).await?;
    Ok(())
}

/// Removes the settings. Other protocols share the namespace, so nothing else goes with them.
pub(crate) async fn delete(call: &Call<'_>, host: &str) -> Result<(), HttpFault> {
    let left = definitions::export(call, Some(host)).await?;
    for kind in ["queues", "exchanges", "policies", "parameters"] {
        if let Some(first) = left[kind].get(0) {
            let name = &first["name"];
            let text =
                format!("vhost {host:?} still has {kind}, such as {name}: delete them first");
            return Err(HttpFault::bad(text));
        }
    }
    let request = v1::DeletePolicyRequest {
        namespace: call.namespace(host)?,
        name: POLICY_NAME.to_owned(),
        dry_run: false,
    };
    call.cluster.delete_policy(&call.caller, request).await?;
    Ok(())
}

/// The policies with the settings of a namespace, or of all if it is empty.
async fn stored(call: &Call<'_>, namespace: &str) -> Result<Vec<v1::QueuePolicy>, HttpFault> {
    let caller = Some(call.caller.clone());
    let mut all = call.cluster.policies(caller, namespace).await?;
    all.retain(|it| it.name == POLICY_NAME);
    Ok(all)
}

fn settings(policy: Option<&v1::QueuePolicy>) -> Value {
    let sent = policy.and_then(|it| serde_json::from_str::<Value>(&it.client_data).ok());
    let none = || json!({"description": "", "tags": []});
    sent.filter(Value::is_object).unwrap_or_else(none)
}

fn object(call: &Call<'_>, host: &str, namespace: &str, policy: Option<&v1::QueuePolicy>) -> Value {
    let mut object = policy.map_or_else(|| json!({}), |_| settings(policy));
    if let Some(kind) = call.cluster.default_queue_type(&any_queue(namespace)) {
        object["default_queue_type"] = format!("{kind:?}").to_lowercase().into();
    }
    (object["name"], object["namespace"]) = (host.into(), namespace.into());
    object
}

fn any_queue(namespace: &str) -> Address {
    let (namespace, name) = (namespace.to_owned(), String::new());
    Address::Queue { namespace, name }
}
