//! Tests that all fronts keep to one memory budget, in which clients without a login have a small
//! share of their own.

use std::time::SystemTime;

use futures::future::join_all;
use hmac::{Hmac, KeyInit as _, Mac as _};
use millrace_proto::v1;
use millrace_proto::v1::publisher_client::PublisherClient;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tonic::Code;
use tonic::transport::Channel;

use crate::access::using;
use crate::listeners::{USERS, dropped, metric, with_plain_lines};
use crate::other_protocol::Client;
use crate::sqs::{ORDERS, call, json_head, listening};
use crate::strangers::HTTP_2;
use crate::support::*;

const QUEUE: &str = "queue/test/orders";
const MIB: f64 = 1_048_576.0;

/// A node with 2 MiB for clients without a login, 4 MiB for transport, and 8 MiB for publishes.
async fn node() -> Node {
    let node = Node::with(|config| {
        listening(config);
        with_plain_lines(config);
    });
    let node = node.await;
    node.declare(vec![queue("orders")]).await;
    node
}

pub(crate) async fn taken(node: &Node, share: &str) -> f64 {
    metric(node, &format!(r#"traffic_memory_bytes{{share="{share}"}}"#)).await
}

/// A new client of the namespace `other` publishes and receives a small and a large message.
pub(crate) async fn another_namespace_is_served(node: &Node) {
    let address = "queue/other/bystander";
    node.declare(vec![v1::TopologyObject {
        address: address.to_owned(),
        ..queue("bystander")
    }])
    .await;
    for bytes in [10, 900_000] {
        node.publish(address, vec![message(&"x".repeat(bytes))])
            .await;
        assert_eq!(node.receive(address, 1).await.len(), 1);
    }
}

fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), body].concat()
}

/// Opens a connection of HTTP/2, and begins publishes of 1 MB on it, of which `sent` bytes arrive.
async fn unfinished_publishes(node: &Node, calls: u32, sent: usize) -> TcpStream {
    let address = node.running().addresses().clients;
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(HTTP_2).await.unwrap();
    // The node's windows apply once its settings are acknowledged.
    within(socket.read_u8()).await.unwrap();
    let mut bytes = frame(4, 1, 0, &[]);
    let mut head = Vec::new();
    for text in [
        [":method", "POST"],
        [":scheme", "http"],
        [":path", "/millrace.v1.Publisher/Publish"],
        ["content-type", "application/grpc"],
    ] {
        head.push(0);
        for part in text {
            head.push(u8::try_from(part.len()).unwrap());
            head.extend(part.as_bytes());
        }
    }
    let body = [&[0][..], &1_000_000_u32.to_be_bytes(), &vec![0xff; sent]].concat();
    for stream in (0..calls).map(|call| 2 * call + 1) {
        bytes.extend(frame(1, 4, stream, &head));
        bytes.extend(body.chunks(16_384).flat_map(|it| frame(0, 0, stream, it)));
    }
    within(socket.write_all(&bytes)).await.unwrap();
    socket
}

async fn refused_by_grpc(node: &Node, reason: &str) -> f64 {
    let series = format!(r#"protocol_refusals_total{{protocol="grpc",reason="{reason}"}}"#);
    metric(node, &series).await
}

#[tokio::test(flavor = "multi_thread")]
async fn large_publishes_without_a_login_are_refused_before_they_have_arrived() {
    let node = node().await;
    using(&node, USERS);

    let _strangers = join_all((0..20).map(|_| unfinished_publishes(&node, 7, 100))).await;

    eventually("all are refused", || async {
        assert_eq!(taken(&node, "publishes").await, 0.0);
        refused_by_grpc(&node, "UNAUTHENTICATED").await == 140.0
    })
    .await;
    let large = publish_request(QUEUE, vec![message(&"x".repeat(900_000))]);
    let refused = node.publisher().await.publish(large.clone()).await;
    assert_refused(refused, Code::Unauthenticated, "UNAUTHENTICATED");
    let first = node.publisher().await.publish(by("of-ann", large)).await;
    acknowledged(&first.unwrap().into_inner().results[0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_leaves_the_share_of_clients_without_a_login_when_its_client_logs_in() {
    let node = node().await;
    using(&node, USERS);
    let channel = node.clients().await;
    let (_sender, silent) = frames::<v1::ConsumeFrame>();
    let mut consumer = v1::consumer_client::ConsumerClient::new(channel.clone());
    let _stream = tokio::spawn(async move { consumer.consume(by("of-ann", silent)).await });
    eventually("the stream counts", || async {
        taken(&node, "unauthenticated").await > 0.0
    })
    .await;

    let mut admin = v1::admin_client::AdminClient::new(channel);
    let list = by("of-ann", v1::ListRequest::default());
    admin.list(list).await.unwrap();

    assert_eq!(taken(&node, "unauthenticated").await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_that_wait_in_the_transport_count_and_end_the_wait_of_their_requests() {
    let node = node().await;
    let _admitted = join_all((0..7).map(|_| unfinished_publishes(&node, 1, 100))).await;
    eventually("the share for publishes is used", || async {
        taken(&node, "publishes").await == 7_000_000.0
    })
    .await;

    let first = unfinished_publishes(&node, 4, 900_000).await;
    eventually("the buffers count", || async {
        taken(&node, "transport").await > 3.0 * MIB
    })
    .await;
    let second = unfinished_publishes(&node, 4, 900_000).await;

    // The calls of the first connection wait for five seconds, and all are refused in the end.
    eventually("a call is refused while others still wait", || async {
        let refused = refused_by_grpc(&node, "OVERLOADED").await;
        refused > 0.0 && taken(&node, "transport").await > 2.0 * MIB
    })
    .await;
    node.publish(QUEUE, vec![message("small")]).await;
    drop((first, second));
    eventually("the buffers are free", || async {
        taken(&node, "transport").await == 0.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn announced_bytes_of_clients_without_a_login_take_no_memory() {
    let node = node().await;
    using(&node, USERS);
    let (address, mut strangers) = (node.running().addresses().listeners["sqs"], Vec::new());
    for _ in 0..9 {
        let mut http = TcpStream::connect(address).await.unwrap();
        let head = b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 8388608\r\n\r\n";
        http.write_all(head).await.unwrap();
        let mut line = Client::of(&node).await;
        line.say("BLOB 8388608").await;
        strangers.push((http, line));
    }
    eventually("the heads have arrived", || async {
        metric(&node, r#"requests_total{protocol="sqs"}"#).await == 9.0
            && metric(&node, r#"requests_total{protocol="line"}"#).await == 9.0
    })
    .await;

    for share in ["publishes", "requests", "unauthenticated"] {
        assert_eq!(taken(&node, share).await, 0.0, "{share}");
    }
    // A signature is checked when the whole request has arrived, even one larger than the share.
    let large = json!({ "QueueUrl": ORDERS, "MessageBody": "x".repeat(3 << 20) });
    let answer = call(&node, "SendMessage", large).await;
    assert!(answer.body.contains("AccessDenied"), "{}", answer.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_without_a_login_that_fill_their_share_delay_no_known_client_and_are_closed() {
    let node = node().await;
    using(&node, USERS);
    let blob = vec![0; 3 << 20];
    let mut stranger = Client::of(&node).await;
    stranger.say("BLOB 8000000").await;
    within(stranger.commands.write_all(&blob)).await.unwrap();
    eventually("the share is full", || async {
        taken(&node, "unauthenticated").await > 2.0 * MIB
    })
    .await;

    let mut known = Client::of(&node).await;
    assert_eq!(known.ask("TOKEN of-ann").await, "OK");
    known.say(&format!("BLOB {}", blob.len())).await;
    eventually("the announced size is reserved", || async {
        taken(&node, "publishes").await == 3.0 * MIB
    })
    .await;
    within(known.commands.write_all(&blob)).await.unwrap();
    assert_eq!(known.hear().await, blob.len().to_string());
    let large = publish_request(QUEUE, vec![message(&"x".repeat(900_000))]);
    let first = node.publisher().await.publish(by("of-ann", large)).await;
    acknowledged(&first.unwrap().into_inner().results[0]);

    stranger.assert_closed().await;
    eventually("the share is free", || async {
        dropped(&node, "line", "evicted").await == 1.0
            && taken(&node, "unauthenticated").await == 0.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn half_sent_requests_of_kafka_and_sqs_stop_no_other_namespace() {
    let node = Node::with(|config| {
        listening(config);
        crate::kafka::listening(config);
    });
    let node = node.await;
    node.has_every_feature().await;
    node.declare(vec![queue("orders"), topic("t", 1)]).await;
    let (address, mut clients) = (node.running().addresses().listeners["sqs"], Vec::new());
    let body = json!({ "QueueUrl": ORDERS, "MessageBody": "x" }).to_string();
    let head = |bytes| {
        format!(
            "{}\r\nhost: x\r\ncontent-length: {bytes}\r\n\r\n",
            json_head("SendMessage")
        )
    };
    for _ in 0..7 {
        let mut kafka = crate::kafka::connect(&node).await;
        assert_eq!(
            kafka
                .produce("t", 0, crate::kafka::wire::batch(&["x"]))
                .await
                .0,
            0
        );
        let mut sqs = BufReader::new(TcpStream::connect(address).await.unwrap());
        assert!(
            exchange(&mut sqs, &(head(body.len()) + &body))
                .await
                .contains("MessageId")
        );
        clients.push((kafka, sqs));
    }
    for (kafka, sqs) in &mut clients {
        kafka
            .send_bytes(&[500_004_u32.to_be_bytes(), [0, 0, 0, 7]].concat())
            .await;
        sqs.write_all(head(500_000).as_bytes()).await.unwrap();
    }
    eventually("the requests count", || async {
        taken(&node, "publishes").await == 7e6
    })
    .await;

    another_namespace_is_served(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_streams_of_grpc_are_bounded_and_stop_no_other_namespace() {
    let node = node().await;
    let (mut publishers, mut streams) =
        ([node.publisher().await, node.publisher().await], Vec::new());
    let mut refusal = None;
    for publisher in &mut publishers {
        publisher
            .publish(publish_request(QUEUE, vec![message("x")]))
            .await
            .unwrap();
        for _ in 0..9 {
            let open = |mut publisher: PublisherClient<Channel>| async move {
                let (sender, outbound) = frames();
                (sender, within(publisher.publish_stream(outbound)).await)
            };
            for (sender, opened) in
                join_all(vec![publisher.clone(); 100].into_iter().map(open)).await
            {
                match opened {
                    Ok(replies) => streams.push((sender, replies)),
                    Err(status) => refusal = Some(detail(&status)),
                }
            }
        }
    }
    let refusal = refusal.expect("a stream is refused");
    assert_eq!(refusal.reason, "OVERLOADED");
    assert!(refusal.message.contains("namespace test"), "{refusal:?}");

    another_namespace_is_served(&node).await;
    drop(streams);
    eventually("the memory is free", || async {
        taken(&node, "subscriptions").await == 0.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_at_its_limit_stops_no_other_user_of_its_connection() {
    let node = node().await;
    let homes = "homeNamespaces: [{namespace: shop, users: [ann]}]";
    using(&node, &format!("{USERS}{homes}"));
    let open = |mut publisher: PublisherClient<Channel>, token: &'static str| async move {
        let (sender, outbound) = frames();
        let opened = within(publisher.publish_stream(by(token, outbound))).await;
        (sender, opened)
    };
    let (own, shared) = (node.publisher().await, node.publisher().await);
    let mut streams = Vec::new();
    for mut publisher in [own, shared.clone()] {
        let first = by("of-ann", publish_request(QUEUE, vec![message("x")]));
        publisher.publish(first).await.unwrap();
        for _ in 0..9 {
            streams.extend(join_all((0..100).map(|_| open(publisher.clone(), "of-ann"))).await);
        }
    }

    // The unread bytes of a hundred calls count for the tenant too, so a single one may still fit.
    let refusal = loop {
        assert!(streams.len() < 1_900, "the user has no limit");
        match open(shared.clone(), "of-ann").await {
            (_, Err(status)) => break detail(&status),
            opened => streams.push(opened),
        }
    };
    assert!(refusal.message.contains("namespace shop"), "{refusal:?}");
    open(shared, "of-bob").await.1.unwrap();
    drop(streams);
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
}

/// A `SendMessage` that is signed with the access key `ann-key` and this secret.
fn signed_send(secret: &str, body: &str) -> String {
    let now = prost_types::Timestamp::from(SystemTime::now()).to_string();
    let time = format!("{}Z", now[..19].replace(['-', ':'], ""));
    let scope = format!("{}/here/sqs/aws4_request", &time[..8]);
    let hash = |text: &str| hex(&Sha256::digest(text));
    let headers = format!("host:x\nx-amz-date:{time}\n\nhost;x-amz-date");
    let canonical = hash(&format!("POST\n/\n\n{headers}\n{}", hash(body)));
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{canonical}");
    let parts = scope.split('/').chain([text.as_str()]);
    let signature = parts.fold(format!("AWS4{secret}").into_bytes(), |key, part| {
        let mac = Hmac::<Sha256>::new_from_slice(&key).unwrap();
        mac.chain_update(part).finalize().into_bytes().to_vec()
    });
    format!(
        "{}\r\nhost: x\r\nx-amz-date: {time}\r\ncontent-length: {}\r\n\
         authorization: AWS4-HMAC-SHA256 Credential=ann-key/{scope}, \
         SignedHeaders=host;x-amz-date, Signature={}\r\n\r\n{body}",
        json_head("SendMessage"),
        body.len(),
        hex(&signature),
    )
}

/// Sends a request, and returns the body of its answer. The connection stays open.
async fn exchange(socket: &mut BufReader<TcpStream>, request: &str) -> String {
    within(socket.write_all(request.as_bytes())).await.unwrap();
    let mut length = 0;
    loop {
        let mut line = String::new();
        assert!(within(socket.read_line(&mut line)).await.unwrap() > 0);
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        } else if line == "\r\n" {
            break;
        }
    }
    let mut body = vec![0; length];
    within(socket.read_exact(&mut body)).await.unwrap();
    String::from_utf8(body).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_first_request_of_sqs_logs_in_although_strangers_fill_their_share() {
    let node = node().await;
    node.has_every_feature().await;
    let users = "users: [{name: ann, accessKey: {id: ann-key, secret: of-ann}}]\nmanagers: [ann]";
    using(&node, users);
    let body = json!({ "QueueUrl": ORDERS, "MessageBody": "x".repeat(200_000) }).to_string();
    let (right, wrong) = (signed_send("of-ann", &body), signed_send("guessed", &body));
    let address = node.running().addresses().listeners["sqs"];
    let mut ann = BufReader::new(TcpStream::connect(address).await.unwrap());
    let mut other = BufReader::new(TcpStream::connect(address).await.unwrap());
    let mut stranger = Client::of(&node).await;
    stranger.say("BLOB 8000000").await;
    let blob = vec![0; 3 << 20];
    within(stranger.commands.write_all(&blob)).await.unwrap();
    eventually("the share is full", || async {
        taken(&node, "unauthenticated").await > 2.5 * MIB
    })
    .await;

    let (first, guessed) = tokio::join!(exchange(&mut ann, &right), exchange(&mut other, &wrong));
    let second = exchange(&mut ann, &right).await;

    assert!(guessed.contains("SignatureDoesNotMatch"), "{guessed}");
    assert!(first.contains("has logged in now"), "{first}");
    assert!(second.contains("MessageId"), "{second}");
}
