//! Tests what all calls have in common: deadlines, the port that they belong to, and counted
//! refusals.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use millrace_proto::v1;
use millrace_proto::v1::admin_client::AdminClient;
use millrace_proto::v1::settlement::Outcome;
use prost::Message as _;
use tonic::Code;

use crate::support::*;

const RECEIVE: &str = "/millrace.v1.Consumer/Receive";

fn post<B>(address: SocketAddr, path: &str, timeout: &str, body: B) -> hyper::Request<B> {
    hyper::Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", timeout)
        .body(body)
        .unwrap()
}

/// The status code of a call whose request never ends. Uses plain HTTP/2, because the gRPC client
/// would end the call with a timer of its own.
async fn code_of(address: SocketAddr, timeout: &str) -> Code {
    let socket = tokio::net::TcpStream::connect(address).await.unwrap();
    let connecting = http2::handshake(TokioExecutor::new(), TokioIo::new(socket));
    let (mut sender, connection) = connecting.await.unwrap();
    let connection = tokio::spawn(connection);
    let endless = futures::stream::pending::<Result<Frame<Bytes>, Infallible>>();
    let request = post(address, RECEIVE, timeout, StreamBody::new(endless));
    let answer = within(sender.send_request(request)).await.unwrap();
    let headers = answer.headers().clone();
    let trailers = answer.collect().await.unwrap().trailers().cloned();
    drop(sender);
    connection.abort();
    let status = tonic::Status::from_header_map(&headers);
    let status = status.or_else(|| tonic::Status::from_header_map(&trailers?));
    status.unwrap().code()
}

#[tokio::test]
async fn a_passed_deadline_is_told_as_that() {
    let node = Node::declaring(vec![queue("q")]).await;
    let address = node.running().addresses().clients;
    for time in ["400m", "1S", "1500m"] {
        assert_eq!(code_of(address, time).await, Code::DeadlineExceeded);
    }
}

#[tokio::test]
async fn a_caller_that_waits_for_a_message_is_answered_before_it_gives_up() {
    let node = Node::declaring(vec![queue("q")]).await;
    let mut request = tonic::Request::new(receive_request("queue/test/q", 1));
    // The request asks to wait for 10 s. A shorter deadline leaves less time for the answer.
    request.set_timeout(Duration::from_secs(2));
    let answer = within(node.consumer().await.receive(request)).await;
    assert!(answer.unwrap().into_inner().deliveries.is_empty());
}

#[tokio::test]
async fn messages_that_their_caller_did_not_take_go_back_at_once() {
    let node = Node::declaring(vec![queue("q")]).await;
    let large = message(&"x".repeat(500_000));
    node.publish("queue/test/q", vec![large]).await;
    let address = node.running().addresses().clients;
    let socket = tokio::net::TcpStream::connect(address).await.unwrap();
    // With this window, the node can send only a part of the answer.
    let mut client = http2::Builder::new(TokioExecutor::new());
    client.initial_stream_window_size(65_535);
    let (mut sender, connection) = client.handshake(TokioIo::new(socket)).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = receive_request("queue/test/q", 1).encode_to_vec();
    let mut frame = vec![0];
    frame.extend(u32::try_from(request.len()).unwrap().to_be_bytes());
    frame.extend(request);
    let request = post(address, RECEIVE, "1M", Full::new(Bytes::from(frame)));
    let answer = within(sender.send_request(request)).await.unwrap();
    assert!(node.receive_none("queue/test/q").await, "it is on its way");

    drop(answer);
    let again = node.receive("queue/test/q", 1).await;
    assert_eq!((again[0].attempts, again[0].acquired), (0, 2));
    connection.abort();
}

#[tokio::test]
async fn a_service_of_another_port_is_refused_with_the_right_port() {
    let node = Node::start().await;
    let addresses = node.running().addresses();
    let mut admin = AdminClient::new(channel(addresses.control.to_string()).await);
    let refused = admin.list(v1::ListRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented);
    let port = addresses.clients.port().to_string();
    let text = refused.message();
    assert!(
        text.contains("client port") && text.contains(&port),
        "{text}"
    );
}

#[tokio::test]
async fn refusals_are_counted_in_messages_and_settlements_by_outcome() {
    let node = Node::declaring(vec![queue("q")]).await;
    let counted = async |series: &str| {
        let metrics = node.get("/metrics").await.1;
        let line = metrics.lines().find(|line| line.starts_with(series));
        let line = line.unwrap_or_else(|| panic!("no {series} in {metrics}"));
        line.rsplit(' ').next().unwrap().to_owned()
    };
    let unknown = r#"millrace_refusals_total{reason="NO_SUCH_QUEUE"}"#;
    assert_eq!(counted(unknown).await, "0.0");
    let three = ["a", "b", "c"].map(message).to_vec();
    let request = publish_request("queue/test/nowhere", three);
    let answer = node.publisher().await.publish(request).await.unwrap();
    refused(&answer.into_inner().results[0]);
    assert_eq!(counted(unknown).await, "3.0");
    let describe = v1::DescribeRequest {
        address: "queue/test/nowhere".to_owned(),
    };
    node.admin().await.describe(describe).await.unwrap_err();
    assert_eq!(counted(unknown).await, "4.0");

    node.publish("queue/test/q", ["1", "2", "3"].map(message).to_vec())
        .await;
    let taken = node.receive("queue/test/q", 3).await;
    let settle = v1::SettleRequest {
        address: "queue/test/q".to_owned(),
        settlements: vec![
            settlement(Outcome::Accept, &taken[..2]),
            settlement(Outcome::Reject, &taken[2..]),
        ],
    };
    node.consumer().await.settle(settle).await.unwrap();
    for (outcome, count) in [("accepted", "2.0"), ("rejected", "1.0"), ("expired", "0.0")] {
        let series = format!(r#"millrace_settled_messages_total{{outcome="{outcome}"}}"#);
        assert_eq!(counted(&series).await, count, "{outcome}");
    }
}
