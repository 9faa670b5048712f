//! Steps with what feature level 3 brings to queues and messages.

use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_client::{Header, HeaderList, Origin, Paused, Value, header, text_header};
use millrace_proto::membership::v1::RestoreRequest;
use millrace_proto::v1::binding::Start;
use millrace_proto::v1::queue_rules::{Ordering, Overflow};
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::{Label, Message, PublishRequest, QueueLimits, QueueRules, QueueSpec};

use crate::first_levels::binding;
use crate::story::{DAY, LATER, SECOND, Story, at_most, from_now, retry_at_once, settlement, span};

pub(crate) async fn run(story: &mut Story) -> Result<()> {
    messages(story).await?;
    priorities_and_delays(story).await?;
    expiry(story).await?;
    order_by_key(story).await?;
    overflow(story).await?;
    pauses(story).await?;
    redrive(story).await?;
    binding_starts(story).await
}

/// Skips offsets and numbers as after a restore, and then uses new ones.
pub(crate) async fn restore(story: &mut Story) -> Result<()> {
    story.control.restore(RestoreRequest::default()).await?;
    story.fill("topic/starts", 1).await?;
    story.counts("queue/from-now", |it| it.ready == 3).await?;
    story.queue("queue/restored", |_| ()).await?;
    story.fill("queue/restored", 2).await?;
    story.handle::<1>("queue/restored", Outcome::Reject).await?;
    story.counts("queue/restored", |it| it.dying == 0).await
}

fn rules(spec: &mut QueueSpec) -> &mut QueueRules {
    spec.rules.get_or_insert_default()
}

/// The fields that level 3 adds to a message, in a queue whose name is no DNS label.
async fn messages(story: &mut Story) -> Result<()> {
    let queue = "queue/Shop%2FOrders:Placed";
    let declared = story.queue(queue, |spec| {
        spec.receive_wait = span(SECOND);
        spec.labels = vec![Label {
            name: "team".into(),
            value: "billing".into(),
        }];
    });
    declared.await?;
    let more_fields = |message: &mut Message, ()| {
        let entries = vec![text_header("inner", "text")];
        let list = vec![text_header("", "first")];
        message.headers = vec![
            header("table", Value::Table(HeaderList { entries })),
            header("list", Value::List(HeaderList { entries: list })),
            Header {
                name: "no value".into(),
                value: None,
            },
        ];
        message.subject = "any text: ä".into();
        message.content_encoding = "identity".into();
        message.produced_at = from_now(Duration::ZERO);
        message.r#type = "OrderPlaced".into();
        message.app_id = "shop".into();
        message.user_id = "billing".into();
        message.origin = Some(Origin {
            protocol: "amqp".into(),
            header: vec![1, 2, 3].into(),
        });
        message.binary_key = Some(vec![0, 255].into());
    };
    story.publish(queue, [()], more_fields).await?;
    let tombstone = Message {
        key: "gone".into(),
        no_payload: true,
        ..Message::default()
    };
    let to_partition = PublishRequest {
        address: story.address("topic/events"),
        messages: vec![tombstone],
        partition: Some(2),
        ignore_keys: true,
        ..PublishRequest::default()
    };
    story.send(to_partition).await
}

async fn priorities_and_delays(story: &mut Story) -> Result<()> {
    for (queue, percent) in [("queue/priorities", 0), ("queue/fair", 50)] {
        let declared = story.queue(queue, |it| rules(it).oldest_percent = percent);
        declared.await?;
        let priority = |message: &mut Message, priority| message.priority = Some(priority);
        story.publish(queue, [0, 1, 9, 5, 200, 5], priority).await?;
        story.handle::<2>(queue, Outcome::Accept).await?;
        story.handle::<1>(queue, Outcome::Release).await?;
    }

    let queue = "queue/scheduled";
    story.queue(queue, |_| ()).await?;
    let due = |message: &mut Message, delay| message.deliver_at = from_now(delay);
    story.publish(queue, [LATER, SECOND, LATER], due).await?;
    let missed = story.client.cancel(&story.address(queue), &[2]).await?;
    ensure!(missed.is_empty(), "the message was not cancelled");
    story.counts(queue, |it| it.ready == 1).await?;

    let queue = "queue/delayed";
    for delay in [SECOND, LATER] {
        let declared = story.queue(queue, |it| rules(it).delay = span(delay));
        declared.await?;
        story.fill(queue, 2).await?;
    }
    story.counts(queue, |it| it.ready == 2).await
}

/// Times to live of queues and of messages, some of which end.
async fn expiry(story: &mut Story) -> Result<()> {
    let ttl = |message: &mut Message, ttl| message.ttl = span(ttl);
    story.queue("queue/expiring", |_| ()).await?;
    story.publish("queue/expiring", [SECOND, DAY], ttl).await?;
    for ttl in [SECOND, DAY] {
        let declared = story.queue("queue/buried", |spec| {
            (rules(spec).ttl, rules(spec).bury_expired) = (span(ttl), true);
        });
        declared.await?;
        story.fill("queue/buried", 2).await?;
    }
    story.counts("queue/expiring", |it| it.ready == 1).await?;
    let buried = story.counts("queue/buried", |it| it.dead_lettered == 2);
    buried.await
}

/// Keys wait behind a lease, a backoff and a parked message. Parked ones are retried and cancelled.
async fn order_by_key(story: &mut Story) -> Result<()> {
    let key = |message: &mut Message, key: &str| message.key = key.into();
    let queue = "queue/ordered";
    story.queue(queue, |_| ()).await?;
    story.fill(queue, 1).await?;
    let declared = story.queue(queue, |it| rules(it).set_ordering(Ordering::Key));
    declared.await?;
    story.handle::<1>(queue, Outcome::Accept).await?;
    let keys = ["a", "a", "b", "b", "c", "c", "", "d"];
    story.publish(queue, keys, key).await?;
    let [_leased, failed, done] = story.take(queue).await?;
    let failed = settlement(&failed, Outcome::Retry);
    let done = settlement(&done, Outcome::Accept);
    story.settle(queue, vec![failed, done]).await?;

    let queue = "queue/parked";
    let declared = story.queue(queue, |spec| {
        retry_at_once(spec, 1);
        rules(spec).set_ordering(Ordering::Key);
        rules(spec).park_failed = true;
    });
    declared.await?;
    let address = story.address(queue);
    story.publish(queue, ["a", "b", "c", "a", "b"], key).await?;
    story.handle::<3>(queue, Outcome::Retry).await?;
    story.client.retry_parked(&address, &[]).await?;
    story.handle::<3>(queue, Outcome::Reject).await?;
    story.client.retry_parked(&address, &[1]).await?;
    story.client.cancel(&address, &[2]).await?;
    story.counts(queue, |it| it.parked == 1).await
}

/// Each overflow, once by the number of messages and once by their bytes.
async fn overflow(story: &mut Story) -> Result<()> {
    let by_bytes = at_most(0).map(|limits| QueueLimits {
        max_bytes: 50,
        ..limits
    });
    for (queue, overflow, limits) in [
        ("queue/drops", Overflow::DropOldest, at_most(3)),
        ("queue/drops-bytes", Overflow::DropOldest, by_bytes),
        ("queue/displaces", Overflow::DeadLetter, at_most(3)),
        ("queue/displaces-bytes", Overflow::DeadLetter, by_bytes),
    ] {
        let declared = story.queue(queue, |spec| {
            spec.limits = limits;
            rules(spec).set_overflow(overflow);
        });
        declared.await?;
        story.fill(queue, 3).await?;
        story.take::<1>(queue).await?;
        story.fill(queue, 2).await?;
        story.counts(queue, |it| it.dying == 0).await?;
    }
    Ok(())
}

/// Each pause by declaration and by command, and a purge that leaves a leased message.
async fn pauses(story: &mut Story) -> Result<()> {
    for (name, paused) in [
        ("publishing", Paused::PublishingPaused),
        ("delivery", Paused::DeliveryPaused),
        ("everything", Paused::EverythingPaused),
    ] {
        let (declared, paused_now) = (&format!("queue/no-{name}"), &format!("queue/stop-{name}"));
        for queue in [declared, paused_now] {
            story.queue(queue, |_| ()).await?;
            story.fill(queue, 1).await?;
        }
        let declared = story.queue(declared, |it| rules(it).set_paused(paused));
        declared.await?;
        let address = story.address(paused_now);
        story.client.pause_queue(&address, paused).await?;
    }
    let (queue, address) = ("queue/purged", story.address("queue/purged"));
    story.queue(queue, |_| ()).await?;
    story.fill(queue, 4).await?;
    story.take::<1>(queue).await?;
    for paused in [Paused::EverythingPaused, Paused::NothingPaused] {
        story.client.pause_queue(&address, paused).await?;
    }
    story.client.purge(&address).await?;
    story.fill(queue, 1).await
}

/// A marked message dies three times. Others wait for a full queue, or return from a removed one.
async fn redrive(story: &mut Story) -> Result<()> {
    let (queue, dead) = ("queue/redriven", story.address("queue/redriven/dead"));
    story.queue(queue, |_| ()).await?;
    let marked = |message: &mut Message, ()| {
        (message.priority, message.ttl) = (Some(5), span(DAY));
        message.key = "a".into();
    };
    story.publish(queue, [()], marked).await?;
    for offset in 0..3 {
        story.handle::<1>(queue, Outcome::Reject).await?;
        story.counts(queue, |it| it.dead_lettered == 1).await?;
        if offset < 2 {
            let back = story.address(queue);
            story.client.send_on(&dead, &back, &[offset]).await?;
            let sent = story.counts(queue, |it| (it.ready, it.dead_lettered) == (1, 0));
            sent.await?;
        }
    }

    // A queue that orders by key gets the keys of the messages that are sent to it.
    let (keyed, to) = (story.address("queue/keyed"), story.address("queue/ordered"));
    story.queue("queue/keyed", |_| ()).await?;
    story.publish("queue/keyed", [()], marked).await?;
    story.client.send_on(&keyed, &to, &[0]).await?;
    story.counts("queue/keyed", |it| it.bytes == 0).await?;

    let (queue, from) = ("queue/sender", story.address("queue/sender"));
    story.queue(queue, |_| ()).await?;
    story.fill(queue, 4).await?;
    for (target, offsets) in [("queue/full", [0, 1]), ("queue/removed", [2, 3])] {
        story.queue(target, |spec| spec.limits = at_most(1)).await?;
        let to = story.address(target);
        story.client.send_on(&from, &to, &offsets).await?;
    }
    story.counts(queue, |it| it.dying == 2).await?;
    story.remove("queue/removed").await?;
    story.counts(queue, |it| it.ready == 1).await
}

/// Bindings that start now and at a time. The copies have marks, and one queue orders them by key.
async fn binding_starts(story: &mut Story) -> Result<()> {
    let topic = "topic/starts";
    story.topic(topic, |_| ()).await?;
    story.fill(topic, 1).await?;
    for (queue, start, start_at, ordering) in [
        ("queue/from-now", Start::Now, None, Ordering::None),
        (
            "queue/from-then",
            Start::At,
            from_now(Duration::ZERO),
            Ordering::Key,
        ),
    ] {
        let mut binding = binding(story, topic, "#");
        (binding.start, binding.start_at) = (start.into(), start_at);
        let declared = story.queue(queue, |spec| {
            spec.bindings = vec![binding];
            rules(spec).set_ordering(ordering);
        });
        declared.await?;
    }
    let marked = |message: &mut Message, priority| {
        (message.priority, message.ttl) = (Some(priority), span(DAY));
        message.key = "a".into();
    };
    story.publish(topic, [1, 2], marked).await?;
    story.counts("queue/from-now", |it| it.ready == 2).await
}
