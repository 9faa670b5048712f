//! Tests that calls leave a server which keeps its connections open and answers nothing.

use std::time::Duration;

use millrace_client::{Client, Message, ReceiveOptions};
use millrace_proto::v1::{DeleteRequest, RoutingNode, RoutingState};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tonic::Code;

use crate::fake::Server;
use crate::requesting::{Requests, answer, open, request};

/// Shorter than the keepalive takes to end a connection.
const BEFORE_KEEPALIVE: Duration = Duration::from_secs(8);

/// A way to a server that can be frozen.
struct Way {
    address: String,
    is_frozen: watch::Sender<bool>,
}

impl Way {
    async fn to(server: &Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let (target, (is_frozen, frozen)) = (server.address, watch::channel(false));
        tokio::spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let mut frozen = frozen.clone();
                tokio::spawn(async move {
                    let mut far = TcpStream::connect(target).await.expect("the server runs");
                    tokio::select! {
                        biased;
                        _ = frozen.wait_for(|it| *it) => {}
                        _ = copy_bidirectional(&mut near, &mut far) => return,
                    }
                    std::future::pending::<()>().await;
                });
            }
        });
        Self { address, is_frozen }
    }

    fn freeze(&self) {
        self.is_frozen.send_replace(true);
    }
}

#[tokio::test]
async fn requests_leave_the_only_configured_server_for_a_node_that_it_has_named() {
    let (mut first, mut second) = (Server::start().await, Server::start().await);
    let way = Way::to(&first).await;
    let node = |id: &str, client_address| RoutingNode {
        node_id: id.to_owned(),
        client_address,
        ..RoutingNode::default()
    };
    first.report(RoutingState {
        node_id: "a".to_owned(),
        nodes: vec![
            node("a", way.address.clone()),
            node("b", second.address.to_string()),
        ],
        ..RoutingState::default()
    });
    let client = Client::connect(format!("http://{}", way.address)).unwrap();
    let waiting = request(&client);
    let old = first.answers().await;
    open(&old, "reply/1/a").await;
    let mut requests = Requests::open(&mut first).await;
    requests.next().await;

    way.freeze();

    let new = timeout(BEFORE_KEEPALIVE, second.answers()).await.unwrap();
    assert!(new.session.is_empty());
    open(&new, "reply/2/b").await;
    let other = client.clone();
    let asked = tokio::spawn(async move {
        let request = other.request("queue/a/other", Message::default(), BEFORE_KEEPALIVE);
        request.await
    });
    let mut requests = Requests::open(&mut second).await;
    let sent = requests.next().await;
    assert_eq!(sent.reply_to, "reply/2/b");
    answer(&new, &sent).await;
    asked.await.unwrap().unwrap();
    assert!(!waiting.is_finished(), "its answer may still come");
}

#[tokio::test]
async fn a_reply_goes_to_the_next_server() {
    let server = Server::start().await;
    let way = Way::to(&server).await;
    way.freeze();
    let urls = format!("http://{},http://{}", way.address, server.address);
    let request = Message {
        reply_to: "reply/a".to_owned(),
        ..Message::default()
    };
    let client = Client::connect(urls).unwrap();
    assert_eq!(client.reply(&request, Message::default()).await, Ok(true));
}

#[tokio::test]
async fn calls_with_a_single_answer_go_to_the_next_server() {
    let server = Server::start().await;
    let way = Way::to(&server).await;
    way.freeze();
    let urls = format!("http://{},http://{}", way.address, server.address);
    let [peeking, receiving, listing, deleting] =
        [(); 4].map(|()| Client::connect(urls.as_str()).unwrap());
    let (listing, deleting) = (listing.admin(), deleting.admin());

    let calls = async {
        tokio::join!(
            Box::pin(peeking.peek("queue/a/b", 0, 1)),
            Box::pin(receiving.receive("queue/a/b", ReceiveOptions::default())),
            Box::pin(listing.describe("queue/a/b")),
            Box::pin(deleting.delete(DeleteRequest::default())),
        )
    };
    let (peeked, received, described, deleted) = timeout(BEFORE_KEEPALIVE, calls).await.unwrap();

    assert_eq!(peeked, Ok((Vec::new(), None)));
    assert_eq!(received, Ok(Vec::new()));
    // This is the answer of the fake server, which has no service for administration.
    assert_eq!(described.unwrap_err().code, Code::Unimplemented);
    assert_eq!(deleted.unwrap_err().code, Code::Unimplemented);
}

#[tokio::test]
async fn a_reply_is_given_up_soon_after_its_caller_and_the_callback_tells_of_the_silence() {
    let server = Server::start().await;
    let way = Way::to(&server).await;
    let client = Client::connect(format!("http://{}", way.address)).unwrap();
    let (tell, mut told) = mpsc::unbounded_channel();
    client.on_connection(move |is_connected| tell.send(is_connected).unwrap());
    assert_eq!(told.recv().await, Some(true));

    way.freeze();

    let request = Message {
        reply_to: "reply/a".to_owned(),
        ttl: Duration::from_millis(1).try_into().ok(),
        ..Message::default()
    };
    assert_eq!(client.reply(&request, Message::default()).await, Ok(false));
    assert_eq!(
        timeout(BEFORE_KEEPALIVE, told.recv()).await,
        Ok(Some(false))
    );
}
