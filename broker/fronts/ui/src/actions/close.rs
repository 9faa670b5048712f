//! Closes the connection of a client. No id is used again, so sending the form twice does no harm.

use maud::html;
use millrace_types::{ErrorCode, Refusal};

use super::Target;
use super::declared::input;
use crate::layout::user_name;
use crate::links::Href;
use crate::pages::protocol_name;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let (id, target) = (visit.query.required("id")?, target(visit));
    let found = visit.cluster.closable_connection(&visit.caller, id).await?;
    let found = found.ok_or_else(unknown)?;
    let content = html! {
        section {
            header {
                h2 { (protocol_name(&found.protocol)) ", from " (found.client_address) }
                small { (Plain(&found.client_name)) }
                small { (Plain(user_name(&found.user))) }
            }
            form method="post" action=(Href::to("close").keeping(&visit.query)) {
                div.fields {
                    (input(&Query::default(), "reason", "Reason, for the audit log", Some("None")))
                }
                div.plan {
                    p.grow {
                        "The client may be told the reason, and may connect again. Its \
                         unacknowledged messages can be delivered again, and its exclusive \
                         queues are deleted."
                    }
                    (target.cancel())
                    button.go.bad { "Close the connection" }
                }
            }
        }
    };
    Ok(target.page(visit, "Close a connection", None, content))
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let (id, target) = (visit.query.required("id")?, target(visit));
    let closed = visit
        .cluster
        .close_connection(&visit.caller, id, form.text("reason"));
    let closed = closed
        .await
        .and_then(|it| it.then_some(()).ok_or_else(unknown));
    target.audited(visit, "close", closed)?;
    Ok(target.done(visit, "Closed", html! { p { "The connection is closed." } }))
}

fn target(visit: &Visit<'_>) -> Target {
    Target {
        name: format!("connection/{:.64}", visit.query.text("id")),
        page: Href::to("connections").with("ns", visit.query.text("ns")),
    }
}

/// Does not tell whether another user has such a connection.
fn unknown() -> Refusal {
    let text = "The connection has ended, or closing it needs the permission manage.";
    Refusal::new(ErrorCode::Forbidden, text)
}
