//! Tests the connections that a broker closes by itself, and what its log says about them.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::ports;
use millrace_test_kit::wait::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::given::{self, assert_has};

const LIMIT: Duration = Duration::from_secs(60);
const API_VERSIONS: &[u8] = b"\0\0\0\x0b\0\x12\0\0\0\0\0\x01\0\x01k";
const OFFSET_COMMIT_99: &[u8] = b"\0\0\0\x11\0\x08\0\x63\0\0\0\x01\0\x07billing";
const GET: &[u8] = b"GET /none HTTP/1.1\r\nHost: localhost\r\n\r\n";
/// The greeting, and a `DATA` frame without a stream.
const BAD_HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

fn listen(node: &mut Node, listener: &str) -> Result<SocketAddr> {
    let address = ports::free()?;
    match listener {
        "grpc" => node.set_address(address),
        _ => node.set([&format!("--{listener}-listen"), &address.to_string()]),
    }
    Ok(address)
}

async fn send(to: SocketAddr, bytes: &[u8]) -> Result<TcpStream> {
    let mut socket = TcpStream::connect(to).await?;
    socket.write_all(bytes).await?;
    Ok(socket)
}

/// Waits until the broker has closed a connection, and returns its line in the log.
async fn closed(broker: &Broker, mut socket: TcpStream) -> Result<String> {
    let address = socket.local_addr()?.to_string();
    // A reset is an end, too.
    drop(timeout(LIMIT, socket.read_to_end(&mut Vec::new())).await?);
    drop(socket);
    until("a line about the connection", given::SOON, async || {
        let log = broker.log();
        Ok(log
            .lines()
            .rfind(|it| it.contains(&address))
            .map(str::to_owned))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_listener_logs_why_it_closes_a_connection_and_no_client_that_leaves() -> Result<()> {
    let mut node = Node::new(given::TOPOLOGY)?;
    let (kafka, grpc) = (listen(&mut node, "kafka")?, listen(&mut node, "grpc")?);
    let cases = [
        (kafka, OFFSET_COMMIT_99, "billing"),
        (
            kafka,
            OFFSET_COMMIT_99,
            "version 99 of the API 8 (OffsetCommit)",
        ),
        (grpc, GET, "does not speak HTTP/2"),
        (grpc, BAD_HTTP2, "error 1 of HTTP/2"),
        (listen(&mut node, "amqp")?, GET, "does not speak AMQP"),
        (listen(&mut node, "mqtt")?, b"\xc0\0", "CONNECT"),
        (listen(&mut node, "sqs")?, API_VERSIONS, "invalid HTTP"),
        (
            listen(&mut node, "rabbithttp")?,
            API_VERSIONS,
            "invalid HTTP",
        ),
        (listen(&mut node, "ui")?, API_VERSIONS, "invalid HTTP"),
    ];
    let broker = node.start().await?;
    given::publish(&broker.client()?, "queue/default/orders", "fine").await?;
    for (port, request, reason) in cases {
        drop(TcpStream::connect(port).await?);
        assert_has(&closed(&broker, send(port, request).await?).await?, reason);
    }
    let log = broker.log();
    ensure!(
        log.matches("closing a connection").count() == cases.len(),
        "{log}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_a_majority_sends_clients_away_and_keeps_its_page() -> Result<()> {
    let mut nodes = Nodes::new(3, given::TOPOLOGY, &[]).await?;
    let [kafka, sqs, page] = ["kafka", "sqs", "ui"].map(|it| listen(nodes.disk(0), it));
    let (kafka, sqs, page) = (kafka?, sqs?, page?);
    nodes.start_all().await?;
    let clients = [send(kafka, API_VERSIONS).await?, send(sqs, GET).await?];

    nodes.isolate(0);

    let broker = nodes.broker(0)?;
    for client in clients {
        assert_has(&closed(broker, client).await?, "no majority");
    }
    assert_has(
        &closed(broker, send(kafka, b"").await?).await?,
        "no majority",
    );
    send(page, GET).await?.read_u8().await?;
    nodes.shard_of("queue/default/orders").await?;

    nodes.wires().heal();
    until("the broker to take clients again", LIMIT, async || {
        let answered = async { anyhow::Ok(send(kafka, API_VERSIONS).await?.read_u8().await?) };
        Ok(answered.await.ok().map(drop))
    })
    .await
}
