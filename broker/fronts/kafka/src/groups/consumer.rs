//! ConsumerGroupHeartbeat and ConsumerGroupDescribe: the groups of `group.protocol=consumer`, whose
//! partitions the broker assigns (KIP-848).

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatResponse, GroupId,
    consumer_group_describe_response as described, consumer_group_heartbeat_response as beaten,
};
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::{
    BeatReply, GroupFault, MemberBeat, MemberClaim, OwnedPartition, OwnedPartitions, Presence,
    TopicNames, argument,
};
use millrace_proto::v1;
use millrace_types::{ErrorCode, LogId, Refusal};
use uuid::Uuid;

use super::tools::state;
use super::{coordinated, owned, refused};
use crate::call::Call;
use crate::errors::text;
use crate::reader::{Malformed, Reader};
use crate::topic_id;

/// The session of each member: Kafka's default of `group.consumer.session.timeout.ms`.
const SESSION_MS: u32 = 45_000;
/// The epochs with which a member leaves, and with which a static one does so for a while.
const LEAVES: i32 = -1;
const PAUSES: i32 = -2;
/// The `member_type` of members that use this protocol.
const CONSUMER_MEMBER: i8 = 1;

pub(crate) async fn consumer_group_heartbeat(
    call: &Call,
    body: &mut Reader,
) -> Result<ConsumerGroupHeartbeatResponse, Malformed> {
    let (id, member, epoch) = (body.string()?, body.string()?, body.i32()?);
    let beat = read_beat(call, body, &member, epoch)?;
    let response = ConsumerGroupHeartbeatResponse::default();
    let asked = async {
        if epoch < PAUSES {
            return Err(argument::invalid("member_epoch", "is below -2"));
        }
        let group = coordinated(call, &id).await?;
        let cluster_id = call.directory().await?.cluster_id;
        let reply = call.cluster.beat(&call.caller, &group, beat).await?;
        Ok((cluster_id, reply))
    };
    Ok(match asked.await {
        Ok(_) if epoch < 0 => response
            .with_member_id(Some(member))
            .with_member_epoch(epoch),
        Ok((cluster_id, reply)) => response
            .with_assignment(Some(assignment(call, &cluster_id, &reply)))
            .with_member_id(Some(reply.member.into()))
            .with_member_epoch(reply.epoch.cast_signed())
            .with_heartbeat_interval_ms(reply.interval_ms.cast_signed()),
        Err(refusal) => response
            .with_error_code(heartbeat_error(call, &refusal))
            .with_error_message(text(&refusal)),
    })
}

pub(crate) async fn consumer_group_describe(
    call: &Call,
    body: &mut Reader,
) -> Result<ConsumerGroupDescribeResponse, Malformed> {
    let (mut response, mut seen) = (ConsumerGroupDescribeResponse::default(), BTreeSet::new());
    for id in body.array(Reader::string)? {
        // A repeated group would multiply the response at no cost for the client.
        if !seen.insert(id.clone()) {
            continue;
        }
        let group = describe(call, &id).await.unwrap_or_else(|refusal| {
            described::DescribedGroup::default()
                .with_error_code(refused(call, &refusal))
                .with_error_message(text(&refusal))
        });
        response.groups.push(group.with_group_id(GroupId(id)));
    }
    Ok(response)
}

/// Reads what follows the member's epoch. A name that no topic can have is left out.
fn read_beat(
    call: &Call,
    body: &mut Reader,
    member: &str,
    epoch: i32,
) -> Result<MemberBeat, Malformed> {
    let instance = body.nullable_string()?.filter(|it| !it.is_empty());
    let (_rack, rebalance_ms) = (body.nullable_string()?, body.i32()?);
    let names = body.nullable_array(Reader::string)?.map(|names| {
        let addresses = names.iter().filter_map(|name| call.address(name).ok());
        TopicNames {
            addresses: addresses.map(|address| address.to_string()).collect(),
        }
    });
    let pattern = match call.version {
        0 => None,
        _ => body.nullable_string()?,
    };
    let assignor = body.nullable_string()?;
    let topics = body.nullable_array(|body| {
        let topic = (body.uuid()?, body.array(Reader::i32)?);
        body.tags().map(|()| topic)
    })?;
    let presence = match epoch {
        LEAVES => Presence::Leaves,
        PAUSES => Presence::Pauses,
        _ => Presence::Stays,
    };
    Ok(MemberBeat {
        claim: MemberClaim {
            member: member.to_owned(),
            instance: instance.map(owned),
            generation: u32::try_from(epoch).unwrap_or(0),
        },
        client: owned(call.client_id.clone()),
        host: call.link.address().ip().to_canonical().to_string(),
        session_ms: SESSION_MS,
        rebalance_ms: u32::try_from(rebalance_ms).unwrap_or(0),
        names,
        pattern: pattern.map(owned),
        assignor: assignor.map(owned),
        owned: topics.map(|topics| owned_partitions(call, &topics)),
        presence: presence.into(),
        ..MemberBeat::default()
    })
}

fn owned_partitions(call: &Call, topics: &[(Uuid, Vec<i32>)]) -> OwnedPartitions {
    let own_log = topic_id::own_logs(&call.cluster, topics.iter().map(|it| it.0));
    let partitions = topics.iter().flat_map(|(id, numbers)| {
        let topic = own_log(*id).get();
        numbers.iter().map(move |number| OwnedPartition {
            topic,
            number: number.cast_unsigned(),
            epoch: 0,
        })
    });
    OwnedPartitions {
        partitions: partitions.collect(),
    }
}

/// Each response has the whole assignment, so a client that has missed one needs nothing else.
fn assignment(call: &Call, cluster_id: &str, reply: &BeatReply) -> beaten::Assignment {
    let id = |log: u64| {
        let found = reply.topics.binary_search_by_key(&log, |it| it.log).ok();
        let topic = found.and_then(|at| reply.topics[at].address.parse().ok());
        topic_id::of_log(&call.cluster, cluster_id, topic.as_ref(), LogId::new(log))
    };
    let topics = reply
        .assigned
        .chunk_by(|a, b| a.topic == b.topic)
        .map(|of| {
            beaten::TopicPartitions::default()
                .with_topic_id(id(of[0].topic))
                .with_partitions(of.iter().map(|it| it.number.cast_signed()).collect())
        });
    beaten::Assignment::default().with_topic_partitions(topics.collect())
}

fn heartbeat_error(call: &Call, refusal: &Refusal) -> i16 {
    let usual = refused(call, refusal);
    match GroupFault::of(refusal) {
        Some(GroupFault::OldGeneration) => ResponseError::FencedMemberEpoch.code(),
        // Kafka's answer where it does not convert groups.
        Some(GroupFault::OtherKind) => ResponseError::GroupIdNotFound.code(),
        _ => usual,
    }
}

/// Tools ask with DescribeGroups about a group that is not found here.
async fn describe(call: &Call, id: &str) -> Result<described::DescribedGroup, Refusal> {
    let group = coordinated(call, id).await?;
    let found = call.cluster.describe_group(&call.caller, &group).await?;
    let Some(summary) = found.summary.filter(|it| it.assigned_by_broker) else {
        let text = format!("{group} is a classic group");
        return Err(Refusal::new(ErrorCode::NoSuchGroup, text));
    };
    let (cluster_id, mut ids) = (call.directory().await?.cluster_id, BTreeMap::new());
    let members = found.members.iter();
    let topics = members.flat_map(|it| it.assigned.iter().chain(&it.target));
    for topic in topics.map(|it| &it.topic).collect::<BTreeSet<_>>() {
        let address = argument::address(topic)?;
        if let Ok(layout) = call.cluster.layout(&call.caller, &address).await {
            ids.insert(topic.clone(), topic_id::of(&cluster_id, &layout));
        }
    }
    let members = found.members.into_iter().map(|it| member(call, it, &ids));
    Ok(described::DescribedGroup::default()
        .with_group_state(StrBytes::from_static_str(state(summary.state())))
        .with_group_epoch(summary.generation.cast_signed())
        .with_assignment_epoch(summary.generation.cast_signed())
        .with_assignor_name(summary.protocol.into())
        .with_members(members.collect()))
}

/// A topic that the caller does not find is left out of the assignments.
fn member(call: &Call, member: v1::GroupMember, ids: &BTreeMap<String, Uuid>) -> described::Member {
    let name = |topic: &String| Some(call.name_of(&topic.parse().ok()?));
    let assignment = |topics: &[v1::AssignedPartitions]| {
        let topics = topics.iter().filter_map(|it| {
            let partitions = it.partitions.iter().map(|number| number.cast_signed());
            let topic = described::TopicPartitions::default()
                .with_topic_id(*ids.get(&it.topic)?)
                .with_topic_name(name(&it.topic)?);
            Some(topic.with_partitions(partitions.collect()))
        });
        described::Assignment::default().with_topic_partitions(topics.collect())
    };
    let pattern = Some(member.pattern).filter(|it| !it.is_empty());
    described::Member::default()
        .with_member_id(member.id.into())
        .with_instance_id(member.instance.map(StrBytes::from_string))
        .with_member_epoch(member.epoch.cast_signed())
        .with_client_id(member.client.into())
        .with_client_host(format!("/{}", member.host).into())
        .with_subscribed_topic_names(member.topics.iter().filter_map(name).collect())
        .with_subscribed_topic_regex(pattern.map(StrBytes::from_string))
        .with_assignment(assignment(&member.assigned))
        .with_target_assignment(assignment(&member.target))
        .with_member_type(CONSUMER_MEMBER)
}
