//! Tests a broker that freezes while leased messages are on their way to a client.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::{StreamExt as _, stream};
use millrace_client::{Client, Settle, Settlement};
use millrace_cluster_tests::versions::hold_level;
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::v1::consume_reply::Reply;
use millrace_proto::v1::consumer_client::ConsumerClient;
use millrace_proto::v1::{ConsumeCredit, ConsumeFrame, ConsumeOpen, FailurePolicy, ReceiveRequest};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::wait::until;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use crate::given::{self, SOON};

const QUEUE: &str = "queue/default/orders";
const LEASE: Duration = Duration::from_secs(2);

/// Three brokers, of which broker 1 leads the queue.
async fn cluster() -> Result<Nodes> {
    started(Nodes::new(3, given::TOPOLOGY, &[]).await?).await
}

async fn started(mut nodes: Nodes) -> Result<Nodes> {
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, QUEUE).await?;
    }
    nodes.transfer(0, QUEUE).await?;
    Ok(nodes)
}

/// The client library would turn to another broker, which a client of SQS or MQTT cannot do.
fn only_at(nodes: &Nodes, node: usize) -> Result<ConsumerClient<Channel>> {
    let endpoint = Endpoint::from_shared(nodes.broker(node)?.url())?;
    Ok(ConsumerClient::new(endpoint.connect_lazy()))
}

fn request(wait: Duration) -> Result<ReceiveRequest> {
    Ok(ReceiveRequest {
        address: QUEUE.to_owned(),
        messages_max: 1,
        wait: Some(wait.try_into()?),
        lease: Some(LEASE.try_into()?),
        ..ReceiveRequest::default()
    })
}

async fn polled(client: &Client) -> Result<()> {
    until("the poll to reach the leader", SOON, async || {
        let summary = client.admin().describe(QUEUE).await?.summary;
        let activity = summary.and_then(|it| it.activity);
        Ok(activity.filter(|it| !it.consumers.is_empty()))
    })
    .await?;
    Ok(())
}

async fn take_and_accept(client: &Client) -> Result<()> {
    let received = given::take(client, QUEUE).await?;
    Ok(given::settle(client, QUEUE, &received, Settle::Accept).await??)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thawed_broker_hands_out_no_message_that_another_worker_has_accepted() -> Result<()> {
    let mut nodes = cluster().await?;
    let client = nodes.client(1)?;
    let (mut at_follower, request) = (only_at(&nodes, 0)?, request(SOON)?);
    let poll = tokio::spawn(async move { at_follower.receive(request).await });
    polled(&client).await?;

    nodes.pause(0)?;
    given::publish(&client, QUEUE, "once").await?;
    take_and_accept(&client).await?;
    nodes.resume(0)?;

    assert_eq!(poll.await??.into_inner().deliveries, []);
    nodes.stop_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thawed_leader_hands_out_no_message_whose_lease_has_ended() -> Result<()> {
    let mut nodes = cluster().await?;
    let client = nodes.client(1)?;
    given::publish(&client, QUEUE, "once").await?;
    let (mut at_leader, request) = (only_at(&nodes, 1)?, request(Duration::ZERO)?);
    // Without its followers, the leader cannot commit the lease before it freezes.
    nodes.pause(0)?;
    nodes.pause(2)?;
    let mut poll = tokio::spawn(async move { at_leader.receive(request).await });
    assert!(timeout(LEASE / 8, &mut poll).await.is_err());

    // One follower confirms the lease, but cannot elect another leader.
    nodes.pause(1)?;
    nodes.resume(0)?;
    assert!(timeout(LEASE, &mut poll).await.is_err());
    nodes.resume(1)?;
    nodes.resume(2)?;

    // A refusal is as good as an empty answer.
    let deliveries = poll.await?.map(|it| it.into_inner().deliveries);
    for delivery in deliveries.unwrap_or_default() {
        let (tag, settle) = (delivery.tag, Settle::Extend);
        for answer in client.settle(QUEUE, &[Settlement { tag, settle }]).await? {
            answer?;
        }
    }
    nodes.stop_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thawed_broker_streams_no_message_that_another_worker_has_accepted() -> Result<()> {
    let mut nodes = cluster().await?;
    let client = nodes.client(1)?;
    let open = ConsumeOpen {
        address: QUEUE.to_owned(),
        credit: Some(ConsumeCredit {
            messages: 1,
            bytes: 0,
        }),
        lease: Some(LEASE.try_into()?),
        ..ConsumeOpen::default()
    };
    let open = ConsumeFrame {
        frame: Some(Frame::Open(open)),
        ..ConsumeFrame::default()
    };
    let frames = stream::iter([open]).chain(stream::pending());
    let mut replies = only_at(&nodes, 0)?.consume(frames).await?.into_inner();
    let _opened = replies.message().await?;

    nodes.pause(0)?;
    given::publish(&client, QUEUE, "once").await?;
    take_and_accept(&client).await?;
    nodes.resume(0)?;

    while let Ok(Some(reply)) = replies.message().await {
        if let Some(Reply::Deliveries(stale)) = reply.reply {
            bail!("the broker has handed out {stale:?}");
        }
    }
    nodes.stop_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_leased_as_all_brokers_freeze_has_not_failed() -> Result<()> {
    let mut nodes = cluster().await?;
    given::publish(&nodes.client(1)?, QUEUE, "once").await?;
    let (at_leader, mut request) = (only_at(&nodes, 1)?, request(SOON)?);
    request.set_failure_policy(FailurePolicy::Count);
    let receive = async || {
        let answer = at_leader.clone().receive(request.clone()).await;
        Ok(answer.ok().and_then(|it| it.into_inner().deliveries.pop()))
    };
    // The lease is proposed before the freeze, and committed after it.
    nodes.pause(0)?;
    nodes.pause(2)?;
    let mut delivery = pin!(until("a delivery", SOON, &receive));
    assert!(timeout(LEASE / 8, &mut delivery).await.is_err());

    nodes.pause(1)?;
    assert!(timeout(LEASE, &mut delivery).await.is_err());
    for node in [1, 0, 2] {
        nodes.resume(node)?;
    }

    assert_eq!(delivery.await?.attempts, 0);
    nodes.stop_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thawed_broker_hides_no_message_from_a_poll_at_feature_level_five() -> Result<()> {
    let mut nodes = Nodes::new(3, given::TOPOLOGY, &[]).await?;
    for node in 0..nodes.len() {
        hold_level(nodes.disk(node), 5)?;
    }
    let mut nodes = started(nodes).await?;
    let client = nodes.client(1)?;
    let (mut at_follower, mut request) = (only_at(&nodes, 0)?, request(SOON)?);
    request.receive_id = 7;
    let mut poll = tokio::spawn(async move { at_follower.receive(request).await });
    polled(&client).await?;

    nodes.pause(0)?;
    assert!(timeout(LEASE * 3 / 4, &mut poll).await.is_err());
    nodes.resume(0)?;
    given::publish(&client, QUEUE, "once").await?;

    assert_eq!(poll.await??.into_inner().deliveries.len(), 1);
    nodes.stop_all().await
}
