//! The first page: whether all is well, and if not, why.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::future::join;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use millrace_types::Address;
use tokio::time::timeout;

use super::chart::spark;
use super::findings::Findings;
use super::flow::{FLOW_ROWS_MAX, Flow, FlowRow, Tile};
use super::parts::{
    Tone, aside, card, death_words, figure_above, keeps_letters, nothing, protocol_name, table,
};
use super::{Page, backups, balance, brokers, tables};
use crate::format::{count, counted, rate};
use crate::links::Href;
use crate::reply::Fault;
use crate::text::Plain;
use crate::visit::Visit;

/// Counting causes reads the dead letters, so all open pages share the result for this long.
const CAUSE_KEPT_FOR: Duration = Duration::from_secs(30);

/// The finding goes without its cause if that takes longer.
const CAUSE_WITHIN: Duration = Duration::from_millis(500);

/// Queues whose cause is kept.
const CAUSES_MAX: usize = 64;

/// Topics in the table.
const TOPICS_MAX: usize = 6;

static CAUSES: Mutex<Vec<KnownCause>> = Mutex::new(Vec::new());

/// A sentence about the dead letters of a queue. Only callers that may browse the queue get it.
struct KnownCause {
    /// The id of the cluster, and the address.
    key: String,
    at: Instant,
    sentence: Option<String>,
}

/// The page, and the answer from which its frame takes the numbers.
pub(super) async fn page(visit: &Visit<'_>) -> (Page, Option<v1::OverviewResponse>) {
    let request = v1::OverviewRequest {
        namespace: visit.query.text("ns").to_owned(),
        ..v1::OverviewRequest::default()
    };
    let (cluster, caller) = (visit.cluster, &visit.caller);
    let (all, machines) = join(
        cluster.overview(caller, request),
        cluster.visible_brokers(caller),
    )
    .await;
    let machines = machines.map(|it| it.brokers).unwrap_or_default();
    let all = match all {
        Ok(all) => all,
        Err(refusal) => {
            let mut page = Page::from(Fault::from(refusal));
            page.content = html! { (page.content) (broker_card(&machines)) };
            return (page, None);
        }
    };
    let findings = Findings::of(&all, &machines, main_cause(visit, &all).await);
    let namespace = visit.query.text("ns");
    let is_empty = all.queue_count + all.topic_count + all.group_count.unwrap_or(0) == 0;
    let is_new = is_empty && findings.is_empty();
    let headline = findings.headline(&all, namespace);
    let content = html! {
        header { div { h1 { (headline) } small { (summary(&all)) } } }
        (findings.boxes(namespace))
        @if is_new { (first_steps(namespace, &all)) }
        @if !is_empty { (figures(&all)) (objects(&all, namespace)) }
        (balance::balance_card(&all.balances))
        div id="machines" class="two" { (broker_card(&machines)) (connections(&all, namespace)) }
        (backups::backup_card(all.backups.as_ref()))
    };
    (Page::live(headline, content), Some(all))
}

/// The line below the headline.
fn summary(all: &v1::OverviewResponse) -> String {
    let mut parts = vec![match (all.brokers_serving, all.brokers) {
        (1, 1) => "The one broker serves".to_owned(),
        (1, brokers) => format!("1 of {brokers} brokers answers"),
        (serving, brokers) => format!("{serving} of {brokers} brokers serve"),
    }];
    if all.silent_shards.is_empty() {
        parts.push("every shard has a leader".to_owned());
    }
    for (kind, words) in [
        (Kind::Paused, "paused"),
        (Kind::Unspecified, "without a health status"),
    ] {
        let found = all.verdicts.iter().filter(|it| it.kind() == kind);
        let number: u64 = found.map(|it| it.queues + it.groups).sum();
        if number > 0 {
            parts.push(format!("{} {words}", count(number)));
        }
    }
    parts.extend(all.backups.as_ref().map(backups::summary));
    if all.filtered {
        parts.push("only what you may browse".to_owned());
    }
    parts.join(" · ")
}

fn first_steps(namespace: &str, all: &v1::OverviewResponse) -> Html {
    let queue = match namespace {
        "" | "default" => "queue/orders".to_owned(),
        namespace => format!("queue/{namespace}/orders"),
    };
    let title = match all.filtered {
        true => "There is no queue or topic here that you may browse",
        false => "There is no queue or topic yet",
    };
    let body = html! {
        div.pad {
            p { "These three commands make a first message, and this page shows its way." }
            pre {
                "millrace declare " (queue) "\n"
                "millrace publish " (queue) " --message '{\"id\": 1}'\n"
                "millrace consume " (queue) " --count 1"
            }
            p { small {
                "In Kubernetes, apply a Queue in place of the first, and begin the others with "
                code { "kubectl millrace" } "."
            } }
        }
    };
    card("first-steps", title, html! {}, body)
}

fn figures(all: &v1::OverviewResponse) -> Html {
    let totals = all.totals.as_ref();
    let rates = totals.and_then(|it| it.rates);
    let none = v1::History::default();
    let history = totals.and_then(|it| it.history.as_ref()).unwrap_or(&none);
    let line = |values: &[f32], tone: Tone| spark(values, 0, tone);
    let worst = all.queues.first().map(|it| it.activity.as_ref());
    let worst = Tone::of(super::parts::kind(worst.flatten())).or_calm();
    let is_dying = history.dead.iter().any(|it| *it > 0.0);
    let (dying, remark) = match is_dying {
        true => (Tone::Warning, "the line shows new ones"),
        false => (Tone::Calm, ""),
    };
    let (published, done) = (rates.map(|it| it.received), rates.map(|it| it.done));
    let (ready, dead) = (totals.map(|it| it.ready), totals.map(|it| it.dead_letters));
    html! {
        dl id="figures" {
            (figure_above("Published", published.map(rate), "a second",
                line(&history.received, Tone::Calm)))
            (figure_above("Done or read", done.map(rate), "a second",
                line(&history.done, Tone::Calm)))
            (figure_above("Waiting", ready.map(count), "in queues", line(&history.backlog, worst)))
            (figure_above("Dead letters", dead.map(count), remark,
                line(&history.dead, dying)))
        }
    }
}

/// The flow, and the tables with its figures.
fn objects(all: &v1::OverviewResponse, namespace: &str) -> Html {
    let scope = match all.namespaces.as_slice() {
        [only] if namespace.is_empty() => only.as_str(),
        _ => namespace,
    };
    let list = |page: &'static str| Href::to(page).with("ns", namespace);
    let queues = all.queues.iter();
    let mut rows: Vec<FlowRow> = queues
        .filter_map(|it| FlowRow::of_queue(it, scope))
        .collect();
    rows.extend(all.groups.iter().map(|it| FlowRow::of_group(it, scope)));
    FlowRow::keep_first(&mut rows, FLOW_ROWS_MAX);
    let total = all.queue_count + all.group_count.unwrap_or(0);
    let others = total.saturating_sub(rows.len() as u64);
    let flow = Flow {
        rows,
        topics: &all.topics,
        scope,
        more: Tile::more(list("queues"), others, "queues and groups"),
    };
    let topics = &all.topics[..all.topics.len().min(TOPICS_MAX)];
    let rest = |order: &str, page: &'static str, shown: usize, total: u64| {
        html! {
            (aside(order))
            @if total > shown as u64 { a.more href=(list(page)) { "All " (count(total)) " →" } }
        }
    };
    html! {
        @if !flow.rows.is_empty() { (flow.card("Flow")) }
        @if all.queue_count > 0 {
            @let more = rest("Worst first", "queues", all.queues.len(), all.queue_count);
            @let body = match all.queues.is_empty() {
                true => nothing("No queue holds messages, or was used in the last hour."),
                false => tables::queues(&all.queues, scope),
            };
            (card("queues", "Queues", more, body))
        }
        @if !all.groups.is_empty() || all.group_count.is_none() {
            @let total = all.group_count.unwrap_or(0);
            @let more = rest("Worst first", "groups", all.groups.len(), total);
            (card("groups", "Groups", more, html! {
                @if !all.groups.is_empty() { (tables::groups(&all.groups, scope)) }
                @if all.group_count.is_none() {
                    (nothing("Groups of shards without a leader are not known."))
                }
            }))
        }
        @if !topics.is_empty() {
            @let more = rest("Busiest first", "topics", topics.len(), all.topic_count);
            (card("topics", "Topics and exchanges", more, tables::topics(topics, scope)))
        }
    }
}

/// Nothing for a caller that may not see the brokers.
fn broker_card(machines: &[v1::BrokerState]) -> Html {
    html! {
        @if !machines.is_empty() {
            (card("brokers", "Brokers", html! {}, brokers::brief(machines)))
        }
    }
}

fn connections(all: &v1::OverviewResponse, namespace: &str) -> Html {
    let list = Href::to("connections").with("ns", namespace);
    let rows = html! {
        @for entry in &all.connections {
            tr {
                td { a href=(list.clone().with("protocol", &entry.protocol)) {
                    (Plain(protocol_name(&entry.protocol)))
                } }
                td { (count(entry.connections)) }
            }
        }
    };
    let body = match all.connections.is_empty() {
        true => nothing("No connection is to be seen."),
        false => table(&["Protocol", "Open"], rows),
    };
    let remark = match all.brokers_serving < all.brokers {
        true => "Only at brokers that answer",
        false => "",
    };
    card("connections", "Connections", aside(remark), body)
}

/// A sentence about the causes of the first queue's dead letters, if these are new.
async fn main_cause(visit: &Visit<'_>, all: &v1::OverviewResponse) -> Option<String> {
    let queue = all.dead_letters.first()?;
    if queue.activity.as_ref()?.recent_dead_letters == 0 {
        return None;
    }
    let address: Address = queue.address.parse().ok()?;
    let letters = match keeps_letters(queue) {
        true => address,
        false => address.dead_letter()?,
    };
    let key = format!("{} {letters}", all.cluster_id);
    let lock = || CAUSES.lock().unwrap_or_else(PoisonError::into_inner);
    {
        let mut known = lock();
        known.retain(|it| it.at.elapsed() < CAUSE_KEPT_FOR);
        if let Some(found) = known.iter().find(|it| it.key == key) {
            return found.sentence.clone();
        }
        if known.len() >= CAUSES_MAX {
            return None;
        }
        known.push(KnownCause {
            key: key.clone(),
            at: Instant::now(),
            sentence: None,
        });
    }
    let causes = timeout(CAUSE_WITHIN, visit.cluster.causes(&visit.caller, &letters));
    let sentence = cause_sentence(&causes.await.ok()?.ok()?);
    if let Some(entry) = lock().iter_mut().find(|it| it.key == key) {
        entry.sentence.clone_from(&sentence);
    }
    sentence
}

fn cause_sentence(counts: &v1::CausesResponse) -> Option<String> {
    let most = counts
        .causes
        .first()
        .filter(|_| counts.scanned >= counts.total)?;
    let cause = most.cause.as_ref()?;
    let words = match cause.note.as_str() {
        "" => death_words(cause.reason()).to_lowercase(),
        note => format!("“{note}”"),
    };
    Some(if most.letters >= counts.total {
        format!("All have one cause: {words}.")
    } else if most.letters * 2 > counts.total {
        format!("Most have one cause: {words}.")
    } else {
        let causes = counted(counts.causes.len() as u64, "cause");
        format!("They have at least {causes}. The most frequent one: {words}.")
    })
}
