//! Tests new subscriptions while a shard with retained messages has no leader.

use super::*;
use crate::elsewhere::{declared, founders, routing};

/// For each of the two data shards, two client ids whose sessions it stores.
const IDS: [[&str; 2]; 2] = [["a", "b"], ["c", "e"]];
const RETAINED: usize = 16;

/// The topics of the retained messages before the next live one.
async fn retained_before_live(device: &mut Device) -> Vec<String> {
    let mut topics = Vec::new();
    loop {
        match device.receive().await {
            got if got.retain => topics.push(got.topic),
            _ => return topics,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_subscription_gets_all_else_at_once_and_the_shards_retained_messages_later() {
    let founded = founders(|config| {
        with_mqtt(config);
        config.peering.as_mut().unwrap().replication = 1;
    });
    let mut nodes = declared(founded.await).await;
    let mut leaders = routing(&nodes[0]).await.leaders;
    leaders.sort_by_key(|it| it.shard);
    let away = 1 + usize::from(leaders[1].node_id == leaders[0].node_id);
    assert_ne!(leaders[1].node_id, leaders[2].node_id);
    let mut ids = Vec::new();
    for node in &nodes {
        ids.push(routing(node).await.node_id);
    }
    let leader_of = |shard: usize| ids.iter().position(|it| *it == leaders[shard].node_id);
    let (stopped, serving) = (leader_of(away).unwrap(), leader_of(3 - away).unwrap());
    let (address, [reader_id, writer_id]) = (address_of(&nodes[serving]), IDS[2 - away]);
    let mut writer = Device::connect(address, clean(writer_id)).await;
    let all = Vec::from_iter((0..RETAINED).map(|n| format!("a/{n:02}")));
    for topic in &all {
        let mut value = message_at(topic, "kept", AtLeastOnce);
        value.retain = true;
        assert!(!writer.publish(value).await.is_failure());
    }
    nodes[stopped].stop().await;

    let mut reader = Device::connect(address, lasting(reader_id)).await;
    reader.subscribe("a/#", AtLeastOnce).await;
    let live = || message_at("a/live", "x", AtLeastOnce);
    assert_eq!(writer.publish(live()).await, ReasonCode::Success);
    let early = retained_before_live(&mut reader).await;
    assert!((1..RETAINED).contains(&early.len()), "{early:?}");

    // The session does not take the later subjects for proof that it has the earlier ones.
    reader.leave(ReasonCode::Success).await;
    let mut reader = Device::connect(address, lasting(reader_id)).await;
    assert_eq!(writer.publish(live()).await, ReasonCode::Success);
    let mut got = retained_before_live(&mut reader).await;
    assert_eq!(got, early);

    nodes[stopped].start_again().await;
    while got.len() < RETAINED {
        got.push(reader.receive().await.topic);
    }
    got.sort();
    assert_eq!(got, all);
    assert_eq!(writer.publish(live()).await, ReasonCode::Success);
    assert_eq!(retained_before_live(&mut reader).await, [""; 0]);
}
