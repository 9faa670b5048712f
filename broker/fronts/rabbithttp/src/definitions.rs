//! `/api/definitions`: the objects of RabbitMQ's clients in one document. It carries no users, and
//! an import changes nothing that YAML declares.

use std::collections::{BTreeMap, BTreeSet};

use hyper::StatusCode;
use millrace_amqp::Management;
use millrace_proto::v1::DeclaredBy;
use millrace_types::rabbitmq::BUILT_IN;
use millrace_types::rabbitmq::VERSION;
use millrace_types::{Address, ErrorCode};
use serde_json::{Value, json};

use crate::call::{Answer, Call};
use crate::fault::HttpFault;
use crate::{arguments, exchanges, hosts, policies, queues, streams};

/// The lists that an import applies, in this order. Policies hold from the first message on.
const LISTS: [&str; 6] = [
    "vhosts",
    "parameters",
    "policies",
    "exchanges",
    "queues",
    "bindings",
];
const LEFT_OUT: [&str; 4] = [
    "users",
    "permissions",
    "topic_permissions",
    "global_parameters",
];
const OPERATOR_POLICY: &str = "operator_policy";
/// Upper bound of the queues and streams in an export.
const QUEUES_MAX: usize = 20_000;

pub(crate) async fn export(call: &Call<'_>, host: Option<&str>) -> Result<Value, HttpFault> {
    let (queues, exchanges) = (
        declared_queues(call, host).await?,
        exchanges::declared(call, host).await?,
    );
    let named =
        |kind: &str, it: &Value, field: &str| json!([kind, it["vhost"], it[field]]).to_string();
    let mut known = BTreeSet::from_iter(queues.iter().map(|it| named("queue", it, "name")));
    known.extend(exchanges.iter().map(|it| named("exchange", it, "name")));
    let has = |kind: &str, it: &Value, field: &str| {
        let is_built_in = BUILT_IN.iter().any(|name| it[field] == *name);
        is_built_in || known.contains(&named(kind, it, field))
    };
    let sources = exchanges::visible(call, host).await?;
    let mut bindings = exchanges::collect(call, host, sources, None).await?;
    bindings.retain(|it| {
        let kind = it["destination_type"].as_str().unwrap_or_default();
        has("exchange", it, "source") && has(kind, it, "destination")
    });
    let of_operators = policies::get(call, "operator-policies", host.as_slice()).await?;
    let parameter = |it: &Value| {
        let (host, name) = (&it["vhost"], &it["name"]);
        json!({"component": OPERATOR_POLICY, "vhost": host, "name": name, "value": it})
    };
    let parameters: Value = of_operators
        .as_array()
        .into_iter()
        .flatten()
        .map(parameter)
        .collect();
    let policies = policies::get(call, "policies", host.as_slice()).await?;
    let hosts = match host {
        Some(host) => vec![hosts::one(call, host).await?],
        None => hosts::all(call).await?,
    };
    Ok(json!({
        "rabbit_version": VERSION,
        "rabbitmq_version": VERSION,
        "product_name": "Millrace",
        "users": [],
        "permissions": [],
        "vhosts": hosts,
        "parameters": parameters,
        "policies": policies,
        "exchanges": exchanges,
        "queues": queues,
        "bindings": bindings,
    }))
}

/// Leaves out exclusive queues, and those of other protocols.
async fn declared_queues(call: &Call<'_>, host: Option<&str>) -> Result<Vec<Value>, HttpFault> {
    let visible = queues::visible(call, host).await?;
    if visible.len() > QUEUES_MAX {
        let text = format!("there are more than {QUEUES_MAX} queues: use `millrace export`");
        return Err(HttpFault::bad(text));
    }
    let (queues, topics): (Vec<_>, Vec<_>) = visible.into_iter().partition(Address::is_queue);
    let mut objects = streams::objects(call, host, &topics).await?;
    for queue in queues
        .iter()
        .filter(|it| matches!(it, Address::Queue { .. }))
    {
        let found =
            (call.cluster).declaration(&call.caller, std::slice::from_ref(queue), &|_| true);
        let spec = match found.await {
            Err(gone) if gone.code == ErrorCode::NoSuchQueue => continue,
            found => found?.spec,
        };
        if spec.owner.is_none() && (spec.rabbitmq_type().is_some() || spec.takes_policies) {
            let mut object = arguments::of_queue(&spec);
            (object["name"], object["vhost"]) =
                (queue.name().into(), call.host(host, queue).into());
            object["auto_delete"] = spec.auto_delete.into();
            objects.push(object);
        }
        tokio::task::coop::consume_budget().await;
    }
    let fields = [
        "name",
        "vhost",
        "type",
        "durable",
        "auto_delete",
        "arguments",
    ];
    let declared = |it: &Value| Value::from_iter(fields.map(|name| (name, it[name].clone())));
    Ok(objects.iter().map(declared).collect())
}

/// Stops at the first entry that fails. The reply lists what was left out, if anything was.
pub(crate) async fn import(
    call: &Call<'_>,
    host: Option<&str>,
    body: &Value,
) -> Result<Answer, HttpFault> {
    let entries = |list: &str| body[list].as_array().map_or(&[][..], Vec::as_slice);
    let mut skipped = Vec::new();
    for list in LEFT_OUT.into_iter().filter(|it| !entries(it).is_empty()) {
        skipped.push(format!("{list}: are not imported"));
    }
    let mut opened = BTreeMap::new();
    for list in LISTS
        .into_iter()
        .filter(|it| host.is_none() || *it != "vhosts")
    {
        for entry in entries(list) {
            let own = entry[if list == "vhosts" { "name" } else { "vhost" }].as_str();
            let host = host.or(own).unwrap_or("/");
            if !opened.contains_key(host) {
                call.cluster.learn_host(&call.caller, host).await?;
                let management = call.management(host).await?;
                opened.insert(host, management);
            }
            let name = entry["name"].as_str().or(entry["destination"].as_str());
            let name = name.unwrap_or_default();
            let subject = format!("{list}: {name:?} in vhost {host:?}");
            let entry = Entry {
                list,
                host,
                name,
                fields: entry,
            };
            let applied = Box::pin(entry.apply(call, &opened[host])).await;
            let left = applied.map_err(|fault| fault.about(&subject))?;
            skipped.extend(left.iter().map(|why| format!("{subject} {why}")));
        }
    }
    Ok(match skipped.is_empty() {
        true => Answer::empty(StatusCode::NO_CONTENT),
        false => Answer::of(&json!({"skipped": skipped})),
    })
}

#[derive(Clone, Copy)]
struct Entry<'a> {
    list: &'a str,
    host: &'a str,
    /// Of a binding: its destination.
    name: &'a str,
    fields: &'a Value,
}

impl Entry<'_> {
    /// Returns what was left out.
    async fn apply(self, call: &Call<'_>, methods: &Management) -> Result<Vec<String>, HttpFault> {
        let Self {
            host, name, fields, ..
        } = self;
        if self.list == "parameters" && fields["component"] != OPERATOR_POLICY {
            return Ok(vec![
                "is not imported: Millrace runs no plug-ins".to_owned(),
            ]);
        }
        if self.is_of_yaml(call).await? {
            return Ok(vec!["is left as YAML declares it".to_owned()]);
        }
        match self.list {
            "vhosts" => hosts::put(call, host, fields).await?,
            "parameters" => {
                let put = policies::put(call, "operator-policies", host, name, &fields["value"]);
                return Ok(put.await?.skipped);
            }
            "policies" => {
                return Ok(policies::put(call, "policies", host, name, fields)
                    .await?
                    .skipped);
            }
            "exchanges" if name.is_empty() || name.starts_with("amq.") => {}
            "exchanges" => methods.declare_exchange(name, fields).await?,
            "queues" if name.starts_with("amq.") => {
                return Ok(vec!["has a name that only the broker gives".to_owned()]);
            }
            "queues" => methods.declare_queue(name, fields).await?,
            _ => methods.bind(fields).await?,
        }
        Ok(Vec::new())
    }

    async fn is_of_yaml(self, call: &Call<'_>) -> Result<bool, HttpFault> {
        let Self { host, name, .. } = self;
        let found = match (self.list, self.fields["destination_type"].as_str()) {
            ("policies" | "parameters", _) => {
                let (caller, namespace) = (Some(call.caller.clone()), call.namespace(host)?);
                let all = call.cluster.policies(caller, &namespace).await?;
                let same = all.iter().find(|it| it.name == name);
                return Ok(same.is_some_and(|it| it.declared_by() != DeclaredBy::Client));
            }
            ("vhosts", _) => return Ok(false),
            ("exchanges", _) | ("bindings", Some("exchange")) => {
                exchanges::find(call, host, name).await.map(|it| it.address)
            }
            _ => queues::find(call, host, name).await,
        };
        Ok(found.is_ok_and(|it| call.cluster.is_from_yaml(&it)))
    }
}
