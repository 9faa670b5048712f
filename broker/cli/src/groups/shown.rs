//! Consumer groups as tables and as JSON. A table without rows is empty.

use std::collections::BTreeMap;

use millrace_proto::v1::group_summary::State;
use millrace_proto::v1::{
    AssignedPartitions, CursorReset, DescribeGroupResponse, GroupCursor, GroupMember, GroupSummary,
    GroupTopic,
};
use serde_json::{Value, json};

use crate::activity;
use crate::describe::FieldTable;
use crate::json::time;
use crate::table::{age, table};

pub(crate) fn groups_table(groups: &[GroupSummary]) -> String {
    let head = [
        "GROUP",
        "STATE",
        "MEMBERS",
        "PROTOCOL",
        "GENERATION",
        "TOPICS",
        "LAG",
        "VERDICT",
        "IN/S",
        "DONE/S",
    ];
    rows(&head, groups, |group| {
        let [verdict, received, done] = activity::cells(group.activity.as_ref());
        vec![
            format!("{}/{}", group.namespace, group.name),
            state(group).to_owned(),
            group.members.to_string(),
            cell(Some(&group.protocol).filter(|it| !it.is_empty())),
            group.generation.to_string(),
            group.topics.len().to_string(),
            cell(total_lag(group)),
            verdict,
            received,
            done,
        ]
    })
}

/// `None` if a partition does not answer, or if the group has no cursor to measure the lag from.
pub(crate) fn total_lag(group: &GroupSummary) -> Option<u64> {
    let lags = group.topics.iter().map(|topic| topic.lag);
    lags.sum::<Option<u64>>()
        .filter(|_| !group.topics.is_empty())
}

pub(super) fn group_text(found: &DescribeGroupResponse) -> String {
    let members = rows(
        &["MEMBER", "INSTANCE", "HOST", "PARTITIONS"],
        &found.members,
        |member| {
            let partitions = member.assigned.iter().map(|it| it.partitions.len());
            vec![
                member.id.clone(),
                cell(member.instance.as_ref()),
                member.host.clone(),
                partitions.sum::<usize>().to_string(),
            ]
        },
    );
    let (summary, mut fields) = (
        groups_table(found.summary.as_slice()),
        FieldTable::default(),
    );
    fields.add_activity(found.summary.as_ref().and_then(|it| it.activity.as_ref()));
    let mut tables = vec![summary, fields.0, members, partitions_table(found)];
    tables.retain(|table| !table.is_empty());
    tables.join("\n")
}

/// A row for each partition in which the group has a cursor or a member.
fn partitions_table(found: &DescribeGroupResponse) -> String {
    let mut partitions = BTreeMap::<(&str, u32), (Option<&GroupCursor>, Option<&String>)>::new();
    let cursors = found.cursors.iter();
    partitions.extend(cursors.map(|it| ((it.topic.as_str(), it.partition), (Some(it), None))));
    for member in &found.members {
        for assigned in &member.assigned {
            for number in &assigned.partitions {
                let key = (assigned.topic.as_str(), *number);
                partitions.entry(key).or_insert((None, None)).1 = Some(&member.id);
            }
        }
    }
    let head = [
        "TOPIC",
        "PARTITION",
        "CURSOR",
        "END",
        "LAG",
        "COMMITTED",
        "MEMBER",
    ];
    let partitions = Vec::from_iter(partitions);
    rows(
        &head,
        &partitions,
        |&((topic, number), (cursor, member))| {
            vec![
                topic.to_owned(),
                number.to_string(),
                cell(cursor.map(|it| it.offset)),
                cell(cursor.and_then(|it| it.end)),
                cell(cursor.and_then(|it| it.lag)),
                cursor.map_or_else(|| "never".to_owned(), |it| age(it.committed_at)),
                cell(member),
            ]
        },
    )
}

pub(super) fn resets_table(moved: &[CursorReset]) -> String {
    rows(&["TOPIC", "PARTITION", "BEFORE", "AFTER"], moved, |it| {
        let (partition, after) = (it.partition.to_string(), it.after.to_string());
        vec![it.topic.clone(), partition, cell(it.before), after]
    })
}

pub(crate) fn summary_json(group: &GroupSummary) -> Value {
    let topic = |topic: &GroupTopic| json!({ "address": topic.address, "lag": topic.lag });
    let mut value = json!({
        "namespace": group.namespace,
        "name": group.name,
        "state": state(group),
        "protocol_type": group.protocol_type,
        "protocol": group.protocol,
        "assigned_by_broker": group.assigned_by_broker,
        "generation": group.generation,
        "members": group.members,
        "shard": group.shard,
        "topics": group.topics.iter().map(topic).collect::<Value>(),
    });
    activity::add_json(&mut value, group.activity.as_ref());
    value
}

pub(super) fn group_json(found: &DescribeGroupResponse) -> Value {
    let topic = |it: &AssignedPartitions| json!({ "topic": it.topic, "partitions": it.partitions });
    let member = |member: &GroupMember| {
        json!({
            "id": member.id,
            "instance": member.instance,
            "client": member.client,
            "host": member.host,
            "leads": member.leads,
            "assigned": member.assigned.iter().map(topic).collect::<Value>(),
            "target": member.target.iter().map(topic).collect::<Value>(),
        })
    };
    let cursor = |cursor: &GroupCursor| {
        json!({
            "topic": cursor.topic,
            "partition": cursor.partition,
            "offset": cursor.offset,
            "end": cursor.end,
            "lag": cursor.lag,
            "text": cursor.text,
            "committed_at": time(millrace_client::timestamp(cursor.committed_at)),
            "member": reader(found, cursor),
        })
    };
    json!({
        "summary": found.summary.as_ref().map(summary_json),
        "members": found.members.iter().map(member).collect::<Value>(),
        "cursors": found.cursors.iter().map(cursor).collect::<Value>(),
    })
}

pub(super) fn resets_json(moved: &[CursorReset]) -> Value {
    let one = |it: &CursorReset| {
        json!({
            "topic": it.topic,
            "partition": it.partition,
            "before": it.before,
            "after": it.after,
        })
    };
    moved.iter().map(one).collect()
}

/// Id of the member that has the partition of a cursor.
fn reader<'a>(found: &'a DescribeGroupResponse, cursor: &GroupCursor) -> Option<&'a str> {
    let reads = |member: &&GroupMember| {
        let mut assigned = member.assigned.iter();
        assigned.any(|it| it.topic == cursor.topic && it.partitions.contains(&cursor.partition))
    };
    found.members.iter().find(reads).map(|it| it.id.as_str())
}

fn state(group: &GroupSummary) -> &'static str {
    match group.state() {
        State::Unspecified => "Unknown",
        State::Empty => "Empty",
        State::Joining => "Joining",
        State::Assigning => "Assigning",
        State::Stable => "Stable",
        State::Reconciling => "Reconciling",
    }
}

fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn rows<T>(head: &[&str], items: &[T], row: impl Fn(&T) -> Vec<String>) -> String {
    match items {
        [] => String::new(),
        items => table(head, &items.iter().map(row).collect::<Vec<_>>()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_without_cursors_has_no_lag() {
        let table = groups_table(&[GroupSummary::default()]);
        let row = table.lines().nth(1).unwrap();
        let cells: Vec<&str> = row.split_whitespace().collect();
        assert_eq!(cells[5..7], ["0", "-"], "{table}");
    }

    #[test]
    fn a_partition_without_a_commit_has_a_row() {
        let member = GroupMember {
            id: "m".to_owned(),
            assigned: vec![AssignedPartitions {
                topic: "t".to_owned(),
                partitions: vec![0, 1],
            }],
            ..GroupMember::default()
        };
        let cursor = GroupCursor {
            topic: "t".to_owned(),
            partition: 1,
            offset: 7,
            ..GroupCursor::default()
        };
        let table = partitions_table(&DescribeGroupResponse {
            members: vec![member],
            cursors: vec![cursor],
            ..DescribeGroupResponse::default()
        });
        let cells = table
            .lines()
            .map(|it| Vec::from_iter(it.split_whitespace()));
        let cells = Vec::from_iter(cells);
        assert_eq!(cells[1], ["t", "0", "-", "-", "-", "never", "m"]);
        assert_eq!((cells.len(), cells[2][2], cells[2][6]), (3, "7", "m"));
    }
}
