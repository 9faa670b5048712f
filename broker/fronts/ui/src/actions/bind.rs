//! Binds a queue, topic or exchange to a source. If YAML owns the target, shows that YAML with the
//! binding instead. The query names either end: a queue is the target, and a topic the source.

use maud::{Html, html};
use millrace_cluster::topology;
use millrace_proto::v1;
use millrace_proto::v1::binding::{Match, Start};
use millrace_types::Address;

use super::declared::{Declared, choice, input, typed};
use super::{Target, spend_ticket, ticket};
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::visit::Visit;

/// Upper bound for the lines that are read. The cluster allows fewer.
const HEADER_LINES_MAX: usize = 256;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    Declared::read(visit, visit.query.address("address")?).await?;
    page(visit, &Query::default(), None, html! {})
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let bound = bind(visit, form).await;
    bound.or_else(|fault| page(visit, form, Some(&fault), html! {}))
}

async fn bind(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let own = visit.query.address("address")?;
    let namespace = match form.text("ns") {
        "" => own.namespace(),
        other => other,
    };
    let (source, destination) = match (own.is_queue(), form.text("kind")) {
        (true, _) => (typed(form, "name", "topic", namespace)?, own.clone()),
        (false, "topic") => (own.clone(), typed(form, "name", "topic", namespace)?),
        (false, _) => (own.clone(), typed(form, "name", "queue", namespace)?),
    };
    // A topic of another namespace can allow the binding without being visible.
    let is_exchange = source.namespace() == destination.namespace()
        && visit
            .cluster
            .exchange(&visit.caller, &source)
            .await?
            .exchange
            .is_some();
    if !is_exchange && !destination.is_queue() {
        return Err(Fault::field(
            "kind",
            "only an exchange of its namespace can fill a topic",
        ));
    }
    let mut binding = binding(form, &source)?;
    if !is_exchange && form.get("earliest").is_none() {
        binding.set_start(Start::Now);
    }
    if !is_exchange && binding.pattern.is_empty() {
        binding.pattern.push('#');
    }
    let mut object = Declared::read(visit, destination).await?;
    if object.owner().is_some() {
        if !object.bindings().contains(&binding) {
            object.bindings().push(binding);
        }
        topology::check_spec(&object.address, &object.spec)?;
        return page(visit, form, None, object.rebound()?);
    }
    spend_ticket(visit, form).await?;
    let target = Target::of_binding(&own, &object.address, &binding);
    let (queue, binding) = (object.address.to_string(), Some(binding));
    let made = vec![v1::QueueBinding { queue, binding }];
    let bound = visit.cluster.bind(&visit.caller, made, Vec::new()).await;
    target.audited(visit, "bind", bound)?;
    Ok(Reply::redirect(&target.page))
}

fn binding(form: &Query, source: &Address) -> Result<v1::Binding, Fault> {
    let lines = form.text("headers").lines().map(str::trim);
    if lines.clone().nth(HEADER_LINES_MAX).is_some() {
        return Err(Fault::field(
            "headers",
            format!("has more than {HEADER_LINES_MAX} lines"),
        ));
    }
    let headers = lines.filter(|line| !line.is_empty()).map(|line| {
        let mut parts = line.splitn(2, ':').map(|it| it.trim().to_owned());
        v1::HeaderMatch {
            name: parts.next().unwrap_or_default(),
            value: parts.next(),
            typed: None,
        }
    });
    Ok(v1::Binding {
        topic: source.to_string(),
        pattern: form.text("pattern").trim().to_owned(),
        headers: headers.collect(),
        r#match: form.get("any").map_or(Match::All, |_| Match::Any).into(),
        selector: form.text("selector").trim().to_owned(),
        ..v1::Binding::default()
    })
}

fn page(
    visit: &Visit<'_>,
    form: &Query,
    fault: Option<&Fault>,
    yaml: Html,
) -> Result<Reply, Fault> {
    let own = visit.query.address("address")?;
    let (target, ticket) = (Target::of(&own), ticket(visit)?);
    let kinds = [("queue", "A queue"), ("topic", "An exchange or topic")];
    let checkbox = |name: &str, label: &str| {
        html! {
            label { input type="checkbox" name=(name) checked[form.get(name).is_some()]; (label) }
        }
    };
    let content = html! {
        (yaml)
        section { form method="post" action=(Href::to("bind").with("address", &own)) {
            div.fields {
                @if own.is_queue() {
                    (input(form, "name", "From the topic or exchange", None))
                } @else {
                    (choice(form, "kind", "To", &kinds))
                    (input(form, "name", "Name", None))
                }
                (input(form, "ns", "In the namespace", Some(own.namespace())))
                label {
                    "Routing key. Except at a direct exchange, * is one word and # any number"
                    input name="pattern" value=(form.get("pattern").unwrap_or("#"))
                        autocapitalize="off" spellcheck="false";
                }
                (input(form, "selector", "Selector, such as region = 'eu'", Some("None")))
                label {
                    "Headers, one on each line; a name alone takes any value"
                    textarea name="headers" rows="2" placeholder="name: value" {
                        (form.text("headers"))
                    }
                }
                (checkbox("any", "One matching header is enough"))
                (checkbox("earliest", "Also copy the messages that a topic has stored so far"))
            }
            (ticket)
            div.plan {
                p.grow { "If YAML declares the target, you get the YAML to commit instead." }
                (target.cancel())
                button.go { "Bind" }
            }
        } }
    };
    Ok(target.page(visit, "Add a binding", fault, content))
}
