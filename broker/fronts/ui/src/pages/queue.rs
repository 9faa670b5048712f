//! The page of a queue: why it has its verdict, its figures, its last hour and its tabs.

mod dead;
mod neighbours;

use futures::future::join;
use maud::{Html, html};
use millrace_proto::v1;
use millrace_types::Address;

use super::chart::{Series, last_hour};
use super::parts::{
    Tab, Tone, aside, card, chosen_tab, consumer_count, figure, heading, queue_stats, settings,
    tab_bar, table, warnings,
};
use super::{Page, advice, named, search, tables};
use crate::actions::{self, Offered};
use crate::format::{bytes, count};
use crate::links::Href;
use crate::reply::Fault;
use crate::visit::Visit;

/// Queues with a similar name among which the declaration of one without a leader is sought.
const SIMILAR_MAX: u32 = 100;

/// A queue as its leader describes it.
struct ShownQueue<'a> {
    address: &'a Address,
    described: &'a v1::DescribeResponse,
    summary: &'a v1::Summary,
    spec: Option<&'a v1::QueueSpec>,
}

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let address = named(&visit.query, "queue")?;
    let described = visit.cluster.describe_object(&visit.caller, &address);
    let (described, offered) = join(described, actions::offered(visit, &address)).await;
    let described = match described {
        Ok(described) => described,
        Err(refusal) if advice::lacks_leader(&refusal) => {
            return Ok(without_leader(visit, &address, &refusal.into()).await);
        }
        Err(refusal) => return Err(refusal.into()),
    };
    let none = v1::Summary::default();
    let queue = ShownQueue {
        address: &address,
        described: &described,
        summary: described.summary.as_ref().unwrap_or(&none),
        spec: described.effective_queue(),
    };
    let (activity, tabs) = (queue.summary.activity.as_ref(), queue.tabs());
    let chosen = chosen_tab(visit, &tabs)?;
    let mut is_live = !search::is_narrowed(visit);
    let tab = match chosen {
        "messages" => search::card(visit, &address, "Messages").await?,
        "dead" => {
            let letters = dead::tab(visit, &queue).await?;
            is_live &= letters.is_cheap;
            letters.content
        }
        "consumers" => neighbours::consumers(visit, &queue)?,
        "bindings" => neighbours::bindings(visit, &queue)?,
        _ => settings(&address, &described),
    };
    let content = html! {
        (head(&address, queue.buttons(visit, &offered)))
        (advice::why(activity))
        (warnings(&described))
        (queue.figures())
        (neighbours::picture(&queue))
        (last_hour(activity, &series(), Some("Waiting")))
        (tab_bar(&address, &tabs, chosen))
        @if chosen == "settings" { (super::policies::sources(address.namespace(), &described)) }
        (tab)
        @if chosen == "messages" { (queue.exits()) }
    };
    Ok(Page::live(address.name(), content).refreshed_if(is_live))
}

fn head(address: &Address, buttons: Html) -> Html {
    let list = Href::to("queues").with("ns", address.namespace());
    let path = format!("Queues / {}", address.namespace());
    heading(list, &path, address.name(), buttons)
}

fn series<'a>() -> [Series<'a>; 4] {
    [
        Series {
            label: "In",
            tone: Tone::Calm,
            values: |it| &it.received,
        },
        Series {
            label: "Done",
            tone: Tone::Good,
            values: |it| &it.done,
        },
        Series {
            label: "Failed",
            tone: Tone::Neutral,
            values: |it| &it.failed,
        },
        Series {
            label: "Dead",
            tone: Tone::Warning,
            values: |it| &it.dead,
        },
    ]
}

/// The page with what this broker's copy of the catalogue says.
async fn without_leader(visit: &Visit<'_>, address: &Address, fault: &Fault) -> Page {
    let request = v1::ListRequest {
        kind: v1::list_request::Kind::Queue.into(),
        namespace: address.namespace().to_owned(),
        name: address.name().to_owned(),
        page_size: SIMILAR_MAX,
        with_declarations: true,
        ..v1::ListRequest::default()
    };
    let listed = visit.cluster.list_objects(&visit.caller, request).await;
    let (items, wanted) = (listed.unwrap_or_default().items, address.to_string());
    let found = items.into_iter().find(|it| it.address == wanted);
    let described = found.map(|summary| v1::DescribeResponse {
        declared: summary.declared.clone(),
        summary: Some(summary),
        ..v1::DescribeResponse::default()
    });
    let content = html! {
        (head(address, html! {}))
        (advice::unanswered(fault))
        dl id="figures" {
            @for label in ["Waiting", "Oldest", "In flight", "Dead letters", "Consumers"] {
                (figure(label, None, ""))
            }
        }
        @if let Some(described) = &described { (settings(address, described)) }
    };
    Page {
        status: fault.status,
        ..Page::live(address.name(), content)
    }
}

impl ShownQueue<'_> {
    fn tabs(&self) -> [Tab; 5] {
        let stats = queue_stats(self.summary);
        let messages = stats.map(|it| it.ready + it.in_flight + it.delayed + it.dying);
        let bindings = neighbours::declared(self).len() as u64;
        [
            Tab::new("messages", "Messages", messages),
            Tab::new("dead", "Dead letters", self.dead_letters()),
            Tab::new("consumers", "Consumers", consumer_count(self.summary)),
            Tab::new("bindings", "Bindings", Some(bindings)),
            Tab::new("settings", "Settings", None),
        ]
    }

    /// True if dead letters go to another place than the queue's own dead-letter queue.
    fn sends_dead_letters_away(&self) -> bool {
        let rule = self.spec.and_then(|it| it.dead_letter.as_ref());
        rule.is_some_and(|it| {
            it.drop || it.by_subject || !it.queue.is_empty() || !it.topic.is_empty()
        })
    }

    fn dead_letters(&self) -> Option<u64> {
        let letters = queue_stats(self.summary)?.dead_lettered;
        (letters > 0 || !self.sends_dead_letters_away()).then_some(letters)
    }

    fn buttons(&self, visit: &Visit<'_>, offered: &Offered) -> Html {
        let action = |page: &'static str| Href::to(page).with("address", self.address);
        let paused = self.described.condition.map(|it| it.paused());
        let is_paused = paused.is_some_and(|it| it != v1::Paused::NothingPaused);
        html! {
            @if offered.publish { a.button href=(action("publish")) { "Publish…" } }
            @if offered.pause {
                a.button href=(action("pause")) { @if is_paused { "Resume…" } @else { "Pause…" } }
            }
            @if offered.purge { a.button.bad href=(action("purge")) { "Purge…" } }
            (actions::declaring(visit, offered, self.summary))
        }
    }

    fn figures(&self) -> Html {
        let stats = queue_stats(self.summary);
        let limits = self.spec.and_then(|it| it.limits).unwrap_or_default();
        let of = |limit: u64, shown: fn(u64) -> String| match limit {
            0 => String::new(),
            limit => format!("of {}", shown(limit)),
        };
        let parked = match stats.map_or(0, |it| it.parked) {
            0 => String::new(),
            parked => format!("{} parked", count(parked)),
        };
        let waiting = stats.map(|it| count(it.ready));
        html! {
            dl id="figures" {
                (figure("Waiting", waiting, &of(limits.max_messages, count)))
                (figure("Oldest", stats.map(tables::oldest), ""))
                (figure("In flight", stats.map(|it| count(it.in_flight)), ""))
                (figure("Delayed", stats.map(|it| count(it.delayed)), &parked))
                @if let Some(letters) = self.dead_letters() {
                    (figure("Dead letters", Some(count(letters)), ""))
                }
                (figure("Consumers", consumer_count(self.summary).map(count), ""))
                (figure("Size", stats.map(|it| bytes(it.bytes)), &of(limits.max_bytes, bytes)))
            }
        }
    }

    /// The ways in which messages have left the queue.
    fn exits(&self) -> Html {
        let Some(left) = queue_stats(self.summary).and_then(|it| it.removed) else {
            return html! {};
        };
        let ways = [
            ("Accepted", left.accepted),
            ("Dead", left.dead),
            ("Moved", left.moved),
            ("Expired", left.expired),
            ("Displaced", left.displaced),
            ("Purged", left.purged),
            ("Cancelled", left.cancelled),
            ("Dropped", left.dropped),
        ];
        let row = html! { tr { @for (_, number) in ways { td { (count(number)) } } } };
        let body = table(&ways.map(|(way, _)| way), row);
        card(
            "exits",
            "Messages that have left",
            aside("Each counts once"),
            body,
        )
    }
}
