//! The links to other clusters, with what a forced promotion would lose now.

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::link_status::Stage;
use millrace_proto::v1::linked_object::State;

use super::Page;
use super::parts::{Tone, address_link, aside, card, known, nothing, state, table};
use crate::format::{age, count, span};
use crate::reply::Fault;
use crate::text::{Plain, Short};
use crate::visit::Visit;

/// Objects in the table of one link. `millrace link show` has more.
const ROWS_MAX: usize = 50;
const COLUMNS: [&str; 8] = [
    "Name",
    "<Stage",
    "Lag",
    "Behind",
    "Repeated",
    "Missed",
    "Last contact",
    "<Source",
];

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let links = visit.cluster.visible_links(&visit.caller).await?;
    let remark = "A forced promotion loses the messages of the lag, and repeats recent work";
    let list = match links.is_empty() {
        true => nothing("This cluster copies from no other."),
        false => table(&COLUMNS, html! { @for link in &links { (row(link)) } }),
    };
    let content = html! {
        header { div { h1 { "Links" } small { (remark) } } }
        @for link in &links {
            @if let Some(trouble) = link.trouble() {
                section.why.warn { h2.is { (Plain(link.name())) } p { (Plain(&trouble)) } }
            }
            @for left in &link.uncopied {
                @let text = format!("Not copied: {left}");
                section.why.warn { h2.is { (Plain(link.name())) } p { (Plain(&text)) } }
            }
        }
        (card("links", "Sources", html! {}, list))
        @for link in links.iter().filter(|it| !it.objects.is_empty()) { (objects(link)) }
    };
    Ok(Page::live("Links", content))
}

fn row(link: &v1::LinkStatus) -> Html {
    let tone = match (link.stage(), link.trouble()) {
        (_, Some(_)) => Tone::Warning,
        (Stage::Copying, None) => Tone::Good,
        _ => Tone::Calm,
    };
    let lag = |lag: Option<prost_types::Duration>| {
        lag.map_or("–".to_owned(), |it| {
            span(it.seconds + i64::from(it.nanos > 0))
        })
    };
    html! {
        tr {
            td { (Plain(link.name())) }
            td.l { (state(tone, link.stage().name())) }
            td { (lag(link.lag)) }
            td { (count(link.lag_messages)) }
            td { (lag(link.progress_lag)) }
            td { (count(link.missed_messages)) }
            td { (known(link.last_contact.map(age))) }
            td.l { (Short(link.source(), 60)) }
        }
    }
}

fn objects(link: &v1::LinkStatus) -> Html {
    let rows = html! {
        @for object in link.objects.iter().take(ROWS_MAX) {
            @let is_well = matches!(object.state(), State::Copying | State::Promoted);
            @let tone = if is_well { Tone::Calm } else { Tone::Bad };
            tr {
                td { (address_link(&object.address, "")) }
                td.l { (state(tone, object.state().name())) }
                td { (count(object.lag_messages)) }
                td.l { (Short(&object.problem, 120)) }
            }
        }
    };
    let remark = format!(
        "{} of {}",
        link.objects.len().min(ROWS_MAX),
        link.object_count
    );
    let table = table(&["Queue or topic", "<State", "Behind", "<Problem"], rows);
    card(
        &format!("link-{}", link.name()),
        link.name(),
        aside(&remark),
        table,
    )
}
