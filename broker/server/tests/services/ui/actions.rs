//! Tests that an action does what its form has shown, once, and only with its right.

use millrace_cluster::{GroupName, NewCursor};
use millrace_proto::v1;
use millrace_proto::v1::settlement::Outcome;
use millrace_types::Offset;

use super::{ADMIN, ANN, Page, USERS, admin, described, escaped, get, node_with, ready, send};
use crate::access::using;
use crate::elsewhere::QUEUE;
use crate::support::*;

const DEAD: &str = "queue/test/orders/dead";
const TOPIC: &str = "topic/test/events";

async fn take(node: &Node, count: usize) -> Vec<v1::Delivery> {
    let mut taken = Vec::new();
    while taken.len() < count {
        let missing = u32::try_from(count - taken.len()).unwrap();
        taken.extend(node.receive(QUEUE, missing).await);
    }
    taken
}

/// Rejects the next messages of `orders`, and waits until they are dead letters.
async fn reject(node: &Node, count: usize, note: &str) {
    let before = ready(node, DEAD).await;
    let mut rejected = settlement(Outcome::Reject, &take(node, count).await);
    rejected.note = note.to_owned();
    let request = v1::SettleRequest {
        address: QUEUE.to_owned(),
        settlements: vec![rejected],
    };
    node.consumer().await.settle(request).await.unwrap();
    eventually("the letters have arrived", || async {
        ready(node, DEAD).await == before + count as u64
    })
    .await;
}

/// Follows a redirect until its page has these words.
async fn followed(node: &Node, redirect: &Page, words: &str) -> Page {
    let path = redirect.header("location");
    let path = path.unwrap_or_else(|| panic!("{redirect:?}"));
    eventually(words, || async {
        get(node, path, ADMIN).await.body.contains(words)
    })
    .await;
    get(node, path, ADMIN).await
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_the_letters_of_a_dry_run_go_back_once() {
    let node = node_with(|_| {}).await;
    let note = "no\nrate";
    reject(&node, 3, "no\nrate at all").await;
    let messages = ["a", "b", "late"].map(message).to_vec();
    node.publish(QUEUE, messages).await;
    reject(&node, 2, note).await;
    let cause = format!("queue={QUEUE}&reason=REJECTED&note={}", escaped(note));
    let dry = get(&node, &format!("send-back?address={DEAD}&{cause}"), ADMIN).await;
    dry.is(200, "Send back 2 messages");
    reject(&node, 1, note).await;

    let form = dry.form(&[]);
    let first = send(&node, &form, ADMIN).await;
    followed(&node, &first, "Sent back 2 messages").await;
    let second = send(&node, &form, ADMIN).await;
    assert_eq!(second.header("location"), first.header("location"));
    assert_eq!(payloads(&take(&node, 2).await), ["a", "b"]);
    assert_eq!(
        (ready(&node, QUEUE).await, ready(&node, DEAD).await),
        (0, 4)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_send_back_shows_its_progress_and_can_be_stopped() {
    let node = node_with(|_| {}).await;
    node.publish(QUEUE, vec![message("a"); 97]).await;
    reject(&node, 100, "").await;
    let dry = get(&node, &format!("send-back?address={DEAD}"), ADMIN).await;
    let started = send(&node, &dry.form(&[("rate", "1")]), ADMIN).await;
    let running = followed(&node, &started, " of 100 messages sent").await;
    let stopped = send(&node, &running.form(&[]), ADMIN).await;
    followed(&node, &stopped, "Stopped after").await;
    assert!(ready(&node, DEAD).await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_wants_the_name_and_spares_what_it_has_not_counted() {
    let node = node_with(|_| {}).await;
    let page = get(&node, &format!("purge?address={QUEUE}"), ADMIN).await;
    let wrong = send(&node, &page.form(&[("name", "order")]), ADMIN).await;
    wrong.is(400, "nothing was purged");

    // The count is the same, but one of the messages is another.
    reject(&node, 1, "").await;
    node.publish(QUEUE, vec![message("new")]).await;
    let outdated = send(&node, &page.form(&[("name", "orders")]), ADMIN).await;
    outdated.is(409, "nothing was purged");
    node.publish(QUEUE, vec![message("newer")]).await;
    let form = outdated.form(&[("name", "orders"), ("later", "on")]);
    send(&node, &form, ADMIN).await.is(200, "Purged 4 messages");

    node.publish(QUEUE, vec![message("newest")]).await;
    send(&node, &form, ADMIN).await.is(409, "sent before");
    assert_eq!(ready(&node, QUEUE).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repaired_letter_is_published_once_and_then_removed() {
    let node = node_with(|_| {}).await;
    reject(&node, 3, "").await;
    let path = format!("publish?address={QUEUE}&from={DEAD}&offset=1");
    let page = get(&node, &path, ADMIN).await;
    page.is(200, "planted");
    let typed = [
        ("payload", "a\r\nb"),
        ("headers", "no colon"),
        ("remove", "on"),
    ];
    let wrong = send(&node, &page.form(&typed), ADMIN).await;
    wrong.is(400, "headers: ");
    wrong.is(400, "a\nb");

    let form = wrong.form(&[typed[0], ("headers", "by: hand"), typed[2]]);
    send(&node, &form, ADMIN).await.is(200, "is removed");
    send(&node, &form, ADMIN).await.is(409, "sent before");
    assert_eq!(
        (ready(&node, QUEUE).await, ready(&node, DEAD).await),
        (1, 2)
    );
    let repaired = take(&node, 1).await.remove(0).message.unwrap();
    assert_eq!((&*repaired.headers[0].name, &repaired.death), ("by", &None));
    assert_eq!(repaired.payload, "a\nb");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_sets_the_offsets_of_its_dry_run_unless_a_cursor_has_moved() {
    let node = node_with(|_| {}).await;
    node.publish(TOPIC, vec![message("a"); 5]).await;
    let (cluster, caller) = (node.running().cluster(), admin());
    let group = GroupName::new("test", "readers").unwrap();
    let commit = |offset| {
        let cursor = NewCursor {
            topic: TOPIC.parse().unwrap(),
            partition: 0,
            offset: Some(Offset::new(offset)),
            text: String::new(),
        };
        cluster.commit_cursors(&caller, &group, None, vec![cursor])
    };
    eventually("the group exists", || async { commit(1).await.is_ok() }).await;
    let path = "reset?ns=test&group=readers&to=latest";
    let dry = get(&node, path, ADMIN).await;
    dry.is(200, "Skips 4");
    commit(2).await.unwrap();
    send(&node, &dry.form(&[]), ADMIN)
        .await
        .is(409, "has moved");

    let form = get(&node, path, ADMIN).await.form(&[]);
    node.publish(TOPIC, vec![message("late")]).await;
    send(&node, &form, ADMIN).await.is(200, "Reset 1 offset");
    get(&node, path, ADMIN).await.is(200, "Skips 1");

    using(&node, USERS);
    get(&node, path, ANN).await.is(403, "consume or manage");
    let form = get(&node, path, ADMIN).await.form(&[]);
    assert_eq!(send(&node, &form, ANN).await.status, 403);
    get(&node, path, ADMIN).await.is(200, "Skips 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_visitor_is_not_offered_is_refused_all_the_same() {
    let node = node_with(|_| {}).await;
    reject(&node, 1, "").await;
    using(&node, USERS);
    let typed = [("name", "orders"), ("delivery", "on"), ("payload", "a")];
    for (action, address) in [
        ("purge", QUEUE),
        ("pause", QUEUE),
        ("publish", QUEUE),
        ("send-back", DEAD),
    ] {
        let path = format!("{action}?address={address}");
        get(&node, &path, ANN).await.is(403, "needs the permission");
        let form = get(&node, &path, ADMIN).await.form(&typed);
        send(&node, &form, ANN).await.is(403, "ann may not");
    }
    assert_eq!(
        (ready(&node, QUEUE).await, ready(&node, DEAD).await),
        (2, 1)
    );

    let paused = async || {
        described(&node, QUEUE)
            .await
            .condition
            .unwrap_or_default()
            .paused()
    };
    assert_eq!(paused().await, v1::Paused::NothingPaused);
    let page = get(&node, &format!("pause?address={QUEUE}"), ADMIN).await;
    assert_eq!(send(&node, &page.form(&typed), ADMIN).await.status, 303);
    assert_eq!(paused().await, v1::Paused::DeliveryPaused);
    send(&node, &page.form(&[("resume", "all")]), ADMIN).await;
    assert_eq!(paused().await, v1::Paused::NothingPaused);
}
