//! A group of either kind, and its members, as the public protocol shows them.

use std::collections::BTreeMap;

use millrace_engine::group::{
    AssignedMember, Assignment, GenerationStage, GroupMember, TopicPartition,
};
use millrace_node::{GroupFacts, assigned_partitions};
use millrace_proto::v1;
use millrace_proto::v1::group_summary::State;
use millrace_types::ShardId;

pub(super) fn summary(
    facts: &GroupFacts,
    shard: ShardId,
    topics: Vec<v1::GroupTopic>,
) -> v1::GroupSummary {
    let (generation, assignment) = (facts.group.generation(), facts.group.assignment());
    let count = facts.group.member_count();
    let state = match generation.stage {
        _ if facts.is_joining => State::Joining,
        _ if count == 0 => State::Empty,
        _ if !assignment.members.values().all(|it| it.is_reconciled()) => State::Reconciling,
        GenerationStage::Outdated => State::Joining,
        GenerationStage::Assigning => State::Assigning,
        GenerationStage::Stable => State::Stable,
    };
    let mut summary = v1::GroupSummary {
        namespace: facts.name.namespace().to_owned(),
        name: facts.name.name().to_owned(),
        state: state.into(),
        protocol_type: generation.protocol_type.clone(),
        protocol: generation.protocol.clone(),
        generation: generation.number,
        members: u32::try_from(count).unwrap_or(u32::MAX),
        shard: shard.get(),
        topics,
        assigned_by_broker: facts.group.is_assigned_by_broker(),
        activity: None,
    };
    if summary.assigned_by_broker {
        "consumer".clone_into(&mut summary.protocol_type);
        summary.generation = assignment.epoch;
        if count > 0 {
            assignment
                .assignor()
                .name()
                .clone_into(&mut summary.protocol);
        }
    }
    summary
}

pub(super) fn members(facts: &GroupFacts) -> Vec<v1::GroupMember> {
    let (generation, assignment) = (facts.group.generation(), facts.group.assignment());
    let joined = generation.members.iter();
    let joined = joined.map(|(id, it)| of_generation(facts, id, it));
    let assigned = assignment.members.iter();
    let assigned = assigned.map(|(id, it)| of_assignment(assignment, id, it));
    joined.chain(assigned).collect()
}

fn of_generation(facts: &GroupFacts, id: &str, member: &GroupMember) -> v1::GroupMember {
    let generation = facts.group.generation();
    let assigned = assigned_partitions(&facts.name, generation, member).into_iter();
    let assigned = assigned.map(|(topic, partitions)| v1::AssignedPartitions {
        topic: topic.to_string(),
        partitions,
    });
    let subscription = member.subscription(&generation.protocol);
    v1::GroupMember {
        id: id.to_owned(),
        instance: member.instance.clone(),
        client: member.client.clone(),
        host: member.host.clone(),
        leads: id == generation.leader,
        subscription: subscription.cloned().unwrap_or_default(),
        assignment: member.assignment.clone(),
        assigned: assigned.collect(),
        ..Default::default()
    }
}

fn of_assignment(group: &Assignment, id: &str, member: &AssignedMember) -> v1::GroupMember {
    v1::GroupMember {
        id: id.to_owned(),
        instance: member.instance.clone(),
        client: member.client.clone(),
        host: member.host.clone(),
        assigned: by_topic(group, member.owned.keys()),
        epoch: member.epoch,
        target: by_topic(group, member.target.iter()),
        topics: member
            .interest
            .names
            .iter()
            .map(ToString::to_string)
            .collect(),
        pattern: member.interest.pattern.clone(),
        ..Default::default()
    }
}

fn by_topic<'a>(
    group: &Assignment,
    partitions: impl Iterator<Item = &'a TopicPartition>,
) -> Vec<v1::AssignedPartitions> {
    let mut topics = BTreeMap::<_, Vec<u32>>::new();
    for partition in partitions {
        if let Some(topic) = group.topics.get(&partition.topic) {
            topics
                .entry(&topic.address)
                .or_default()
                .push(partition.number);
        }
    }
    let topics = topics.into_iter();
    let topics = topics.map(|(topic, partitions)| v1::AssignedPartitions {
        topic: topic.to_string(),
        partitions,
    });
    topics.collect()
}
