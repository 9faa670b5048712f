//! Tests three nodes without a majority: which calls are refused, which still work, and what exists
//! after the recovery.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::{Applied, Client, ClientOptions, Error, ReceiveOptions};
use millrace_proto::v1::publish_result::Outcome;
use millrace_proto::v1::publisher_client::PublisherClient;
use millrace_proto::v1::{self, PublishRequest};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::numbered::Book;
use millrace_test_kit::wait::until;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

use crate::given;

const QUEUE: &str = "queue/default/orders";
const MESSAGE_BYTES: usize = 100;
/// Time within which a leader notices that it has no majority, on a busy machine.
const NOTICED: Duration = Duration::from_secs(20);
/// Time limit for a call. Each call has an earlier deadline, so a call that reaches this limit
/// hangs.
const HANGS: Duration = Duration::from_secs(40);

/// Starts three nodes and waits until they know the declared queues and topics.
async fn three(prepare: impl FnOnce(&mut Nodes) -> Result<()>) -> Result<Nodes> {
    let mut nodes = Nodes::new(3, given::TOPOLOGY, &[]).await?;
    prepare(&mut nodes)?;
    nodes.start_all().await?;
    for node in 0..nodes.len() {
        nodes.knows(node, QUEUE).await?;
    }
    Ok(nodes)
}

/// Makes a node the queue's leader and its preferred one, and returns it. A new cluster would
/// otherwise move the leadership after a few seconds.
async fn lasting_leader(nodes: &Nodes) -> Result<usize> {
    nodes.transfer(0, QUEUE).await?;
    Ok(1)
}

/// A client that only connects to one node.
fn client_of(nodes: &Nodes, node: usize) -> Result<Client> {
    let options = ClientOptions::new(nodes.broker(node)?.url()).no_direct();
    Ok(Client::connect(options)?)
}

/// Makes a call of each kind. None of them may hang.
async fn calls(client: &Client) -> Result<Vec<Error>> {
    let receive = client.receive(QUEUE, ReceiveOptions::default());
    let received = timeout(HANGS, receive).await.context("receive hangs")?;
    let admin = client.admin();
    let describe = admin.describe(QUEUE);
    let described = timeout(HANGS, describe).await.context("describe hangs")?;
    let peek = client.peek(QUEUE, 0, 1);
    let peeked = timeout(HANGS, peek).await.context("peek hangs")?;
    let errors = [received.err(), described.err(), peeked.err()];
    Ok(errors.into_iter().flatten().collect())
}

/// Publishes until the node refuses, and checks that it continues to refuse. Calls in progress must
/// end.
async fn refuses(book: &mut Book, client: &Client) -> Result<()> {
    until("publishes to be refused", NOTICED, async || {
        let publish = timeout(HANGS, book.publish()).await;
        let Err(error) = publish.context("a publish hangs")? else {
            return Ok(None);
        };
        ensure!(error.is_retryable(), "{error:?}");
        Ok((error.applied == Applied::No).then_some(()))
    })
    .await?;
    let errors = calls(client).await?;
    ensure!(errors.len() == 3, "some calls were answered: {errors:?}");
    for error in errors {
        ensure!(error.is_retryable(), "{error:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_calls_are_refused_as_retryable_and_none_hangs() -> Result<()> {
    let mut nodes = three(|_| Ok(())).await?;
    let leader = lasting_leader(&nodes).await?;
    let client = client_of(&nodes, leader)?;
    let mut book = Book::new(&client, QUEUE, MESSAGE_BYTES);
    book.publish_when_possible().await?;
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    for other in &others {
        nodes.kill(*other);
    }

    refuses(&mut book, &client).await?;

    for other in others {
        let launch = nodes.launch(other)?;
        nodes.serves(other, launch).await?;
    }
    book.publish_when_possible().await?;
    book.take_all(&client).await?;
    nodes.stop_all().await
}

/// Publishes one message without the client library. Returns its error; `None` if the deadline of
/// the call has passed.
async fn publish_within(channel: Channel, time: Duration) -> Result<Option<v1::Error>> {
    let mut request = Request::new(PublishRequest {
        address: QUEUE.to_owned(),
        messages: vec![v1::Message::default()],
        ..PublishRequest::default()
    });
    request.set_timeout(time);
    let call = async { PublisherClient::new(channel).publish(request).await };
    let answer = match timeout(HANGS, call).await.context("a publish hangs")? {
        Ok(answer) => answer.into_inner(),
        Err(status) => {
            let late = [Code::DeadlineExceeded, Code::Cancelled];
            ensure!(late.contains(&status.code()), "{status:?}");
            return Ok(None);
        }
    };
    let outcome = answer.results.into_iter().next();
    match outcome.and_then(|result| result.outcome) {
        Some(Outcome::Refused(error)) => Ok(Some(error)),
        other => bail!("nobody else can have it: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_under_way_without_a_majority_ends_as_unknown_by_its_deadline() -> Result<()> {
    let mut nodes = three(|_| Ok(())).await?;
    let leader = lasting_leader(&nodes).await?;
    let client = client_of(&nodes, leader)?;
    let mut book = Book::new(&client, QUEUE, MESSAGE_BYTES);
    book.publish_when_possible().await?;
    let url = nodes.broker(leader)?.url();
    let channel = Endpoint::from_shared(url)?.connect().await?;
    // Freeze the others, so that their connections stay open and the leader has to notice by
    // itself.
    let others: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    let began = Instant::now();
    for other in &others {
        nodes.pause(*other)?;
    }

    // The deadline of one call ends before the leader gives up, and that of the other one later.
    let (short, long) = (Duration::from_millis(300), HANGS / 2);
    let call = |time| publish_within(channel.clone(), time);
    let (hasty, patient) = tokio::join!(call(short), call(long));
    for error in [hasty?, patient?].into_iter().flatten() {
        ensure!(error.applied() == v1::Applied::Unknown, "{error:?}");
    }
    refuses(&mut book, &client).await?;
    println!("refused {:?} after the majority was lost", began.elapsed());

    for other in others {
        nodes.resume(other)?;
    }
    book.publish_when_possible().await?;
    nodes.stop_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_refuses_and_the_others_go_on() -> Result<()> {
    let mut nodes = three(|_| Ok(())).await?;
    let leader = lasting_leader(&nodes).await?;
    let (inside, outside) = (leader, (leader + 1) % 3);
    let alone = client_of(&nodes, inside)?;
    let mut book = Book::new(&alone, QUEUE, MESSAGE_BYTES);
    book.publish_when_possible().await?;
    nodes.isolate(leader);

    refuses(&mut book, &alone).await?;
    let other = client_of(&nodes, outside)?;
    let mut elsewhere = Book::new(&other, "queue/default/small", MESSAGE_BYTES);
    elsewhere.publish_when_possible().await?;

    nodes.wires().heal();
    book.publish_when_possible().await?;
    book.take_all(&other).await?;
    elsewhere.take_all(&alone).await?;
    nodes.stop_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_followers_full_disk_stops_publishing_only_and_no_node() -> Result<()> {
    let mut nodes = three(Nodes::mount).await?;
    let leader = lasting_leader(&nodes).await?;
    let (follower, client) = ((leader + 1) % 3, client_of(&nodes, leader)?);
    let mut book = Book::new(&client, QUEUE, MESSAGE_BYTES);
    for _ in 0..50 {
        book.publish_when_possible().await?;
    }
    nodes.volume(follower)?.fill();
    until("the leader to hear of it", NOTICED, async || {
        let Err(error) = book.publish().await else {
            return Ok(None);
        };
        ensure!(error.reason == "DISK_FULL", "{error:?}");
        ensure!(error.applied == Applied::No, "{error:?}");
        Ok(Some(()))
    })
    .await?;

    book.take_all(&client).await.context("at a full disk")?;
    nodes.all_run()?;

    nodes.volume(follower)?.free();
    book.publish_when_possible().await?;
    book.take_all(&client).await?;
    nodes.caught_up(follower).await?;
    nodes.all_run()?;
    nodes.stop_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_with_exchanged_disks_find_each_other_at_their_former_addresses() -> Result<()> {
    let mut nodes = three(|_| Ok(())).await?;
    nodes.stop_all().await?;
    nodes.swap(1, 2)?;
    // Neither of the two is told where the other one is, and the third node stays down.
    let absent = nodes.wires().address(0);
    for node in [1, 2] {
        let peers = format!("{absent},{}", nodes.wires().address(node));
        nodes.disk(node).set(["--peers", &peers]);
    }

    nodes.start_some(&[1, 2]).await?;

    given::publish(&nodes.client(1)?, QUEUE, "arrives").await?;
    nodes.stop_all().await
}
