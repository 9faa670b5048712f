//! Tests consumers that change their window or are cancelled, and queues that end with their use.

use std::time::Duration;

use millrace_cluster::{
    Caller, Cluster, Consumer, ConsumerEvent, ConsumerOptions, Credit, DeclareQueue, Deletion,
    FailurePolicy, LeaderChange, OpenConsumer, QueueCounts, Receive, RetryPolicy, Settle,
    SettleTag, Window,
};
use millrace_proto::v1;
use millrace_server::Config;
use millrace_server::config::ClientQuotas;
use millrace_types::{Address, ErrorCode, Refusal};

use crate::elsewhere::{self, QUEUE};
use crate::support::*;

const OWN: &str = "queue/test/own";

fn open_to_clients(config: &mut Config) {
    config.client_quotas = ClientQuotas::everywhere(100);
}

async fn one() -> Node {
    let node = Node::with(open_to_clients).await;
    node.has_every_feature().await;
    node
}

async fn three() -> Vec<Node> {
    let nodes = elsewhere::declared(elsewhere::founders(open_to_clients).await).await;
    for node in &nodes {
        node.has_every_feature().await;
    }
    nodes
}

fn cluster(node: &Node) -> &Cluster {
    node.running().cluster()
}

fn client() -> Caller {
    Caller::anyone().awaiting_leader(RetryPolicy::UNTIL_DEADLINE.at_least_once())
}

fn at(address: &str) -> Address {
    address.parse().unwrap()
}

fn own(defaults: impl FnOnce(&mut v1::QueueSpec)) -> DeclareQueue {
    let mut queue = DeclareQueue {
        address: at(OWN),
        asked: v1::QueueSpec::default(),
        defaults: v1::QueueSpec::default(),
        exclusive: false,
    };
    defaults(&mut queue.defaults);
    queue
}

fn exclusive() -> DeclareQueue {
    DeclareQueue {
        exclusive: true,
        ..own(|_| {})
    }
}

async fn declare(
    node: &Node,
    caller: &Caller,
    queue: DeclareQueue,
) -> Result<v1::QueueSpec, Refusal> {
    let declared = within(cluster(node).declare_queue(caller, queue)).await;
    declared.map(|declared| declared.spec)
}

async fn counts(node: &Node, address: &str) -> Result<(u64, u32), ErrorCode> {
    let counted = within(cluster(node).queue_counts(&client(), &at(address))).await;
    let pair = |QueueCounts { ready, consumers }| (ready, consumers);
    counted.map(pair).map_err(|refusal| refusal.code)
}

/// Waits until `OWN` is deleted, without using it.
async fn deleted(node: &Node) {
    eventually("the queue is deleted", || async {
        let found = cluster(node)
            .declaration(&client(), &[at(OWN)], &|_| true)
            .await;
        found.is_err_and(|refusal| refusal.code == ErrorCode::NoSuchQueue)
    })
    .await;
}

fn opening(address: &str, window: u32) -> OpenConsumer {
    OpenConsumer {
        address: at(address),
        consumer: "tester".into(),
        resume: None,
        in_flight: Window {
            messages: window,
            bytes: 0,
        },
        credit: Credit {
            messages: 1_000,
            bytes: 0,
        },
        lease: Some(Duration::MAX),
        policy: FailurePolicy::Requeue,
        options: ConsumerOptions::default(),
    }
}

async fn consume(node: &Node, open: OpenConsumer) -> Result<Consumer, Refusal> {
    within(cluster(node).consume(&client(), open, LeaderChange::GoesOn)).await
}

async fn event(consumer: &mut Consumer) -> ConsumerEvent {
    within(consumer.next(&|bytes| bytes)).await.unwrap()
}

/// The settlements that accept the next `count` messages.
async fn take(consumer: &mut Consumer, count: usize) -> Vec<SettleTag> {
    let mut tags = Vec::new();
    while tags.len() < count {
        if let ConsumerEvent::Deliveries(delivered) = event(consumer).await {
            tags.extend(delivered.into_iter().map(|one| SettleTag {
                tag: one.tag,
                settle: Settle::Accept,
                lease: None,
            }));
        }
    }
    assert_eq!(tags.len(), count);
    tags
}

/// Waits for these counts of `QUEUE`, while a consumer gets only results of settlements.
async fn quietly(node: &Node, consumer: &mut Consumer, expected: (u64, u32)) {
    let reached = eventually("the counts are right", || async {
        counts(node, QUEUE).await == Ok(expected)
    });
    let other = async {
        loop {
            match consumer.next(&|bytes| bytes).await {
                Some(ConsumerEvent::Settled(_)) => {}
                other => return other,
            }
        }
    };
    tokio::select! {
        () = reached => {}
        event = other => panic!("{event:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_changes_its_window_and_is_cancelled_at_any_node() {
    let nodes = three().await;
    nodes[0].publish(QUEUE, vec![message("m"); 20]).await;
    for (ready, node) in [20, 16, 12].into_iter().zip(&nodes) {
        let mut consumer = consume(node, opening(QUEUE, 1)).await.unwrap();
        let mut held = take(&mut consumer, 1).await;
        consumer.set_window(3);
        held.extend(take(&mut consumer, 2).await);
        quietly(node, &mut consumer, (ready - 3, 1)).await;

        // The settlement makes room for a message, which the client must not see any more.
        consumer.settle(1, held.split_off(2)).unwrap();
        within(consumer.cancel()).await.unwrap();
        quietly(node, &mut consumer, (ready - 3, 0)).await;

        consumer.settle(2, held).unwrap();
        let settled = loop {
            match event(&mut consumer).await {
                ConsumerEvent::Settled(results) if results.sequence == 2 => break results.settled,
                ConsumerEvent::Settled(results) => assert_eq!(results.sequence, 1),
                other => panic!("a cancelled consumer gets only results, not {other:?}"),
            }
        };
        assert_eq!(settled, 2);
        within(consumer.close()).await.unwrap();
        let get = Receive {
            address: at(QUEUE),
            messages_max: 1,
            bytes_max: 1,
            wait: Duration::ZERO,
            lease: Some(Duration::from_secs(600)),
            id: None,
            policy: FailurePolicy::Requeue,
        };
        let got = cluster(node)
            .receive_counting(&client(), get, &mut |bytes| bytes)
            .await;
        assert_eq!(got.unwrap().ready, ready - 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_consumer_loses_its_queue_after_its_own_time_to_live() {
    let node = one().await;
    node.declare(vec![queue("orders")]).await;
    let mut open = opening(QUEUE, 1);
    (open.options.exclusive, open.options.session_ttl) = (true, Some(Duration::from_secs(3)));
    let mut silent = consume(&node, open).await.unwrap();
    let refusal = consume(&node, opening(QUEUE, 1)).await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::InUse);

    assert!(matches!(event(&mut silent).await, ConsumerEvent::Closed(_)));
    assert!(silent.was_cut_off());

    consume(&node, opening(QUEUE, 1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn defaults_of_a_protocol_shape_a_new_queue_and_are_never_compared() {
    let node = one().await;
    let with_ttl = |ttl| {
        let mut queue = own(|spec| {
            spec.client_arguments = "arguments".into();
            spec.rules.get_or_insert_default().priorities = Some(0);
            spec.dead_letter.get_or_insert_default().drop = true;
        });
        queue.asked.rules.get_or_insert_default().ttl = Some(seconds(ttl));
        queue
    };
    let spec = declare(&node, &client(), with_ttl(600)).await.unwrap();
    assert_eq!(spec.client_arguments, "arguments");
    assert_eq!(declare(&node, &client(), own(|_| {})).await, Ok(spec));
    let refusal = declare(&node, &client(), with_ttl(0)).await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::DeclaredDifferently);

    let mut urgent = message("urgent");
    urgent.priority = Some(9);
    node.publish(OWN, vec![message("first"), urgent]).await;
    let got = node.receive(OWN, 2).await;
    assert_eq!(payloads(&got), ["first", "urgent"]);
    let request = v1::SettleRequest {
        address: OWN.into(),
        settlements: vec![settlement(v1::settlement::Outcome::Reject, &got)],
    };
    node.consumer().await.settle(request).await.unwrap();
    let described = cluster(&node).describe(&client(), &at(OWN)).await.unwrap();
    let Some(millrace_cluster::SummaryKind::Queue(facts)) = described.summary.kind else {
        panic!("no queue");
    };
    assert_eq!(facts.stats.removed.by(millrace_cluster::Exit::Dropped), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_tells_as_many_priorities_apart_as_it_declares() {
    let node = one().await;
    let many = own(|spec| spec.rules.get_or_insert_default().priorities = Some(31));
    declare(&node, &client(), many).await.unwrap();
    node.declare(vec![queue("orders")]).await;
    let ranked = [9, 20, 31, 200].map(|priority| v1::Message {
        priority: Some(priority),
        ..message(&priority.to_string())
    });

    for (address, order) in [(OWN, "31 200 20 9"), (QUEUE, "9 20 31 200")] {
        node.publish(address, ranked.to_vec()).await;
        assert_eq!(payloads(&node.receive(address, 4).await).join(" "), order);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn below_their_feature_level_new_settings_are_refused() {
    let node = Node::with(|config| {
        open_to_clients(config);
        config.feature_level_max = 3;
    })
    .await;
    declare(&node, &client(), own(|_| {})).await.unwrap();
    let fleeting = DeclareQueue {
        address: at(QUEUE),
        ..own(|spec| spec.auto_delete = true)
    };
    let mut preferred = opening(OWN, 1);
    (preferred.policy, preferred.options.priority) = (FailurePolicy::Suspect, 1);

    let refusals = [
        declare(&node, &client(), fleeting).await.unwrap_err(),
        consume(&node, preferred).await.unwrap_err(),
        cluster(&node)
            .repeating_publisher(&client())
            .await
            .unwrap_err(),
    ];

    for refusal in refusals {
        assert!(refusal.message.contains("feature level 4"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_grpc_cancels_its_session_with_a_frame() {
    let node = one().await;
    declare(&node, &client(), own(|_| {})).await.unwrap();
    let (sender, outbound) = frames();
    let replies = node.consumer().await.consume(outbound).await;
    let (mut replies, mut frame) = (replies.unwrap().into_inner(), v1::ConsumeFrame::default());
    frame.frame = Some(v1::consume_frame::Frame::Open(v1::ConsumeOpen {
        address: OWN.into(),
        ..v1::ConsumeOpen::default()
    }));
    sender.send(frame.clone()).await.unwrap();
    next(&mut replies).await;
    assert_eq!(counts(&node, OWN).await, Ok((0, 1)));

    (frame.frame, frame.cancel) = (None, true);
    sender.send(frame).await.unwrap();

    eventually("it is no consumer", || async {
        counts(&node, OWN).await == Ok((0, 0))
    })
    .await;
    let described = cluster(&node).describe(&client(), &at(OWN)).await;
    assert_eq!(described.unwrap().consumers.len(), 1, "the session stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_to_live_of_zero_serves_only_a_consumer_that_is_ready() {
    let node = one().await;
    let instant = own(|spec| spec.rules.get_or_insert_default().ttl = Some(seconds(0)));
    declare(&node, &client(), instant).await.unwrap();
    let mut consumer = consume(&node, opening(OWN, 1)).await.unwrap();

    node.publish(OWN, vec![message("m"); 2]).await;

    take(&mut consumer, 1).await;
    eventually("the second message has expired", || async {
        counts(&node, OWN).await == Ok((0, 1))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_goes_with_its_last_consumer_however_that_ends() {
    let node = one().await;
    let consumed = async || {
        let fleeting = own(|spec| spec.auto_delete = true);
        declare(&node, &client(), fleeting).await.unwrap();
        consume(&node, opening(OWN, 1)).await.unwrap()
    };
    let (first, mut last) = (consumed().await, consumed().await);
    within(first.close()).await.unwrap();
    assert_eq!(counts(&node, OWN).await, Ok((0, 1)));

    within(last.cancel()).await.unwrap();
    assert!(
        cluster(&node)
            .declaration(&client(), &[at(OWN)], &|_| true)
            .await
            .is_err()
    );
    let ended = event(&mut last).await;
    assert!(matches!(ended, ConsumerEvent::Closed(it) if it.code == ErrorCode::NoSuchQueue));

    consumed().await.vanished();
    deleted(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_hands_over_its_dead_letters_however_it_is_deleted() {
    /// More than a pump moves in two steps.
    const LETTERS: u32 = 600;
    let node = one().await;
    node.declare(vec![queue("orders")]).await;
    for (ending, round) in ["delete", "cancel", "vanish", "close"].into_iter().zip(1..) {
        let owner = cluster(&node).queue_owner();
        let caller = client().with_owner(&owner);
        let mut source = own(|spec| {
            spec.auto_delete = matches!(ending, "cancel" | "vanish");
            spec.delivery.get_or_insert_default().max_in_flight = 10 * LETTERS;
            let target = spec.dead_letter.get_or_insert_default();
            match ending {
                "delete" => target.queue = QUEUE.into(),
                _ => (target.by_subject, target.subject) = (true, Some("orders".into())),
            }
        });
        source.exclusive = ending == "close";
        declare(&node, &caller, source).await.unwrap();
        node.publish(OWN, vec![message("m"); LETTERS as usize])
            .await;
        let opened = cluster(&node).consume(&caller, opening(OWN, LETTERS), LeaderChange::GoesOn);
        let mut consumer = within(opened).await.unwrap();
        let mut tags = take(&mut consumer, LETTERS as usize).await;
        for tag in &mut tags {
            let note = String::new();
            tag.settle = Settle::Reject { note };
        }
        consumer.settle(1, tags).unwrap();
        while !matches!(event(&mut consumer).await, ConsumerEvent::Settled(_)) {}

        match ending {
            "delete" => {
                let names = [OWN.to_owned()];
                let deleting = cluster(&node).delete(&caller, &names, Deletion::WithMessages);
                within(deleting).await.unwrap();
            }
            "cancel" => within(consumer.cancel()).await.unwrap(),
            "vanish" => consumer.vanished(),
            _ => within(owner.close()).await,
        }

        deleted(&node).await;
        let arrived = Ok((round * u64::from(LETTERS), 0));
        eventually(&format!("the letters have arrived: {ending}"), || async {
            counts(&node, QUEUE).await == arrived
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_queue_expires_also_after_a_restart_unless_it_is_adopted() {
    let mut node = one().await;
    let fleeting = |name: &str| DeclareQueue {
        address: at(name),
        ..own(|spec| spec.unused_ttl = Some(seconds(2)))
    };
    declare(&node, &client(), fleeting(QUEUE)).await.unwrap();
    node.declare(vec![queue("orders")]).await;
    declare(&node, &client(), fleeting(OWN)).await.unwrap();

    node.restart().await;

    deleted(&node).await;
    assert_eq!(counts(&node, QUEUE).await, Ok((0, 0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_owner_uses_an_exclusive_queue_and_it_goes_with_the_owner() {
    let mut nodes = three().await;
    let (owner, other) = (
        cluster(&nodes[0]).queue_owner(),
        cluster(&nodes[1]).queue_owner(),
    );
    let (mine, foreign) = (client().with_owner(&owner), client().with_owner(&other));
    for _ in 0..2 {
        declare(&nodes[0], &mine, exclusive()).await.unwrap();
    }
    nodes[1].publish(OWN, vec![message("open to all")]).await;
    let (there, names) = (cluster(&nodes[1]), [OWN.to_owned()]);
    let refusals = [
        declare(&nodes[1], &foreign, exclusive()).await.err(),
        declare(&nodes[1], &foreign, own(|_| {})).await.err(),
        consume(&nodes[1], opening(OWN, 1)).await.err(),
        there.purge_as_consumer(&foreign, &at(OWN)).await.err(),
        there
            .delete(&foreign, &names, Deletion::WithMessages)
            .await
            .err(),
    ];
    let codes = refusals.map(|refusal| refusal.map(|it| it.code));
    assert_eq!(codes, [Some(ErrorCode::InUse); 5]);
    let opened = cluster(&nodes[0]).consume(&mine, opening(OWN, 1), LeaderChange::GoesOn);
    take(&mut within(opened).await.unwrap(), 1).await;

    within(owner.close()).await;
    assert_eq!(counts(&nodes[2], OWN).await, Err(ErrorCode::NoSuchQueue));

    // A node that stops deletes nothing itself.
    declare(&nodes[1], &foreign, exclusive()).await.unwrap();
    cluster(&nodes[1]).tasks().stop().drain();
    drop(other);
    nodes[1].restart().await;
    deleted(&nodes[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queues_of_connections_that_end_together_share_their_deletion() {
    const CONNECTIONS: u64 = 40;
    let node = one().await;
    let mut owners = Vec::new();
    for number in 0..CONNECTIONS {
        let (owner, address) = (cluster(&node).queue_owner(), at(&format!("{OWN}{number}")));
        let queue = DeclareQueue {
            address,
            ..exclusive()
        };
        let caller = client().with_owner(&owner);
        declare(&node, &caller, queue).await.unwrap();
        owners.push(owner);
    }
    let before = topology(&mut node.cluster().await).await.revision;

    let closing = owners.into_iter().map(|owner| owner.close());
    within(futures::future::join_all(closing)).await;

    let revisions = topology(&mut node.cluster().await).await.revision - before;
    assert!(revisions < CONNECTIONS, "{revisions} revisions");
    for number in 0..CONNECTIONS {
        let counted = counts(&node, &format!("{OWN}{number}")).await;
        assert_eq!(counted, Err(ErrorCode::NoSuchQueue));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queues_of_a_node_that_stays_away_are_deleted() {
    let mut nodes = three().await;
    let owner = cluster(&nodes[1]).queue_owner();
    let caller = client().with_owner(&owner);
    declare(&nodes[1], &caller, exclusive()).await.unwrap();

    nodes[1].stop().await;

    assert_eq!(counts(&nodes[0], OWN).await, Err(ErrorCode::InUse));
    deleted(&nodes[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_waits_for_the_verdict_on_an_owner_whose_node_is_silent() {
    let mut nodes = three().await;
    let [old, new] = [1, 0].map(|node| cluster(&nodes[node]).queue_owner());
    declare(&nodes[1], &client().with_owner(&old), exclusive())
        .await
        .unwrap();

    nodes[1].stop().await;

    let (there, caller) = (cluster(&nodes[0]), client().with_owner(&new));
    there.declare_queue(&caller, exclusive()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_waits_for_the_end_of_an_exclusive_session_that_has_lost_its_node() {
    let mut node = one().await;
    node.declare(vec![queue("orders")]).await;
    let mut open = opening(QUEUE, 1);
    (open.options.exclusive, open.options.session_ttl) = (true, Some(Duration::from_secs(3)));
    let old = consume(&node, open.clone()).await.unwrap();
    node.stop().await;
    drop(old);

    node.restart().await;

    consume(&node, open).await.unwrap();
}
