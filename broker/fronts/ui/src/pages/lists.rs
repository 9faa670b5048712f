//! The lists of queues, topics, groups and dead letters, with filters and pages.

use futures::future::join3;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::list_request::Kind as ObjectKind;
use millrace_proto::v1::verdict::Kind;
use millrace_types::Address;

use super::parts::{
    ROWS_MAX, Tone, aside, card, carried, field, keeps_letters, kind, known, letters_tab, link,
    nothing, pager, queue_stats, rates, reason, table, verdict,
};
use super::{Page, tables};
use crate::format::{count, rate};
use crate::links::{self, Href};
use crate::reply::Fault;
use crate::text::Short;
use crate::visit::Visit;

/// The value of `verdict` that stands for all warnings and worse.
const ATTENTION: &str = "attention";

/// Pages of groups that one request reads in search of those that fit its filter.
const GROUP_PAGES_MAX: usize = 20;

/// Objects of each kind on the page `find`.
const FOUND_MAX: u32 = 15;

/// The values of `sort`, with their words and what such a list has.
const ORDERS: [[&str; 3]; 3] = [
    ["backlog", "Largest backlog", "Only those with a backlog"],
    ["age", "Oldest message", "Only those with messages"],
    ["rate", "Highest rate", "Only those with traffic"],
];

/// One page of a list, as a table.
struct Listing {
    /// `None` without rows.
    table: Option<Html>,
    next: String,
    is_filtered_by_rights: bool,
}

pub(super) async fn queues(visit: &Visit<'_>) -> Result<Page, Fault> {
    let request = v1::ListRequest {
        verdicts: verdicts(visit)?.into_iter().map(i32::from).collect(),
        ..request(visit, ObjectKind::Queue, ROWS_MAX)
    };
    let listing = objects(visit, request, tables::queues).await?;
    Ok(framed(visit, "queues", "Queues", &listing))
}

pub(super) async fn topics(visit: &Visit<'_>) -> Result<Page, Fault> {
    let request = request(visit, ObjectKind::Topic, ROWS_MAX);
    let listing = objects(visit, request, tables::topics).await?;
    Ok(framed(visit, "topics", "Topics and exchanges", &listing))
}

pub(super) async fn groups(visit: &Visit<'_>) -> Result<Page, Fault> {
    let listing = matching_groups(visit, ROWS_MAX).await?;
    Ok(framed(visit, "groups", "Groups", &listing))
}

pub(super) async fn dead_letters(visit: &Visit<'_>) -> Result<Page, Fault> {
    let request = v1::ListRequest {
        with_dead_letters: true,
        ..request(visit, ObjectKind::Queue, ROWS_MAX)
    };
    let listing = objects(visit, request, dead_letter_table).await?;
    Ok(framed(visit, "dead-letters", "Dead letters", &listing))
}

/// The first queues, topics and groups whose names contain a text.
pub(super) async fn find(visit: &Visit<'_>) -> Result<Page, Fault> {
    let (queues, topics, groups) = join3(
        objects(
            visit,
            request(visit, ObjectKind::Queue, FOUND_MAX),
            tables::queues,
        ),
        objects(
            visit,
            request(visit, ObjectKind::Topic, FOUND_MAX),
            tables::topics,
        ),
        matching_groups(visit, FOUND_MAX),
    )
    .await;
    let (queues, topics) = (Ok(queues?), Ok(topics?));
    let part = |page: &'static str, title: &str, found: Result<Listing, Fault>| match found {
        Err(fault) => card(page, title, html! {}, reason(&fault)),
        Ok(found) => {
            let all = Href::to(page).keeping(&visit.query);
            let more = html! { @if !found.next.is_empty() { a.more href=(all) { "More →" } } };
            let none = || nothing("None has such a name.");
            card(page, title, more, found.table.unwrap_or_else(none))
        }
    };
    let content = html! {
        header { div { small { "Names with" } h1 { "“" (Short(visit.query.text("q"), 80)) "”" } } }
        (part("queues", "Queues", queues))
        (part("topics", "Topics and exchanges", topics))
        (part("groups", "Groups", groups))
    };
    Ok(Page::live("Find", content).refreshed_if(false))
}

fn request(visit: &Visit<'_>, kind: ObjectKind, page_size: u32) -> v1::ListRequest {
    v1::ListRequest {
        kind: kind.into(),
        namespace: visit.query.text("ns").to_owned(),
        name: visit.query.text("q").trim().to_owned(),
        page_size,
        page_token: visit.query.text("after").to_owned(),
        ..v1::ListRequest::default()
    }
}

async fn objects(
    visit: &Visit<'_>,
    mut request: v1::ListRequest,
    table: fn(&[v1::Summary], &str) -> Html,
) -> Result<Listing, Fault> {
    request.order = order(visit)?;
    let listed = visit.cluster.list_objects(&visit.caller, request).await?;
    let scope = visit.query.text("ns");
    Ok(Listing {
        table: (!listed.items.is_empty()).then(|| table(&listed.items, scope)),
        next: listed.next_page_token,
        is_filtered_by_rights: listed.filtered,
    })
}

/// Reads pages of groups until enough of them fit the filter, or the bound is reached.
async fn matching_groups(visit: &Visit<'_>, wanted: u32) -> Result<Listing, Fault> {
    let (scope, name) = (visit.query.text("ns"), visit.query.text("q").trim());
    let (verdicts, shards) = (verdicts(visit)?, visit.cluster.group_shards().await?);
    let (mut found, mut next) = (Vec::new(), visit.query.text("after").to_owned());
    let mut is_filtered_by_rights = false;
    for _ in 0..GROUP_PAGES_MAX {
        let request = v1::ListGroupsRequest {
            namespace: scope.to_owned(),
            page_size: ROWS_MAX,
            page_token: next,
            with_topics: true,
            order: order(visit)?,
            ..v1::ListGroupsRequest::default()
        };
        let page = visit.cluster.list_groups(&visit.caller, &shards, request);
        let page = page.await?;
        found.extend(page.groups.into_iter().filter(|it| {
            let has_verdict = verdicts.contains(&kind(it.activity.as_ref()));
            it.name.contains(name) && (verdicts.is_empty() || has_verdict)
        }));
        (next, is_filtered_by_rights) = (page.next_page_token, page.filtered);
        if next.is_empty() || found.len() * 2 >= wanted as usize {
            break;
        }
    }
    Ok(Listing {
        table: (!found.is_empty()).then(|| tables::groups(&found, scope)),
        next,
        is_filtered_by_rights,
    })
}

fn order(visit: &Visit<'_>) -> Result<i32, Fault> {
    let order = v1::ListOrder::named(visit.query.text("sort"));
    order
        .map(i32::from)
        .map_err(|why| Fault::field("sort", why))
}

/// The verdicts that the query asks for; empty for all.
fn verdicts(visit: &Visit<'_>) -> Result<Vec<Kind>, Fault> {
    let alarming = Kind::ALL
        .into_iter()
        .filter(|it| Tone::of(*it).is_alarming());
    match visit.query.text("verdict") {
        "" => Ok(Vec::new()),
        ATTENTION => Ok(alarming.collect()),
        name => Kind::from_name(name).map(|it| vec![it]).ok_or_else(|| {
            let names = Kind::ALL.map(Kind::name).join(", ");
            Fault::field("verdict", format!("is none of {ATTENTION}, {names}"))
        }),
    }
}

fn framed(visit: &Visit<'_>, page: &'static str, title: &str, listing: &Listing) -> Page {
    let chosen = visit.query.text("verdict");
    let sorted = ORDERS.iter().find(|it| it[0] == visit.query.text("sort"));
    let has_filter = !chosen.is_empty() || sorted.is_some() || !visit.query.text("q").is_empty();
    let none = match (has_filter, listing.next.is_empty()) {
        (_, false) => "None so far. The next page goes on.",
        (true, true) => "None fits the filter.",
        (false, true) => "There are none.",
    };
    let content = html! {
        header { div { h1 { (title) } } (crate::actions::creating(visit, page)) }
        section id="list" tabindex="0" {
            form.filter action=(page) {
                (carried(visit, &["ns"]))
                (field(visit, "q", "Name contains"))
                @if matches!(page, "queues" | "groups") {
                    label { "Health status" select name="verdict" {
                        option value="" { "Any" }
                        option value=(ATTENTION) selected[chosen == ATTENTION] { "Needs a look" }
                        @for kind in Kind::ALL {
                            @let is_chosen = chosen.eq_ignore_ascii_case(kind.name());
                            option value=(kind.name()) selected[is_chosen] { (kind.words()) }
                        }
                    } }
                }
                @if page != "dead-letters" {
                    label { "Sort by" select name="sort" {
                        option value="" { "Name" }
                        @for it in ORDERS.iter().filter(|it| page != "topics" || it[0] == "rate") {
                            option value=(it[0]) selected[sorted == Some(it)] { (it[1]) }
                        }
                    } }
                }
                button { "Filter" }
                @if let Some(order) = sorted { (aside(order[2])) }
                @if listing.is_filtered_by_rights { (aside("Only what you may browse")) }
            }
            @if let Some(table) = &listing.table { (table) } @else { (nothing(none)) }
            (pager(visit, Href::to(page), &listing.next))
        }
    };
    Page::live(title, content)
}

fn dead_letter_table(queues: &[v1::Summary], scope: &str) -> Html {
    let rows = html! {
        @for queue in queues {
            @if let Ok(address) = queue.address.parse::<Address>() {
                @let (activity, stats) = (queue.activity.as_ref(), queue_stats(queue));
                @let href = links::tab(&address, letters_tab(queue));
                @let letters = |it: v1::QueueStats| match keeps_letters(queue) {
                    true => it.ready,
                    false => it.dead_lettered,
                };
                @let recent = stats.and(activity).map(|it| count(it.recent_dead_letters));
                tr {
                    td { (link(&href, address.namespace(), address.name(), scope)) }
                    td.l { (verdict(activity)) }
                    td { (known(stats.map(|it| count(letters(it))))) }
                    td { (known(recent)) }
                    td { (known(rates(activity).map(|it| rate(it.dead)))) }
                    @let action = if keeps_letters(queue) { "Look" } else { "By cause" };
                    td { a.button href=(href) { (action) } }
                }
            }
        }
    };
    let columns = [
        "Queue",
        "<Verdict",
        "Messages",
        "Of the last hour",
        "Dying/s",
        "Action",
    ];
    table(&columns, rows)
}
