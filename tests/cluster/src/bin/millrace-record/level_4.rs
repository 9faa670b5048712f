//! Steps with what feature level 4 brings to queues and topics over gRPC.

use anyhow::{Result, ensure};
use millrace_proto::v1::consumer_client::ConsumerClient;
use millrace_proto::v1::queues_client::QueuesClient;
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::topic_spec::Compaction;
use millrace_proto::v1::{
    DeletionPolicy, DescribeResponse, Exchange, FailurePolicy, Message, Partitioner, PurgeRequest,
    QueueAlerts, QueueMetrics, ReceiveRequest, SubjectRule, exchange,
};

use crate::first_levels::binding;
use crate::story::{DAY, SECOND, Story, at_most, retry_at_once, span};

pub(crate) async fn run(story: &mut Story) -> Result<()> {
    queue_rules(story).await?;
    receives(story).await?;
    rebinding(story).await?;
    exchanges(story).await
}

/// The new settings of a queue, and a purge that takes a leased message.
async fn queue_rules(story: &mut Story) -> Result<()> {
    let queue = "queue/new-rules";
    let declared = story.queue(queue, |spec| {
        let rules = spec.rules.get_or_insert_default();
        (rules.priorities, rules.exclude_in_flight) = (Some(31), true);
        spec.dead_letter.get_or_insert_default().drop = true;
        spec.set_metrics(QueueMetrics::Always);
        spec.alerts = Some(QueueAlerts {
            oldest: span(DAY),
            backlog: 100,
            disabled: Vec::new(),
        });
    });
    declared.await?;
    story.fill(queue, 3).await?;
    story.handle::<1>(queue, Outcome::Reject).await?;
    story.take::<1>(queue).await?;
    let purge = PurgeRequest {
        address: story.address(queue),
        in_flight: true,
        dedup_ids: true,
        copies: true,
    };
    let mut queues = QueuesClient::new(story.channel.clone());
    queues.purge(purge).await?;
    let priority = |message: &mut Message, priority| message.priority = Some(priority);
    story.publish(queue, [10, 31], priority).await
}

/// Leases with each failure policy, and calls that wait while messages become suspects.
async fn receives(story: &mut Story) -> Result<()> {
    let queue = "queue/policies";
    story.queue(queue, |spec| retry_at_once(spec, 5)).await?;
    story.fill(queue, 7).await?;
    let mut consumer = ConsumerClient::new(story.channel.clone());
    for policy in [FailurePolicy::Count, FailurePolicy::Requeue] {
        let request = ReceiveRequest {
            address: story.address(queue),
            messages_max: 1,
            bytes_max: 1 << 20,
            failure_policy: policy.into(),
            ..ReceiveRequest::default()
        };
        let taken = consumer.receive(request).await?.into_inner().deliveries;
        ensure!(taken.len() == 1, "{queue} has no message for {policy:?}");
    }
    for _loss in 0..2 {
        story.take_for::<5>(queue, Some(SECOND)).await?;
    }
    let accept = || story.handle::<1>(queue, Outcome::Accept);
    tokio::try_join!(accept(), accept(), accept()).map(drop)
}

/// A full queue is unbound and bound again while its first binding still owes it a message.
async fn rebinding(story: &mut Story) -> Result<()> {
    let (topic, queue) = ("topic/periods", "queue/rebound");
    story.topic(topic, |_| ()).await?;
    let bound = vec![binding(story, topic, "#")];
    for bindings in [bound.clone(), Vec::new(), bound] {
        let declared = story.queue(queue, |it| {
            (it.bindings, it.limits) = (bindings, at_most(1));
        });
        declared.await?;
        story.fill(topic, 2).await?;
    }
    story.counts(queue, |it| it.ready == 1).await
}

/// Newer values and a tombstone leave gaps between the offsets. Rounds count from 0. The shard then
/// writes a checkpoint, unless it has done so for another round in the last 10 s.
pub(crate) async fn compaction(story: &mut Story, round: u32) -> Result<()> {
    let topic = "topic/compacted";
    let declared = story.topic(topic, |spec| {
        spec.set_partitioner(Partitioner::Murmur2);
        spec.subscriber_namespaces = vec!["default".into()];
        spec.compaction = Some(Compaction {
            max_lag: span(SECOND),
            dirty_percent: Some(round),
            ..Compaction::default()
        });
    });
    declared.await?;
    let values = ["a", "b", "c", "d", "b"].map(|key| (key, false));
    let keyed = |message: &mut Message, (key, is_tombstone): (&str, bool)| {
        (message.key, message.no_payload) = (key.into(), is_tombstone);
        if is_tombstone {
            message.payload.clear();
        }
    };
    let all = values.into_iter().chain([("d", true)]);
    story.publish(topic, all, keyed).await?;
    let removed = u64::from(2 + 6 * round);
    let has_gaps =
        |topic: &DescribeResponse| topic.partitions.iter().any(|it| it.compacted == removed);
    story.described(&story.address(topic), has_gaps).await
}

/// An exchange passes messages through another one to a stored topic, and has an alternate.
async fn exchanges(story: &mut Story) -> Result<()> {
    story.topic("topic/unrouted", |_| ()).await?;
    let outer = Exchange {
        alternate: story.address("topic/unrouted"),
        delayed: true,
        subjects: vec![SubjectRule {
            users: vec!["sensor".into()],
            groups: vec!["devices".into()],
            publish: vec!["orders.{user}".into()],
            subscribe: vec!["#".into()],
        }],
        ..Exchange::default()
    };
    let declared = story.topic("topic/outer", |spec| {
        (spec.exchange, spec.partitions) = (Some(outer), 0);
        spec.max_message_bytes = 1000;
        spec.set_deletion_policy(DeletionPolicy::Orphan);
    });
    declared.await?;
    let inner = Exchange {
        r#type: exchange::Type::Fanout.into(),
        internal: true,
        ..Exchange::default()
    };
    let declared = story.topic("topic/inner", |spec| {
        (spec.exchange, spec.partitions) = (Some(inner), 0);
        spec.bindings = vec![binding(story, "topic/outer", "orders.*")];
    });
    declared.await?;
    let bound = || vec![binding(story, "topic/inner", "#")];
    let declared = story.topic("topic/routed", |spec| spec.bindings = bound());
    declared.await?;
    let declared = story.queue("queue/routed", |spec| spec.bindings = bound());
    declared.await?;
    let subject = |message: &mut Message, subject: &str| message.subject = subject.into();
    let subjects = ["orders.new", "other"];
    story.publish("topic/outer", subjects, subject).await?;
    story.counts("queue/routed", |it| it.ready == 1).await
}
