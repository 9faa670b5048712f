//! Steps with what feature level 5 brings to gRPC. `recorded_level_5.py` has those of the other
//! protocols, and `recorded_links.py` the links.

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use millrace_client::text_header;
use millrace_proto::v1::admin_client::AdminClient;
use millrace_proto::v1::committer_client::CommitterClient;
use millrace_proto::v1::policies_client::PoliciesClient;
use millrace_proto::v1::queue_spec::DeadLetter;
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{
    Binding, CommitCursor, CommitCursors, CommitPublish, CommitRequest, DeclareRequest,
    DeletePolicyRequest, Exchange, Message, Partitioner, PolicySettings, PublishRequest,
    PutPolicyRequest, QueuePolicy, QueueSpec, Settlement, TopologyObject,
};
use millrace_test_kit::broker::Broker;
use tonic::transport::Endpoint;

use crate::clients;
use crate::first_levels::binding;
use crate::story::{DAY, SECOND, Story, queue_spec, settlement, span};

pub(crate) const SELECTOR: &str = "region = 'eu'";
/// Enough queues to have some in each shard.
const INPUTS: [&str; 4] = ["queue/in-1", "queue/in-2", "queue/in-3", "queue/in-4"];
/// So many calls at once share entries of the log.
const CALLS_AT_ONCE: usize = 16;

pub(crate) async fn run(story: &mut Story, broker: &Broker) -> Result<()> {
    selectors(story).await?;
    commits(story).await?;
    joined_entries(story).await?;
    resource_policy(story, broker).await
}

pub(crate) fn in_region(message: &mut Message, region: &str) {
    message.headers = vec![text_header("region", region)];
    message.subject = "orders".into();
}

/// A queue selects from a stored topic and from an exchange.
async fn selectors(story: &mut Story) -> Result<()> {
    let (topic, exchange) = ("topic/regions", "topic/by-region");
    let declared = story.topic(topic, |spec| spec.set_partitioner(Partitioner::Crc32));
    declared.await?;
    let declared = story.topic(exchange, |spec| {
        (spec.exchange, spec.partitions) = (Some(Exchange::default()), 0);
    });
    declared.await?;
    let bindings = [topic, exchange].map(|source| Binding {
        selector: SELECTOR.into(),
        ..binding(story, source, "#")
    });
    let declared = story.queue("queue/selecting", |spec| spec.bindings = bindings.into());
    declared.await?;
    story.publish(topic, ["eu", "us"], in_region).await?;
    story.publish(exchange, ["eu"], in_region).await?;
    story.counts("queue/selecting", |it| it.ready == 2).await
}

/// A commit with inputs in both shards, a repetition of it, and one that is refused for good.
async fn commits(story: &mut Story) -> Result<()> {
    for queue in INPUTS {
        story.queue(queue, |_| ()).await?;
        story.fill(queue, 2).await?;
    }
    let declared = story.queue("queue/out", |spec| spec.dedup_window = span(DAY));
    declared.await?;
    story.topic("topic/out", |_| ()).await?;
    let publishes = ["queue/out", "topic/out"].map(|target| CommitPublish {
        address: story.address(target),
        message: Some(Message {
            dedup_id: "once".into(),
            ..story.message()
        }),
        ..CommitPublish::default()
    });
    let cursors = CommitCursors {
        group: story.address("group/committing"),
        cursors: vec![CommitCursor {
            topic: story.address("topic/regions"),
            next: 1,
            ..CommitCursor::default()
        }],
        ..CommitCursors::default()
    };
    let first = CommitRequest {
        id: "committed".into(),
        settlements: accept_inputs(story).await?,
        publishes: publishes.into(),
        cursors: Some(cursors),
        ..CommitRequest::default()
    };
    let mut committer = CommitterClient::new(story.channel.clone());
    committer.commit(first.clone()).await?;

    // The leases are pinned before the home finds the id, and are released again.
    let repeated = CommitRequest {
        settlements: accept_inputs(story).await?,
        ..first.clone()
    };
    let reply = committer.commit(repeated).await?.into_inner();
    ensure!(reply.duplicate, "a commit has taken effect twice");

    let stale = CommitRequest {
        id: "refused".into(),
        age: span(SECOND),
        ..first
    };
    let refused = committer.commit(stale).await;
    ensure!(refused.is_err(), "a commit has settled a message twice");
    Ok(())
}

async fn accept_inputs(story: &Story) -> Result<Vec<Settlement>> {
    let mut settlements = Vec::new();
    for queue in INPUTS {
        let [taken] = story.take::<1>(queue).await?;
        settlements.push(settlement(&taken, Outcome::Accept));
    }
    Ok(settlements)
}

async fn joined_entries(story: &mut Story) -> Result<()> {
    story.queue("queue/joined", |_| ()).await?;
    let requests = [(); CALLS_AT_ONCE].map(|()| PublishRequest {
        address: story.address("queue/joined"),
        messages: vec![story.message()],
        ..PublishRequest::default()
    });
    try_join_all(requests.map(|request| story.send(request))).await?;
    Ok(())
}

/// A policy comes and goes as the operator does it for a resource.
async fn resource_policy(story: &Story, broker: &Broker) -> Result<()> {
    clients::declare(story, "queue/once-governed").await?;
    let (namespace, name) = (format!("level-{}", story.level), "of-a-resource".to_owned());
    let policy = QueuePolicy {
        namespace: namespace.clone(),
        name: name.clone(),
        pattern: "governed".into(),
        ceilings: Some(PolicySettings {
            max_messages: 5,
            ..PolicySettings::default()
        }),
        ..QueuePolicy::default()
    };
    let control = format!("http://{}", broker.addresses().control);
    let mut policies = PoliciesClient::new(Endpoint::from_shared(control)?.connect().await?);
    let put = PutPolicyRequest {
        policy: Some(policy),
        dry_run: false,
    };
    policies.put(put).await?;
    let delete = DeletePolicyRequest {
        namespace,
        name,
        dry_run: false,
    };
    policies.delete(delete).await?;
    Ok(())
}

/// A queue keeps the user who has declared it, and the streams that may get its dead letters.
pub(crate) async fn creator(story: &Story) -> Result<()> {
    let spec = QueueSpec {
        dead_letter: Some(DeadLetter {
            by_subject: true,
            ..DeadLetter::default()
        }),
        ..queue_spec()
    };
    let objects = vec![TopologyObject {
        address: story.address("queue/of-a-user"),
        spec: Some(Spec::Queue(spec)),
        ..TopologyObject::default()
    }];
    let request = story.request(DeclareRequest { objects })?;
    let mut admin = AdminClient::new(story.channel.clone());
    admin.declare(request).await?;
    Ok(())
}
