//! The brokers and their shards. The page works without a majority.

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::broker_state::Figures;

use super::Page;
use super::parts::{Tone, aside, card, known, or_dash, state, table};
use crate::format::{age, bytes, count, counted, rate, span};
use crate::links::Href;
use crate::reply::Fault;
use crate::text::Short;
use crate::visit::Visit;

/// A disk with less than so many reserves free is marked, as the alert `DiskFillsUp` does.
const RESERVES_MIN: u64 = 3;

const COLUMNS: [&str; 6] = ["Name", "<State", "<Zone", "Leads", "Disk", "Sync, p99"];

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let all = visit.cluster.brokers(&visit.caller).await?;
    let rows = html! {
        @for broker in &all.brokers {
            @let figures = broker.figures.as_ref();
            @let connections = Href::to("connections").with("node", &broker.id);
            tr {
                (common_cells(broker))
                td { (known(figures.map(|it| bytes(it.disk_free_bytes)))) }
                td.quiet {
                    a href=(connections) { (known(figures.map(|it| count(it.connections)))) }
                }
                td { (known(figures.and_then(|it| it.started_at).map(age))) }
                td.l { (or_dash(&broker.version)) }
                td.l { code { (short_id(&broker.id)) } }
            }
        }
    };
    let mut columns = COLUMNS.to_vec();
    columns.extend(["Free", "Connections", "Up for", "<Version", "<Id"]);
    let serving = all.brokers.iter().filter(|it| it.figures.is_some()).count();
    let remark = format!("{serving} of {}", all.brokers.len());
    let content = html! {
        header { div { h1 { "Brokers" } small { "Answering: " (remark) } } }
        (card("brokers", "Machines", html! {}, table(&columns, rows)))
        (card("shards", "Shards", aside("Shard 0 has the cluster metadata"), shards(&all)))
    };
    Ok(Page::live("Brokers", content))
}

/// The table of the overview.
pub(super) fn brief(brokers: &[v1::BrokerState]) -> Html {
    let rows = html! { @for broker in brokers { tr { (common_cells(broker)) } } };
    table(&COLUMNS, rows)
}

pub(super) fn broker_name(broker: &v1::BrokerState) -> &str {
    match broker.name.as_str() {
        "" => short_id(&broker.id),
        name => name,
    }
}

/// The name of the broker with this id; a short id for a caller that may not see the brokers.
pub(super) fn name_of<'a>(id: &'a str, brokers: &'a [v1::BrokerState]) -> &'a str {
    let found = brokers.iter().find(|it| it.id == id);
    found.map_or(short_id(id), broker_name)
}

/// The first digits of a node's id, which commands and filters accept.
fn short_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

fn common_cells(broker: &v1::BrokerState) -> Html {
    let figures = broker.figures.as_ref();
    let sync = figures.map(|it| match it.sync_p99 {
        Some(time) => {
            let millis = time.seconds as f64 * 1e3 + f64::from(time.nanos) / 1e6;
            format!("{} ms", rate(millis))
        }
        None => "–".to_owned(),
    });
    let leads = figures.map(|_| counted(broker.leads.len() as u64, "shard"));
    html! {
        td { b { (Short(broker_name(broker), 32)) } }
        td.l {
            @match figures {
                None => { (state(Tone::Bad, "No answer")) }
                Some(it) if it.draining => { (state(Tone::Neutral, "Drains")) }
                Some(_) => { (state(Tone::Good, "Serves")) }
            }
        }
        td.l { (or_dash(&broker.zone)) }
        td { (known(leads)) }
        td { (disk(figures)) }
        td { (known(sync)) }
    }
}

fn disk(figures: Option<&Figures>) -> Html {
    let Some(figures) = figures.filter(|it| it.disk_size_bytes > 0) else {
        return known(None);
    };
    let used = figures
        .disk_size_bytes
        .saturating_sub(figures.disk_free_bytes);
    let percent = u128::from(used) * 100 / u128::from(figures.disk_size_bytes);
    let is_short = figures.disk_free_bytes / RESERVES_MIN < figures.disk_reserve_bytes;
    let is_full = figures.disk_free_bytes < figures.disk_reserve_bytes;
    html! {
        progress.warn[is_short] aria-label="Disk in use" max="100" value=(percent) {}
        " " (percent) "%" @if is_short { " " small { @if !is_full { "nearly " } "full" } }
    }
}

fn shards(all: &v1::BrokersResponse) -> Html {
    let find = |id: &str| all.brokers.iter().find(|it| it.id == id);
    let name = |id: &str| name_of(id, &all.brokers).to_owned();
    let answers = |id: &str| find(id).is_some_and(|it| it.figures.is_some());
    let rows = html! {
        @for shard in &all.shards {
            @let missing = shard.replicas.iter().filter(|it| !answers(it)).count();
            @let replicas: Vec<String> = shard.replicas.iter().map(|it| name(it)).collect();
            tr {
                td { (shard.shard) }
                td.l {
                    @if !answers(&shard.leader) { (state(Tone::Bad, "No leader")) }
                    @else if missing > 0 { (state(Tone::Warning, "A replica is missing")) }
                    @else if shard.copies.is_empty() { (state(Tone::Good, "Whole")) }
                    @else { (state(Tone::Warning, "Copying")) }
                    @for copy in &shard.copies {
                        " " small {
                            @if missing > 0 { "copying " }
                            "to " (Short(&name(&copy.node_id), 32)) ": " (progress(copy))
                        }
                    }
                }
                td.l { (or_dash(&name(&shard.leader))) }
                td.l { (Short(&replicas.join(", "), 120)) }
            }
        }
    };
    table(&["Shard", "<State", "<Leader", "<Replicas"], rows)
}

fn progress(copy: &v1::ReplicaCopy) -> String {
    let it = copy.progress.unwrap_or_default();
    let all = it.sent_bytes.saturating_add(it.left_bytes);
    if it.refused {
        return format!("{} refused; see that broker's log", bytes(all));
    }
    let seconds = it.left_bytes.checked_div(it.bytes_per_second);
    let left = seconds.map(|it| format!(", {} left", span(it.cast_signed())));
    let (sent, all) = (bytes(it.sent_bytes), bytes(all));
    format!("{sent} of {all}{}", left.unwrap_or_default())
}
