//! Readers of the Rust client in a consumer group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_client::{
    Client, Error, GroupOptions, HandlerError, Message, PublisherOptions, StoredMessage,
};
use millrace_proto::v1::group_summary::State;
use millrace_proto::v1::{DescribeGroupRequest, GroupSummary};
use millrace_test_kit::nodes::Nodes;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const TOPIC: &str = "topic/shop/events";
const TOPOLOGY: &str = "
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events, namespace: shop}
spec: {partitions: 4}
";
/// Time limit for one step, on a busy machine.
const WITHIN: Duration = Duration::from_secs(90);

/// The offsets that were handled, by partition.
type Handled = BTreeMap<u32, Vec<u64>>;

struct Member {
    stop: oneshot::Sender<()>,
    call: JoinHandle<Result<(), Error>>,
}

impl Member {
    /// Starts a member whose handler fails with the payload `bad`.
    fn start(client: Client, handled: &watch::Sender<Handled>, attempts_max: u32) -> Self {
        let ((stop, stopped), handled) = (oneshot::channel(), handled.clone());
        let handler = move |it: Arc<StoredMessage>| {
            handled.send_modify(|all| all.entry(it.partition).or_default().push(it.offset));
            let is_bad = it.message.payload == "bad";
            let failure = is_bad.then(|| HandlerError::from("it is bad"));
            std::future::ready(failure.map_or(Ok(()), Err))
        };
        let options = GroupOptions {
            attempts_max,
            concurrency: 2,
            prefetch_messages: 16,
            ..GroupOptions::default()
        };
        let call = async move {
            let read = client.read_group(TOPIC, "readers", handler, options, stopped);
            read.await
        };
        let call = tokio::spawn(call);
        Self { stop, call }
    }

    async fn stop(self) -> Result<()> {
        drop(self.stop);
        Ok(self.call.await??)
    }
}

async fn publish(client: &Client, payloads: &[&'static str]) -> Result<()> {
    let publisher = client.publisher(TOPIC, PublisherOptions::default());
    for payload in payloads {
        let message = Message {
            payload: (*payload).into(),
            ..Message::default()
        };
        publisher.publish(message).await?;
    }
    Ok(())
}

/// Waits until the group is stable with this many members.
async fn stable(client: &Client, members: u32) -> Result<GroupSummary> {
    let request = DescribeGroupRequest {
        namespace: "shop".into(),
        name: "readers".into(),
    };
    let found = async {
        loop {
            let described = client.describe_group(request.clone()).await;
            let summary = described.ok().and_then(|it| it.summary);
            match summary.filter(|it| it.members == members && it.state() == State::Stable) {
                Some(summary) => return summary,
                None => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    Ok(timeout(WITHIN, found).await?)
}

async fn handles(handled: &watch::Sender<Handled>, count: usize) -> Result<()> {
    let mut seen = handled.subscribe();
    let enough = seen.wait_for(|all| all.values().map(Vec::len).sum::<usize>() >= count);
    timeout(WITHIN, enough).await??;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn members_handle_each_message_once_and_a_rolling_restart_moves_nothing() -> Result<()> {
    let mut nodes = Nodes::new(3, TOPOLOGY, &[]).await?;
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, TOPIC).await?;
    }
    let (client, handled) = (nodes.client(0)?, watch::Sender::default());
    let first = Member::start(nodes.client(1)?, &handled, 1);
    publish(&client, &["m"; 40]).await?;
    let second = Member::start(nodes.client(2)?, &handled, 1);
    let before = stable(&client, 2).await?;

    for node in 0..nodes.len() {
        nodes.stop(node).await?;
        publish(&client, &["m"; 20]).await?;
        nodes.start(node).await?;
        nodes.whole().await?;
    }
    handles(&handled, 100).await?;
    ensure!(stable(&client, 2).await?.generation == before.generation);
    first.stop().await?;
    publish(&client, &["m"; 20]).await?;
    handles(&handled, 120).await?;
    second.stop().await?;

    for offsets in handled.borrow().values() {
        let all = 0..offsets.len() as u64;
        ensure!(offsets.iter().copied().eq(all), "{offsets:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_keeps_failing_ends_the_call_and_is_never_skipped() -> Result<()> {
    let topology = TOPOLOGY.replace("partitions: 4", "partitions: 1");
    let mut nodes = Nodes::new(1, &topology, &[]).await?;
    nodes.start_all().await?;
    nodes.knows(0, TOPIC).await?;
    let (client, handled) = (nodes.client(0)?, watch::Sender::default());
    publish(&client, &["good", "bad", "good"]).await?;

    for attempts in [3, 1] {
        let member = Member::start(client.clone(), &handled, attempts);
        let error = timeout(WITHIN, member.call).await??.err();
        let error = error.filter(|it| it.reason == Error::HANDLER_FAILED);
        ensure!(error.is_some_and(|it| it.metadata["offset"] == "1"));
    }

    ensure!(handled.borrow()[&0] == [0, 1, 1, 1, 1]);
    Ok(())
}
