//! Tests the pages of client sessions.

use millrace_cluster::Farewell;

use super::{ANN, get, node_with};
use crate::access::using;
use crate::exchanges::about;
use crate::native_live::{EXCHANGE, device};

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_found_by_its_client_id_which_stays_text() {
    let node = node_with(|_| {}).await;
    let _here = device(&node, "here").await;
    let away = device(&node, "<b>a/b&c</b>").await;
    away.disconnect(Farewell::WithWill, None).await;
    node.publish(EXCHANGE, vec![about("devices.1.cmd")]).await;
    let shown = "&lt;b&gt;a/b&amp;c&lt;/b&gt;";

    let all = get(&node, "sessions", ANN).await;
    all.is(200, ">here<");
    all.is(200, shown);
    for filter in ["q=a%2Fb", "show=absent"] {
        let found = get(&node, &format!("sessions?{filter}"), ANN).await;
        assert!(!found.body.contains(">here<"), "{found:?}");
        let link = format!("session?{}", found.quoted("href=\"session?"));
        let session = get(&node, &link, ANN).await;
        for words in [shown, "Absent", "devices/+/cmd", ">gone<"] {
            session.is(200, words);
        }
        assert!(!session.body.contains("<b>a/b"), "{session:?}");
    }
    (get(&node, "sessions?show=some", ANN).await).is(400, "show: ");
    let page_of = |id| format!("session?ns=test&name=amq.topic&id={id}");
    assert_eq!(get(&node, &page_of("none"), ANN).await.status, 404);

    using(&node, "users: [{name: ann, token: of-ann}]");
    let hidden = get(&node, "sessions", ANN).await;
    assert!(!hidden.body.contains(">here<"), "{hidden:?}");
    let refused = get(&node, &page_of("here"), ANN).await;
    assert!([403, 404].contains(&refused.status), "{refused:?}");
}
