//! Deletes a queue, topic or exchange of clients. For one that YAML owns, shows what to remove.

use maud::{Html, html};
use millrace_cluster::{Deletion, ExchangeDeletion};
use millrace_proto::v1;
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::Applied;

use super::declared::{Declared, input, require_right, yaml};
use super::{Target, spend_ticket, ticket};
use crate::format::counted;
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let object = Declared::read(visit, visit.query.address("address")?).await?;
    page(visit, &object, None).await
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let object = Declared::read(visit, visit.query.address("address")?).await?;
    let (address, mut target) = (&object.address, Target::of(&object.address));
    if form.text("name").trim() != address.name().trim() {
        let fault = Fault::field("name", "is another name; nothing was deleted");
        return page(visit, &object, Some(fault)).await;
    }
    spend_ticket(visit, form).await?;
    let (messages, bindings) = match form.get("all") {
        Some(_) => (Deletion::WithMessages, ExchangeDeletion::Always),
        None => (Deletion::IfEmpty, ExchangeDeletion::IfUnused),
    };
    let (cluster, caller, names) = (visit.cluster, &visit.caller, [address.to_string()]);
    let deleted = match object.is_exchange() {
        true => cluster.delete_exchange(caller, address, bindings).await,
        false => cluster.delete(caller, &names, messages).await.map(drop),
    };
    let is_kept = deleted.as_ref().is_err_and(|it| it.applied == Applied::No);
    if let Err(mut fault) = target.audited(visit, "delete", deleted) {
        if is_kept {
            fault.text.push_str("; nothing was deleted");
        }
        return page(visit, &object, Some(fault)).await;
    }
    let list = if address.is_queue() {
        "queues"
    } else {
        "topics"
    };
    target.page = Href::to(list).with("ns", address.namespace());
    let text = html! { p { b { (Plain(address.name())) } " is gone." } };
    Ok(target.done(visit, "Deleted", text))
}

async fn page(visit: &Visit<'_>, object: &Declared, fault: Option<Fault>) -> Result<Reply, Fault> {
    let (address, target) = (&object.address, Target::of(&object.address));
    let title = match (address.is_queue(), object.is_exchange()) {
        (true, _) => "Delete the queue",
        (false, false) => "Delete the topic",
        (false, true) => "Delete the exchange",
    };
    if object.is_builtin {
        return Err(Fault::field(
            "address",
            "is built in, and cannot be deleted",
        ));
    }
    if object.summary.orphaned && object.owner().is_some() {
        let text = "Its YAML is gone, and its messages are kept. The command millrace delete \
                    --orphan deletes them.";
        let content = html! { section.why.warn { p { (text) } } };
        return Ok(target.page(visit, title, fault.as_ref(), content));
    }
    if let Some(owner) = object.owner() {
        return Ok(target.page(visit, title, fault.as_ref(), removal(object, owner)?));
    }
    require_right(visit, address).await?;
    let has = match &object.summary.stats {
        _ if object.is_exchange() => "Publishers that use it will be refused".to_owned(),
        Some(Stats::Queue(it)) => format!(
            "It has {}, {} and {}",
            counted(it.ready + it.in_flight + it.delayed + it.dying, "message"),
            counted(it.dead_lettered, "dead letter"),
            counted(it.consumers.into(), "consumer"),
        ),
        Some(Stats::Topic(it)) => format!("It has {}", counted(it.messages, "message")),
        None => "It may have messages".to_owned(),
    };
    let ticket = ticket(visit)?;
    let content = html! {
        section {
            header { h2 { (has) } }
            form method="post" action=(Href::to("delete").with("address", address)) {
                (ticket)
                div.fields {
                    p { "To go on, type " b { (Plain(address.name())) } "." }
                    (input(&Query::default(), "name", "Name", None))
                    label {
                        input type="checkbox" name="all";
                        " Also if it has "
                        @if object.is_exchange() { "bindings" } @else { "messages" }
                    }
                }
                div.plan {
                    p.grow { "This cannot be undone. A running client may declare it again." }
                    (target.cancel())
                    button.go.bad { "Delete" }
                }
            }
        }
    };
    Ok(target.page(visit, title, fault.as_ref(), content))
}

fn removal(object: &Declared, owner: &str) -> Result<Html, Fault> {
    let policy = match &object.spec {
        Spec::Queue(spec) => spec.deletion_policy(),
        Spec::Topic(spec) => spec.deletion_policy(),
    };
    let messages = match policy {
        _ if object.is_exchange() => "",
        v1::DeletionPolicy::Delete => " Its messages are deleted with it.",
        _ => " Its messages are kept, unless you first apply it with deletionPolicy: Delete.",
    };
    let advice = format!("{owner} declares it, so it is deleted there.{messages}");
    yaml(&object.address, &object.spec, "Remove this YAML", &advice)
}
