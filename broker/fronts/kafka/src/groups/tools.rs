//! ListGroups, DescribeGroups and DeleteGroups: what Kafka's tools ask about groups.

use std::collections::BTreeSet;

use bytes::{BufMut as _, Bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    DeleteGroupsResponse, DescribeGroupsResponse, GroupId, ListGroupsResponse,
};
use kafka_protocol::protocol::StrBytes;
use millrace_proto::v1;
use millrace_proto::v1::group_summary::State;
use millrace_types::{ErrorCode, Refusal};

use super::{code, coordinated, refused};
use crate::call::Call;
use crate::errors::text;
use crate::reader::{Malformed, Reader};

const PAGE_SIZE: u32 = 1_000;

/// Lists the groups that this node coordinates. Clients ask every broker.
pub(crate) async fn list_groups(
    call: &Call,
    body: &mut Reader,
) -> Result<ListGroupsResponse, Malformed> {
    let mut filter = |since| match call.version >= since {
        true => body.array(Reader::string),
        false => Ok(Vec::new()),
    };
    let (states, types) = (filter(4)?, filter(5)?);
    let (states, types) = (words(&states), words(&types));
    let passes = |filter: &BTreeSet<String>, word: &str| {
        filter.is_empty() || filter.contains(&word.to_ascii_lowercase())
    };
    let response = ListGroupsResponse::default();
    let mut groups = match own_groups(call).await {
        Ok(groups) => groups,
        Err(refusal) if refusal.code.is_retryable() => {
            call.count(&refusal);
            return Ok(response.with_error_code(ResponseError::CoordinatorLoadInProgress.code()));
        }
        Err(refusal) => return Ok(response.with_error_code(refused(call, &refusal))),
    };
    groups.retain(|it| passes(&states, state(it.state())) && passes(&types, kind(it)));
    let listed = |group: v1::GroupSummary| {
        ListedGroup::default()
            .with_group_state(StrBytes::from_static_str(state(group.state())))
            .with_group_type(StrBytes::from_static_str(kind(&group)))
            .with_group_id(GroupId(group.name.into()))
            .with_protocol_type(group.protocol_type.into())
    };
    Ok(response.with_groups(groups.into_iter().map(listed).collect()))
}

pub(crate) async fn describe_groups(
    call: &Call,
    body: &mut Reader,
) -> Result<DescribeGroupsResponse, Malformed> {
    let (mut response, mut seen) = (DescribeGroupsResponse::default(), BTreeSet::new());
    for id in body.array(Reader::string)? {
        // A repeated group would multiply the response at no cost for the client.
        if !seen.insert(id.clone()) {
            continue;
        }
        let found = async {
            let group = coordinated(call, &id).await?;
            call.cluster.describe_group(&call.caller, &group).await
        };
        let group = match found.await {
            Ok(found) => described(call, found),
            Err(refusal) => undescribed(call, &refusal),
        };
        response.groups.push(group.with_group_id(GroupId(id)));
    }
    Ok(response)
}

pub(crate) async fn delete_groups(
    call: &Call,
    body: &mut Reader,
) -> Result<DeleteGroupsResponse, Malformed> {
    let mut response = DeleteGroupsResponse::default();
    for id in body.array(Reader::string)? {
        let deleted = async {
            let group = coordinated(call, &id).await?;
            call.cluster.delete_group(&call.caller, &group).await
        };
        let result = DeletableGroupResult::default().with_error_code(code(call, &deleted.await));
        response.results.push(result.with_group_id(GroupId(id)));
    }
    Ok(response)
}

/// The groups of the caller's namespace in the shards that this node serves.
async fn own_groups(call: &Call) -> Result<Vec<v1::GroupSummary>, Refusal> {
    let (brokers, mut shards) = (call.brokers().await?, call.cluster.group_shards().await?);
    // No broker would list the groups of such a shard, and the client would not notice.
    if let Some(shard) = shards.iter().find(|it| brokers.leader_of(**it).is_none()) {
        let text = format!("shard {shard} has no leader at the moment");
        return Err(Refusal::new(ErrorCode::ShardUnavailable, text));
    }
    shards.retain(|shard| brokers.serves(*shard));
    let (mut groups, mut page_token) = (Vec::new(), String::new());
    loop {
        let list = v1::ListGroupsRequest {
            namespace: call.namespace().to_owned(),
            page_size: PAGE_SIZE,
            page_token,
            ..Default::default()
        };
        let page = call
            .cluster
            .list_groups(&call.caller, &shards, list)
            .await?;
        groups.extend(page.groups);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(groups);
        }
    }
}

fn words(filter: &[StrBytes]) -> BTreeSet<String> {
    filter.iter().map(|it| it.to_ascii_lowercase()).collect()
}

const fn kind(group: &v1::GroupSummary) -> &'static str {
    match group.assigned_by_broker {
        true => "consumer",
        false => "classic",
    }
}

pub(super) const fn state(state: State) -> &'static str {
    match state {
        State::Unspecified => "Unknown",
        State::Empty => "Empty",
        State::Joining => "PreparingRebalance",
        State::Assigning => "CompletingRebalance",
        State::Stable => "Stable",
        State::Reconciling => "Reconciling",
    }
}

fn described(call: &Call, found: v1::DescribeGroupResponse) -> DescribedGroup {
    let summary = found.summary.unwrap_or_default();
    let members = found.members.into_iter().map(|member| {
        let assignment = match summary.assigned_by_broker {
            true => classic_assignment(call, &member.assigned),
            false => member.assignment,
        };
        DescribedGroupMember::default()
            .with_member_id(member.id.into())
            .with_group_instance_id(member.instance.map(StrBytes::from_string))
            .with_client_id(member.client.into())
            .with_client_host(format!("/{}", member.host).into())
            .with_member_metadata(member.subscription)
            .with_member_assignment(assignment)
    });
    let members = members.collect();
    DescribedGroup::default()
        .with_group_state(StrBytes::from_static_str(state(summary.state())))
        .with_protocol_type(summary.protocol_type.into())
        .with_protocol_data(summary.protocol.into())
        .with_members(members)
}

/// Partitions as a classic member would have got them, for tools that know no other groups.
fn classic_assignment(call: &Call, topics: &[v1::AssignedPartitions]) -> Bytes {
    let count = |length: usize| u32::try_from(length).unwrap_or(0);
    let named = |it: &v1::AssignedPartitions| Some(call.name_of(&it.topic.parse().ok()?));
    let topics: Vec<_> = topics
        .iter()
        .filter_map(|it| Some((named(it)?, it)))
        .collect();
    let (mut bytes, version, no_user_data) = (Vec::new(), 0, -1);
    bytes.put_i16(version);
    bytes.put_u32(count(topics.len()));
    for (name, topic) in topics {
        bytes.put_u16(u16::try_from(name.len()).unwrap_or(0));
        bytes.put_slice(name.as_bytes());
        bytes.put_u32(count(topic.partitions.len()));
        topic.partitions.iter().for_each(|it| bytes.put_u32(*it));
    }
    bytes.put_i32(no_user_data);
    bytes.into()
}

/// Before version 6, a group that does not exist is no error, and its state is `Dead`.
fn undescribed(call: &Call, refusal: &Refusal) -> DescribedGroup {
    let group = DescribedGroup::default().with_group_state(StrBytes::from_static_str("Dead"));
    match (call.version, refusal.code) {
        (..6, ErrorCode::NoSuchGroup) => group,
        (..6, _) => group.with_error_code(refused(call, refusal)),
        _ => group
            .with_error_code(refused(call, refusal))
            .with_error_message(text(refusal)),
    }
}
