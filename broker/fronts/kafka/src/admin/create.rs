//! CreateTopics, with Kafka's defaults.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::{CreateTopicsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::NodeDirectory;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_records::topic_settings::default_spec;
use millrace_types::{Address, ErrorCode, PARTITIONS_MAX, Refusal, ShardId};

use super::describe::{Shown, topic_settings};
use super::fault::{AdminFault, check_place, check_unassigned, verdict};
use super::for_all;
use super::settings::{self, Edit};
use crate::call::Call;
use crate::reader::{Malformed, Reader};
use crate::topic_id;

/// Upper bound for the topics of one request, as in `Admin.Declare`.
const TOPICS_MAX: usize = 1000;

struct NewTopic {
    name: StrBytes,
    partitions: i32,
    replicas: i16,
    assignments: usize,
    settings: Vec<(StrBytes, Option<StrBytes>)>,
}

/// The parts of a request that hold for all of its topics.
#[derive(Clone, Copy)]
struct Creation<'a> {
    call: &'a Call,
    directory: &'a Result<NodeDirectory, Refusal>,
    is_trial: bool,
}

/// The declaration of a topic with Kafka's defaults.
pub(crate) fn topic_object(address: &Address, partitions: Option<u32>) -> v1::TopologyObject {
    object(address, default_spec(partitions.unwrap_or(1)))
}

fn object(address: &Address, spec: v1::TopicSpec) -> v1::TopologyObject {
    v1::TopologyObject {
        address: address.to_string(),
        spec: Some(Spec::Topic(spec)),
        ..v1::TopologyObject::default()
    }
}

/// Number of copies of a topic that asks for none.
pub(super) fn default_replicas(directory: &NodeDirectory) -> usize {
    let first = directory.replicas.get(&ShardId::new(1));
    first.map_or(1, Vec::len).max(1)
}

pub(crate) async fn create_topics(
    call: &Call,
    body: &mut Reader,
) -> Result<CreateTopicsResponse, Malformed> {
    let topics = body.array(|topic| {
        let (name, partitions, replicas) = (topic.string()?, topic.i32()?, topic.i16()?);
        let assignments = topic.array(|it| Ok((it.i32()?, it.array(Reader::i32)?, it.tags()?)))?;
        let settings = topic.array(|setting| {
            let pair = (setting.string()?, setting.nullable_string()?);
            setting.tags().map(|()| pair)
        })?;
        topic.tags()?;
        Ok(NewTopic {
            name,
            partitions,
            replicas,
            assignments: assignments.len(),
            settings,
        })
    })?;
    let (_timeout_ms, is_trial) = (body.i32()?, call.version >= 1 && body.bool()?);
    let directory = call.directory().await;
    let creation = Creation {
        call,
        directory: &directory,
        is_trial,
    };
    let mut names = BTreeSet::new();
    let checked = topics.into_iter().enumerate().map(|(index, topic)| {
        let checked = match names.insert(topic.name.clone()) {
            true => check_place(index, TOPICS_MAX),
            false => Err(AdminFault::new(
                ResponseError::InvalidRequest,
                "the request names this topic twice",
            )),
        };
        (topic, checked)
    });
    let checked: Vec<_> = checked.collect();
    let topics = for_all(checked, |(topic, checked)| creation.answer(topic, checked)).await;
    Ok(CreateTopicsResponse::default().with_topics(topics))
}

impl Creation<'_> {
    async fn answer(
        self,
        topic: NewTopic,
        checked: Result<(), AdminFault>,
    ) -> CreatableTopicResult {
        let created = match checked {
            Ok(()) => self.create(&topic).await,
            Err(fault) => Err(fault),
        };
        let (code, text) = verdict(self.call, &created);
        if !self.is_trial
            && let Ok(address) = self.call.address(&topic.name)
        {
            let (cluster, caller) = (&self.call.cluster, &self.call.caller);
            cluster.note_creation(caller, &address).await;
        }
        let text = text.or_else(|| created.as_ref().ok()?.error_message.clone());
        let result = created.unwrap_or_default().with_name(TopicName(topic.name));
        result.with_error_code(code).with_error_message(text)
    }

    async fn create(self, topic: &NewTopic) -> Result<CreatableTopicResult, AdminFault> {
        let Self { call, .. } = self;
        let address = call.address(&topic.name)?;
        // A topic would hide a queue of its name from Kafka's producers.
        match call.topic_or_queue(&topic.name).await {
            Ok(found) => {
                let text = format!("{} exists", found.address);
                return Err(AdminFault::new(ResponseError::TopicAlreadyExists, text));
            }
            Err(refusal) if refusal.code == ErrorCode::NoSuchTopic => {}
            Err(refusal) => return Err(refusal.into()),
        }
        let directory = self.directory.as_ref().map_err(Refusal::clone)?;
        let spec = topic.spec(directory)?;
        let replicas = usize::try_from(topic.replicas).unwrap_or(default_replicas(directory));
        let result = CreatableTopicResult::default()
            .with_error_message(warnings(&spec))
            .with_num_partitions(spec.partitions.cast_signed())
            .with_replication_factor(replicas.try_into().unwrap_or(i16::MAX))
            .with_configs(Some(topic_settings(&spec).map(created_setting).collect()));
        let object = object(&address, spec);
        if self.is_trial {
            call.cluster.check_creation(&call.caller, &object).await?;
            return Ok(result);
        }
        call.cluster.declare(&call.caller, vec![object]).await?;
        // Another client may have deleted the topic already. It has no id then.
        let layout = call.cluster.layout(&call.caller, &address).await.ok();
        let id = layout.map(|it| topic_id::of(&directory.cluster_id, &it));
        Ok(result.with_topic_id(id.unwrap_or_default()))
    }
}

impl NewTopic {
    fn spec(&self, directory: &NodeDirectory) -> Result<v1::TopicSpec, AdminFault> {
        check_unassigned(self.assignments)?;
        let partitions = u32::try_from(self.partitions).ok();
        let partitions = partitions.filter(|count| (1..=PARTITIONS_MAX).contains(count));
        if partitions.is_none() && self.partitions != -1 {
            let text = format!("a topic has 1 to {PARTITIONS_MAX} partitions");
            return Err(AdminFault::new(ResponseError::InvalidPartitions, text));
        }
        let mut spec = default_spec(partitions.unwrap_or(1));
        spec.replication = replication(self.replicas, directory)?;
        if self.replicas > 0 {
            let (name, value) = (settings::FACTOR.to_owned(), self.replicas.to_string());
            spec.labels.push(v1::Label { name, value });
        }
        for (name, value) in &self.settings {
            let edit = value.as_deref().map_or(Edit::Delete, Edit::Set);
            settings::edit(&mut spec, name, edit)?;
        }
        Ok(spec)
    }
}

/// The `replication` of a topic that asks for some copies. It gets at least those of its cluster:
/// scripts often say 1 without meaning it, and any other number needs shards of its own.
fn replication(asked: i16, directory: &NodeDirectory) -> Result<Option<u32>, AdminFault> {
    let nodes = directory.replicas.values().flatten();
    let nodes: BTreeSet<&u32> = nodes.chain(directory.addresses.keys()).collect();
    let brokers = nodes.len().max(1);
    match u16::try_from(asked).map(usize::from) {
        Err(_) if asked == -1 => Ok(None),
        Ok(copies) if (1..=default_replicas(directory)).contains(&copies) => Ok(None),
        Ok(copies) if (1..=brokers).contains(&copies) => Ok(copies.try_into().ok()),
        _ => {
            let text = format!("the replication factor is {asked}; want 1 to {brokers}, or -1");
            Err(AdminFault::new(
                ResponseError::InvalidReplicationFactor,
                text,
            ))
        }
    }
}

/// Names the settings without effect. AlterConfigs cannot: sarama takes any text there as an error.
fn warnings(spec: &v1::TopicSpec) -> Option<StrBytes> {
    let warning = |it: Shown| Some(format!("{} has {}", it.name, it.warning()?));
    let all: Vec<String> = topic_settings(spec).filter_map(warning).collect();
    (!all.is_empty()).then(|| StrBytes::from_string(all.join("; ")))
}

fn created_setting(shown: Shown) -> CreatableTopicConfigs {
    CreatableTopicConfigs::default()
        .with_name(StrBytes::from_static_str(shown.name))
        .with_config_source(shown.source as i8)
        .with_value(Some(shown.value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_gets_the_copies_of_its_cluster_or_more() {
        let directory = NodeDirectory {
            addresses: (1..=5).map(|node| (node, String::new())).collect(),
            replicas: [(ShardId::new(1), vec![1, 2, 3])].into(),
            ..NodeDirectory::default()
        };
        let copies = |asked| replication(asked, &directory).ok();
        assert_eq!([-1, 1, 3].map(copies), [Some(None); 3]);
        assert_eq!([5, 6, 0, -2].map(copies), [Some(Some(5)), None, None, None]);
    }
}
