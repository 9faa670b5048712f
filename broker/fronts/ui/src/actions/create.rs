//! Creates a queue, topic or exchange as a client would, or shows the YAML that declares it.

use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

use hyper::StatusCode;
use maud::{Html, html};
use millrace_cluster::topology;
use millrace_front::Span;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;

use super::declared::{choice, input, typed, yaml};
use super::{Target, spend_ticket, ticket};
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::visit::Visit;

const EXCHANGE_TYPES: [(&str, &str); 5] = [
    ("TOPIC", "Topic: by patterns"),
    ("DIRECT", "Direct: by equal keys"),
    ("FANOUT", "Fanout: to all"),
    ("HEADERS", "Headers"),
    ("CONSISTENT_HASH", "Consistent hash"),
];

pub(super) fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    page(visit, &visit.query, None, html! {})
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let created = create(visit, form).await;
    created.or_else(|fault| page(visit, form, Some(&fault), html! {}))
}

async fn create(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let (kind, spec) = match kind(visit)? {
        "queue" => ("queue", Spec::Queue(queue(form)?)),
        "topic" => ("topic", Spec::Topic(topic(form)?)),
        _ => ("topic", Spec::Topic(exchange(form)?)),
    };
    let address = typed(form, "name", kind, form.required("ns")?)?;
    let object = v1::TopologyObject {
        address: address.to_string(),
        spec: Some(spec),
        ..v1::TopologyObject::default()
    };
    let advice = "Add it to your Kubernetes resources, or to the topology file.";
    let whole = topology::with_defaults(&object)?;
    let resource = yaml(&address, &whole, "Commit this YAML", advice)?;
    if form.get("yaml").is_some() {
        return page(visit, form, None, resource);
    }
    spend_ticket(visit, form).await?;
    let (cluster, target) = (visit.cluster, Target::of(&address));
    // A declaration of what exists succeeds, and would be audited as a creation.
    if cluster
        .describe_object(&visit.caller, &address)
        .await
        .is_ok()
    {
        let text = format!("{address} exists already, and was not changed.");
        return Err(Fault::new(StatusCode::CONFLICT, text));
    }
    let declared = cluster.declare(&visit.caller, vec![object]).await;
    match target.audited(visit, "create", declared) {
        Ok(_) => Ok(Reply::redirect(&target.page)),
        Err(fault) if fault.status.is_server_error() => Err(fault),
        Err(fault) => page(visit, form, Some(&fault), resource),
    }
}

fn kind<'a>(visit: &'a Visit<'_>) -> Result<&'a str, Fault> {
    match visit.query.text("kind") {
        kind @ ("queue" | "topic" | "exchange") => Ok(kind),
        _ => Err(Fault::field("kind", "is none of queue, topic, exchange")),
    }
}

fn queue(form: &Query) -> Result<v1::QueueSpec, Fault> {
    let deliveries = form.number::<NonZeroU32>("deliveries")?;
    Ok(v1::QueueSpec {
        delivery: deliveries.map(|it| v1::queue_spec::Delivery {
            max_deliveries: it.get(),
            ..Default::default()
        }),
        limits: form
            .number::<NonZeroU64>("messages")?
            .map(|it| v1::QueueLimits {
                max_messages: it.get(),
                ..Default::default()
            }),
        rules: duration(form, "expiry")?.map(|it| v1::QueueRules {
            ttl: Some(it),
            ..Default::default()
        }),
        ..Default::default()
    })
}

fn topic(form: &Query) -> Result<v1::TopicSpec, Fault> {
    Ok(v1::TopicSpec {
        partitions: form.number("partitions")?.map_or(1, NonZeroU32::get),
        retention: duration(form, "retention")?.map(|it| v1::topic_spec::Retention {
            age: Some(it),
            ..Default::default()
        }),
        ..Default::default()
    })
}

fn exchange(form: &Query) -> Result<v1::TopicSpec, Fault> {
    let chosen = v1::exchange::Type::from_str_name(form.text("type"));
    let chosen = chosen.ok_or_else(|| Fault::field("type", "is no type of exchange"))?;
    Ok(v1::TopicSpec {
        exchange: Some(v1::Exchange {
            r#type: chosen.into(),
            ..Default::default()
        }),
        ..Default::default()
    })
}

fn duration(form: &Query, field: &str) -> Result<Option<prost_types::Duration>, Fault> {
    let text = form.text(field).trim();
    if text.is_empty() {
        return Ok(None);
    }
    match Span::new(text).duration() {
        Ok(Duration::ZERO) => Err(Fault::field(field, "is zero; leave it empty for no limit")),
        Ok(span) => span
            .try_into()
            .map(Some)
            .map_err(|_| Fault::field(field, "is too long")),
        Err(error) => Err(Fault::field(field, error)),
    }
}

fn page(
    visit: &Visit<'_>,
    form: &Query,
    fault: Option<&Fault>,
    resource: Html,
) -> Result<Reply, Fault> {
    let (kind, namespace, ticket) = (kind(visit)?, visit.query.text("ns"), ticket(visit)?);
    let (list, name) = match kind {
        "queue" => ("queues", "Queues"),
        _ => ("topics", "Topics and exchanges"),
    };
    let list = Target {
        name: name.to_owned(),
        page: Href::to(list).with("ns", namespace),
    };
    let action = Href::to("create").with("kind", kind).with("ns", namespace);
    let content = html! {
        (resource)
        section { form method="post" action=(action) {
            div.fields {
                (input(form, "ns", "Namespace", None))
                (input(form, "name", "Name", None))
                @if kind == "queue" {
                    (input(form, "messages", "Messages at most", Some("No limit")))
                    (input(form, "expiry", "Expiry, such as 30m or 24h", Some("Never")))
                    (input(form, "deliveries", "Deliveries until a message is dead", Some("20")))
                } @else if kind == "topic" {
                    (input(form, "partitions", "Partitions", Some("1")))
                    (input(form, "retention", "Retention, such as 168h", Some("The default")))
                } @else {
                    (choice(form, "type", "Type", &EXCHANGE_TYPES))
                }
            }
            (ticket)
            div.plan {
                p.grow { "Clients can change and delete it until YAML declares it." }
                (list.cancel())
                button.go { "Create" }
                button name="yaml" value="show" { "Show the YAML" }
            }
        } }
    };
    Ok(list.page(visit, &format!("New {kind}"), fault, content))
}
