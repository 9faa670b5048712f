//! All pages that read, and the files that they load. No call here leases or changes a message.

mod advice;
mod backups;
mod balance;
mod brokers;
mod chart;
mod cluster_links;
mod connections;
mod findings;
mod flow;
mod group;
mod lists;
mod message;
mod overview;
mod parts;
mod payload;
mod policies;
mod queue;
mod route;
mod search;
pub(crate) mod selection;
mod session;
mod sessions;
mod tables;
mod topic;
mod transactions;

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join};
use hyper::StatusCode;
use maud::Html;
use millrace_proto::v1;
use millrace_types::Address;
use tokio::time::timeout;

use crate::layout::Frame;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::visit::Visit;

pub(crate) use parts::{condition, protocol_name};

/// A page is sent without the numbers in its navigation if they take longer.
const NAVIGATION_WITHIN: Duration = Duration::from_secs(1);

/// The name of each page, and the entry of the navigation that it belongs to.
const SECTIONS: &[(&str, &str)] = &[
    ("", "overview"),
    ("overview", "overview"),
    ("queues", "queues"),
    ("queue", "queues"),
    ("topics", "topics"),
    ("topic", "topics"),
    ("groups", "groups"),
    ("group", "groups"),
    ("dead-letters", "dead-letters"),
    ("transactions", "transactions"),
    ("route", "route"),
    ("policies", "policies"),
    ("connections", "connections"),
    ("sessions", "sessions"),
    ("session", "sessions"),
    ("brokers", "brokers"),
    ("links", "links"),
    ("find", ""),
    ("message", ""),
    ("payload", ""),
];

/// A page without its frame.
struct Page {
    title: String,
    content: Html,
    status: StatusCode,
    /// False if a refresh would repeat a long scan, or take away what the reader has looked for.
    is_live: bool,
}

impl Page {
    fn live(title: impl Into<String>, content: Html) -> Self {
        Self {
            title: title.into(),
            content,
            status: StatusCode::OK,
            is_live: true,
        }
    }

    fn refreshed_if(self, is_live: bool) -> Self {
        Self { is_live, ..self }
    }
}

impl From<Fault> for Page {
    fn from(fault: Fault) -> Self {
        Self {
            title: fault.title().to_owned(),
            content: fault.explained(),
            status: fault.status,
            is_live: fault.status.is_server_error(),
        }
    }
}

/// A file that is the same for all callers, and needs no login.
pub(crate) fn asset(name: &str) -> Option<Reply> {
    let (content_type, body) = match name {
        "style.css" => (
            "text/css; charset=utf-8",
            include_str!("../assets/style.css"),
        ),
        "script.js" => (
            "text/javascript; charset=utf-8",
            include_str!("../assets/script.js"),
        ),
        "icon.svg" => ("image/svg+xml", include_str!("../assets/icon.svg")),
        _ => return None,
    };
    Some(Reply::new(content_type, body))
}

pub(crate) fn is_page(name: &str) -> bool {
    SECTIONS.iter().any(|(page, _)| *page == name)
}

/// The page or file with this name, which is the last segment of the path.
pub(crate) async fn get(visit: &Visit<'_>, name: &str) -> Reply {
    if let Some(file) = asset(name) {
        return file;
    }
    if name == "payload" {
        let saved = message::saved(visit).boxed().await;
        return saved.unwrap_or_else(|fault| fault.reply(Some(visit)));
    }
    let namespace = match namespace(&visit.query) {
        Ok(namespace) => namespace,
        Err(fault) => return fault.reply(Some(visit)),
    };
    let section = SECTIONS.iter().find(|(page, _)| *page == name);
    let section = section.map_or("", |(_, section)| *section);
    let (page, overview) = if section == "overview" {
        overview::page(visit).boxed().await
    } else {
        let numbers = numbers(visit, &namespace).boxed();
        let (page, overview) = join(content(visit, name), numbers).await;
        (page.unwrap_or_else(Page::from), overview)
    };
    let frame = Frame {
        title: &page.title,
        section,
        namespace: &namespace,
        overview: overview.as_ref(),
        is_live: page.is_live,
    };
    frame.around(visit, page.content).with_status(page.status)
}

fn content<'a>(visit: &'a Visit<'_>, name: &str) -> BoxFuture<'a, Result<Page, Fault>> {
    match name {
        "queues" => lists::queues(visit).boxed(),
        "topics" => lists::topics(visit).boxed(),
        "groups" => lists::groups(visit).boxed(),
        "dead-letters" => lists::dead_letters(visit).boxed(),
        "find" => lists::find(visit).boxed(),
        "queue" => queue::page(visit).boxed(),
        "topic" => topic::page(visit).boxed(),
        "group" => group::page(visit).boxed(),
        "message" => message::page(visit).boxed(),
        "transactions" => transactions::page(visit).boxed(),
        "route" => route::page(visit).boxed(),
        "policies" => policies::page(visit).boxed(),
        "connections" => connections::page(visit).boxed(),
        "sessions" => sessions::page(visit).boxed(),
        "session" => session::page(visit).boxed(),
        "brokers" => brokers::page(visit).boxed(),
        "links" => cluster_links::page(visit).boxed(),
        _ => {
            let fault = Fault::new(StatusCode::NOT_FOUND, "There is no such page.");
            std::future::ready(Err(fault)).boxed()
        }
    }
}

async fn numbers(visit: &Visit<'_>, namespace: &str) -> Option<v1::OverviewResponse> {
    let request = v1::OverviewRequest {
        namespace: namespace.to_owned(),
        objects_max: 1,
    };
    let overview = visit.cluster.overview(&visit.caller, request);
    timeout(NAVIGATION_WITHIN, overview).await.ok()?.ok()
}

/// The namespace that a page is about; empty for all.
fn namespace(query: &Query) -> Result<String, Fault> {
    if let Ok(address) = query.address("address") {
        return Ok(address.namespace().to_owned());
    }
    let namespace = query.text("ns");
    let example = format!("topic/{namespace}/t").parse::<Address>();
    if namespace.is_empty() || example.is_ok_and(|it| it.namespace() == namespace) {
        return Ok(namespace.to_owned());
    }
    let why = "is not a DNS label of at most 63 characters [a-z0-9-]";
    Err(Fault::field("ns", why))
}

/// The address in the fields `ns` and `name`. `kind` is `queue` or `topic`.
fn named(query: &Query, kind: &str) -> Result<Address, Fault> {
    let (namespace, name) = (query.required("ns")?, query.required("name")?);
    let name = name.replace('%', "%25").replace('/', "%2F");
    let address = format!("{kind}/{namespace}/{name}").parse::<Address>();
    address.map_err(|error| Fault::field("name", error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slash_in_a_field_names_no_other_object() {
        let query = Query::parse(b"ns=shop&name=a%2Fdead");
        assert_eq!(named(&query, "queue").unwrap().name(), "a/dead");
        let fault = namespace(&Query::parse(b"ns=shop%2Fa")).unwrap_err();
        assert!(fault.text.starts_with("ns: "), "{fault:?}");
    }
}
