//! Tests the list of connections: its pages over all nodes, its rights, and closing.

use millrace_cluster::{Caller, Cluster};
use millrace_proto::v1;
use millrace_types::ErrorCode;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpSocket;

use crate::access::using;
use crate::elsewhere::{formed, founders};
use crate::listeners::with_plain_lines;
use crate::other_protocol::Client;
use crate::strangers::HTTP_2;
use crate::support::*;

const USERS: &str = "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}, {name: cyd, token: of-cyd}]
managers: [ann]
";

fn lines() -> v1::ListConnectionsRequest {
    v1::ListConnectionsRequest {
        protocol: "line".to_owned(),
        ..v1::ListConnectionsRequest::default()
    }
}

async fn users(cluster: &Cluster, caller: &Caller) -> (Vec<String>, bool) {
    let page = cluster.connections(caller, lines()).await.unwrap();
    let users = page.connections.into_iter().map(|it| it.user);
    (users.collect(), page.filtered)
}

#[tokio::test]
async fn users_list_and_close_their_own_connections_and_managers_all() {
    let node = Node::with(with_plain_lines).await;
    using(&node, USERS);
    let cluster = node.running().cluster();
    let callers = ["of-ann", "of-bob", "of-cyd"];
    let [ann, bob, cyd] = callers.map(|token| Caller::anyone().showing(token.into()));
    let (mut of_bob, login) = (Client::of(&node).await, "TOKEN of-bob bill\x1bing");
    assert_eq!(of_bob.ask(login).await, "OK");
    let mut of_cyd = Client::of(&node).await;
    assert_eq!(of_cyd.ask("TOKEN of-cyd other").await, "OK");

    let both = vec!["bob".to_owned(), "cyd".to_owned()];
    assert_eq!(users(cluster, &ann).await, (both, false));
    assert_eq!(users(cluster, &bob).await, (vec!["bob".to_owned()], true));
    let stranger = cluster.connections(&Caller::anyone(), lines()).await;
    assert_eq!(stranger.unwrap_err().code, ErrorCode::Unauthenticated);
    let all = cluster.connections(&ann, lines()).await.unwrap();
    let [first, second] = &all.connections[..] else {
        panic!("{all:?}");
    };
    let address = of_bob.commands.local_addr().unwrap().to_string();
    assert_eq!(first.client_address, address);
    assert_eq!(first.client_name, "billing");
    let traffic = (first.requests, first.received_bytes);
    assert_eq!(traffic, (1, login.len() as u64 + 1));

    let close = async |caller, id| cluster.close_connection(caller, id, "").await.unwrap();
    assert!(!close(&cyd, &first.id).await);
    assert!(!close(&ann, "no id").await);
    assert_eq!(of_bob.ask("BLOB 0").await, "0");
    assert!(close(&bob, &first.id).await);
    of_bob.assert_closed().await;
    assert!(close(&ann, &second.id).await);
    of_cyd.assert_closed().await;
    eventually("the table is empty", || async {
        users(cluster, &ann).await.0.is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_login_does_not_count_for_another_connection_from_the_same_port() {
    let node = Node::with(with_plain_lines).await;
    using(&node, USERS);
    let (cluster, addresses) = (node.running().cluster(), node.running().addresses());
    let bound = |address| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(address).unwrap();
        socket
    };
    let first = bound(([127, 0, 0, 1], 0).into());
    let shared = first.local_addr().unwrap();
    let second = bound(shared);
    let ann = Caller::anyone().showing("of-ann".into());
    let listed = async || {
        let all = cluster.connections(&ann, v1::ListConnectionsRequest::default());
        let mut all = all.await.unwrap().connections;
        all.retain(|it| it.client_address == shared.to_string());
        Vec::from_iter(all.into_iter().map(|it| (it.protocol, it.user)))
    };
    let mut stranger = first.connect(addresses.clients).await.unwrap();
    stranger.write_all(HTTP_2).await.unwrap();
    eventually("the stranger is listed", || async {
        listed().await.len() == 1
    })
    .await;

    let mut of_bob = Client::over(second.connect(addresses.listeners["line"]).await.unwrap());
    assert_eq!(of_bob.ask("TOKEN of-bob").await, "OK");

    let expected = [("grpc", ""), ("line", "bob")];
    let expected = expected.map(|(protocol, user)| (protocol.to_owned(), user.to_owned()));
    assert_eq!(listed().await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_lists_the_connections_of_all_in_pages_and_closes_them() {
    let nodes = founders(with_plain_lines).await;
    formed(&nodes).await;
    let mut clients = Vec::new();
    for node in nodes.iter().chain(&nodes) {
        let mut client = Client::of(node).await;
        assert_eq!(client.ask("BLOB 0").await, "0");
        clients.push(client);
    }
    let list = async || {
        let (mut request, mut all) = (lines(), Vec::new());
        request.page_size = 4;
        loop {
            let mut admin = nodes[0].admin().await;
            let page = admin.list_connections(request.clone()).await;
            let page = page.unwrap().into_inner();
            assert!(page.connections.len() <= 4);
            all.extend(page.connections);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return all;
            }
        }
    };
    let mut all = list().await;
    // A node that is slow to answer is left out.
    within(async {
        while all.len() != 6 {
            all = list().await;
        }
    })
    .await;

    for client in &mut clients {
        let address = client.commands.local_addr().unwrap().to_string();
        let found = all.iter().find(|it| it.client_address == address).unwrap();
        let (id, reason) = (found.id.clone(), "a test".to_owned());
        let mut admin = nodes[0].admin().await;
        let closed = admin.close_connection(v1::CloseConnectionRequest { id, reason });
        assert!(closed.await.unwrap().into_inner().closed);
        client.assert_closed().await;
    }
}
