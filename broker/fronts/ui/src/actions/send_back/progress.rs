//! Shows how far a redrive has come, and stops it. Each look by its owner at the broker that runs
//! it gives the task the newest token.

use hyper::StatusCode;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::redrive::State;
use millrace_types::Address;

use crate::actions::{Target, offered};
use crate::format::{count, counted};
use crate::layout::Frame;
use crate::links::Href;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;

pub(crate) fn href(address: &Address, id: &str) -> Href {
    let href = Href::to("send-back").with("address", address);
    href.with("task", id)
}

pub(super) fn sent(task: &v1::Redrive) -> u64 {
    task.targets.iter().map(|target| target.sent).sum()
}

pub(super) async fn show(visit: &Visit<'_>, address: &Address, id: &str) -> Result<Reply, Fault> {
    let (target, task) = (Target::of(address), find(visit, address, id).await?);
    let (state, sent) = (task.state(), sent(&task));
    let is_live = matches!(state, State::Running | State::Cancelling);
    let may_stop = state == State::Running && offered(visit, address).await.send_back;
    let wanted = task.request.as_ref().and_then(|it| it.messages_max);
    let wanted = wanted.unwrap_or(task.total);
    let messages = counted(sent, "message");
    let (doing, done) = match task.request.as_ref().is_some_and(|it| !it.to.is_empty()) {
        true => ("Moving", "Moved"),
        false => ("Sending back", "Sent back"),
    };
    let title = match state {
        State::Unspecified | State::Running => doing.to_owned(),
        State::Cancelling => "Stopping".to_owned(),
        State::Cancelled => format!("Stopped after {messages}"),
        State::Failed => format!("Failed after {messages}"),
        State::Completed => format!("{done} {messages}"),
    };
    let content = html! {
        header { div { small { (Plain(&target.name)) } h1 { (title) } } }
        (errors(&task))
        section {
            header { h2 { (count(sent)) " of " (counted(wanted, "message")) " sent" } }
            form.plan method="post" action=(href(address, id)) {
                progress value=(sent) max=(wanted.max(1)) aria-label="Messages sent" {}
                p.grow {
                    @if is_live { "While this page is in view, the task gets your renewed token." }
                    @else if sent < wanted { "The others were not sent by this task." }
                    @else { "All are on their way. They wait here while a target is full." }
                }
                a.button href=(target.page) { "Back" }
                @if may_stop { button.bad id="stop" { "Stop" } }
            }
        }
    };
    let frame = Frame {
        title: &title,
        namespace: address.namespace(),
        is_live,
        ..Frame::default()
    };
    Ok(frame.around(visit, content))
}

pub(super) async fn stop(visit: &Visit<'_>, address: &Address, id: &str) -> Result<Reply, Fault> {
    // The audit line names this queue, so the task has to belong to it.
    find(visit, address, id).await?;
    let stopped = visit.cluster.cancel_redrive(&visit.caller, id).await;
    Target::of(address).audited(visit, "stop_send_back", stopped)?;
    Ok(Reply::redirect(href(address, id)))
}

async fn find(visit: &Visit<'_>, address: &Address, id: &str) -> Result<v1::Redrive, Fault> {
    let list = v1::ListRedrivesRequest {
        address: address.to_string(),
        id: id.to_owned(),
    };
    let found = visit.cluster.redrives(&visit.caller, list).await?;
    let task = found.redrives.into_iter().find(|task| task.id == id);
    task.ok_or_else(|| match found.silent_nodes.is_empty() {
        true => Fault::new(
            StatusCode::NOT_FOUND,
            "This task is not known. A task ends with its broker, and unsent messages stay.",
        ),
        false => Fault::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "The broker that runs this task does not answer.",
        ),
    })
}

fn errors(task: &v1::Redrive) -> Html {
    html! {
        @if let Some(error) = &task.error {
            section.why.bad { p { (Plain(&error.message)) } }
        }
        @for target in &task.targets {
            @if let Some(error) = &target.error {
                section.why.bad { p {
                    "The messages for " (Plain(&target.address)) " stay: " (Plain(&error.message))
                } }
            }
        }
    }
}
