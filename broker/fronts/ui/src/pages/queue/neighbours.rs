//! The consumers and bindings of a queue, as tables and as a picture.

use std::collections::BTreeSet;

use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::summary::Stats;

use super::ShownQueue;
use crate::actions::unbind;
use crate::format::{age, count, moment, rate};
use crate::layout::user_name;
use crate::links::Href;
use crate::pages::flow::{Flow, FlowRow};
use crate::pages::parts::{
    Tone, address_link, aside, card, client_link, condition, known, nothing, or_dash, portion,
    protocol_name, state, table,
};
use crate::reply::Fault;
use crate::text::Plain;
use crate::visit::Visit;

/// The bindings of the declaration, and those that clients have made.
pub(super) fn declared<'a>(queue: &ShownQueue<'a>) -> Vec<&'a v1::Binding> {
    let (described, summary) = (queue.described, queue.summary);
    let to_exchanges = described.exchange_bindings.iter();
    let mut all: Vec<&v1::Binding> = described.declared_bindings.iter().collect();
    all.extend(&summary.client_bindings);
    all.extend(to_exchanges.filter_map(|it| it.binding.as_ref()));
    all
}

pub(super) fn picture(queue: &ShownQueue<'_>) -> Html {
    let scope = queue.address.namespace();
    let Some(mut row) = FlowRow::of_queue(queue.summary, scope) else {
        return html! {};
    };
    for binding in declared(queue) {
        row.add_source(&binding.topic, &binding.pattern);
    }
    let stored = queue.described.bindings.iter().map(|it| (&it.topic, 1));
    let exchanges = queue.described.exchange_bindings.iter();
    let exchanges = exchanges.filter_map(|it| Some((&it.binding.as_ref()?.topic, 0)));
    let kinds: BTreeSet<(&String, u32)> = stored.chain(exchanges).collect();
    let topics = kinds.into_iter().map(|(address, partitions)| v1::Summary {
        address: address.clone(),
        stats: Some(Stats::Topic(v1::TopicStats {
            partitions,
            ..v1::TopicStats::default()
        })),
        ..v1::Summary::default()
    });
    let flow = Flow {
        rows: vec![row],
        topics: &topics.collect::<Vec<v1::Summary>>(),
        scope,
        more: None,
    };
    flow.card("Flow")
}

pub(super) fn consumers(visit: &Visit<'_>, queue: &ShownQueue<'_>) -> Result<Html, Fault> {
    let here = Href::to("queue").at("tabs");
    let (sessions, pages) = portion(visit, here, "from", &queue.described.consumers)?;
    let seen = queue.summary.activity.iter().flat_map(|it| &it.consumers);
    let pollers: Vec<&v1::ConsumerCount> = seen.filter(|it| it.polling).collect();
    let rows = html! {
        @for consumer in sessions {
            tr {
                td { (or_dash(&consumer.name)) }
                td.l {
                    @if !consumer.connected { (state(Tone::Warning, "Disconnected")) }
                    @else if consumer.waiting { (state(Tone::Neutral, "Stands by")) }
                    @else { (state(Tone::Good, "Connected")) }
                }
                td.l { (or_dash(protocol_name(&consumer.protocol))) }
                td.l { (or_dash(user_name(&consumer.principal))) }
                td.l { (client_link(&consumer.client_address, queue.address.namespace())) }
                td { (count(consumer.in_flight.into())) }
                td { (known(consumer.since.map(moment))) }
                td {
                    @if let Some(at) = consumer.last_settled_at { (age(at)) " ago" } @else { "–" }
                }
            }
        }
        @for poller in &pollers {
            tr {
                td { (or_dash(&poller.name)) @if poller.count > 1 { " × " (poller.count) } }
                td.l { (state(Tone::Good, "Polls")) }
                td.l { (or_dash(protocol_name(&poller.protocol))) }
                td.l { (or_dash(user_name(&poller.principal))) }
                td colspan="4" { small { "has asked for messages within the last minute" } }
            }
        }
    };
    let mut columns = vec![
        "Name",
        "<State",
        "<Protocol",
        "<User",
        "<Address",
        "In flight",
    ];
    columns.extend(["Since", "Last acknowledged"]);
    let body = match sessions.is_empty() && pollers.is_empty() {
        true => nothing("No consumer is connected, and none has polled within the last minute."),
        false => html! { (table(&columns, rows)) (pages) },
    };
    Ok(card("consumers", "Consumers", html! {}, body))
}

pub(super) fn bindings(visit: &Visit<'_>, queue: &ShownQueue<'_>) -> Result<Html, Fault> {
    let all = declared(queue);
    let (shown, pages) = portion(visit, Href::to("queue").at("tabs"), "from", &all)?;
    let rows = html! { @for binding in shown { (binding_row(visit, queue, binding)) } };
    let mut columns = vec![
        "Topic or exchange",
        "<Takes",
        "<State",
        "Behind",
        "Copied/s",
    ];
    columns.extend(visit.may_act.then_some("Action"));
    let body = match all.is_empty() {
        true => nothing("It has no bindings, and gets only what is published straight to it."),
        false => html! { (table(&columns, rows)) (pages) },
    };
    let remark = aside("Figures are those of all bindings to a topic");
    Ok(card("bindings", "Bindings", remark, body))
}

fn binding_row(visit: &Visit<'_>, queue: &ShownQueue<'_>, binding: &v1::Binding) -> Html {
    let mut inflows = queue.summary.activity.iter().flat_map(|it| &it.inflows);
    let inflow = inflows.find(|it| it.topic == binding.topic);
    let partitions = queue.described.bindings.iter();
    let partitions: Vec<&v1::BindingInfo> =
        partitions.filter(|it| it.topic == binding.topic).collect();
    let reasons = partitions.iter().map(|it| &it.stalled);
    let mut reasons = reasons.chain(inflow.map(|it| &it.stalled));
    let stalled = reasons.find(|it| !it.is_empty());
    let lag: u64 = partitions.iter().map(|it| it.lag).sum();
    let lag = inflow.map_or(Some(lag), |it| it.lag.map(|_| lag));
    html! {
        tr {
            td { (address_link(&binding.topic, queue.address.namespace())) }
            td.l { (condition(binding)) }
            td.l.wrap {
                @if let Some(why) = stalled { (state(Tone::Bad, "Stalled")) " " (Plain(why)) }
                @else { "Bound" }
            }
            td { @if partitions.is_empty() { "–" } @else { (known(lag.map(count))) } }
            td { (known(inflow.and_then(|it| it.rate).map(rate))) }
            @if visit.may_act { td { (unbind::link(&queue.summary.address, binding)) } }
        }
    }
}
