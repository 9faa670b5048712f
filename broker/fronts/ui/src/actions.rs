//! The actions. GET shows a form or a dry run and changes nothing; POST acts, and is audited. The
//! query names the object and what the dry run has shown; the body has what the person has typed.
//!
//! The cluster decides about each call. The rights that are asked here only choose what is offered.

pub(crate) mod abort;
mod bind;
mod change;
mod close;
mod create;
mod declared;
mod delete;
mod delete_group;
mod editor;
mod export;
mod moving;
mod pause;
mod policy;
mod publish;
mod purge;
mod remove;
mod reset;
mod send_back;
pub(crate) mod unbind;

use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use hyper::StatusCode;
use maud::{Html, html};
use millrace_cluster::{Description, GroupName, QueueFacts, SummaryKind};
use millrace_proto::v1;
use millrace_proto::v1::summary::Stats;
use millrace_types::{Address, Applied, Refusal};

use crate::layout;
use crate::links::{self, Href};
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::{Plain, Short};
use crate::visit::Visit;

/// Characters of a name in the line above a heading.
const NAME_CHARS_MAX: usize = 80;
/// Characters of an unchecked name in an audit line.
const AUDITED_CHARS_MAX: usize = 400;

/// The actions that a visitor gets for one queue or topic.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Offered {
    pub(crate) publish: bool,
    pub(crate) pause: bool,
    pub(crate) purge: bool,
    pub(crate) send_back: bool,
    pub(crate) declare: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Pause,
    Publish,
    Purge,
    Reset,
    SendBack,
    Bind,
    Close,
    Create,
    Delete,
    Unbind,
    Abort,
    Change,
    DeleteGroup,
    Export,
    Move,
    Policy,
    Remove,
}

/// The object of an action.
struct Target {
    /// Such as `queue/NAMESPACE/NAME`.
    name: String,
    page: Href,
}

pub(crate) async fn offered(visit: &Visit<'_>, address: &Address) -> Offered {
    if !visit.may_act {
        return Offered::default();
    }
    let (cluster, caller) = (visit.cluster, &visit.caller);
    let is_dead = matches!(address, Address::DeadLetter { .. });
    let manages = address.is_queue() && cluster.would_let_manage(caller, address).await;
    Offered {
        publish: !is_dead && cluster.would_let_publish(caller, address).await,
        pause: manages && !is_dead,
        purge: manages,
        send_back: manages,
        declare: !is_dead && cluster.would_let_declare(caller, address).await,
    }
}

/// The buttons that change a declaration. The YAML to commit needs no right to declare.
pub(crate) fn declaring(visit: &Visit<'_>, offered: &Offered, object: &v1::Summary) -> Html {
    let is_of_client = object.declared_by() == v1::DeclaredBy::Client;
    let action = |page: &'static str| Href::to(page).with("address", &object.address);
    let is_stored = matches!(&object.stats, Some(Stats::Topic(it)) if it.partitions > 0);
    html! {
        @if offered.declare || (visit.may_act && !is_of_client) {
            @if is_stored { a.button href=(action("change")) { "Edit…" } }
            a.button href=(action("bind")) { "Bind…" }
            a.button.bad href=(action("delete")) { "Delete…" }
        }
    }
}

/// The buttons above a list. Rights depend on names, which are not known yet.
pub(crate) fn creating(visit: &Visit<'_>, list: &str) -> Html {
    let kinds: &[&str] = match list {
        "queues" if visit.may_act => &["queue"],
        "topics" if visit.may_act => &["topic", "exchange"],
        _ => &[],
    };
    let form = Href::to("create").with("ns", visit.query.text("ns"));
    html! {
        @for kind in kinds { a.button href=(form.clone().with("kind", kind)) { "New " (kind) "…" } }
    }
}

pub(crate) async fn may_reset(visit: &Visit<'_>, namespace: &str, group: &str) -> bool {
    let Ok(group) = GroupName::new(namespace, group) else {
        return false;
    };
    visit.may_act && visit.cluster.would_let_reset(&visit.caller, &group).await
}

pub(crate) async fn may_delete_group(visit: &Visit<'_>, group: &GroupName) -> bool {
    visit.may_act
        && (visit.cluster)
            .would_let_delete_group(&visit.caller, group)
            .await
}

impl Action {
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "pause" => Some(Self::Pause),
            "publish" => Some(Self::Publish),
            "purge" => Some(Self::Purge),
            "reset" => Some(Self::Reset),
            "send-back" => Some(Self::SendBack),
            "bind" => Some(Self::Bind),
            "close" => Some(Self::Close),
            "create" => Some(Self::Create),
            "delete" => Some(Self::Delete),
            "unbind" => Some(Self::Unbind),
            "abort" => Some(Self::Abort),
            "change" => Some(Self::Change),
            "delete-group" => Some(Self::DeleteGroup),
            "export" => Some(Self::Export),
            "move" => Some(Self::Move),
            "policy" => Some(Self::Policy),
            "remove" => Some(Self::Remove),
            _ => None,
        }
    }

    pub(crate) async fn show(self, visit: &Visit<'_>) -> Reply {
        let shown = match self {
            Self::Pause => pause::show(visit).await,
            Self::Publish => publish::show(visit).await,
            Self::Purge => purge::show(visit).await,
            Self::Reset => reset::show(visit).await,
            Self::SendBack => send_back::show(visit).await,
            Self::Bind => bind::show(visit).await,
            Self::Close => close::show(visit).await,
            Self::Create => create::show(visit),
            Self::Delete => delete::show(visit).await,
            Self::Unbind => unbind::show(visit).await,
            Self::Abort => abort::show(visit).boxed().await,
            Self::Change => change::show(visit).boxed().await,
            Self::DeleteGroup => delete_group::show(visit).boxed().await,
            Self::Export => export::show(visit).boxed().await,
            Self::Move => moving::show(visit).boxed().await,
            Self::Policy => policy::show(visit).boxed().await,
            Self::Remove => remove::show(visit).boxed().await,
        };
        shown.unwrap_or_else(|fault| fault.reply(Some(visit)))
    }

    pub(crate) async fn run(self, visit: &Visit<'_>, form: &Query) -> Reply {
        let done = match self {
            Self::Pause => pause::run(visit, form).await,
            Self::Publish => publish::run(visit, form).await,
            Self::Purge => purge::run(visit, form).await,
            Self::Reset => reset::run(visit, form).await,
            Self::SendBack => send_back::run(visit, form).await,
            Self::Bind => bind::run(visit, form).await,
            Self::Close => close::run(visit, form).await,
            Self::Create => create::run(visit, form).await,
            Self::Delete => delete::run(visit, form).await,
            Self::Unbind => unbind::run(visit, form).await,
            Self::Abort => abort::run(visit, form).boxed().await,
            Self::Change => change::run(visit, form).boxed().await,
            Self::DeleteGroup => delete_group::run(visit, form).boxed().await,
            Self::Export => export::run(visit, form).boxed().await,
            Self::Move => moving::run(visit, form).boxed().await,
            Self::Policy => policy::run(visit, form).boxed().await,
            Self::Remove => remove::run(visit, form).boxed().await,
        };
        done.unwrap_or_else(|fault| fault.reply(Some(visit)))
    }

    /// Writes the audit line of a form that was refused before its call to the cluster. The object
    /// is what the request names, and the outcome is the name of the HTTP status.
    pub(crate) fn audit_refusal(self, visit: &Visit<'_>, form: &Query, status: StatusCode) {
        let is_refused = status.is_client_error() || status.is_server_error();
        if !is_refused || visit.is_audited.load(Ordering::Relaxed) {
            return;
        }
        let action = match self {
            Self::Pause if form.get("resume").is_some() => "resume",
            Self::Pause => "pause",
            Self::Publish => "publish",
            Self::Purge => "purge",
            Self::Reset => "reset",
            Self::SendBack if visit.query.get("task").is_some() => "stop_send_back",
            Self::SendBack => "send_back",
            Self::Bind => "bind",
            Self::Close => "close",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Unbind => "unbind",
            Self::Abort => "abort_transaction",
            Self::Change => "change",
            Self::DeleteGroup => "delete_group",
            Self::Export => "export",
            Self::Move => "move",
            Self::Policy if form.text("step").ends_with("delete") => "delete_policy",
            Self::Policy => "set_policy",
            Self::Remove => "remove",
        };
        let named = |field| visit.query.text(field);
        let parts = match self {
            Self::Reset | Self::DeleteGroup => vec!["group", named("ns"), named("group")],
            Self::Abort => vec!["transaction", named("of"), named("id")],
            Self::Policy if named("name").is_empty() => {
                vec!["policy", form.text("namespace"), form.text("name")]
            }
            Self::Policy => vec!["policy", named("ns"), named("name")],
            Self::Close => vec!["connection", named("id")],
            Self::Create if named("kind") == "queue" => {
                vec!["queue", form.text("ns"), form.text("name")]
            }
            Self::Create => vec!["topic", form.text("ns"), form.text("name")],
            _ => vec![named("address")],
        };
        let object = format!("{:.AUDITED_CHARS_MAX$}", parts.join("/"));
        let outcome = status.canonical_reason().unwrap_or("refused");
        let outcome = outcome.to_ascii_uppercase().replace(' ', "_");
        (visit.cluster).note_page_action(&visit.caller, action, &object, &outcome);
    }
}

impl Target {
    fn of(address: &Address) -> Self {
        let (name, page) = (address.to_string(), links::object(address));
        Self { name, page }
    }

    /// A binding, with the page of one of its ends.
    fn of_binding(end: &Address, destination: &Address, binding: &v1::Binding) -> Self {
        let (source, pattern) = (&binding.topic, &binding.pattern);
        Self {
            name: format!("{destination} from {source} by {pattern:.255}"),
            page: links::tab(end, if end.is_queue() { "bindings" } else { "queues" }),
        }
    }

    /// A page about the object. With a fault, it says that first, and has its status.
    fn page(&self, visit: &Visit<'_>, title: &str, fault: Option<&Fault>, content: Html) -> Reply {
        let content = html! {
            header {
                div {
                    small { a href=(self.page) { (Short(&self.name, NAME_CHARS_MAX)) } }
                    h1 { (title) }
                }
            }
            @if let Some(fault) = fault {
                section.why.bad role="alert" { p { (Plain(&fault.text)) } }
            }
            (content)
        };
        let status = fault.map_or(StatusCode::OK, |it| it.status);
        layout::page(visit, title, content).with_status(status)
    }

    /// The page after an action.
    fn done(&self, visit: &Visit<'_>, title: &str, text: Html) -> Reply {
        let content = html! {
            section.why.ok role="status" { (text) }
            p { a.button href=(self.page) { "Back" } }
        };
        self.page(visit, title, None, content)
    }

    fn cancel(&self) -> Html {
        html! { a.button href=(self.page) { "Cancel" } }
    }

    /// Writes the audit line of a call, and words its refusal.
    fn audited<T>(
        &self,
        visit: &Visit<'_>,
        action: &str,
        result: Result<T, Refusal>,
    ) -> Result<T, Fault> {
        let refusal = result.as_ref().err();
        let outcome = refusal.map_or("done", |it| it.code.reason());
        (visit.cluster).note_page_action(&visit.caller, action, &self.name, outcome);
        visit.is_audited.store(true, Ordering::Relaxed);
        result.map_err(|mut refusal| {
            if refusal.applied != Applied::No {
                let advice = ". It may have taken effect all the same: look before you retry.";
                refusal.message.push_str(advice);
            }
            refusal.into()
        })
    }
}

/// The hidden field by which a form acts only once.
fn ticket(visit: &Visit<'_>) -> Result<Html, Fault> {
    let ticket = visit.cluster.form_ticket()?;
    Ok(html! { input type="hidden" name="ticket" value=(ticket); })
}

async fn spend_ticket(visit: &Visit<'_>, form: &Query) -> Result<(), Fault> {
    let ticket = form.required("ticket")?;
    let spent = visit.cluster.spend_form_ticket(&visit.caller, ticket);
    Ok(spent.await?)
}

/// The state of the queue that the query names.
async fn queue(visit: &Visit<'_>, address: &Address) -> Result<(QueueFacts, Description), Fault> {
    let description = visit.cluster.describe(&visit.caller, address).await?;
    match description.summary.kind {
        Some(SummaryKind::Queue(facts)) => Ok((facts, description)),
        _ => Err(Fault::field("address", "is not that of a queue")),
    }
}

/// The field `log` for a form that names offsets of a queue. Fails if the query has another one.
async fn same_log(visit: &Visit<'_>, address: &Address) -> Result<String, Fault> {
    let log = visit.cluster.queue_log(&visit.caller, address).await?;
    let log = log.to_string();
    if visit.query.get("log").is_some_and(|shown| shown != log) {
        let text = "The queue was deleted and declared again, so nothing was changed.";
        return Err(Fault::new(StatusCode::CONFLICT, text));
    }
    Ok(log)
}

/// The fault of a form that the visitor is not offered.
fn lacking(right: &str, object: &Target) -> Fault {
    let text = format!("This needs the permission {right} for {}.", object.name);
    Fault::new(StatusCode::FORBIDDEN, text)
}
