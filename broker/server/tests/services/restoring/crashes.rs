//! A restore on a disk that loses its power at each of its operations in turn, and the forecast of
//! a restore at a later time.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::future::BoxFuture;
use millrace_backup::{Backup, RestoreOptions, RestoreProgress, forecast, restore_into};
use millrace_node::{Host, Join, SystemHost};
use millrace_storage::{Crash, DataDir, Disk as _, Expect, MemoryDisk, Random, Routine};

use super::{EVENTS, SAFE, Saved};

const DATA: &str = "/data";

/// A host whose time of day stands still, so that all restores write the same bytes.
struct HostAt(SystemTime, SystemHost);

impl Host for HostAt {
    fn now(&self) -> Instant {
        self.1.now()
    }

    fn wall(&self) -> SystemTime {
        self.0
    }

    fn random(&self) -> io::Result<u64> {
        self.1.random()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.1.spawn(task);
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.1.sleep(duration)
    }

    fn blocking(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }

    fn routine(&self, name: &str, routine: Box<dyn Routine>) -> io::Result<Box<dyn Join>> {
        self.1.routine(name, routine)
    }
}

fn host_in(hours: u64) -> Arc<dyn Host> {
    let wall = SystemTime::now() + Duration::from_hours(hours);
    Arc::new(HostAt(wall, SystemHost::current()))
}

fn random() -> Random {
    Arc::new(|| Ok(7))
}

fn open(disk: &MemoryDisk) -> DataDir {
    DataDir::open(Arc::new(disk.clone()), DATA.as_ref(), random()).unwrap()
}

/// Restores unless that was done before, as a node does at its start.
async fn restore(host: &Arc<dyn Host>, dir: DataDir, backup: &Backup, id: &str) -> bool {
    let options = RestoreOptions {
        cluster_id: Some(id.into()),
        ..RestoreOptions::alone("bucket")
    };
    let progress = RestoreProgress::default();
    let restored = restore_into(host, &dir, backup, &options, &progress);
    dir.cluster().is_some() || restored.await.is_ok()
}

/// The names and the content of all files of shards.
fn shards(disk: &MemoryDisk, directory: &Path) -> Vec<(String, Vec<u8>)> {
    let names = disk.list(directory).unwrap_or_default().into_iter();
    let below = |path: std::path::PathBuf| match disk.content(&path) {
        Ok(content) => vec![(path.display().to_string(), content)],
        Err(_) => shards(disk, &path),
    };
    names.flat_map(|name| below(directory.join(name))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_loses_its_power_serves_nothing_and_ends_as_one_that_did_not() {
    let saved = Saved::new().await;
    let (host, backup) = (host_in(0), saved.backup().await);
    let all = Path::new(DATA).join("shards");
    let whole = MemoryDisk::new();
    assert!(restore(&host, open(&whole), &backup, "new").await);
    let expected = shards(&whole, &all);
    assert!(expected.len() > 5, "checkpoints and segments");

    // The restores that crash begin by removing most of another one.
    let begun = MemoryDisk::new();
    let dir = open(&begun);
    begun.crash_after(whole.operations() * 2 / 3, Crash::KeepAll);
    assert!(!restore(&host, dir, &backup, "other").await);
    assert!(shards(&begun, &all).len() > 2);

    for operations in 0.. {
        let disk = begun.duplicate();
        let dir = open(&disk);
        disk.crash_after(operations, Crash::Random(operations));
        if restore(&host, dir, &backup, "new").await {
            assert!(operations > 50, "{operations}");
            break;
        }

        let expect = Expect {
            cluster_id: None,
            shards: 2,
        };
        let plain = DataDir::open_alone(Arc::new(disk.clone()), DATA.as_ref(), expect, random());
        if plain.is_ok() {
            assert_eq!(shards(&disk, &all), expected, "after {operations}");
        }
        drop(plain);
        assert!(restore(&host, open(&disk), &backup, "new").await);
        disk.crash(Crash::DropAll);
        assert_eq!(shards(&disk, &all), expected, "after {operations}");
        assert_eq!(open(&disk).restored_from().as_deref(), Some("bucket"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_forecast_counts_the_messages_whose_time_has_passed() {
    let saved = Saved::new().await;
    let backup = saved.backup().await;
    let expiring = async |hours| {
        let forecast = forecast(&host_in(hours), &backup).await.unwrap();
        assert_eq!((forecast.queues, forecast.topics), (2, 1));
        let all = forecast.expiring.iter();
        all.map(|it| (it.address.to_string(), it.messages))
            .collect::<Vec<_>>()
    };

    assert_eq!(expiring(0).await, []);
    assert_eq!(expiring(2).await, [(SAFE.into(), 1)]);
    assert_eq!(expiring(50).await, [(SAFE.into(), 1), (EVENTS.into(), 1)]);
}
