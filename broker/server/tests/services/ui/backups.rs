//! What the page says about backups and the hold.

use millrace_server::config::{BucketSettings, RestoreConfig};

use super::*;
use crate::access::using;
use crate::backups::{control, ended, order};

const NARROW: &str = "
users: [{name: admin, token: of-admin}, {name: ann, token: of-ann}]
managers: [admin]
rights: [{users: [ann], verbs: [browse], queues: ['test/ord*']}]
";

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_shown_to_administrators_and_a_hold_to_everybody() {
    let node = node_with(|_| {}).await;
    let (to, mut backups) = (node.dir.path().join("backups"), control(&node).await);
    backups.start(order(&to)).await.unwrap();
    ended(&backups).await.last_success.unwrap();
    backups.start(order(&to.join("<i>/x"))).await.unwrap_err();
    using(&node, NARROW);
    let shown = get(&node, "overview", ADMIN).await;
    for words in [
        "last backup ",
        "The backup “default” fails",
        "&lt;i&gt; does not exist",
    ] {
        shown.is(200, words);
    }
    let hidden = get(&node, "overview", ANN).await;
    assert!(
        hidden.status == 200 && !hidden.body.contains("backup"),
        "{hidden:?}"
    );

    let restored = Node::with(|config| {
        listening(config);
        config.restore = Some(RestoreConfig {
            bucket: BucketSettings {
                url: to.display().to_string(),
                ..BucketSettings::default()
            },
            ca_file: None,
            backup: "latest".into(),
            is_held: true,
        });
    })
    .await;
    using(&restored, NARROW);
    get(&restored, "overview", ANN)
        .await
        .is(200, "The cluster is held");
    get(&restored, "queues", ANN)
        .await
        .is(200, "millrace resume --all");
    let mut backups = control(&restored).await;
    for was_held in [true, false] {
        let resumed = backups.resume(v1::ResumeClusterRequest {}).await;
        assert_eq!(resumed.unwrap().into_inner().was_held, was_held);
    }
    let shown = get(&restored, "overview", ADMIN).await;
    assert!(
        shown.status == 200 && !shown.body.contains("is held"),
        "{shown:?}"
    );
}
