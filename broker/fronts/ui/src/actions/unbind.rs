//! Removes a binding that a client has made. For one in YAML, shows that YAML without it.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use hyper::StatusCode;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_types::Address;
use prost::Message as _;

use super::declared::{Declared, require_right};
use super::{Target, spend_ticket, ticket};
use crate::links::Href;
use crate::pages::condition;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;

/// The link in a table of bindings.
pub(crate) fn link(destination: &str, binding: &v1::Binding) -> Html {
    let href = Href::to("unbind").with("address", destination);
    let href = href.with("source", &binding.topic).with("id", id(binding));
    html! { a.button href=(href) { "Unbind…" } }
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let mut object = Declared::read(visit, visit.query.address("address")?).await?;
    let (target, title) = (Target::of(&object.address), "Remove a binding");
    let wanted = visit.query.required("id")?;
    if let Some(at) = object.bindings().iter().position(|it| id(it) == wanted) {
        object.bindings().remove(at);
        return Ok(target.page(visit, title, None, object.rebound()?));
    }
    let (binding, ticket) = (find(visit, &object).await?, ticket(visit)?);
    require_right(visit, &object.address).await?;
    let content = html! {
        section { form method="post" action=(Href::to("unbind").keeping(&visit.query)) {
            p.pad { "From " b { (Plain(&binding.topic)) } " it takes " (condition(&binding)) }
            (ticket)
            div.plan {
                p.grow { "Messages that have arrived stay. A running client may bind it again." }
                (target.cancel())
                button.go.bad { "Unbind" }
            }
        } }
    };
    Ok(target.page(visit, title, None, content))
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let object = Declared::read(visit, visit.query.address("address")?).await?;
    let binding = find(visit, &object).await?;
    spend_ticket(visit, form).await?;
    let listed_at = match object.address.is_queue() {
        true => object.address.clone(),
        false => visit.query.address("source")?,
    };
    let target = Target::of_binding(&listed_at, &object.address, &binding);
    let (queue, binding) = (object.address.to_string(), Some(binding));
    let removed = vec![v1::QueueBinding { queue, binding }];
    let unbound = visit.cluster.bind(&visit.caller, Vec::new(), removed).await;
    target.audited(visit, "unbind", unbound)?;
    Ok(Reply::redirect(&target.page))
}

async fn find(visit: &Visit<'_>, object: &Declared) -> Result<v1::Binding, Fault> {
    // An exchange lists the bindings that lead away from it.
    let listing: Address = match object.is_exchange() {
        true => visit.query.address("source")?,
        false => object.address.clone(),
    };
    let routes = visit
        .cluster
        .exchange_bindings(&visit.caller, &listing)
        .await?;
    let own = object.address.to_string();
    let routes = routes.listed.iter().filter(|it| it.queue == own);
    let routes = routes.filter_map(|it| it.binding.as_ref());
    let mut all = routes.chain(&object.summary.client_bindings);
    let found = all.find(|it| id(it) == visit.query.text("id")).cloned();
    found.ok_or_else(|| Fault::new(StatusCode::NOT_FOUND, "There is no such binding any more."))
}

/// Names a binding in a URL, which has no room for its conditions. Calls differ in how they report
/// its start, the order of its headers, and the `match` of none.
fn id(binding: &v1::Binding) -> String {
    let mut headers: Vec<Vec<u8>> = binding
        .headers
        .iter()
        .map(|it| it.encode_to_vec())
        .collect();
    headers.sort();
    let matching = (!headers.is_empty()).then_some(binding.r#match);
    let mut hasher = DefaultHasher::new();
    (
        &binding.topic,
        &binding.pattern,
        &binding.selector,
        headers,
        matching,
    )
        .hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}
