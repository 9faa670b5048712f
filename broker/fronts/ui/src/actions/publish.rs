//! Publishes one message: a new one, or a repaired copy of the dead letter that `from` and `offset`
//! name. The dead letter is removed only on request, and after its copy is acknowledged.

mod draft;

use hyper::StatusCode;
use maud::{Html, html};
use millrace_cluster::{Acknowledge, Acknowledged, Entries, Partitioning, Publish, Taken};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Offset, Refusal};
use prost::Message as _;

use super::declared::input;
use super::remove::{DELIVERED, cancel, is_removable, peeked};
use super::{Target, lacking, offered, same_log, spend_ticket, ticket};
use crate::format::counted;
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::text::Plain;
use crate::visit::Visit;
use draft::{Draft, properties};

/// Upper bound for a payload that is put into the form, whose own limit has room for it. It also
/// bounds an origin, which takes a multiple of its size while it is edited.
const REPAIR_BYTES_MAX: usize = 1 << 20;

/// The dead letter that is being repaired.
struct Original {
    address: Address,
    offset: Offset,
    message: v1::Message,
    log: String,
    is_removable: bool,
}

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    let original = original(visit).await?;
    let draft = original.as_ref().map(|it| Draft::of(&it.message));
    let (draft, form) = (draft.unwrap_or_default(), Query::default());
    page(visit, &draft, &form, original.as_ref(), None).await
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    spend_ticket(visit, form).await?;
    let (target, original) = (Target::of(&address), original(visit).await?);
    let draft = Draft::typed(form);
    if form.get("remove").is_some() && original.as_ref().is_some_and(|it| !it.is_removable) {
        let text = "A consumer has had the dead letter meanwhile, so nothing was published.";
        let fault = Fault::new(StatusCode::CONFLICT, text);
        return page(visit, &draft, form, original.as_ref(), Some(fault)).await;
    }
    let base = original.as_ref().map(|it| it.message.clone());
    let message = draft.message(&base.unwrap_or_default(), form, visit.editors);
    let published = match (message, form.number::<u32>("partition")) {
        (Ok(message), Ok(partition)) => {
            let sent = send(visit, address, partition, message).await;
            target.audited(visit, "publish", sent)
        }
        (Err(fault), _) | (_, Err(fault)) => Err(fault),
    };
    let acknowledged = match published {
        Ok(acknowledged) => acknowledged,
        Err(fault) => return page(visit, &draft, form, original.as_ref(), Some(fault)).await,
    };
    let (title, is_lost) = match &acknowledged.taken {
        Taken::Routed(routed) if routed.copies == 0 => ("Not routed", true),
        taken if is_duplicate(taken) => ("Not published", true),
        _ => ("Published", false),
    };
    let removal = match &original {
        Some(original) if form.get("remove").is_some() && !is_lost => remove(visit, original).await,
        Some(_) => "The dead letter stays.".to_owned(),
        None => String::new(),
    };
    let text = html! { p { (place(&acknowledged)) " " (Plain(&removal)) } };
    Ok(target.done(visit, title, text))
}

async fn send(
    visit: &Visit<'_>,
    address: Address,
    partition: Option<u32>,
    message: v1::Message,
) -> Result<Acknowledged, Refusal> {
    let publish = Publish {
        address,
        entries: Entries::new(vec![message], Vec::new())?,
        partitioning: partition.map_or(Partitioning::ByKey, Partitioning::All),
        acknowledge: Acknowledge::OnSync,
    };
    let caller = visit.caller.clone().at_most_once();
    let result = visit.cluster.publish(&caller, publish).await.pop();
    result.ok_or_else(|| Refusal::new(ErrorCode::Internal, "the publish has no result"))?
}

fn is_duplicate(taken: &Taken) -> bool {
    matches!(taken, Taken::Repeated(_)) || matches!(taken, Taken::Routed(it) if it.is_repeated)
}

fn place(acknowledged: &Acknowledged) -> String {
    match &acknowledged.taken {
        taken if is_duplicate(taken) => "An earlier message had this deduplication id.".to_owned(),
        Taken::Stored(offsets) => format!("The message is stored at offset {}.", offsets.start),
        Taken::Routed(routed) if routed.copies == 0 => "No binding fits the message.".to_owned(),
        Taken::Routed(routed) => {
            let targets = counted(u64::from(routed.copies), "target");
            format!("The exchange has passed the message on to {targets}.")
        }
        _ => "The message is taken.".to_owned(),
    }
}

/// Removes the dead letter, and says what has become of it.
async fn remove(visit: &Visit<'_>, original: &Original) -> String {
    match cancel(visit, &original.address, original.offset).await {
        Ok(()) => "The dead letter is removed.".to_owned(),
        Err(fault) => format!("The dead letter was not removed: {}", fault.text),
    }
}

async fn original(visit: &Visit<'_>) -> Result<Option<Original>, Fault> {
    if visit.query.get("from").is_none() {
        return Ok(None);
    }
    if !visit.shows_payloads {
        let text = "This page shows no payloads, so it cannot repair a message.";
        return Err(Fault::new(StatusCode::FORBIDDEN, text));
    }
    let address = visit.query.address("from")?;
    let offset = visit.query.number::<u64>("offset")?;
    let offset = Offset::new(offset.ok_or_else(|| Fault::field("offset", "is missing"))?);
    let log = same_log(visit, &address).await?;
    let found = peeked(visit, &address, offset).await?;
    let is_removable = is_removable(&found);
    let message = v1::Message::decode(found.message);
    let message = message.map_err(|it| Refusal::new(ErrorCode::Internal, it.to_string()))?;
    let origin_bytes = message.origin.as_ref().map_or(0, |it| it.header.len());
    if message.payload.len().max(origin_bytes) > REPAIR_BYTES_MAX {
        let text = "The message has more than 1 MiB. Save it, and use millrace publish.";
        return Err(Fault::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    Ok(Some(Original {
        address,
        offset,
        message,
        log,
        is_removable,
    }))
}

async fn page(
    visit: &Visit<'_>,
    draft: &Draft,
    form: &Query,
    original: Option<&Original>,
    fault: Option<Fault>,
) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    let target = Target::of(&address);
    if !offered(visit, &address).await.publish {
        return Err(fault.unwrap_or_else(|| lacking("publish", &target)));
    }
    if fault.is_none()
        && let Err(refusal) = visit.cluster.locate(&visit.caller, &address).await
        && [ErrorCode::NoSuchQueue, ErrorCode::NoSuchTopic].contains(&refusal.code)
    {
        return Err(refusal.into());
    }
    let (title, removal) = match original {
        Some(original) => ("Repair and publish", removal(visit, original).await),
        None => ("Publish", html! {}),
    };
    let mut base = original.map(|it| it.message.clone()).unwrap_or_default();
    let (ticket, (properties, _)) = (ticket(visit)?, properties(&mut base, form));
    let log = original.map_or("", |it| it.log.as_str());
    let action = Href::to("publish").keeping(&visit.query).with("log", log);
    let content = html! {
        section {
            header { h2 { "The message" } }
            form method="post" action=(action) {
                (ticket)
                (draft.fields())
                details.properties open[fault.is_some()] {
                    summary { "Delay, id, reply-to and more" }
                    (properties)
                    @if !address.is_queue() {
                        div.settings { (input(form, "partition", "Partition", Some("By key"))) }
                    }
                }
                (removal)
                div.plan {
                    p.grow {
                        @if original.is_some() {
                            "The copy keeps the properties and headers that are not shown here."
                        } @else {
                            "Consumers get it like any other message."
                        }
                    }
                    (target.cancel())
                    button.go { "Publish" }
                }
            }
        }
    };
    Ok(target.page(visit, title, fault.as_ref(), content))
}

async fn removal(visit: &Visit<'_>, original: &Original) -> Html {
    let may_remove = offered(visit, &original.address).await.purge;
    html! {
        @if may_remove && !original.is_removable {
            p.pad { "The dead letter stays. " (DELIVERED) }
        } @else if may_remove {
            p.pad { label {
                input type="checkbox" name="remove";
                " Remove the dead letter afterwards"
            } }
        }
    }
}
