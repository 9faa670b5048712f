//! Tests of the records of backups across nodes, and of runs that their node does not end.

use millrace_engine::catalogue::{BackupOrder, BackupPhase, BackupProgress, BackupRun};

use super::*;
use crate::api::backups::{BackupBegun, BackupCancel, BackupVerdict};

fn order(id: &str) -> BackupOrder {
    BackupOrder {
        order_id: id.into(),
        url: "s3://backups/main".into(),
        timeout_ms: 3_600_000,
        ..BackupOrder::default()
    }
}

impl Cluster {
    async fn begin(&self, node: usize, order: BackupOrder) -> BackupRun {
        match self.broker(node).begin_backup(order).await.unwrap() {
            BackupBegun::New(run) => run,
            BackupBegun::Repeated(run) => panic!("{run:?} is not new"),
        }
    }

    /// Waits until a node knows that a run has failed, and returns why.
    async fn failure(&self, node: usize, run: &BackupRun) -> String {
        let since = self.host.elapsed();
        loop {
            let status = self.broker(node).backup_status().unwrap_or_default();
            let mut failed = status.series.into_iter().filter_map(|it| it.last_failure);
            if let Some(failed) = failed.find(|it| it.id == run.id) {
                return failed.failure;
            }
            self.wait(since, "the run has failed").await;
        }
    }
}

#[test]
fn one_backup_runs_at_a_time_and_every_node_knows_how_it_ended() {
    live(731, STEADY, |cluster| async move {
        cluster.two_queues().await;
        let (runner, other) = (cluster.broker(1), cluster.broker(2));
        let run = cluster.begin(1, order("a")).await;
        assert_eq!((&*run.series, run.node), ("default", cluster.id(1)));
        let repeated = other.begin_backup(order("a")).await;
        assert_eq!(repeated, Ok(BackupBegun::Repeated(run.clone())));
        let second = other.begin_backup(order("b")).await;
        assert_eq!(second.unwrap_err().code, ErrorCode::InUse);

        // The calls last through an election.
        cluster.kill(0);
        let mut progress = BackupProgress::default();
        let verdict = runner.note_backup(run.id, progress.clone()).await;
        assert_eq!(verdict, Ok(BackupVerdict::GoOn));
        progress.backup = "ours/1".into();
        runner.end_backup(run.id, progress, None).await.unwrap();
        assert_eq!(runner.known_backups(), ["ours/1"]);

        let next = cluster.begin(2, order("b")).await;
        let status = other.backup_status().unwrap();
        let success = status.series[0].last_success.as_ref().unwrap();
        assert_eq!(success.progress.phase, BackupPhase::Succeeded);
        assert_eq!(status.running.as_ref(), Some(&next));
        for was_running in [true, false] {
            let cancelled = runner.cancel_backup("", BackupCancel::KeepSeries).await;
            assert_eq!(cancelled, Ok(was_running));
        }
        let verdict = other.note_backup(next.id, BackupProgress::default()).await;
        assert_eq!(
            verdict,
            Ok(BackupVerdict::Stop("the backup was cancelled".into()))
        );
    });
}

#[test]
fn a_run_fails_when_its_node_has_restarted_or_its_time_is_up() {
    live(732, STEADY, |cluster| async move {
        cluster.two_queues().await;
        let run = cluster.begin(1, order("a")).await;
        cluster.kill(1);
        cluster.start(1);
        let failure = cluster.failure(2, &run).await;
        assert!(
            failure.ends_with("has restarted while it made the backup"),
            "{failure}"
        );

        let short = BackupOrder {
            timeout_ms: 2_000,
            ..order("b")
        };
        let run = cluster.begin(2, short).await;
        let failure = cluster.failure(0, &run).await;
        assert_eq!(
            failure,
            "the backup has not finished within its timeout of 2 s"
        );
    });
}

#[test]
fn a_run_lives_as_long_as_it_reports() {
    alone(733, |cluster| async move {
        cluster.has_backups().await;
        let (broker, run) = (cluster.broker(0), cluster.begin(0, order("a")).await);
        for _ in 0..3 {
            cluster.host.sleep(Duration::from_secs(50)).await;
            let verdict = broker.note_backup(run.id, BackupProgress::default()).await;
            assert_eq!(verdict, Ok(BackupVerdict::GoOn));
        }
        cluster.host.sleep(Duration::from_secs(59)).await;
        assert!(broker.backup_status().unwrap().running.is_some());

        let failure = cluster.failure(0, &run).await;

        assert!(failure.ends_with("has not reported for 60 s"), "{failure}");
        cluster.begin(0, order("b")).await;
    });
}
