//! `Commit` and AMQP's transactions, at real brokers.

pub(crate) mod chain;

use anyhow::{Result, ensure};
use millrace_client::{Applied, Client, Error, ReceiveOptions, Received, Settle};
use millrace_cluster_tests::versions::hold_level;
use millrace_proto::v1::committer_client::CommitterClient;
use millrace_proto::v1::{self, CommitRequest, CommitResponse};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::{ports, program};

use crate::given;

const ORDERS: &str = "queue/default/orders";
const SMALL: &str = "queue/default/small";
const EVENTS: &str = "topic/default/events";

async fn held(client: &Client, queue: &str) -> Result<Received> {
    given::publish(client, queue, "input").await?;
    given::take(client, queue).await
}

/// Takes the messages that are ready now.
async fn ready(client: &Client, queue: &str) -> Result<Vec<Received>> {
    let options = ReceiveOptions {
        messages_max: 100,
        ..ReceiveOptions::default()
    };
    Ok(client.receive(queue, options).await?)
}

fn request(id: &'static str, accepted: &[&Received], targets: &[&str]) -> CommitRequest {
    let publish = |address: &&str| v1::CommitPublish {
        address: (*address).into(),
        message: Some(given::message(id)),
        ..v1::CommitPublish::default()
    };
    CommitRequest {
        id: id.into(),
        settlements: vec![v1::Settlement {
            tags: accepted.iter().map(|it| it.tag.clone()).collect(),
            outcome: v1::settlement::Outcome::Accept.into(),
            ..v1::Settlement::default()
        }],
        publishes: targets.iter().map(publish).collect(),
        ..CommitRequest::default()
    }
}

fn again(request: &CommitRequest, seconds: i64) -> CommitRequest {
    let age = Some(prost_types::Duration { seconds, nanos: 0 });
    CommitRequest {
        age,
        ..request.clone()
    }
}

async fn send(broker: &Broker, request: CommitRequest) -> Result<CommitResponse, Error> {
    let endpoint = tonic::transport::Endpoint::from_shared(broker.url());
    let mut client = CommitterClient::new(endpoint.expect("the URL is valid").connect_lazy());
    Ok(client.commit(request).await?.into_inner())
}

fn cursors(first: u64) -> Option<v1::CommitCursors> {
    let (topic, partition, next) = (EVENTS.into(), 0, first + 1);
    Some(v1::CommitCursors {
        group: "workers".into(),
        cursors: vec![v1::CommitCursor {
            topic,
            partition,
            first,
            next,
        }],
        ..v1::CommitCursors::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn each_refusal_names_its_part_and_changes_nothing() -> Result<()> {
    let (_node, broker) = given::broker().await?;
    let client = broker.client()?;
    let stale = held(&client, SMALL).await?;
    let mut first = request("first", &[&stale], &[]);
    first.cursors = cursors(0);
    send(&broker, first).await?;
    let (order, small) = (held(&client, ORDERS).await?, held(&client, SMALL).await?);
    // The accepted message makes room for the fifth.
    let targets = [ORDERS, SMALL, SMALL, SMALL, SMALL, SMALL];
    let mut good = request("good", &[&order, &small], &targets);
    good.cursors = cursors(1);

    let but = |change: &dyn Fn(&mut CommitRequest)| {
        let mut changed = good.clone();
        change(&mut changed);
        changed
    };
    let tag = |tag: &[u8]| but(&|it| it.settlements[0].tags.push(tag.to_vec().into()));
    let count = |count| but(&|it| it.publishes.resize(count, good.publishes[1].clone()));
    let large = but(&|it| it.publishes[3].message = Some(given::message([0; 4096])));
    let unaccepted = but(&|it| it.settlements.clear());
    let missing = but(&|it| it.publishes[2].address.push('x'));
    for (bad, reason, part) in [
        (tag(&stale.tag), "STALE_DELIVERY", "tags[2]"),
        (tag(&order.tag), "INVALID_ARGUMENT", "tags[2]"),
        (tag(b"no tag"), "INVALID_TAG", "tags[2]"),
        (
            but(&|it| it.cursors = cursors(0)),
            "STALE_DELIVERY",
            "cursors",
        ),
        (unaccepted, "QUEUE_FULL", "publishes[1]"),
        (count(7), "INVALID_ARGUMENT", "publishes[1]"),
        (missing, "NO_SUCH_QUEUE", "publishes[2]"),
        (large, "MESSAGE_TOO_LARGE", "publishes[3]"),
        (count(10_001), "LIMIT_REACHED", ""),
    ] {
        let error = send(&broker, bad).await.unwrap_err();
        let named = error.metadata.get("part").map_or("", String::as_str);
        assert_eq!(
            (&*error.reason, named, error.applied),
            (reason, part, Applied::No)
        );
    }

    ensure!(send(&broker, good).await?.arrived);
    assert_eq!(ready(&client, ORDERS).await?.len(), 1);
    assert_eq!(ready(&client, SMALL).await?.len(), 5);
    ensure!(
        given::settle(&client, ORDERS, &order, Settle::Accept)
            .await?
            .is_err()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_learns_the_outcome_also_after_a_kill() -> Result<()> {
    let (mut node, broker) = given::broker().await?;
    let client = broker.client()?;
    let (order, small) = (held(&client, ORDERS).await?, held(&client, SMALL).await?);
    let filling = request("filling", &[&order, &small], &[SMALL; 5]);
    let delayed = request("delayed", &[], &[SMALL]);
    ensure!(send(&broker, filling.clone()).await?.arrived);
    let refused = send(&broker, again(&delayed, 1)).await.unwrap_err();
    assert_eq!(
        (refused.applied, &*refused.metadata["outcome"]),
        (Applied::No, "refused")
    );

    broker.kill();
    let broker = node.start().await?;
    let client = broker.client()?;

    // By now its tags are stale, and its target is full.
    ensure!(send(&broker, again(&filling, 2)).await?.duplicate);
    let results = ready(&client, SMALL).await?;
    assert_eq!(results.len(), 5);
    send(&broker, request("emptying", &Vec::from_iter(&results), &[])).await?;
    // The first attempt comes after its retry, and would find room now.
    assert_eq!(
        send(&broker, delayed).await.unwrap_err().reason,
        "QUEUE_FULL"
    );
    let old = again(&request("old", &[&order], &[SMALL]), 301);
    assert_eq!(
        send(&broker, old).await.unwrap_err().applied,
        Applied::Unknown
    );
    ensure!(given::is_empty(&client, SMALL).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dedup_ids_count_as_in_a_publish() -> Result<()> {
    let (_node, broker) = given::broker().await?;
    let client = broker.client()?;
    for ids in ["abac", "cdb"] {
        let mut commit = client.commit();
        for id in ids.chars().map(String::from) {
            let mut message = given::message(id.clone());
            message.dedup_id = id;
            commit.publish(ORDERS, message);
        }
        ensure!(commit.send().await?.arrived);
    }
    let stored = ready(&client, ORDERS).await?.into_iter();
    assert_eq!(
        Vec::from_iter(stored.flat_map(|it| it.message.payload)),
        b"abcd"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_result_waits_on_fewer_replicas_than_its_target_has() -> Result<()> {
    let queue = |(name, spec): (&str, &str)| {
        format!(
            "apiVersion: millrace.dev/v1alpha1\nkind: Queue\nmetadata: {{name: {name}}}\n\
             spec: {{{spec}}}\n"
        )
    };
    let queues = [
        ("one", "replication: 1"),
        ("two", ""),
        ("three", "replication: 3"),
    ];
    let topology = queues.map(queue).join("---\n");
    let mut nodes = Nodes::new(3, &topology, &[["--replication", "2"]]).await?;
    nodes.start_all().await?;
    let [one, two, three] = [
        "queue/default/one",
        "queue/default/two",
        "queue/default/three",
    ];
    for address in [one, two, three] {
        nodes.knows(0, address).await?;
    }
    let (client, broker) = (nodes.client(0)?, nodes.broker(0)?);
    let (weak, strong) = (held(&client, one).await?, held(&client, three).await?);

    let refused = send(broker, request("a", &[&weak], &[two, three])).await;
    let refused = refused.unwrap_err();
    assert_eq!(
        (
            &*refused.reason,
            &*refused.metadata["part"],
            refused.applied
        ),
        ("LIMIT_REACHED", "publishes[1]", Applied::No)
    );
    // A shard with the cluster's replication decides in place of that of the input.
    send(broker, request("b", &[&weak], &[two])).await?;
    send(broker, request("c", &[&strong], &[three])).await?;

    assert_eq!(given::take(&client, two).await?.message.payload, "b");
    assert_eq!(given::take(&client, three).await?.message.payload, "c");
    let settled = given::settle(&client, one, &weak, Settle::Accept).await?;
    ensure!(settled.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_of_pika_is_atomic_within_the_limits_of_a_commit() -> Result<()> {
    let address = ports::free()?;
    let mut node = Node::new(given::TOPOLOGY)?.with(["--amqp-listen", &address.to_string()]);
    node.set(["--client-objects", "100"]);
    let _broker = node.start().await?;
    program::succeed(crate::amqp::pika("amqp_transactions.py", &[address]).await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn below_level_five_a_commit_is_refused_and_a_transaction_of_pika_succeeds() -> Result<()> {
    let address = ports::free()?;
    let mut node = Node::new(given::TOPOLOGY)?.with(["--amqp-listen", &address.to_string()]);
    node.set(["--client-objects", "100"]);
    hold_level(&mut node, 4)?;
    let broker = node.start().await?;

    let mut pika = crate::amqp::pika("amqp_transactions.py", &[address]).await?;
    pika.arg("acks_of_several_queues_make_room_in_their_windows");
    program::succeed(pika).await?;

    let refused = send(&broker, request("a", &[], &[ORDERS]))
        .await
        .unwrap_err();
    given::assert_has(&refused.to_string(), "needs feature level 5");
    assert_eq!(refused.applied, Applied::No);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_added_to_a_sent_commit_is_not_confirmed() -> Result<()> {
    let (_node, broker) = given::broker().await?;
    let client = broker.client()?;
    let mut commit = client.commit();
    commit.publish(ORDERS, given::message("a")).send().await?;
    ensure!(commit.send().await?.duplicate);
    let changed = commit.publish(ORDERS, given::message("b")).send().await;
    ensure!(changed.is_err_and(|it| it.reason == Error::INVALID_OPTION));
    assert_eq!(ready(&client, ORDERS).await?.len(), 1);
    Ok(())
}
