//! The tab of dead letters: their causes, the tasks that send them back, and the letters.

use futures::future::join4;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::redrive::State;
use millrace_types::Address;

use super::ShownQueue;
use crate::actions::{self, Offered};
use crate::format::{count, counted, moment};
use crate::links::{self, Href};
use crate::pages::parts::{
    Tone, address_link, aside, card, death_words, known, nothing, reason, state, table,
};
use crate::pages::search;
use crate::reply::Fault;
use crate::text::{Plain, Short};
use crate::visit::Visit;

/// With more dead letters the page does not refresh itself, since each refresh reads them all.
const REFRESHED_MAX: u64 = 5_000;

/// The bytes of notes in the table of causes. Each note is in two links, percent-encoded.
const NOTE_BYTES_MAX: usize = 6_000;

pub(super) struct DeadTab {
    pub(super) content: Html,
    /// The tab may be made again every few seconds.
    pub(super) is_cheap: bool,
}

pub(super) async fn tab(visit: &Visit<'_>, queue: &ShownQueue<'_>) -> Result<DeadTab, Fault> {
    let holder = match holder(visit, queue) {
        Ok(holder) => holder,
        Err(sentence) => {
            let body = html! { p.none { (sentence) } };
            let content = card("causes", "Dead letters", html! {}, body);
            return Ok(DeadTab {
                content,
                is_cheap: true,
            });
        }
    };
    let (cluster, caller) = (visit.cluster, &visit.caller);
    let tasks = v1::ListRedrivesRequest {
        address: holder.to_string(),
        ..v1::ListRedrivesRequest::default()
    };
    let (causes, tasks, offered, letters) = join4(
        cluster.causes(caller, &holder),
        cluster.redrives(caller, tasks),
        actions::offered(visit, &holder),
        search::card(visit, &holder, "Messages"),
    )
    .await;
    let (letters, causes) = (letters?, causes.map_err(Fault::from));
    let tasks = tasks.map(|it| it.redrives).unwrap_or_default();
    let total = causes.as_ref().ok().map(|it| it.total);
    let content = html! {
        @match &causes {
            Ok(causes) => { (by_cause(visit, queue, &holder, causes, &offered)) }
            Err(fault) => { (card("causes", "By cause", html! {}, reason(fault))) }
        }
        @if !tasks.is_empty() { (card("redrives", "Redrives", html! {}, task_table(&tasks))) }
        @if total != Some(0) { (letters) }
    };
    let is_cheap = total.is_none_or(|it| it <= REFRESHED_MAX);
    Ok(DeadTab { content, is_cheap })
}

/// The queue that has the dead letters, or a sentence about where they go. With the field `own`,
/// the queue itself has those of other queues.
fn holder(visit: &Visit<'_>, queue: &ShownQueue<'_>) -> Result<Address, Html> {
    if !visit.query.text("own").is_empty() {
        return Ok(queue.address.clone());
    }
    let rule = queue.spec.and_then(|it| it.dead_letter.as_ref());
    let Some(rule) = rule.filter(|_| queue.dead_letters().is_none()) else {
        return queue.address.dead_letter().ok_or_else(|| html! {});
    };
    rule.queue.parse::<Address>().map_err(|_| {
        html! {
            @if rule.drop { "This queue drops messages that would become dead letters." }
            @else if rule.by_subject { "Each dead letter goes to the queue named by its subject." }
            @else {
                "Dead letters are routed by "
                (address_link(&rule.topic, queue.address.namespace())) "."
            }
        }
    })
}

fn by_cause(
    visit: &Visit<'_>,
    queue: &ShownQueue<'_>,
    holder: &Address,
    counts: &v1::CausesResponse,
    offered: &Offered,
) -> Html {
    if counts.total == 0 {
        return card(
            "causes",
            "By cause",
            html! {},
            nothing("There are no dead letters."),
        );
    }
    let is_shared = matches!(holder, Address::Queue { .. });
    let look = links::tab(queue.address, "dead").at("messages");
    let look = look.with("own", visit.query.text("own"));
    let send = Href::to("send-back").with("address", holder);
    let shown = fitting_causes(&counts.causes);
    let listed: u64 = shown.iter().map(|it| it.letters).sum();
    let others = counts.scanned.saturating_sub(listed);
    let rows = html! {
        @for (entry, cause) in shown.iter().filter_map(|it| Some((it, it.cause.as_ref()?))) {
            tr {
                td.wrap {
                    @if cause.note.is_empty() { small { "no note" } }
                    @else { code { (Short(&cause.note, 200)) } }
                }
                td.l {
                    (death_words(cause.reason()))
                    @if is_shared { " in " (address_link(&cause.queue, holder.namespace())) }
                }
                td { (count(entry.letters)) }
                td { (known(entry.first.map(moment))) }
                td { (known(entry.last.map(moment))) }
                td {
                    a.button href=(with_cause(&look, cause)) { "Look" }
                    @if offered.send_back {
                        " " a.button href=(with_cause(&send, cause)) { "Send back…" }
                    }
                }
            }
        }
    };
    let beside = html! {
        @if is_shared { small { "In " (address_link(&holder.to_string(), holder.namespace())) } }
        (aside(&extent(counts)))
        @if offered.send_back { a.button href=(send) { "Send all back…" } }
        @if offered.purge && !is_shared {
            a.button.bad href=(Href::to("purge").with("address", holder)) { "Purge messages…" }
        }
    };
    let columns = [
        "Note of the consumer",
        "<Reason",
        "Messages",
        "First",
        "Last",
        "Action",
    ];
    let body = html! {
        (table(&columns, rows))
        @if others > 0 { p.none { "Other causes, or none: " (counted(others, "message")) "." } }
    };
    card("causes", "By cause", beside, body)
}

fn fitting_causes(all: &[v1::CauseCount]) -> &[v1::CauseCount] {
    let mut note_bytes = 0;
    let fitting = all.iter().take_while(|entry| {
        note_bytes += entry.cause.as_ref().map_or(0, |it| it.note.len());
        note_bytes <= NOTE_BYTES_MAX
    });
    &all[..fitting.count()]
}

fn extent(counts: &v1::CausesResponse) -> String {
    let (scanned, total) = (count(counts.scanned), count(counts.total));
    match counts.scanned >= counts.total {
        true => format!("All {total} were read"),
        false => format!("The oldest {scanned} of {total} were read"),
    }
}

/// A link that selects exactly one cause. An empty note is a cause too, so its field stays.
fn with_cause(href: &Href, cause: &v1::Cause) -> Href {
    let href = href.clone().with("queue", &cause.queue);
    let href = href.with("reason", cause.reason().as_str_name());
    href.with_even_empty("note", &cause.note)
}

fn task_table(tasks: &[v1::Redrive]) -> Html {
    let rows = html! {
        @for task in tasks {
            @let (tone, words) = match task.state() {
                State::Running => (Tone::Calm, "Running"),
                State::Cancelling => (Tone::Neutral, "Stopping"),
                State::Cancelled => (Tone::Neutral, "Stopped"),
                State::Completed => (Tone::Good, "Complete"),
                State::Failed => (Tone::Bad, "Failed"),
                State::Unspecified => (Tone::Neutral, "Unknown"),
            };
            @let note = task.request.as_ref().and_then(|it| it.note.as_deref());
            tr {
                td { (known(task.started_at.map(moment))) }
                td.l.wrap {
                    (state(tone, words))
                    @if let Some(error) = &task.error { " " (Plain(&error.message)) }
                }
                td.l { @if let Some(note) = note { code { (Short(note, 60)) } } @else { "any" } }
                td { (count(task.examined)) " of " (count(task.total)) }
                td { (count(task.targets.iter().map(|it| it.sent).sum())) }
            }
        }
    };
    table(&["Started", "<State", "<Note", "Examined", "Sent"], rows)
}
