//! Tests of features that wait until all brokers of the cluster support them.

use millrace_engine::command::Command;
use millrace_engine::{FailurePolicy, Needs};
use millrace_types::{
    DELAY_MS_MAX, ErrorCode, RULES_LEVEL, SESSION_LEASE_LEVEL, SessionId, ShardId,
};

use super::*;
use crate::shards::calls::Call;
use crate::shards::calls::proposing::{ConfigureRpc, ProposeRpc};

const QUEUE: &str = "queue/test/orders";
const LEASE: Duration = Duration::from_secs(5);

fn with_lease() -> OpenConsumer {
    OpenConsumer {
        lease: Some(LEASE),
        ..open(QUEUE, plenty())
    }
}

/// Waits until the cluster has reached a feature level.
async fn has_come_to(running: &Running, level: u32) {
    let what = format!("the cluster has feature level {level}");
    until(&what, async || running.broker.feature_level() == level).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_of_its_own_is_refused_until_every_broker_can_read_it() {
    let running = running_with(|options| options.feature_level_max = SESSION_LEASE_LEVEL - 1);
    running.declare(vec![queue(QUEUE)]).await;
    has_come_to(&running, SESSION_LEASE_LEVEL - 1).await;

    let opened = in_time(running.broker.open_consumer(with_lease())).await;
    let refusal = opened.err().unwrap();
    assert_eq!(refusal.code, ErrorCode::InvalidArgument);
    assert_eq!(refusal.metadata["feature_level"], "3");
    let text = "lease_ms needs feature level 3, and the cluster has 2";
    assert!(refusal.message.starts_with(text), "{refusal}");
    let routed = in_time(running.broker.consumer_shard(&with_lease())).await;
    assert_eq!(routed.unwrap_err().code, ErrorCode::InvalidArgument);
    // Without the new option, the same call succeeds.
    running.open(QUEUE, plenty()).await;

    running.broker.offer_feature_level(SESSION_LEASE_LEVEL);
    has_come_to(&running, SESSION_LEASE_LEVEL).await;
    in_time(running.broker.consumer_shard(&with_lease()))
        .await
        .unwrap();
    let (_consumer, mut events) = in_time(running.broker.open_consumer(with_lease()))
        .await
        .unwrap();
    running.publish(QUEUE, &["one"]).await;
    let delivered = deliveries(&mut events).await;
    assert!(delivered[0].lease <= LEASE, "{delivered:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_level_of_policies_a_leader_decides_alone_or_refuses() {
    let running = running_with(|options| options.feature_level_max = RULES_LEVEL - 1);
    let eager = queue_with(QUEUE, |queue| {
        (queue.backoff_initial_ms, queue.backoff_max_ms) = (0, 0)
    });
    running.declare(vec![eager]).await;
    has_come_to(&running, RULES_LEVEL - 1).await;
    running.publish(QUEUE, &["one", "two"]).await;
    let call = |policy| Receive {
        policy,
        lease: Some(Duration::from_secs(1)),
        ..receive(QUEUE, 9, LEASE)
    };

    // The first loss makes no suspects, and with `Count` each message has failed.
    for policy in [FailurePolicy::Suspect, FailurePolicy::Count] {
        let lost = in_time(running.broker.receive(call(policy))).await.unwrap();
        assert_eq!(
            lost.iter().map(|it| it.attempts).collect::<Vec<_>>(),
            [0, 0]
        );
    }
    let got = running.receive(QUEUE, 2).await;
    assert_eq!(got.iter().map(|it| it.attempts).collect::<Vec<_>>(), [1, 1]);

    let requeuing = call(FailurePolicy::Requeue);
    let refusal = in_time(running.broker.receive_shard(&requeuing)).await;
    assert_eq!(refusal.unwrap_err().metadata["feature_level"], "4");
    let delay_ms = DELAY_MS_MAX + 1;
    let results = running.settle(&got, Settle::Release { delay_ms }).await;
    assert_eq!(
        results[0].as_ref().unwrap_err().metadata["feature_level"],
        "4"
    );
}

#[test]
fn a_question_needs_what_its_commands_need() {
    let shard = ShardId::new(1);
    let open = |lease_ms| Command::OpenSession {
        session: SessionId::new(1),
        queue: millrace_types::LogId::new(1),
        consumer: String::new(),
        window: Window {
            messages: 1,
            bytes: 1,
        },
        ttl_ms: 1,
        lease_ms,
        policy: millrace_engine::FailurePolicy::Suspect,
        user: None,
        sharing: Default::default(),
        selector: None,
        prefetches: false,
    };
    let propose = |lease_ms| ProposeRpc {
        shard,
        command: open(lease_ms),
    };
    let configure = |lease_ms| ConfigureRpc {
        shard,
        commands: vec![open(None), open(lease_ms)],
    };
    let level = |needs: Option<Needs>| needs.map(|needs| needs.level);
    assert_eq!(level(propose(None).needs()), None);
    assert_eq!(level(propose(Some(1)).needs()), Some(3));
    assert_eq!(level(configure(None).needs()), None);
    assert_eq!(level(configure(Some(1)).needs()), Some(3));
}
