//! Aborts an open transaction. The link names when it began, so a later one of the id is spared.

use hyper::StatusCode;
use maud::{Html, html};
use millrace_cluster::transactional_id;
use millrace_proto::v1;
use millrace_proto::v1::transaction_summary::State;
use millrace_types::{Address, ErrorCode, Refusal};

use super::{Target, lacking};
use crate::format::age;
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::visit::Visit;

const ENDED: &str = "The transaction has ended, or you may not see it. Nothing was aborted.";

/// The button in the list, if the visitor manages the id or a topic that it holds up.
pub(crate) async fn link(visit: &Visit<'_>, open: &v1::TransactionSummary) -> Option<Html> {
    if !visit.may_act || open.state() != State::Open {
        return None;
    }
    let id = transactional_id(&open.namespace, &open.id).ok()?;
    let mut may = visit.cluster.would_let_abort(&visit.caller, &id).await;
    for held in &open.partitions {
        let topic = held.topic.parse::<Address>().ok()?;
        may = may || visit.cluster.would_let_manage(&visit.caller, &topic).await;
    }
    let href = Href::to("abort").with("ns", visit.query.text("ns"));
    let href = href.with("of", &open.namespace).with("id", &open.id);
    let href = href.with("began", open.begun_at?);
    may.then(|| html! { a.button href=(href) { "Abort…" } })
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let (open, target) = (find(visit).await?, target(visit));
    if link(visit, &open).await.is_none() {
        return Err(lacking("manage", &target));
    }
    let content = html! {
        section {
            header { h2 { "It has been open for " (age(open.begun_at.unwrap_or_default())) } }
            form.plan method="post" action=(Href::to("abort").keeping(&visit.query)) {
                p.grow {
                    "Consumers with read_committed skip its messages, and go on. Its producer is \
                     fenced, and has to start again."
                }
                (target.cancel())
                button.go.bad { "Abort" }
            }
        }
    };
    Ok(target.page(visit, "Abort a transaction", None, content))
}

pub(super) async fn run(visit: &Visit<'_>, _: &Query) -> Result<Reply, Fault> {
    let (open, target) = (find(visit).await?, target(visit));
    let id = transactional_id(&open.namespace, &open.id)?;
    let aborted = visit.cluster.abort_transaction(&visit.caller, &id).await;
    let ended = || Refusal::new(ErrorCode::StaleProducer, ENDED);
    let aborted = aborted.and_then(|it| it.then_some(()).ok_or_else(ended));
    target.audited(visit, "abort_transaction", aborted)?;
    let text = html! { p { "The transaction is aborted, and its producer is fenced." } };
    Ok(target.done(visit, "Aborted", text))
}

async fn find(visit: &Visit<'_>) -> Result<v1::TransactionSummary, Fault> {
    let query = &visit.query;
    let scope = Some(query.text("ns")).filter(|it| !it.is_empty());
    let listed = visit
        .cluster
        .open_transactions(&visit.caller, scope)
        .await?;
    let found = listed.transactions.into_iter().find(|it| {
        let began = it.begun_at.unwrap_or_default().to_string();
        it.state() == State::Open
            && it.namespace == query.text("of")
            && it.id == query.text("id")
            && began == query.text("began")
    });
    found.ok_or_else(|| Fault::new(StatusCode::CONFLICT, ENDED))
}

fn target(visit: &Visit<'_>) -> Target {
    let (namespace, id) = (visit.query.text("of"), visit.query.text("id"));
    Target {
        name: format!("transaction/{namespace}/{id}"),
        page: Href::to("transactions").with("ns", visit.query.text("ns")),
    }
}
