//! Measures backups of three brokers to MinIO on the same machine: the speed up and down beside a
//! plain copy by curl, the size of an increment, and what clients notice.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use millrace_proto::v1::{
    BackupBucket, BackupPhase, BackupRun, CancelBackupRequest, StartBackupRequest,
};
use millrace_test_kit::broker::Node;
use millrace_test_kit::minio::{BUCKET, CREDENTIALS, KEY_ID, Minio, REGION, SECRET};
use millrace_test_kit::program;
use millrace_test_kit::wait::until;

use super::{defaults, queue_address, queues_yaml};
use crate::broker;
use crate::cluster::Cluster;
use crate::load::closed::{Closed, Plan};
use crate::load::{self};
use crate::options::Options;
use crate::report::{Figure, Report};

/// Number of queues with a backlog, which use all shards.
const QUEUES: usize = 16;
/// Size of the messages in the backlog.
const PAYLOAD_BYTES: u64 = 4 << 10;
/// The plain copy has objects of at most this size, and so many requests in flight.
const COPY_OBJECT_BYTES: u64 = 32 << 20;
const COPY_REQUESTS: &str = "4";
/// Number of backups among which the clients' longest wait is looked for.
const MOMENTS: usize = 10;
/// Time limit for a backup.
const LIMIT: Duration = Duration::from_secs(1800);

/// Options of the scenario.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Bytes of messages in the queues
    #[arg(long, value_name = "BYTES", default_value_t = 2 << 30)]
    bytes: u64,
    /// Number of publishers
    #[arg(long, value_name = "N", default_value_t = 16)]
    publishers: usize,
    /// Duration of each measurement of the message rate, except during the fastest backup
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    seconds: u64,
    /// Bytes a second of the backup that is paced
    #[arg(long, value_name = "BYTES", default_value_t = 50 << 20)]
    pace: u64,
}
defaults!(Args);

pub(super) async fn run(options: &Options, args: &Args, report: &mut Report) -> Result<()> {
    let bytes = options.scaled(args.bytes);
    options.check_room(7 * bytes + (4 << 30))?;
    report.setting("bytes", bytes);
    report.setting("publishers", args.publishers);
    report.setting("pace", options.scaled(args.pace));
    let (copy_up, copy_down) = plain_copy(options, bytes).await?;
    report.push(Figure::byte_rate("copy_up", copy_up));
    report.push(Figure::byte_rate("copy_down", copy_down));

    let full: Vec<String> = (0..QUEUES).map(|n| format!("full-{n}")).collect();
    let busy: Vec<String> = (0..args.publishers).map(|n| format!("busy-{n}")).collect();
    let topology = queues_yaml(&[full.clone(), busy.clone()].concat());
    let scene = Scene {
        minio: Minio::start_in(&options.dir).await?,
        cluster: Cluster::start(options, 3, 4, &topology).await?,
    };
    broker::reach_own_feature_level(scene.cluster.broker(0)?).await?;
    let full: Vec<String> = full.iter().map(|name| queue_address(name)).collect();
    let each = (bytes / PAYLOAD_BYTES / QUEUES as u64).max(1);
    load::publish(&scene.cluster, &full, each, PAYLOAD_BYTES).await?;
    let payload = each * QUEUES as u64 * PAYLOAD_BYTES;
    // The brokers' checkpoints of the backlog are still being written.
    program::succeed(Command::new("sync")).await?;

    let began = Instant::now();
    let first = scene.back_up(0, scene.order()).await?;
    let up = per_second(payload, began.elapsed());
    report.push(Figure::bytes("backup", first.bytes));
    report.push(Figure::byte_rate("up", up));
    report.push(Figure::ratio("up_over_copy", up / copy_up));

    let more = each.div_ceil(100);
    load::publish(&scene.cluster, &full, more, PAYLOAD_BYTES).await?;
    let next = scene.back_up(1, scene.order()).await?;
    report.push(Figure::ratio(
        "more_percent",
        100.0 * more as f64 / each as f64,
    ));
    let sent = 100.0 * next.bytes_sent as f64 / next.bytes as f64;
    report.push(Figure::ratio("increment_percent", sent).at_most(3.0));

    let plan = Plan {
        addresses: busy.iter().map(|name| queue_address(name)).collect(),
        publishers: args.publishers,
        payload_bytes: 1024,
        consumed: true,
    };
    let mut load = Closed::start(&scene.cluster, &plan).await?;
    scene.waits(&load, report).await?;
    scene.rates(&mut load, options, args, report).await?;
    // It fails if a publish was refused.
    load.end().await?;

    let Scene { minio, cluster } = scene;
    drop(cluster);
    let mut node = broker::new_node(options, &topology)?;
    restore_from(&mut node, &minio, &first.backup);
    let (_broker, started) = broker::start_until_received(&mut node, &full[0]).await?;
    let down = per_second(payload, started.received);
    report.push(Figure::time("restored_until_received", started.received));
    report.push(Figure::byte_rate("down", down));
    report.push(Figure::ratio("down_over_copy", down / copy_down));
    Ok(())
}

fn restore_from(node: &mut Node, minio: &Minio, backup: &str) {
    node.set(["--restore-from", &format!("s3://{BUCKET}/main")]);
    node.set(["--restore-endpoint", &format!("http://{}", minio.address())]);
    node.set(["--restore-backup", backup]);
    for variable in CREDENTIALS {
        node.set_variable(variable);
    }
    node.set_time_limit(LIMIT);
}

struct Scene {
    minio: Minio,
    cluster: Cluster,
}

impl Scene {
    fn order(&self) -> StartBackupRequest {
        let bucket = BackupBucket {
            url: format!("s3://{BUCKET}/main"),
            endpoint: format!("http://{}", self.minio.address()),
            access_key_id: KEY_ID.to_owned(),
            secret_access_key: SECRET.to_owned(),
            ..BackupBucket::default()
        };
        StartBackupRequest {
            bucket: Some(bucket),
            ..StartBackupRequest::default()
        }
    }

    async fn back_up(&self, node: usize, order: StartBackupRequest) -> Result<BackupRun> {
        let control = self.cluster.broker(node)?.control("")?;
        let id = control.start_backup(order).await?.id;
        let ended = until("the backup to end", LIMIT, async || {
            let series = control.backup_status().await?.series.into_iter();
            let mut runs = series
                .flat_map(|it| [it.last_success, it.last_failure])
                .flatten();
            Ok(runs.find(|run| run.id == id))
        });
        let run = ended.await?;
        ensure!(
            run.phase() == BackupPhase::Succeeded,
            "the backup failed: {}",
            run.failure
        );
        Ok(run)
    }

    /// Small increments, so that the moment is most of what happens.
    async fn waits(&self, load: &Closed, report: &mut Report) -> Result<()> {
        load.take();
        let mut longest = Duration::ZERO;
        for turn in 0..MOMENTS {
            let run = self
                .back_up(turn % self.cluster.len(), self.order())
                .await?;
            longest = longest.max(run.pause.context("a backup has a pause")?.try_into()?);
        }
        report.push(Figure::time("pause_longest", longest).at_most(0.1));
        let ack = load.take().into_iter().max().unwrap_or_default();
        report.push(Figure::time("ack_longest_in_increments", ack));
        Ok(())
    }

    /// The rate without a backup is measured before and after, and the mean is taken.
    async fn rates(
        &self,
        load: &mut Closed,
        options: &Options,
        args: &Args,
        report: &mut Report,
    ) -> Result<()> {
        let time = options.scaled_time(Duration::from_secs(args.seconds));
        let mut without = load.watch(time).await?;
        let mut order = StartBackupRequest {
            full: true,
            ..self.order()
        };
        let began = Instant::now();
        self.back_up(2, order.clone()).await?;
        let (fastest, took) = (load.take(), began.elapsed());

        order.bytes_per_second_max = options.scaled(args.pace);
        let control = self.cluster.control()?;
        let series = control.start_backup(order).await?.series;
        let paced = load.watch(time).await?;
        let cancel = CancelBackupRequest {
            series,
            forget: false,
        };
        let was_running = control.cancel_backup(cancel).await?.was_running;
        ensure!(
            was_running,
            "the paced backup has ended too early; lower --pace"
        );
        without.extend(load.watch(time).await?);

        let usual = per_second(without.len() as u64, 2 * time);
        report.push(Figure::rate("published_without", usual));
        let longest = |acks: &[Duration]| acks.iter().copied().max().unwrap_or_default();
        report.push(Figure::time("ack_longest_without", longest(&without)));
        for (name, acks, time) in [("fastest", fastest, took), ("paced", paced, time)] {
            let part = per_second(acks.len() as u64, time) / usual;
            report.push(Figure::ratio(
                format!("published_in_{name}_over_without"),
                part,
            ));
            report.push(Figure::time(
                format!("ack_longest_in_{name}"),
                longest(&acks),
            ));
        }
        Ok(())
    }
}

/// Bytes a second up and down. curl computes no checksum, and does not sync what it downloads.
async fn plain_copy(options: &Options, bytes: u64) -> Result<(f64, f64)> {
    let minio = Minio::start_in(&options.dir).await?;
    let dir = tempfile::tempdir_in(&options.dir)?;
    let objects = bytes.div_ceil(COPY_OBJECT_BYTES);
    let content = load::message(bytes / objects).payload;
    for object in 1..=objects {
        fs::write(dir.path().join(object.to_string()), &content)?;
    }
    let url = format!("http://{}/{BUCKET}/", minio.address());
    let curl = async |arguments: [&str; 3]| {
        program::succeed(Command::new("sync")).await?;
        let mut curl = Command::new("curl");
        curl.args([
            "--disable",
            "--silent",
            "--show-error",
            "--fail",
            "--noproxy",
            "*",
        ]);
        curl.args([
            "--parallel",
            "--parallel-immediate",
            "--parallel-max",
            COPY_REQUESTS,
        ]);
        curl.args(["--aws-sigv4", &format!("aws:amz:{REGION}:s3")]);
        curl.args(["--user", &format!("{KEY_ID}:{SECRET}")]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.args(arguments).current_dir(dir.path());
        let began = Instant::now();
        program::succeed(curl).await?;
        anyhow::Ok(per_second(objects * content.len() as u64, began.elapsed()))
    };
    let up = curl(["--upload-file", &format!("[1-{objects}]"), &url]).await?;
    let down = curl(["--output", "down-#1", &format!("{url}[1-{objects}]")]).await?;
    Ok((up, down))
}

fn per_second(amount: u64, time: Duration) -> f64 {
    amount as f64 / time.as_secs_f64().max(f64::EPSILON)
}
