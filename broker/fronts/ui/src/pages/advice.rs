//! Says why an object has its verdict, and what to do first.

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use millrace_types::{ErrorCode, Refusal};

use super::Page;
use super::parts::{Tone, kind};
use crate::format::age;
use crate::layout::user_name;
use crate::reply::Fault;
use crate::text::{Lines, Plain};

/// The box below an object's name.
pub(super) fn why(activity: Option<&v1::Activity>) -> Html {
    let kind = kind(activity);
    let verdict = activity.and_then(|it| it.verdict.as_ref());
    let departure = activity.and_then(|it| it.last_departure.as_ref());
    let departure = departure.filter(|it| kind == Kind::NobodyConsumes && !it.principal.is_empty());
    let evidence = verdict.map_or("", |it| it.evidence.as_str());
    html! {
        section id="why" class={ "why " (Tone::of(kind).class()) } {
            h2.is {
                (kind.words())
                @if let Some(since) = verdict.and_then(|it| it.since) {
                    " " small { "for " (age(since)) }
                }
            }
            @if !evidence.is_empty() { p { (Plain(evidence)) } }
            @if let Some(departure) = departure {
                p { "The last consumer's user was " b { (Plain(user_name(&departure.principal))) } }
            }
            (drop_policy(activity.map_or("", |it| &it.drop_policy)))
            @if !kind.runbook().is_empty() {
                details id="advice" {
                    summary { "What to do" }
                    p { (remedy(kind)) }
                    p { small { "Runbook: " code { "docs/runbooks.md#" (kind.runbook()) } } }
                }
            }
        }
    }
}

/// The YAML that declares drops as intended, unless it is empty.
pub(super) fn drop_policy(yaml: &str) -> Html {
    html! {
        @if !yaml.is_empty() {
            details { summary { "If that is intended" } pre tabindex="0" { (Lines(yaml)) } }
        }
    }
}

/// False for other outages, such as an overloaded broker or rights that cannot be checked.
pub(super) const fn lacks_leader(refusal: &Refusal) -> bool {
    matches!(
        refusal.code,
        ErrorCode::NotLeader | ErrorCode::ShardUnavailable
    )
}

/// The box for an object whose shard does not answer.
pub(super) fn unanswered(fault: &Fault) -> Html {
    html! {
        section id="why" class="why bad" {
            h2.is { (Kind::NoLeader.words()) }
            p { "Its shard does not answer, so its figures are not known." }
            p { (remedy(Kind::NoLeader)) }
            p { small { (Plain(&fault.text)) } }
            a href="brokers" { "See the brokers →" }
        }
    }
}

/// The page of a topic or group of which only the name is known.
pub(super) fn page_without_leader(name: &str, head: Html, fault: &Fault) -> Page {
    Page {
        status: fault.status,
        ..Page::live(name, html! { (head) (unanswered(fault)) })
    }
}

const fn remedy(kind: Kind) -> &'static str {
    match kind {
        Kind::NoLeader => {
            "A shard needs a majority of its brokers. Bring the missing ones back with their disks."
        }
        Kind::Missed => {
            "The topic removed messages before they were read. Give it a longer retention, or \
             read faster. Only their publisher can send the missed ones again."
        }
        Kind::Dropping => {
            "Only their publisher can send them again. Mend the consumers or bindings, raise the \
             limit, or add a dead-letter queue."
        }
        Kind::Paused => "Resume the queue. If its declaration pauses it, remove spec.paused.",
        Kind::Full => "Add consumers, or raise the limit or quota that is named above.",
        Kind::BindingStalled => {
            "The tab Bindings has the reason for each topic. Messages wait in the topic for as \
             long as its retention keeps them. Dead letters wait until their target takes them."
        }
        Kind::NobodyConsumes => {
            "Start the consumers, and read their logs: they may crash, or be refused. If messages \
             are meant to wait here, switch this health status off in spec.alerts or a QueuePolicy."
        }
        Kind::ConsumersStuck => {
            "Look at what the consumers wait for, or restart them. Their messages are then \
             delivered again."
        }
        Kind::WaitsForTransaction => {
            "The command `millrace transactions` shows the open transactions, and aborts one. \
             Otherwise each ends at its producer's time limit."
        }
        Kind::Failing => {
            "The notes of dead letters and parked messages say what fails. Fix that, and then \
             send the dead letters back. For a message that keeps returning, read the logs of \
             its consumers."
        }
        Kind::FallsBehind => {
            "Add consumers, or make them faster. A group cannot use more members than its topics \
             have partitions."
        }
        Kind::Rebalancing => {
            "Members keep leaving and joining. Look for restarts, and for work that takes longer \
             than their timeouts allow."
        }
        Kind::Unspecified | Kind::KeepsUp | Kind::Idle => "",
    }
}
