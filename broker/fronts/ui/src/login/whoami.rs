//! The page "Who am I": the identity of a visitor, the claims that it has come from, and the
//! permissions that follow.

use maud::{Html, html};
use millrace_cluster::{Mode, Principal};

use super::{NOT_LOGGED_IN, Visitor};
use crate::format::counted;
use crate::layout;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;

const TITLE: &str = "Who am I";
/// More groups are folded.
const OPEN_GROUPS_MAX: usize = 20;

pub(crate) async fn page(visitor: &Visitor, visit: &Visit<'_>) -> Reply {
    let heading = html! { header { div { h1 { (TITLE) } } } };
    let Some(principal) = visitor.caller.principal() else {
        let content = html! { (heading) section { p.plan { (NOT_LOGGED_IN) } } };
        return layout::page(visit, TITLE, content);
    };
    let arrived = match &visitor.cookie {
        Some(cookie) => visit.cluster.login_claims(cookie).await,
        None => None,
    };
    let (claims, problem) = arrived.unwrap_or_default();
    let decisions = decisions(visit, principal).await;
    let user = html! { b { (Plain(principal.user())) } };
    let content = html! {
        (heading)
        section {
            form.plan method="post" action="logout" {
                @if visitor.cookie.is_some() {
                    p.grow { "You are logged in as " (user) "." }
                    button.go { "Log out" }
                } @else {
                    p.grow {
                        "A proxy or a certificate logs you in as " (user)
                        " with each request. Log out there."
                    }
                }
            }
        }
        @if !problem.is_empty() {
            section.why.warn { p { "Some claims are missing. " (Plain(&problem)) "." } }
        }
        (identity(principal))
        (rights(visit, principal))
        (decisions)
        @if !claims.is_empty() {
            section id="claims" tabindex="0" {
                header { h2 { "Claims from the identity provider" } small { "At the login" } }
                table { tbody {
                    @for (name, value) in claims.iter().filter_map(|it| it.split_once('\t')) {
                        tr {
                            th scope="row" { (Plain(name)) }
                            td.l.wrap { code { (Plain(value)) } }
                        }
                    }
                } }
            }
        }
    };
    layout::page(visit, TITLE, content)
}

fn identity(principal: &Principal) -> Html {
    let groups = &principal.subject.groups;
    let is_partial = principal
        .oidc
        .as_ref()
        .is_some_and(|it| !it.has_known_groups);
    html! {
        section id="identity" {
            header { h2 { "Namespace and groups" } }
            div.pad {
                @if let Some(namespace) = principal.namespace() {
                    p { "Your namespace is " b { (Plain(namespace)) } "." }
                } @else {
                    p { "You have no home namespace, so your clients use that of their listener." }
                }
                @if is_partial {
                    p { "The identity provider has sent no list of all your groups." }
                }
                @if groups.is_empty() {
                    p { "You are in no group that counts here." }
                } @else {
                    details open[groups.len() <= OPEN_GROUPS_MAX] {
                        summary { (counted(groups.len() as u64, "group")) }
                        @for group in groups { p { code { (Plain(group)) } } }
                    }
                }
            }
        }
    }
}

fn rights(visit: &Visit<'_>, principal: &Principal) -> Html {
    let access = visit.cluster.access();
    let rights = access.file_rights(principal);
    html! {
        @if access.is_manager(principal) {
            section.why.ok { p { "You are a manager, and may do everything." } }
        } @else if !rights.is_empty() {
            section id="rights" tabindex="0" {
                header { h2 { "Permissions in the access file" } }
                table {
                    thead { tr { th { "Granted to" } th.l { "Permission" } } }
                    tbody { @for right in &rights { tr {
                        td.wrap { (Plain(&right.holder)) }
                        td.l.wrap {
                            (right.verbs.join(", "))
                            @for one in &right.objects { div { code { (Plain(one)) } } }
                        }
                    } } }
                }
            }
        }
    }
}

/// Only the API server knows the RoleBindings, so it is asked about one namespace at a time.
async fn decisions(visit: &Visit<'_>, principal: &Principal) -> Html {
    let typed = visit.query.get("ns").filter(|it| !it.is_empty());
    let namespace = typed.or(principal.namespace()).unwrap_or("default");
    let decided = visit.cluster.own_permissions(&visit.caller, namespace);
    let decided = decided.await.map_err(Fault::from);
    html! {
        section id="permissions" tabindex="0" {
            header {
                h2 { "Permissions for a whole namespace" }
                @if visit.cluster.access().mode() != Mode::Enforce { small { "Not enforced yet" } }
            }
            form.filter action="whoami" {
                label { "Namespace" input name="ns" value=(namespace); }
                button { "Check" }
            }
            @match decided {
                Err(fault) => { p.none { (Plain(&fault.text)) } }
                Ok(rows) => { table {
                    thead { tr {
                        th { "Verb" } th.l { "Queues" } th.l { "Topics" } th.l { "Groups" }
                    } }
                    tbody { @for row in rows { tr {
                        td { (format!("{:?}", row.verb).to_lowercase()) }
                        @for granted in row.granted { td.l { (answer(granted)) } }
                    } } }
                } }
            }
        }
    }
}

fn answer(granted: Option<bool>) -> Html {
    match granted {
        Some(true) => html! { span.is.ok { "Yes" } },
        Some(false) => html! { span.is.dim { "No" } },
        None => html! { abbr title="Not known" { "?" } },
    }
}
