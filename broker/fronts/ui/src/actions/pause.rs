//! Pauses and resumes a queue. The form names the state, so sending it twice changes nothing.

use hyper::StatusCode;
use maud::html;
use millrace_cluster::Paused;

use super::{Target, lacking, offered, queue};
use crate::links::Href;
use crate::query::Query;
use crate::reply::{Fault, Reply};
use crate::visit::Visit;

pub(super) async fn show(visit: &Visit<'_>) -> Result<Reply, Fault> {
    page(visit, None).await
}

pub(super) async fn run(visit: &Visit<'_>, form: &Query) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    let has = |field| form.get(field).is_some();
    let (action, wanted) = match (has("resume"), has("delivery"), has("publishing")) {
        (true, _, _) => ("resume", Paused::Nothing),
        (false, true, true) => ("pause", Paused::Everything),
        (false, true, false) => ("pause", Paused::Delivery),
        (false, false, true) => ("pause", Paused::Publishing),
        (false, false, false) => {
            let fault = Fault::new(StatusCode::BAD_REQUEST, "Choose what to pause.");
            return page(visit, Some(fault)).await;
        }
    };
    let target = Target::of(&address);
    let paused = visit.cluster.pause(&visit.caller, &address, wanted).await;
    target.audited(visit, action, paused)?;
    match queue(visit, &address).await {
        Ok((_, now)) if now.condition.paused != wanted => {
            let text = "The queue's declaration pauses more than that: change spec.paused there.";
            page(visit, Some(Fault::new(StatusCode::CONFLICT, text))).await
        }
        _ => Ok(Reply::redirect(&target.page)),
    }
}

async fn page(visit: &Visit<'_>, fault: Option<Fault>) -> Result<Reply, Fault> {
    let address = visit.query.address("address")?;
    let target = Target::of(&address);
    let paused = queue(visit, &address).await?.1.condition.paused;
    if !offered(visit, &address).await.pause {
        return Err(lacking("manage", &target));
    }
    let is_paused = paused != Paused::Nothing;
    let stops_delivery = paused.stops_delivery() || !is_paused;
    let state = match paused {
        Paused::Nothing => "Nothing is paused",
        Paused::Delivery => "Delivery is paused",
        Paused::Publishing => "Publishing is paused",
        Paused::Everything => "Delivery and publishing are paused",
    };
    let content = html! {
        section {
            header { h2 { (state) } }
            form method="post" action=(Href::to("pause").with("address", &address)) {
                div.pad {
                    p { label {
                        input type="checkbox" name="delivery" checked[stops_delivery];
                        " Delivery to consumers"
                    } }
                    p { label {
                        input type="checkbox" name="publishing" checked[paused.stops_publishing()];
                        " Publishing"
                    } }
                }
                div.plan {
                    p.grow {
                        "Messages stay in the queue, and consumers can acknowledge what they hold. "
                        "While publishing is paused, publishers are refused."
                    }
                    (target.cancel())
                    button.go[!is_paused] { "Pause" }
                    @if is_paused { button.go name="resume" value="all" { "Resume" } }
                }
            }
        }
    };
    Ok(target.page(visit, "Pause or resume", fault.as_ref(), content))
}
