//! The page of a consumer group: its members, and its lag in each partition.

use std::collections::BTreeMap;

use futures::future::join;
use maud::{Html, html};
use millrace_cluster::GroupName;
use millrace_proto::v1;
use millrace_proto::v1::group_summary::State;
use millrace_proto::v1::summary::Stats;
use millrace_types::Address;

use super::chart::{Series, last_hour};
use super::flow::{Flow, FlowRow};
use super::message::message_href;
use super::parts::{
    Tone, address_link, aside, card, client_link, figure, group_lag, heading, known, nothing,
    or_dash, portion, rates, table,
};
use super::{Page, advice, tables};
use crate::actions;
use crate::format::{age, count, rate};
use crate::links::Href;
use crate::reply::Fault;
use crate::visit::Visit;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, Fault> {
    let (namespace, name) = (visit.query.required("ns")?, visit.query.required("name")?);
    let group = GroupName::new(namespace, name).map_err(|it| Fault::field("name", it.message))?;
    let described = visit.cluster.describe_group(&visit.caller, &group);
    let (described, may_reset) = join(described, actions::may_reset(visit, namespace, name)).await;
    let list = Href::to("groups").with("ns", namespace);
    let path = format!("Groups / {namespace}");
    let described = match described {
        Ok(described) => described,
        Err(refusal) if advice::lacks_leader(&refusal) => {
            let head = heading(list, &path, name, html! {});
            return Ok(advice::page_without_leader(name, head, &refusal.into()));
        }
        Err(refusal) => return Err(refusal.into()),
    };
    let none = v1::GroupSummary::default();
    let summary = described.summary.as_ref().unwrap_or(&none);
    let activity = summary.activity.as_ref();
    let may_delete = actions::may_delete_group(visit, &group).await;
    let action = |page: &'static str| Href::to(page).with("ns", namespace).with("group", name);
    let buttons = html! {
        @if may_reset { a.button href=(action("reset")) { "Reset…" } }
        @if may_delete { a.button.bad href=(action("delete-group")) { "Delete…" } }
    };
    let series = [
        Series {
            label: "In",
            tone: Tone::Calm,
            values: |it| &it.received,
        },
        Series {
            label: "Read",
            tone: Tone::Good,
            values: |it| &it.done,
        },
    ];
    let content = html! {
        (heading(list, &path, name, buttons))
        (advice::why(activity))
        dl id="figures" {
            (figure("Lag", group_lag(summary).map(count), "messages"))
            (figure("Late by", tables::late_by(summary), ""))
            (figure("Read", rates(activity).map(|it| rate(it.done)), "a second"))
            (figure("Members", Some(count(summary.members.into())), ""))
            (figure("State", Some(state_words(summary.state()).to_owned()), ""))
        }
        (picture(summary))
        (last_hour(activity, &series, Some("Lag")))
        (cursors(visit, &described, namespace)?)
        (members(visit, &described, summary)?)
    };
    Ok(Page::live(name, content))
}

const fn state_words(state: State) -> &'static str {
    match state {
        State::Unspecified => "Unknown",
        State::Empty => "Empty",
        State::Joining | State::Assigning | State::Reconciling => "Rebalancing",
        State::Stable => "Stable",
    }
}

fn picture(group: &v1::GroupSummary) -> Html {
    let stored = |topic: &v1::GroupTopic| v1::Summary {
        address: topic.address.clone(),
        stats: Some(Stats::Topic(v1::TopicStats {
            partitions: 1,
            ..v1::TopicStats::default()
        })),
        ..v1::Summary::default()
    };
    let topics: Vec<v1::Summary> = group.topics.iter().map(stored).collect();
    let flow = Flow {
        rows: vec![FlowRow::of_group(group, &group.namespace)],
        topics: &topics,
        scope: &group.namespace,
        more: None,
    };
    flow.card("Flow")
}

/// Upper bound of the rows for partitions in which a member has not committed.
const UNCOMMITTED_MAX: usize = 50;

fn cursors(
    visit: &Visit<'_>,
    group: &v1::DescribeGroupResponse,
    scope: &str,
) -> Result<Html, Fault> {
    let here = Href::to("group").at("cursors");
    let (shown, pages) = portion(visit, here, "from", &group.cursors)?;
    let most = group.cursors.iter().filter_map(|it| it.lag).max();
    let mut owners: BTreeMap<(&str, u32), &v1::GroupMember> = BTreeMap::new();
    for member in &group.members {
        for assigned in &member.assigned {
            let partitions = assigned.partitions.iter();
            owners.extend(partitions.map(|it| ((assigned.topic.as_str(), *it), member)));
        }
    }
    let mut uncommitted = owners.clone();
    for cursor in &group.cursors {
        uncommitted.remove(&(cursor.topic.as_str(), cursor.partition));
    }
    let rows = html! {
        @for ((topic, partition), owner) in uncommitted.iter().take(UNCOMMITTED_MAX) {
            tr {
                td.quiet { (address_link(topic, scope)) }
                td { (partition) }
                td.l { (or_dash(member_name(owner))) }
                td { "–" } td { (known(None)) } td { "never" } td { (known(None)) } td.trend {}
            }
        }
        @for cursor in shown {
            @let owner = owners.get(&(cursor.topic.as_str(), cursor.partition));
            @let topic = cursor.topic.parse::<Address>().ok();
            tr {
                td.quiet { (address_link(&cursor.topic, scope)) }
                td { (cursor.partition) }
                td.l { (or_dash(owner.map_or("", |it| member_name(it)))) }
                td {
                    @if let Some(topic) = topic.filter(|_| cursor.lag.is_some_and(|it| it > 0)) {
                        a href=(message_href("message", &topic, cursor.partition, cursor.offset))
                            title="The next message to read" { (count(cursor.offset)) }
                    } @else { (count(cursor.offset)) }
                }
                td { (known(cursor.end.map(count))) }
                td { @if let Some(at) = cursor.committed_at { (age(at)) " ago" } @else { "–" } }
                td { (known(cursor.lag.map(count))) }
                td.trend {
                    @if let Some(lag) = cursor.lag {
                        progress aria-label="Lag" max=(most.unwrap_or(0).max(1)) value=(lag) {}
                    }
                }
            }
        }
    };
    let mut columns = vec![
        "Topic",
        "Partition",
        "<Member",
        "Committed offset",
        "End",
        "Committed",
        "Lag",
    ];
    columns.push("<Against the largest");
    let body = match shown.is_empty() && uncommitted.is_empty() {
        true => nothing("The group has no committed offset in a topic that you may read."),
        false => html! { (table(&columns, rows)) (pages) },
    };
    Ok(card("cursors", "Lag by partition", html! {}, body))
}

fn members(
    visit: &Visit<'_>,
    group: &v1::DescribeGroupResponse,
    summary: &v1::GroupSummary,
) -> Result<Html, Fault> {
    let here = Href::to("group").at("members");
    let (shown, pages) = portion(visit, here, "members", &group.members)?;
    let rows = html! {
        @for member in shown {
            @let owned: usize = member.assigned.iter().map(|it| it.partitions.len()).sum();
            tr {
                td { (or_dash(member_name(member))) @if member.leads { " " small { "assigns" } } }
                td.l { (or_dash(&member.client)) }
                td.l { (client_link(&member.host, &summary.namespace)) }
                td { (owned) }
                td { (known(lag_of(member, &group.cursors).map(count))) }
            }
        }
    };
    let body = match shown.is_empty() {
        true => nothing("The group has no members."),
        false => html! { (table(&["Id", "<Client", "<Host", "Partitions", "Lag"], rows)) (pages) },
    };
    let remark = match summary.protocol.as_str() {
        "" => format!("Generation {}", summary.generation),
        protocol => format!("Generation {} · assigned by {protocol}", summary.generation),
    };
    Ok(card("members", "Members", aside(&remark), body))
}

fn member_name(member: &v1::GroupMember) -> &str {
    member.instance.as_deref().unwrap_or(&member.id)
}

fn lag_of(member: &v1::GroupMember, cursors: &[v1::GroupCursor]) -> Option<u64> {
    let owned = cursors.iter().filter(|cursor| {
        let mut assigned = member.assigned.iter();
        assigned.any(|it| it.topic == cursor.topic && it.partitions.contains(&cursor.partition))
    });
    let lags: Vec<_> = owned.map(|it| it.lag).collect();
    let reads = member.assigned.iter().any(|it| !it.partitions.is_empty());
    if reads && lags.is_empty() {
        return None;
    }
    lags.into_iter().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_without_a_cursor_is_not_known() {
        assert_eq!(group_lag(&v1::GroupSummary::default()), None);
        let mut member = v1::GroupMember::default();
        assert_eq!(lag_of(&member, &[]), Some(0));
        member.assigned.push(Default::default());
        member.assigned[0].partitions.push(0);
        assert_eq!(lag_of(&member, &[]), None);
    }
}
