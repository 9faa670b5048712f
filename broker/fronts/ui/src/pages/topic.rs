//! The page of a topic or exchange, with the queues and groups that get its messages.

use futures::future::{join_all, join4};
use maud::{Html, html};
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::Address;

use super::chart::{Series, last_hour};
use super::flow::{Flow, FlowRow, Tile};
use super::parts::{
    ROWS_MAX, Tab, Tone, address_link, card, chosen_tab, condition, figure, heading, kind, nothing,
    portion, rates, reason, settings, tab_bar, table, topic_stats, warnings,
};
use super::{Page, advice, named, route, search, tables};
use crate::actions;
use crate::format::{age, bytes, count, rate};
use crate::links::{self, Href};
use crate::reply::Fault;
use crate::visit::Visit;

/// Queues and groups in the picture. Each queue costs a call.
const READERS_MAX: usize = 6;

/// A topic with its readers. The caller may lack the right to see either kind.
struct ShownTopic<'a> {
    address: &'a Address,
    described: &'a v1::DescribeResponse,
    summary: &'a v1::Summary,
    bindings: Result<BoundTargets, Fault>,
    groups: Result<v1::ListGroupsResponse, Fault>,
}

struct BoundTargets {
    listed: Vec<v1::QueueBinding>,
    /// Number of the bindings, with those that are not listed.
    total: u64,
}

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let address = named(&visit.query, "topic")?;
    let (described, offered, bindings, groups) = join4(
        visit.cluster.describe_object(&visit.caller, &address),
        actions::offered(visit, &address),
        bindings(visit, &address),
        groups(visit, &address),
    )
    .await;
    let list = Href::to("topics").with("ns", address.namespace());
    let path = format!("Topics and exchanges / {}", address.namespace());
    let described = match described {
        Ok(described) => described,
        Err(refusal) if advice::lacks_leader(&refusal) => {
            let head = heading(list, &path, address.name(), html! {});
            return Ok(advice::page_without_leader(
                address.name(),
                head,
                &refusal.into(),
            ));
        }
        Err(refusal) => return Err(refusal.into()),
    };
    let none = v1::Summary::default();
    let topic = ShownTopic {
        address: &address,
        described: &described,
        summary: described.summary.as_ref().unwrap_or(&none),
        bindings,
        groups,
    };
    let (activity, tabs) = (topic.summary.activity.as_ref(), topic.tabs());
    let chosen = chosen_tab(visit, &tabs)?;
    let tab = match chosen {
        "messages" => search::card(visit, &address, "Messages").await?,
        "partitions" => topic.partitions(visit)?,
        "queues" => topic.bound(visit)?,
        "groups" => topic.readers(),
        "route" => route::tab(visit, &address).await?,
        _ => settings(&address, &described),
    };
    let picture = topic.picture(visit).await;
    let publish = Href::to("publish").with("address", &address);
    let buttons = html! {
        @if offered.publish { a.button href=(publish) { "Publish…" } }
        (actions::declaring(visit, &offered, topic.summary))
    };
    let received = Series {
        label: "In",
        tone: Tone::Calm,
        values: |it| &it.received,
    };
    let content = html! {
        (heading(list, &path, address.name(), buttons))
        @if Tone::of(kind(activity)).is_alarming() { (advice::why(activity)) }
        (warnings(&described))
        (topic.figures())
        (picture)
        (last_hour(activity, &[received], None))
        (tab_bar(&address, &tabs, chosen))
        (tab)
    };
    Ok(Page::live(address.name(), content).refreshed_if(!search::is_narrowed(visit)))
}

/// The route test lists the bindings whether they fit or not.
async fn bindings(visit: &Visit<'_>, address: &Address) -> Result<BoundTargets, Fault> {
    let routed = route::test(visit, address, v1::Message::default()).await?;
    let own = address.to_string();
    let listed = routed.bindings.into_iter().filter_map(|it| it.binding);
    let listed = listed.filter(|it| it.binding.as_ref().is_some_and(|it| it.topic == own));
    let mut listed: Vec<v1::QueueBinding> = listed.collect();
    listed.sort_by(|one, other| one.queue.cmp(&other.queue));
    let total = listed.len() as u64 + routed.more_bindings;
    Ok(BoundTargets { listed, total })
}

async fn groups(visit: &Visit<'_>, address: &Address) -> Result<v1::ListGroupsResponse, Fault> {
    let request = v1::ListGroupsRequest {
        topic: address.to_string(),
        page_size: ROWS_MAX,
        with_topics: true,
        ..v1::ListGroupsRequest::default()
    };
    let shards = visit.cluster.group_shards().await?;
    Ok(visit
        .cluster
        .list_groups(&visit.caller, &shards, request)
        .await?)
}

impl ShownTopic<'_> {
    fn exchange(&self) -> Option<&v1::Exchange> {
        match self.described.declared.as_ref()?.spec.as_ref()? {
            Spec::Topic(spec) => spec.exchange.as_ref(),
            Spec::Queue(_) => None,
        }
    }

    fn binding_count(&self) -> Option<u64> {
        self.bindings.as_ref().ok().map(|it| it.total)
    }

    fn tabs(&self) -> Vec<Tab> {
        let stats = topic_stats(self.summary);
        let groups = self.groups.as_ref().ok();
        let groups = groups.filter(|it| it.next_page_token.is_empty());
        let mut tabs = vec![
            Tab::new("messages", "Messages", stats.map(|it| it.messages)),
            Tab::new(
                "partitions",
                "Partitions",
                stats.map(|it| it.partitions.into()),
            ),
            Tab::new("queues", "Bindings", self.binding_count()),
            Tab::new("groups", "Groups", groups.map(|it| it.groups.len() as u64)),
            Tab::new("route", "Route test", None),
            Tab::new("settings", "Settings", None),
        ];
        if self.exchange().is_some() {
            tabs.retain(|it| matches!(it.id, "queues" | "route" | "settings"));
        }
        tabs
    }

    fn figures(&self) -> Html {
        let (stats, rates) = (
            topic_stats(self.summary),
            rates(self.summary.activity.as_ref()),
        );
        html! {
            dl id="figures" {
                (figure("Published", rates.map(|it| rate(it.received)), "a second"))
                @if let Some(exchange) = self.exchange() {
                    @let name = exchange.r#type().as_str_name().to_lowercase().replace('_', " ");
                    (figure("Unrouted", rates.map(|it| rate(it.unroutable)), "a second"))
                    (figure("Exchange of type", Some(name), ""))
                } @else {
                    (figure("Messages", stats.map(|it| count(it.messages)), ""))
                    (figure("Size", stats.map(|it| bytes(it.bytes)), ""))
                    (figure("Partitions", stats.map(|it| count(it.partitions.into())), ""))
                }
                (figure("Bindings", self.binding_count().map(count), ""))
            }
        }
    }

    async fn picture(&self, visit: &Visit<'_>) -> Html {
        let (scope, own) = (self.address.namespace(), self.address.to_string());
        let mut queues: Vec<(Address, &str)> = Vec::new();
        for bound in self.bindings.iter().flat_map(|it| &it.listed) {
            let pattern = bound.binding.as_ref().map_or("", |it| it.pattern.as_str());
            let target = bound.queue.parse::<Address>().ok();
            queues.extend(target.filter(Address::is_queue).map(|it| (it, pattern)));
        }
        queues.dedup_by(|one, other| one.0 == other.0);
        let mut calls = Vec::new();
        for (address, _) in queues.iter().take(READERS_MAX) {
            calls.push(visit.cluster.describe_object(&visit.caller, address));
        }
        let described = join_all(calls).await;
        let groups = self.groups.iter().flat_map(|it| &it.groups);
        let mut rows: Vec<FlowRow> = groups.map(|it| FlowRow::of_group(it, scope)).collect();
        let listed = self.bindings.iter().flat_map(|it| &it.listed);
        let topics = listed.filter(|it| it.queue.starts_with("topic/")).count();
        let total = rows.len() + queues.len() + topics;
        for (described, (address, pattern)) in described.into_iter().zip(&queues) {
            let summary = described.ok().and_then(|it| it.summary);
            let summary = summary.unwrap_or_else(|| v1::Summary {
                address: address.to_string(),
                ..v1::Summary::default()
            });
            if let Some(mut row) = FlowRow::of_queue(&summary, scope) {
                row.add_source(&own, pattern);
                rows.push(row);
            }
        }
        if rows.is_empty() {
            return html! {};
        }
        rows.iter_mut().for_each(|row| row.keep_source(&own));
        FlowRow::keep_first(&mut rows, READERS_MAX);
        let unlisted = self
            .bindings
            .iter()
            .map(|it| it.total - it.listed.len() as u64);
        let others = (total - rows.len()) as u64 + unlisted.sum::<u64>();
        let flow = Flow {
            rows,
            topics: std::slice::from_ref(self.summary),
            scope,
            more: Tile::more(
                links::tab(self.address, "queues"),
                others,
                "in the tabs below",
            ),
        };
        flow.card("Flow")
    }

    fn partitions(&self, visit: &Visit<'_>) -> Result<Html, Fault> {
        let here = Href::to("topic").at("tabs");
        let (shown, pages) = portion(visit, here, "from", &self.described.partitions)?;
        let messages = links::tab(self.address, "messages");
        let rows = html! {
            @for partition in shown {
                @let offsets = partition.offsets.unwrap_or_default();
                tr {
                    td { a.offset href=(messages.clone().with("partition", partition.partition)) {
                        (partition.partition)
                    } }
                    td { (partition.shard) }
                    td { (count(offsets.first)) }
                    td { (count(offsets.end)) }
                    td { (bytes(partition.bytes)) }
                    td { @if let Some(oldest) = partition.oldest { (age(oldest)) } @else { "–" } }
                }
            }
        };
        let columns = [
            "Partition",
            "Shard",
            "First offset",
            "Next offset",
            "Size",
            "Oldest",
        ];
        let body = html! { (table(&columns, rows)) (pages) };
        Ok(card("partitions", "Partitions", html! {}, body))
    }

    fn bound(&self, visit: &Visit<'_>) -> Result<Html, Fault> {
        let body = match &self.bindings {
            Err(fault) => reason(fault),
            Ok(all) if all.total == 0 => nothing("No queue that you may browse is bound to it."),
            Ok(all) => {
                let here = Href::to("topic").at("tabs");
                let (shown, pages) = portion(visit, here, "from", &all.listed)?;
                let unlisted = all.total - all.listed.len() as u64;
                let rows = html! {
                    @for bound in shown {
                        tr {
                            td { (address_link(&bound.queue, self.address.namespace())) }
                            td.l {
                                @if bound.queue.starts_with("queue/") { "Queue" }
                                @else { "Topic or exchange" }
                            }
                            td.l { @if let Some(binding) = &bound.binding { (condition(binding)) } }
                            @if let Some(it) = bound.binding.as_ref().filter(|_| visit.may_act) {
                                td { (actions::unbind::link(&bound.queue, it)) }
                            }
                        }
                    }
                };
                let mut columns = vec!["Target", "<Kind", "<Takes"];
                columns.extend(visit.may_act.then_some("Action"));
                html! {
                    (table(&columns, rows)) (pages)
                    @if unlisted > 0 { p.none { "Not listed: " (count(unlisted)) " more." } }
                }
            }
        };
        Ok(card("bindings", "Bindings", html! {}, body))
    }

    fn readers(&self) -> Html {
        let body = match &self.groups {
            Err(fault) => reason(fault),
            Ok(all) if all.groups.is_empty() => nothing("No group has a committed offset in it."),
            Ok(all) => html! {
                (tables::groups(&all.groups, self.address.namespace()))
                @if !all.next_page_token.is_empty() { (nothing("The list of groups has more.")) }
            },
        };
        card("groups", "Groups", html! {}, body)
    }
}
