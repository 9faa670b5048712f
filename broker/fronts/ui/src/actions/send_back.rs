//! Sends dead letters back: those of one cause, or all. The form carries the offset and the count
//! of its dry run, so letters that die later stay, and a form that is sent twice moves no others.

pub(super) mod progress;

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::death::Reason;
use millrace_proto::v1::redrive::State;
use millrace_types::Address;

use super::{Target, lacking, offered};
use crate::format::{count, counted};
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::{Plain, Short};
use crate::visit::Visit;

/// The cluster lists this many causes, and counts further ones among the others.
const CAUSES_MAX: usize = 50;
const NOTE_CHARS_MAX: usize = 80;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    if let Some(id) = visit.query.get("task") {
        return progress::show(visit, &address, id).await;
    }
    let (target, cause) = (Target::of(&address), cause(&visit.query)?);
    let mut found = visit.cluster.causes(&visit.caller, &address).await?;
    if !offered(visit, &address).await.send_back {
        return Err(lacking("manage", &target));
    }
    let may_have_more = cause.is_none() && found.causes.len() >= CAUSES_MAX;
    let unlisted = if may_have_more { found.others } else { 0 };
    found
        .causes
        .retain(|it| cause.is_none() || it.cause == cause);
    let letters = unlisted + found.causes.iter().map(|it| it.letters).sum::<u64>();
    let action = Href::to("send-back").keeping(&visit.query);
    let action = action.with("before", found.before).with("letters", letters);
    let bound = if unlisted > 0 { "up to " } else { "" };
    let messages = format!("{bound}{}", counted(letters, "message"));
    let content = html! {
        @if found.scanned < found.total {
            section.why.warn { p {
                "Only the oldest " (count(found.scanned)) " of " (count(found.total))
                " dead letters were read. Repeat this afterwards for the others."
            } }
        }
        section {
            header { h2 { "Dry run: " (messages) " would go back" } }
            @if letters == 0 {
                div.plan { p.grow { "No such dead letter waits here." } (target.cancel()) }
            } @else {
                (table(&found.causes, unlisted))
                p.plan { "Each arrives once, in its source queue. Later ones stay." }
                form.plan method="post" action=(action) {
                    label.grow {
                        "Messages a second "
                        input type="number" name="rate" min="1" placeholder="No limit";
                    }
                    (target.cancel())
                    button.go { "Send back " (messages) }
                }
            }
        }
    };
    Ok(target.page(visit, "Send back", None, content))
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    if let Some(id) = visit.query.get("task") {
        return progress::stop(visit, &address, id).await;
    }
    let request = request(&address, &visit.query, form)?;
    if let Some(earlier) = same_task(visit, &request).await {
        return Ok(Reply::redirect(progress::href(&address, &earlier)));
    }
    let started = visit.cluster.start_redrive(&visit.caller, request.clone());
    let id = match Target::of(&address).audited(visit, "send_back", started.await) {
        Ok(task) => task.id,
        // The same form may have started its task at this very moment.
        Err(fault) => same_task(visit, &request).await.ok_or(fault)?,
    };
    Ok(Reply::redirect(progress::href(&address, &id)))
}

fn request(
    address: &Address,
    query: &Query,
    form: &Query,
) -> Result<v1::StartRedriveRequest, Fault> {
    let shown = |field| {
        let number = query.number::<u64>(field)?;
        number.ok_or_else(|| Fault::field(field, "is missing; it comes from the dry run"))
    };
    let cause = cause(query)?;
    Ok(v1::StartRedriveRequest {
        address: address.to_string(),
        messages_max: Some(shown("letters")?),
        before: Some(shown("before")?),
        messages_per_second: form.number::<u64>("rate")?.unwrap_or_default(),
        died_in: cause.as_ref().map(|it| it.queue.clone()),
        reason: cause.as_ref().map(|it| it.reason),
        whole_note: cause.is_some(),
        note: cause.map(|it| it.note),
        exclusive: true,
        ..Default::default()
    })
}

/// The id of a task that runs for this request, or has sent all that it asks for.
async fn same_task(visit: &Visit<'_>, request: &v1::StartRedriveRequest) -> Option<String> {
    let list = v1::ListRedrivesRequest {
        address: request.address.clone(),
        id: String::new(),
    };
    let tasks = visit.cluster.redrives(&visit.caller, list).await.ok()?;
    let same = tasks.redrives.into_iter().find(|task| {
        let is_whole = Some(progress::sent(task)) == request.messages_max;
        task.request.as_ref() == Some(request) && (task.state() == State::Running || is_whole)
    });
    same.map(|task| task.id)
}

/// `None` stands for all causes. A missing note is an empty one.
fn cause(query: &Query) -> Result<Option<v1::Cause>, Fault> {
    let fields = ["queue", "reason", "note"];
    if fields.iter().all(|field| query.get(field).is_none()) {
        return Ok(None);
    }
    let reason = Reason::from_str_name(&query.required("reason")?.to_ascii_uppercase());
    let reason = reason.ok_or_else(|| Fault::field("reason", "is not known"))?;
    Ok(Some(v1::Cause {
        queue: query.address("queue")?.to_string(),
        reason: reason.into(),
        note: query.text("note").to_owned(),
    }))
}

fn table(causes: &[v1::CauseCount], unlisted: u64) -> Html {
    let rows = causes.iter();
    let rows = rows.filter_map(|it| Some((it.cause.as_ref()?, it.letters)));
    html! {
        table {
            thead { tr { th { "Goes to" } th.l { "Cause" } th.l { "Note" } th { "Messages" } } }
            tbody {
                @for (cause, letters) in rows {
                    tr {
                        td { (Plain(&cause.queue)) }
                        td.l { (words(cause.reason())) }
                        td.l { (Short(&cause.note, NOTE_CHARS_MAX)) }
                        td { (count(letters)) }
                    }
                }
                @if unlisted > 0 {
                    tr { td colspan="3" { "Further causes, at most" } td { (count(unlisted)) } }
                }
            }
        }
    }
}

const fn words(reason: Reason) -> &'static str {
    match reason {
        Reason::Unspecified => "Unknown",
        Reason::MaxDeliveries => "Failed too often",
        Reason::Rejected => "Rejected",
        Reason::Expired => "Expired",
        Reason::Displaced => "Displaced",
    }
}
