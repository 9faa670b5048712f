//! The service `Backups`: orders, their refusals, and how the status, the metrics and the overview
//! report them.

use std::path::Path;

use millrace_proto::v1;
use millrace_proto::v1::backups_client::BackupsClient;
use tonic::Code;
use tonic::transport::Channel;

use crate::access::using;
use crate::elsewhere::QUEUE;
use crate::overview::{first, overview};
use crate::support::*;

const SECRET: &str = "open-sesame";
const RIGHTS: &str = "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}]
managers: [ann]
rights: [{users: [bob], verbs: [browse], queues: ['test/ord*']}]
";

/// A node with 10 KB in a queue, and a client of its control port.
async fn filled() -> (Node, BackupsClient<Channel>) {
    let node = Node::declaring(vec![queue("orders")]).await;
    node.has_every_feature().await;
    node.publish(QUEUE, vec![message(&"x".repeat(1_000)); 10])
        .await;
    let backups = control(&node).await;
    (node, backups)
}

pub(crate) async fn control(node: &Node) -> BackupsClient<Channel> {
    BackupsClient::new(channel(node.running().addresses().control.to_string()).await)
}

pub(crate) fn order(to: &Path) -> v1::StartBackupRequest {
    v1::StartBackupRequest {
        bucket: Some(v1::BackupBucket {
            url: to.display().to_string(),
            access_key_id: "id".into(),
            secret_access_key: SECRET.into(),
            ..v1::BackupBucket::default()
        }),
        ..v1::StartBackupRequest::default()
    }
}

/// An order whose upload takes hours.
fn slow(to: &Path) -> v1::StartBackupRequest {
    v1::StartBackupRequest {
        bytes_per_second_max: 1,
        ..order(to)
    }
}

async fn status(backups: &BackupsClient<Channel>) -> v1::BackupStatus {
    let answer = backups.clone().status(v1::BackupStatusRequest {}).await;
    answer.unwrap().into_inner()
}

/// The only series, as soon as no backup runs.
pub(crate) async fn ended(backups: &BackupsClient<Channel>) -> v1::BackupSeries {
    let mut status = first(async || status(backups).await, |it| it.running.is_none()).await;
    assert_eq!(status.series.len(), 1, "{status:?}");
    status.series.remove(0)
}

async fn assert_metrics(node: &Node, lines: &[&str]) {
    let (_, text) = node.get("/metrics").await;
    for line in lines {
        assert!(text.lines().any(|it| it == *line), "no {line} in {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_are_increments_are_pruned_and_are_shown_to_those_who_may_browse_everything() {
    let (node, mut backups) = filled().await;
    let to = node.dir.path().join("backups");
    let numbered = |id: &str| v1::StartBackupRequest {
        order_id: id.into(),
        keep_last: 1,
        ..order(&to)
    };
    backups.start(numbered("1")).await.unwrap();
    let whole = ended(&backups).await.last_success.unwrap();
    let begun = backups.start(numbered("2")).await.unwrap().into_inner();
    let next = ended(&backups).await.last_success.unwrap();
    assert_eq!((next.id, &*next.failure), (begun.id, ""));
    assert!(
        whole.bytes_sent > 10_000 && next.bytes_sent < 5_000,
        "{whole:?} {next:?}"
    );
    let has = |run: &v1::BackupRun| {
        let directory = to.join(run.backup.replace('/', "/backups/"));
        directory.join("manifest").exists()
    };
    assert_eq!((has(&whole), has(&next)), (false, true));

    // A repetition finds its run, even if the bucket could not be used now.
    let repeated = v1::StartBackupRequest {
        order_id: "2".into(),
        ..order("nowhere".as_ref())
    };
    assert_eq!(backups.start(repeated).await.unwrap().into_inner(), next);

    let size = format!(
        r#"millrace_backup_bytes{{series="default"}} {}.0"#,
        next.bytes
    );
    let calm = r#"millrace_backup_running{series="default"} 0.0"#;
    assert_metrics(&node, &[&size, calm, "millrace_cluster_held 0.0"]).await;
    using(&node, RIGHTS);
    let of_ann = overview(&node, "of-ann", "").await.unwrap().backups;
    assert_eq!(of_ann.unwrap().latest_success(), Some(&next));
    assert_eq!(overview(&node, "of-bob", "").await.unwrap().backups, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_bucket_is_refused_with_its_cause_and_counts_as_a_failure() {
    let (node, mut backups) = filled().await;
    let home = node.dir.path();
    std::os::unix::fs::symlink(home.join("data"), home.join("link")).unwrap();
    let cases = [
        (
            home.join("data/backups"),
            "inside the broker's data directory",
        ),
        (
            home.join("new/../link/backups"),
            "inside the broker's data directory",
        ),
        (home.join("no/parent"), "/no does not exist"),
        (
            format!("s3://me:{SECRET}@backups").into(),
            "must not have a user",
        ),
    ];
    for (failures, (to, cause)) in (1..).zip(cases) {
        let bucket = order(&to).bucket;
        let checked = backups
            .check_bucket(v1::CheckBucketRequest { bucket })
            .await;
        assert_refused(checked, Code::InvalidArgument, "INVALID_ARGUMENT");
        let started = backups.start(order(&to)).await;
        let refusal = assert_refused(started, Code::InvalidArgument, "INVALID_ARGUMENT");
        let series = ended(&backups).await;
        assert!(refusal.message.contains(cause), "{refusal:?}");
        assert!(!format!("{refusal:?} {series:?}").contains(SECRET));
        let recorded = (series.failures, series.last_failure.unwrap().failure);
        assert_eq!(recorded, (failures, refusal.message));
    }
    assert!(!home.join("data/backups").exists());
    assert_metrics(
        &node,
        &[r#"millrace_backup_failures{series="default"} 4.0"#],
    )
    .await;

    backups
        .start(order(&home.join("data-backups")))
        .await
        .unwrap();
    let series = ended(&backups).await;
    assert_eq!((series.failures, series.last_success.is_some()), (0, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_backup_runs_at_a_time_until_it_is_cancelled_or_its_node_stops() {
    let (mut node, mut backups) = filled().await;
    let to = node.dir.path().join("backups");
    backups.start(slow(&to)).await.unwrap();
    assert_refused(
        backups.start(order(&to)).await,
        Code::FailedPrecondition,
        "IN_USE",
    );
    assert_metrics(&node, &[r#"millrace_backup_running{series="default"} 1.0"#]).await;
    node.publish(QUEUE, vec![message("meanwhile")]).await;

    let has_objects = async || {
        to.read_dir()
            .unwrap()
            .any(|it| it.unwrap().path().join("running").exists())
    };
    first(&has_objects, |it| *it).await;
    let cancelled = backups.cancel(v1::CancelBackupRequest::default()).await;
    assert!(cancelled.unwrap().into_inner().was_running);
    let failure = ended(&backups).await.last_failure.unwrap().failure;
    assert!(failure.contains("cancelled"), "{failure}");
    first(&has_objects, |it| !it).await;

    backups.start(slow(&to)).await.unwrap();
    drop(backups);
    node.restart().await;
    let mut backups = control(&node).await;
    let failure = ended(&backups).await.last_failure.unwrap().failure;
    assert!(failure.contains("was stopped"), "{failure}");

    let forget = v1::CancelBackupRequest {
        forget: true,
        ..v1::CancelBackupRequest::default()
    };
    assert!(
        !backups
            .cancel(forget)
            .await
            .unwrap()
            .into_inner()
            .was_running
    );
    assert_eq!(status(&backups).await, v1::BackupStatus::default());
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_need_the_control_port_its_token_and_their_feature_level() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), "control").unwrap();
    let node = Node::with(|config| {
        config.control_token_file = Some(token.path().to_owned());
        config.feature_level_max = 3;
    })
    .await;
    let (to, mut backups) = (node.dir.path().join("backups"), control(&node).await);
    let unproven = backups.start(order(&to)).await;
    assert_refused(unproven, Code::Unauthenticated, "UNAUTHENTICATED");
    let mut clients = BackupsClient::new(node.clients().await);
    let elsewhere = clients.start(by("control", order(&to))).await.unwrap_err();
    assert!(elsewhere.message().contains("control port"), "{elsewhere}");
    let early = backups.start(by("control", order(&to))).await;
    let refusal = assert_refused(early, Code::InvalidArgument, "INVALID_ARGUMENT");
    assert!(refusal.message.contains("level 4"), "{refusal:?}");
    assert!(!to.exists());
}
