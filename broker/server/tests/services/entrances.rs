//! Tests every way to publish through the cluster API against every trouble. Each client publishes
//! before, during and after the trouble, and the table says what becomes of the second message.

mod client;
mod destination;

use std::cell::OnceCell;
use std::time::Duration;

use futures::future::{join, join_all};
use millrace_cluster::{Caller, NamespaceQuotas, QuotaLimits};
use millrace_node::LEADER_WAIT;
use millrace_proto::v1::exchange::Type;
use millrace_server::Config;
use millrace_server::config::ClientQuotas;
use millrace_types::MESSAGE_BYTES_MAX;
use tokio::time::{sleep, timeout};

use crate::access::using;
use crate::elsewhere::{QUEUE, declared, founders, routing};
use crate::exchanges::{X, exchange};
use crate::support::*;
use client::{Client, publish_of};
use destination::{EXCHANGE_BYTES_MAX, TARGET_BYTES_MAX, objects};

/// A row names an entrance (see `Client::send`) and a destination (see `Destination`). A column
/// belongs to one test below. A cell has:
///
/// - The result: `ok`; `wait` for `ok` once the trouble is over; or a code (see `client::refusal`).
/// - `?` if the refusal does not promise that nothing was applied, and `!` if it ends the stream.
/// - After `:`, a letter for each copy of the message: `s` in the queue, topic or inbox, `w` at the
///   watcher, `v` as a last value.
///
/// Only a durable queue can be full: one in memory moves to a shard. A reply inbox belongs to no
/// namespace, and its address is the right to it. `once` is confirmed when its session has stored
/// it, so it waits for a full queue. A `delayed` exchange has stored it too, and routes a copy.
const TABLE: &str = "
entrance   to        right   bytes  rate      full      disk     size   copy       leader
call       queue     denied  quota  rate      full      disk     large  large      leader
call       topic     denied  quota  rate      ok:s      disk     large  large      leader
call       exchange  denied  quota  rate      full      disk     large  large      leader
call       watched   denied  quota  rate      full?:w   disk?:w  large  large?:w   leader
patient    queue     denied  quota  rate      full      disk     large  large      wait:s
patient    exchange  denied  quota  rate      full      disk     large  large      wait:s
batch      queue     denied  quota  rate      full      disk     large  large      leader
batch      exchange  denied  quota  rate      full      disk     large  large      leader
stream     queue     denied  quota  rate!     full      disk     large  large      leader!
stream     exchange  denied  quota  rate!     full      disk     large  large      leader!
stream     watched   denied  quota  rate!     full?:w   disk?:w  large  large?:w   leader!
packed     topic     denied  quota  rate!     ok:s      disk     large  large      leader!
unchecked  topic     denied  quota  rate!     ok:s      disk     large  large      leader!
repeating  queue     denied  quota  wait:s    full      disk     large  large      wait:s
routed     topic     denied  quota  wait:s    ok:s      disk     large  large      wait:s
routed     exchange  denied  quota  wait:s    full      disk     large  large      wait:s
routed     watched   denied  quota  wait:sw   full?:w   disk?:w  large  large?:w   wait:sw
repeating  memory    denied  quota  wait:s    ok:s      ok:s     large  ok:s       ok:s
live       exchange  denied  quota  wait:s    full      disk     large  large      wait:s
live       watched   denied  quota  wait:sw   full?:w   disk?:w  large  large?:w   wait:sw
retained   exchange  denied  quota  wait:sv   full?:v   disk     large  large?:v   wait:sv
retained   watched   denied  quota  wait:swv  full?:wv  disk     large  large?:wv  wait:swv
once       exchange  denied  quota  wait:s    ok:s      disk     large  large      wait:s
once       watched   denied  quota  wait:sw   ok:sw     disk     large  large      wait:sw
call       delayed   denied  quota  rate      ok:s      disk     large  ok:s       leader
stream     delayed   denied  quota  rate!     ok:s      disk     large  ok:s       leader!
routed     delayed   denied  quota  wait:s    ok:s      disk     large  ok:s       wait:s
live       delayed   denied  quota  wait:s    ok:s      disk     large  ok:s       wait:s
once       delayed   denied  quota  wait:s    ok:s      disk     large  ok:s       wait:s
reply      inbox     ok:s    ok:s   ok:s      ok:s      ok:s     large  ok:s       ok:s
";

const BEFORE: &str = "<before>";
const DURING: &str = "<during>";
const AFTER: &str = "<after>";
const RIGHTS: &str = "
users: [{name: team, token: of-team}]
rights:
- {users: [team], verbs: [publish, consume, browse], queues: ['test/*'], topics: ['test/*']}";
const NO_QUOTA: QuotaLimits = QuotaLimits {
    bytes: None,
    messages_per_second: None,
    connections: None,
};

#[tokio::test(flavor = "multi_thread")]
async fn without_the_right_to_publish() {
    let node = node().await;
    let all = RIGHTS.replace("browse", "browse, declare");
    using(&node, &all);
    let mut clients = connect(&node, Caller::anyone().showing("Bearer of-team".into())).await;
    using(&node, &RIGHTS.replace("publish, ", ""));
    check("right", &mut clients, async { using(&node, &all) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn above_the_quota_of_bytes() {
    let node = node().await;
    let mut clients = connect(&node, Caller::anyone()).await;
    let allow = |bytes| set_quota(&node, move |quota| quota.bytes = Some(bytes));
    allow(1).await;
    check("bytes", &mut clients, allow(1 << 30)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn above_the_quota_of_messages_per_second() {
    let node = node().await;
    node.declare(vec![queue("orders")]).await;
    node.publish(QUEUE, vec![message("a")]).await;
    let mut clients = connect(&node, Caller::anyone()).await;
    let allow = |rate| set_quota(&node, move |quota| quota.messages_per_second = Some(rate));
    allow(1).await;
    // The largest call that this quota admits uses it up for nine seconds.
    node.publish(QUEUE, vec![message("a"); 10]).await;
    check("rate", &mut clients, allow(100_000)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_full_queue() {
    let node = node().await;
    let mut clients = connect(&node, Caller::anyone()).await;
    node.declare(objects(1)).await;
    for client in clients.iter_mut().filter(|it| it.row.to == "memory") {
        for _ in 0..5 {
            assert_eq!(within(client.send(&"x".repeat(900_000))).await, "ok");
        }
    }
    check("full", &mut clients, node.declare(objects(1000))).await;
}

/// The reserve changes only with a restart, so the clients after this trouble are new ones.
#[tokio::test(flavor = "multi_thread")]
async fn with_a_full_disk() {
    let mut node = node().await;
    node.config.disk_reserve = Some(1 << 60);
    node.restart().await;
    node.has_every_feature().await;
    let mut clients = open(&node, Caller::anyone()).await;
    let results = attempt("disk", &mut clients, async {}).await;
    let mut volatile = Vec::new();
    for client in clients {
        volatile.push(client.destination.close().await);
    }

    node.config.disk_reserve = None;
    node.restart().await;
    node.has_every_feature().await;
    let mut clients = open(&node, Caller::anyone()).await;
    for (client, taken) in clients.iter_mut().zip(volatile) {
        client.destination.taken = taken;
    }
    compare("disk", &mut clients, results).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_message_too_large_for_its_address() {
    let node = node().await;
    let mut clients = connect(&node, Caller::anyone()).await;
    for client in &mut clients {
        client.padding_bytes = match client.row.to {
            "memory" | "inbox" => MESSAGE_BYTES_MAX,
            _ => EXCHANGE_BYTES_MAX,
        };
    }
    check("size", &mut clients, async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_message_that_fits_the_exchange_but_not_its_queue() {
    let node = node().await;
    let mut clients = connect(&node, Caller::anyone()).await;
    for client in &mut clients {
        client.padding_bytes = TARGET_BYTES_MAX;
    }
    check("copy", &mut clients, async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader() {
    let mut nodes = declared(founders(configure).await).await;
    let (node, others) = nodes.split_first_mut().unwrap();
    node.has_every_feature().await;
    node.declare([objects(100), vec![exchange("x", Type::Topic)]].concat())
        .await;
    let mut clients = connect(node, Caller::anyone()).await;

    join_all(others.iter_mut().map(Node::stop)).await;
    eventually("no shard has a leader", || async {
        routing(node).await.leaders.is_empty()
    })
    .await;
    eventually("the lease for routing has ended", || async {
        let unbound = publish_of(X, vec![message("a")], Vec::new());
        let hurried = Caller::anyone().within(Duration::from_millis(100));
        node.running().cluster().publish(&hurried, unbound).await[0].is_err()
    })
    .await;

    check(
        "leader",
        &mut clients,
        join_all(others.iter_mut().map(Node::start_again)),
    )
    .await;
}

#[derive(Clone, Copy, Debug)]
struct Row {
    entrance: &'static str,
    to: &'static str,
}

fn rows() -> impl Iterator<Item = Row> {
    column("entrance")
        .zip(column("to"))
        .map(|(entrance, to)| Row { entrance, to })
}

fn column(name: &str) -> impl Iterator<Item = &'static str> {
    let mut lines = TABLE.trim().lines().map(str::split_whitespace);
    let at = lines.next().unwrap().position(|it| it == name).unwrap();
    lines.map(move |mut cells| cells.nth(at).unwrap())
}

fn configure(config: &mut Config) {
    config.client_quotas = ClientQuotas::everywhere(10);
}

async fn node() -> Node {
    let node = Node::with(configure).await;
    node.has_every_feature().await;
    node.declare(objects(100)).await;
    node
}

async fn set_quota(node: &Node, change: impl FnOnce(&mut QuotaLimits)) {
    let (cluster, mut quota) = (node.running().cluster(), NO_QUOTA);
    change(&mut quota);
    cluster.set_quotas(NamespaceQuotas::new(NO_QUOTA, [("test".to_owned(), quota)]));
    eventually("the quota holds", || async {
        !cluster.quota_use().is_empty()
    })
    .await;
}

async fn open(node: &Node, caller: Caller) -> Vec<Client> {
    within(node.running().ready()).await;
    let open = |row| Client::open(node.running().cluster(), caller.clone(), row);
    within(join_all(rows().map(open))).await
}

/// A client for each row. Each has published once, so it has cached whatever it caches.
async fn connect(node: &Node, caller: Caller) -> Vec<Client> {
    let mut clients = open(node, caller).await;
    join_all(clients.iter_mut().map(|it| it.deliver(BEFORE))).await;
    clients
}

async fn check(trouble: &str, clients: &mut [Client], cure: impl Future) {
    let results = attempt(trouble, clients, cure).await;
    compare(trouble, clients, results).await;
}

/// Publishes with all clients, and ends the trouble when only those are left that should wait.
async fn attempt(trouble: &str, clients: &mut [Client], cure: impl Future) -> Vec<String> {
    let results = vec![OnceCell::new(); clients.len()];
    let sending = clients
        .iter_mut()
        .zip(&results)
        .map(async |(client, result)| {
            let payload = DURING.to_owned() + &"x".repeat(client.padding_bytes as usize);
            let sent = timeout(2 * LIMIT, client.send(&payload)).await;
            result
                .set(sent.unwrap_or_else(|_| "stuck".to_owned()))
                .unwrap();
        });
    let curing = async {
        let waits = |cell: &str| cell.starts_with("wait");
        if column(trouble).any(waits) {
            // Only time shows that a publish waits longer than an ordinary call.
            sleep(2 * LEADER_WAIT).await;
        }
        let is_due = |(cell, result): (_, &OnceCell<_>)| !waits(cell) && result.get().is_none();
        // A result that stays away shows as `wait` in the comparison.
        poll(async || (!column(trouble).zip(&results).any(is_due)).then_some(())).await;
        let early = results.clone();
        cure.await;
        early
    };
    let (_, early) = join(join_all(sending), curing).await;
    let cells = early.iter().zip(&results).map(|(early, late)| {
        match (early.get(), late.get().unwrap().as_str()) {
            (Some(result), _) => result.clone(),
            (None, "ok") => "wait".to_owned(),
            (None, refusal) => format!("wait,{refusal}"),
        }
    });
    cells.collect()
}

/// Publishes once more. Messages keep their order, so the one before cannot arrive any later.
async fn compare(trouble: &str, clients: &mut [Client], results: Vec<String>) {
    join_all(clients.iter_mut().map(|it| it.deliver(AFTER))).await;
    let mut wrong = String::new();
    for ((client, result), expected) in clients.iter_mut().zip(results).zip(column(trouble)) {
        let copies = poll(async || client.destination.copies(DURING).await.ok())
            .await
            .unwrap();
        let (cell, Row { entrance, to }) = (format!("{result}:{copies}"), client.row);
        let cell = cell.trim_end_matches(':');
        if cell != expected {
            wrong += &format!("\n{entrance} {to} {trouble}: is {cell}, expected {expected}");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

/// Like `eventually`, for a step that changes something and has a value. `None` after the limit.
async fn poll<T>(mut step: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let polling = async {
        loop {
            match step().await {
                Some(value) => return value,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(LIMIT, polling).await.ok()
}
