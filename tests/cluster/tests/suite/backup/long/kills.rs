//! The uploader, the bucket and the restoring broker are killed in the middle of a transfer.

use anyhow::{Context as _, Result, ensure};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::ledger::Timeline;
use millrace_test_kit::minio::Minio;
use millrace_test_kit::nodes::Nodes;
use millrace_test_kit::program::{self, Said};
use millrace_test_kit::wait::until;
use tokio::task::JoinHandle;

use super::gate::Gate;
use super::{minio, start};
use crate::backup::place::{Place, Taken};
use crate::backup::restored;
use crate::backup::traffic::{LIMIT, TOPOLOGY, Traffic};
use crate::given::assert_has;

/// Bytes of large messages in each backup. Transfers are stopped after three quarters of them.
const BALLAST: usize = 12 << 20;

/// Three busy brokers that have one backup.
struct Scene {
    traffic: Traffic,
    nodes: Nodes,
    gate: Gate,
    minio: Minio,
    place: Place,
    backups: Vec<Taken>,
}

impl Scene {
    async fn new() -> Result<Self> {
        let minio = minio().await?;
        let gate = Gate::before(minio.address()).await?;
        let place = Place::of_s3(gate.address, "main");
        let nodes = start(Nodes::new(3, TOPOLOGY, &[["--shards", "4"]]).await?).await?;
        let traffic = Traffic::start(&nodes.client(0)?);
        traffic.add_ballast(BALLAST).await?;
        let backups = Vec::new();
        let mut scene = Self {
            traffic,
            nodes,
            gate,
            minio,
            place,
            backups,
        };
        scene.back_up(0, "").await?;
        Ok(scene)
    }

    async fn back_up(&mut self, node: usize, options: &str) -> Result<()> {
        self.traffic.goes_on().await?;
        let backup = self
            .place
            .back_up(self.nodes.broker(node)?, options)
            .await?;
        self.backups.push(backup);
        Ok(())
    }

    /// Orders a backup of everything, and returns when it is stuck in the middle of its upload.
    async fn half_a_backup(&self, node: usize) -> Result<JoinHandle<Result<Said>>> {
        self.gate.close_after(BALLAST / 4 * 3);
        let create = self.place.create(self.nodes.broker(node)?, "--full")?;
        let create = tokio::spawn(program::run(create, ""));
        self.gate.closed().await?;
        Ok(create)
    }

    /// Destroys the cluster. Exactly the latest backups have to be listed, and each has to restore.
    async fn restore_the_latest(self, count: usize) -> Result<()> {
        let timeline = self.traffic.stop().await?;
        drop(self.nodes);
        let kept = &self.backups[self.backups.len() - count..];
        let names: Vec<&str> = kept.iter().map(|backup| &*backup.name).collect();
        assert_eq!(self.place.list().await?, names);
        self.place.succeed("verify --all").await?;
        for backup in kept {
            restored::on_one_broker(&self.place, backup, &timeline).await?;
        }
        Ok(())
    }
}

async fn ended(create: JoinHandle<Result<Said>>) -> Result<Said> {
    tokio::time::timeout(LIMIT, create)
        .await
        .context("`backup create` does not end")??
}

async fn last_failure(broker: &Broker) -> Result<String> {
    let control = broker.control("")?;
    until("a failure in the status", LIMIT, async || {
        let series = control.backup_status().await?.series;
        Ok(series
            .into_iter()
            .find_map(|series| Some(series.last_failure?.failure)))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_uploader_leaves_no_backup_and_blocks_no_other() -> Result<()> {
    let mut scene = Scene::new().await?;
    let create = scene.half_a_backup(1).await?;
    scene.nodes.kill(1);
    scene.gate.open();
    scene.traffic.goes_on().await?;
    scene.nodes.start(1).await?;
    let said = ended(create).await?;
    ensure!(said.code != Some(0) && said.lines.is_empty(), "{said:?}");
    assert_has(
        &last_failure(scene.nodes.broker(1)?).await?,
        "made the backup",
    );

    scene.back_up(2, "").await?;
    scene.back_up(1, "").await?;
    scene.restore_the_latest(3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_outlasts_a_restart_of_the_bucket_and_fails_if_it_stays_away() -> Result<()> {
    let mut scene = Scene::new().await?;
    let create = scene.half_a_backup(1).await?;
    scene.minio.restart().await?;
    scene.gate.open();
    let outlasted = Taken::of(&ended(create).await?, scene.nodes.broker(1)?).await?;
    scene.backups.push(outlasted);

    let create = scene.half_a_backup(2).await?;
    scene.minio.kill();
    scene.gate.open();
    let said = ended(create).await?;
    ensure!(said.code == Some(1), "{said:?}");
    let endpoint = format!("the endpoint http://{}", scene.gate.address);
    assert_has(&said.stderr, &endpoint);
    assert_has(&last_failure(scene.nodes.broker(2)?).await?, &endpoint);

    scene.minio.restart().await?;
    scene.back_up(2, "").await?;
    scene.restore_the_latest(3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_beside_a_backup_and_after_it_leaves_whole_backups() -> Result<()> {
    let mut scene = Scene::new().await?;
    scene.back_up(1, "").await?;
    scene.back_up(2, "").await?;
    let direct = Place::of_s3(scene.minio.address(), "main");
    let create = scene.half_a_backup(0).await?;
    direct.succeed("prune --keep-last 2").await?;
    scene.gate.open();
    let beside = Taken::of(&ended(create).await?, scene.nodes.broker(0)?).await?;
    scene.backups.push(beside);
    direct.succeed("verify --all").await?;

    // The oldest that stays needs packs of the first backup, which is gone.
    scene.back_up(1, "--keep-last 3").await?;
    scene.restore_the_latest(3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_goes_on_after_its_broker_or_the_bucket_was_killed() -> Result<()> {
    let Scene {
        traffic,
        nodes,
        gate,
        mut minio,
        place,
        backups,
    } = Scene::new().await?;
    let (timeline, backup): (Timeline, _) = (traffic.stop().await?, &backups[0]);
    drop(nodes);

    let mut node = Node::new(TOPOLOGY)?;
    for quarters in [1, 2] {
        place.restore_on(&mut node, "latest");
        gate.close_after(BALLAST / 4 * quarters);
        let launch = node.launch()?;
        gate.closed().await?;
        launch.kill();
        gate.open();
        for option in ["from", "backup", "endpoint", "region"] {
            node.unset(&format!("--restore-{option}"));
        }
        assert_has(&node.must_not_start().await?.log, "restore");
    }
    place.restore_on(&mut node, "latest");
    let broker = node.start().await?;
    restored::judge(&broker.client()?, backup, &timeline).await?;

    let mut node = Node::new(TOPOLOGY)?;
    place.restore_on(&mut node, "latest");
    gate.close_after(BALLAST / 2);
    let launch = node.launch()?;
    gate.closed().await?;
    minio.restart().await?;
    gate.open();
    // A kill as soon as it serves takes nothing away, and does not begin the restore again.
    launch.broker().await?.kill();
    minio.kill();
    let broker = node.start().await?;
    restored::judge(&broker.client()?, backup, &timeline)
        .await
        .map(drop)
}
