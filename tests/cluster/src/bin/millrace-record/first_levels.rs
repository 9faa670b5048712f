//! Steps with the features of levels 1 and 2, which version 0.1.0 has.

use anyhow::Result;
use millrace_client::{PublisherOptions, Value, header, text_header};
use millrace_proto::v1::binding::Match;
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::topic_spec::Retention;
use millrace_proto::v1::{
    Binding, DeletionPolicy, DescribeResponse, Durability, HeaderMatch, Message, QueueLimits,
    QueueSpec, Settlement,
};
use millrace_test_kit::wait::until;

use crate::session;
use crate::story::{
    DAY, LATER, LIMIT, SECOND, Story, at_most, from_now, retry_at_once, settlement, span,
};

pub(crate) async fn run(story: &mut Story) -> Result<()> {
    session::level_1(story).await?;
    messages(story).await?;
    settlements(story).await?;
    failures(story).await?;
    dead_letter_queues(story).await?;
    bindings(story).await?;
    retention(story).await?;
    removals(story).await?;
    if story.level >= 2 {
        level_2(story).await?;
    }
    Ok(())
}

/// Works on messages that are in segments, for the journal behind the checkpoints.
pub(crate) async fn tail(story: &mut Story) -> Result<()> {
    story.handle::<1>("queue/settled", Outcome::Accept).await?;
    story.handle::<1>("queue/settled", Outcome::Reject).await?;
    story.take::<1>("queue/settled").await?;
    story.fill("queue/settled", 2).await?;
    story.handle::<1>("queue/lagging", Outcome::Accept).await?;
    story.counts("queue/lagging", |it| it.ready == 2).await?;
    story.fill("topic/events", 2).await?;
    story.remove("queue/limited").await?;
    session::await_lost(story).await?;
    session::hold(story, "tail").await
}

/// Every field of a message, a dedup id, and the batches of a producer.
async fn messages(story: &mut Story) -> Result<()> {
    let queue = "queue/fields";
    let declared = story.queue(queue, |spec| spec.dedup_window = span(DAY));
    declared.await?;
    for _attempt in 0..2 {
        story.publish(queue, [()], all_fields).await?;
    }
    let (address, options) = (story.address(queue), PublisherOptions::default());
    let producer = story.client.publisher(address, options);
    for _batch in 0..2 {
        producer.publish(story.message()).await?;
    }
    Ok(())
}

fn all_fields(message: &mut Message, (): ()) {
    message.key = "customer-4711".into();
    message.subject = "orders.eu.created".into();
    message.headers = vec![
        text_header("text", "grüße"),
        text_header("text", "again"),
        header("binary", Value::Binary(vec![0, 255].into())),
        header("integer", Value::Integer(-7)),
        header("decimal", Value::Decimal(2.5)),
        header("boolean", Value::Boolean(true)),
        header("time", Value::Time(from_now(DAY).unwrap_or_default())),
    ];
    message.id = "id-1".into();
    message.content_type = "text/plain".into();
    message.correlation_id = "request-1".into();
    message.reply_to = "replies".into();
    message.traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".into();
    message.dedup_id = "invoice-4711".into();
}

/// Every settlement. Accepted messages lie between others, so that segments have gaps.
async fn settlements(story: &mut Story) -> Result<()> {
    let queue = "queue/settled";
    story.queue(queue, |_| ()).await?;
    story.fill(queue, 16).await?;
    let taken = story.take::<12>(queue).await?;
    let delayed = |at: usize, outcome| Settlement {
        delay: span(LATER),
        ..settlement(&taken[at], outcome)
    };
    let accepted = taken.iter().step_by(2);
    let mut all: Vec<_> = accepted.map(|it| settlement(it, Outcome::Accept)).collect();
    all.extend([
        settlement(&taken[1], Outcome::Release),
        delayed(3, Outcome::Release),
        settlement(&taken[5], Outcome::Retry),
        delayed(7, Outcome::Retry),
        settlement(&taken[9], Outcome::Extend),
    ]);
    story.settle(queue, all).await?;

    let limits = Some(QueueLimits {
        max_messages: 10,
        max_bytes: 100,
        max_message_bytes: 1000,
    });
    let declared = story.queue("queue/limited", |spec| {
        spec.limits = limits;
        spec.replication = Some(2);
        spec.dead_letter.get_or_insert_default().limits = limits;
    });
    declared.await?;
    while story.fill("queue/limited", 2).await.is_ok() {}
    Ok(())
}

/// Messages die of failures and of a rejection, and the leases of calls end.
async fn failures(story: &mut Story) -> Result<()> {
    let queue = "queue/failing";
    story.queue(queue, |spec| retry_at_once(spec, 2)).await?;
    story.fill(queue, 2).await?;
    for _failure in 0..2 {
        story.handle::<2>(queue, Outcome::Retry).await?;
    }
    story.fill(queue, 1).await?;
    story.handle::<1>(queue, Outcome::Reject).await?;
    story.counts(queue, |it| it.dead_lettered == 3).await?;
    let dead = "queue/failing/dead";
    story.handle::<1>(dead, Outcome::Accept).await?;

    story.queue("queue/lapsed", |_| ()).await?;
    story.fill("queue/lapsed", 3).await?;
    story.take_for::<1>("queue/lapsed", Some(SECOND)).await?;
    story.take_for::<2>("queue/lapsed", Some(SECOND)).await?;
    story.counts("queue/lapsed", |it| it.in_flight == 0).await
}

/// Dead letters wait for a full queue, are redirected, and wait for a queue that does not exist.
async fn dead_letter_queues(story: &mut Story) -> Result<()> {
    for target in ["queue/letters", "queue/other-letters"] {
        story.queue(target, |spec| spec.limits = at_most(1)).await?;
    }
    let queue = "queue/redirected";
    story.queue(queue, dies_to(story, "queue/letters")).await?;
    story.fill(queue, 3).await?;
    story.handle::<3>(queue, Outcome::Reject).await?;
    story.counts(queue, |it| it.dying == 2).await?;
    let other = dies_to(story, "queue/other-letters");
    story.queue(queue, other).await?;
    story.counts(queue, |it| it.dying == 1).await?;

    let queue = "queue/waiting";
    story.queue(queue, dies_to(story, "queue/missing")).await?;
    story.fill(queue, 1).await?;
    story.handle::<1>(queue, Outcome::Reject).await?;

    // A dead-letter queue forgets a source that is removed.
    story.queue("queue/heir", |_| ()).await?;
    let queue = "queue/source";
    story.queue(queue, dies_to(story, "queue/heir")).await?;
    story.fill(queue, 1).await?;
    story.handle::<1>(queue, Outcome::Reject).await?;
    story.counts(queue, |it| it.dying == 0).await?;
    story.remove(queue).await
}

fn dies_to(story: &Story, short: &str) -> impl FnOnce(&mut QueueSpec) + use<> {
    let target = story.address(short);
    |spec| spec.dead_letter.get_or_insert_default().queue = target
}

/// A binding without conditions on headers.
pub(crate) fn binding(story: &Story, topic: &str, pattern: &str) -> Binding {
    Binding {
        topic: story.address(topic),
        pattern: pattern.into(),
        r#match: Match::All.into(),
        ..Binding::default()
    }
}

/// Filters of each kind, a topic that gets another partition, a queue that lags, and an unbinding.
async fn bindings(story: &mut Story) -> Result<()> {
    let topic = "topic/events";
    story.topic(topic, |spec| spec.partitions = 2).await?;
    let condition = |name: &str, value: Option<&str>| HeaderMatch {
        name: name.into(),
        value: value.map(str::to_owned),
        typed: None,
    };
    let by_headers = |how: Match| Binding {
        headers: vec![condition("region", Some("eu")), condition("urgent", None)],
        r#match: how.into(),
        ..binding(story, topic, "#")
    };
    let by_subject = binding(story, topic, "orders.*");
    for (queue, bindings, limit) in [
        ("queue/all", vec![by_headers(Match::All)], 0),
        (
            "queue/any",
            vec![by_headers(Match::Any), by_subject.clone()],
            0,
        ),
        ("queue/lagging", vec![binding(story, topic, "#")], 2),
        ("queue/unbound", vec![by_subject], 0),
    ] {
        let bind = |spec: &mut QueueSpec| (spec.bindings, spec.limits) = (bindings, at_most(limit));
        story.queue(queue, bind).await?;
    }
    let events = [("orders.new", 0), ("other", 0), ("other", 1), ("other", 2)];
    let event = |message: &mut Message, (subject, headers): (&str, usize)| {
        message.subject = subject.into();
        message.key = format!("{subject} {headers}");
        let all = [text_header("region", "eu"), text_header("urgent", "yes")];
        message.headers = all[..headers].to_vec();
    };
    story.publish(topic, events, event).await?;
    story.counts("queue/unbound", |it| it.ready == 1).await?;
    story.queue("queue/unbound", |_| ()).await?;
    story.topic(topic, |spec| spec.partitions = 3).await?;
    story.publish(topic, events, event).await?;
    story.counts("queue/all", |it| it.ready == 2).await?;
    story.counts("queue/any", |it| it.ready == 6).await
}

/// Each bound of retention removes messages.
async fn retention(story: &mut Story) -> Result<()> {
    for (topic, age, bytes, messages) in [
        ("topic/by-age", span(SECOND), 0, 0),
        ("topic/by-bytes", span(DAY), 40, 0),
        ("topic/by-number", None, 0, 2),
    ] {
        let declared = story.topic(topic, |spec| {
            spec.retention = Some(Retention {
                age,
                bytes,
                messages,
                pass_open_transactions: None,
            });
            spec.max_message_bytes = 1000;
            spec.dedup_window = span(DAY);
            spec.replication = Some(2);
        });
        declared.await?;
        for number in 0..2 {
            let with_id = |message: &mut Message, ()| message.dedup_id = format!("{number}");
            story.publish(topic, [()], with_id).await?;
            story.fill(topic, 2).await?;
        }
    }
    for (topic, first) in [("by-age", 6), ("by-bytes", 1), ("by-number", 1)] {
        let is_trimmed = |topic: &DescribeResponse| {
            let mut ranges = topic.partitions.iter().filter_map(|it| it.offsets);
            ranges.any(|offsets| offsets.first >= first)
        };
        let address = story.address(&format!("topic/{topic}"));
        story.described(&address, is_trimmed).await?;
    }
    Ok(())
}

/// Queues and topics are deleted, become orphans, and return.
async fn removals(story: &mut Story) -> Result<()> {
    for (name, policy) in [
        ("deleted", DeletionPolicy::Delete),
        ("orphan", DeletionPolicy::Orphan),
        ("returned", DeletionPolicy::Orphan),
    ] {
        let (queue, topic) = (&format!("queue/{name}"), &format!("topic/{name}"));
        let declared = story.queue(queue, |it| it.set_deletion_policy(policy));
        declared.await?;
        let declared = story.topic(topic, |it| it.set_deletion_policy(policy));
        declared.await?;
        for short in [queue, topic] {
            story.fill(short, 2).await?;
            story.remove(short).await?;
        }
    }
    story.queue("queue/returned", |_| ()).await?;
    story.topic("topic/returned", |_| ()).await
}

/// `durability: Replicated`, an orphan whose time runs out, and one whose time does not.
async fn level_2(story: &mut Story) -> Result<()> {
    for (name, ttl) in [("expired-orphan", SECOND), ("expiring-orphan", DAY)] {
        let (queue, topic) = (&format!("queue/{name}"), &format!("topic/{name}"));
        let declared = story.queue(queue, |spec| {
            spec.set_durability(Durability::Replicated);
            spec.set_deletion_policy(DeletionPolicy::Orphan);
            spec.orphan_ttl = span(ttl);
        });
        declared.await?;
        let declared = story.topic(topic, |spec| {
            spec.set_durability(Durability::Replicated);
            spec.set_deletion_policy(DeletionPolicy::Orphan);
            spec.orphan_ttl = span(ttl);
        });
        declared.await?;
        for short in [queue, topic] {
            story.fill(short, 1).await?;
            story.remove(short).await?;
        }
        until("orphans to expire", LIMIT, async || {
            let mut objects = story.topology().await?.objects.into_iter();
            let is_left = objects.any(|it| it.address.ends_with("/expired-orphan"));
            Ok((!is_left).then_some(()))
        })
        .await?;
    }
    Ok(())
}
