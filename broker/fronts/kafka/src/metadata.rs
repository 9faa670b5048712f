//! Metadata and DescribeCluster: the brokers, and the leaders of partitions. Leader epochs are -1,
//! because clients read only what is committed. Each node calls itself the controller, since any
//! node changes the catalogue.

mod leaders;

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, DescribeClusterResponse, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use millrace_cluster::{InSyncNodes, Layout};
use millrace_types::{ErrorCode, Refusal};
use uuid::Uuid;

use crate::brokers::{BrokerEntry, Brokers};
use crate::call::{Call, is_topic_name};
use crate::errors::{text, topic_error};
use crate::reader::{Malformed, Reader};
use crate::{admin, topic_id};

pub(crate) use leaders::{describe_topic_partitions, elect_leaders};

/// The `endpoint_type` of brokers. The other one is that of Kafka's controllers.
const BROKERS: i8 = 1;
/// First use never creates Kafka's own topics: a monitor would take an empty one for good news.
const INTERNAL_TOPICS: [&str; 4] = [
    "__cluster_metadata",
    "__consumer_offsets",
    "__share_group_state",
    "__transaction_state",
];

/// A topic that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WantedTopic {
    Name(StrBytes),
    Id(Uuid),
}

/// The fields of a Metadata request.
#[derive(Debug)]
pub(crate) struct MetadataQuery {
    /// Each topic once; `None` stands for all.
    topics: Option<Vec<WantedTopic>>,
    may_create: bool,
}

impl MetadataQuery {
    pub(crate) fn read(version: i16, body: &mut Reader) -> Result<Self, Malformed> {
        let topics = body.nullable_array(|topic| {
            let id = (version >= 10).then(|| topic.uuid()).transpose()?;
            let name = topic.nullable_string()?.unwrap_or_default();
            topic.tags()?;
            Ok(match id {
                Some(id) if name.is_empty() && !id.is_nil() => WantedTopic::Id(id),
                _ => WantedTopic::Name(name),
            })
        })?;
        // Version 0 has no null, and asks for all topics with an empty list.
        let mut topics = topics.filter(|topics| version > 0 || !topics.is_empty());
        if let Some(topics) = &mut topics {
            let mut seen = BTreeSet::new();
            topics.retain(|topic| seen.insert(topic.clone()));
        }
        let may_create = version < 4 || body.bool()?;
        Ok(Self { topics, may_create })
    }
}

pub(crate) async fn metadata(
    call: &Call,
    body: &mut Reader,
) -> Result<MetadataResponse, Malformed> {
    let query = MetadataQuery::read(call.version, body)?;
    let answered = answer(call, query).await;
    // Clients keep what they know if a response names no broker, and ask again.
    Ok(answered.unwrap_or_else(|refusal| {
        call.count(&refusal);
        let error = match is_taken_over(&refusal) && call.version >= 13 {
            true => ResponseError::RebootstrapRequired.code(),
            false => 0,
        };
        MetadataResponse::default().with_error_code(error)
    }))
}

/// True if another cluster has the topic now. A client finds that only by its bootstrap addresses,
/// and would not try them again while a broker of this cluster answers.
fn is_taken_over(refusal: &Refusal) -> bool {
    let reason = refusal.metadata.get("reason");
    refusal.code == ErrorCode::Draining && reason.is_some_and(|it| it == "demoted")
}

pub(crate) async fn describe_cluster(
    call: &Call,
    body: &mut Reader,
) -> Result<DescribeClusterResponse, Malformed> {
    let response = DescribeClusterResponse::default();
    let _include_authorized_operations = body.bool()?;
    if call.version >= 1 && body.i8()? != BROKERS {
        call.count_unsupported("Millrace has no endpoints of controllers");
        return Ok(response.with_error_code(ResponseError::MismatchedEndpointType.code()));
    }
    let broker = |entry: &BrokerEntry| {
        DescribeClusterBroker::default()
            .with_broker_id(BrokerId(entry.id))
            .with_host(entry.host.clone())
            .with_port(entry.port)
    };
    Ok(match call.brokers().await {
        Ok(brokers) => response
            .with_cluster_id(StrBytes::from_string(brokers.cluster_id().to_owned()))
            .with_controller_id(controller(&brokers))
            .with_brokers(brokers.all().iter().map(broker).collect()),
        Err(refusal) => response
            .with_error_code(call.refused(&refusal))
            .with_error_message(text(&refusal)),
    })
}

async fn answer(call: &Call, query: MetadataQuery) -> Result<MetadataResponse, Refusal> {
    if query.topics.as_ref().is_none_or(Vec::is_empty) {
        call.cluster.check_home(&call.caller, call.namespace())?;
    }
    let is_starting = match query.topics.as_deref() {
        Some([]) => {
            if query.may_create {
                call.starting.check_admin(call).await?;
            }
            call.starting.asks_for_brokers(call).map(|()| false)?
        }
        _ => !query.may_create && call.starting.asks_for_topics(call),
    };
    call.link.stay_after_handover(is_starting);
    let in_sync = call.cluster.in_sync_nodes().await;
    let brokers = call.brokers().await?;
    let named = |layout: &Layout| found(&brokers, &in_sync, call.name_of(&layout.address), layout);
    let mut topics = Vec::new();
    let by_id = by_id(call, &brokers, query.topics.as_deref().unwrap_or_default()).await?;
    if query.topics.is_none() {
        topics.extend(listed(call).await?.iter().map(named));
    }
    for wanted in query.topics.unwrap_or_default() {
        topics.push(match wanted {
            WantedTopic::Name(name) => match by_name(call, &name, query.may_create).await {
                Ok(layout) => found(&brokers, &in_sync, TopicName(name), &layout),
                Err(refusal) if is_taken_over(&refusal) => {
                    let before = call.cluster.layout_before_handover(&refusal);
                    let layout = before.filter(|_| is_starting).ok_or(refusal)?;
                    found(&brokers, &in_sync, TopicName(name), &layout)
                }
                Err(refusal) => refused(call, TopicName(name), &refusal),
            },
            WantedTopic::Id(id) => by_id.get(&id).map_or_else(|| unknown_id(call, id), named),
        });
    }
    let broker = |entry: &BrokerEntry| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(entry.id))
            .with_host(entry.host.clone())
            .with_port(entry.port)
    };
    Ok(MetadataResponse::default()
        .with_brokers(brokers.all().iter().map(broker).collect())
        .with_cluster_id(Some(StrBytes::from_string(brokers.cluster_id().to_owned())))
        .with_controller_id(controller(&brokers))
        .with_topics(topics))
}

pub(crate) async fn listed(call: &Call) -> Result<Vec<Layout>, Refusal> {
    let all = call.cluster.topic_layouts(&call.caller, call.namespace());
    let mut all = all.await?;
    all.retain(|layout| is_topic_name(layout.address.name()));
    Ok(all)
}

/// The topics that are wanted by id. With `group.protocol=consumer`, a client learns the names of
/// its assigned topics in this way, so an id finds every topic that its name would find.
async fn by_id(
    call: &Call,
    brokers: &Brokers,
    wanted: &[WantedTopic],
) -> Result<BTreeMap<Uuid, Layout>, Refusal> {
    let logs = wanted.iter().filter_map(|topic| match topic {
        WantedTopic::Id(id) => Some(topic_id::first_log(*id)),
        WantedTopic::Name(_) => None,
    });
    let logs: BTreeSet<_> = logs.collect();
    if logs.is_empty() {
        return Ok(BTreeMap::new());
    }
    let layouts = call.cluster.layouts_of_logs(&call.caller, &logs).await?;
    let layouts = layouts.into_iter();
    let layouts = layouts.filter(|it| is_topic_name(it.address.name()));
    Ok(layouts.map(|it| (id_of(brokers, &it), it)).collect())
}

async fn by_name(call: &Call, name: &str, may_create: bool) -> Result<Layout, Refusal> {
    let may_create = may_create && call.settings.creates_topics;
    let missing = match call.topic_or_queue(name).await {
        Err(refusal) if may_create && refusal.code == ErrorCode::NoSuchTopic => refusal,
        found => return found,
    };
    let address = call.address(name)?;
    if INTERNAL_TOPICS.contains(&address.name()) {
        return Err(missing);
    }
    if call.cluster.was_creation_refused(&address) {
        let message = format!("{address} is not created with defaults: CreateTopics was refused");
        return Err(Refusal { message, ..missing });
    }
    let topic = admin::topic_object(&address, None);
    match call.cluster.declare(&call.caller, vec![topic]).await {
        Err(refusal)
            if matches!(
                refusal.code,
                ErrorCode::NotAllowed | ErrorCode::LimitReached
            ) =>
        {
            // The client learns that the topic is missing, and the log says why it stays so.
            let message = refusal.to_string();
            Err(Refusal { message, ..missing })
        }
        // Another client may have created the topic meanwhile, with other settings.
        Err(refusal) if refusal.code != ErrorCode::DeclaredDifferently => Err(refusal),
        _ => call.cluster.layout(&call.caller, &address).await,
    }
}

fn found(
    brokers: &Brokers,
    in_sync: &InSyncNodes,
    name: TopicName,
    layout: &Layout,
) -> MetadataResponseTopic {
    let asked = admin::asked_factor(layout);
    let partitions = (0..).zip(&layout.partitions).map(|(index, (shard, _))| {
        let replicas = brokers.replicas_of(*shard, asked);
        let replicas: Vec<BrokerId> = replicas.into_iter().map(BrokerId).collect();
        let is_running = |id: &BrokerId| brokers.with_id(id.0).is_some();
        let (mut running, offline): (Vec<_>, _) = replicas.iter().copied().partition(is_running);
        if let Some(nodes) = in_sync.get(shard) {
            brokers.keep_in_sync(*shard, &mut running, nodes);
        }
        let (leader, error) = match brokers.leader_of(*shard) {
            Some(leader) => (leader.id, 0),
            None => (-1, ResponseError::LeaderNotAvailable.code()),
        };
        MetadataResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(error)
            .with_leader_id(BrokerId(leader))
            .with_isr_nodes(running)
            .with_offline_replicas(offline)
            .with_replica_nodes(replicas)
    });
    MetadataResponseTopic::default()
        .with_name(Some(name))
        .with_topic_id(id_of(brokers, layout))
        .with_partitions(partitions.collect())
}

fn refused(call: &Call, name: TopicName, refusal: &Refusal) -> MetadataResponseTopic {
    call.count(refusal);
    let error = match topic_error(refusal) {
        ResponseError::UnknownTopicOrPartition => ResponseError::UnknownTopicOrPartition,
        error if error.is_retriable() => ResponseError::LeaderNotAvailable,
        error => error,
    };
    MetadataResponseTopic::default()
        .with_name(Some(name))
        .with_error_code(error.code())
}

fn unknown_id(call: &Call, id: Uuid) -> MetadataResponseTopic {
    let text = format!("no topic has the id {id}");
    call.count(&Refusal::new(ErrorCode::NoSuchTopic, text));
    MetadataResponseTopic::default()
        .with_name((call.version < 12).then(TopicName::default))
        .with_topic_id(id)
        .with_error_code(ResponseError::UnknownTopicId.code())
}

fn id_of(brokers: &Brokers, layout: &Layout) -> Uuid {
    topic_id::of(brokers.cluster_id(), layout)
}

fn controller(brokers: &Brokers) -> BrokerId {
    BrokerId(brokers.own().map_or(-1, |own| own.id))
}
