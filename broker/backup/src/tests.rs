//! Tests of the format, with real stores, a bucket in memory and virtual time.

mod damage;
mod golden;
mod increments;
mod names;
mod pruning;
mod races;
mod scrubs;
mod series;
mod uploads;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, TryStreamExt as _};
use millrace_storage::{Checkpoint, Covered, DataDir, Expect, Limits, MemoryDisk};
use millrace_storage::{ShardBuilder, Store};
use millrace_types::{LogId, Offset};

use crate::hosted::wall;
use crate::layout::Part;
use crate::pack_list::PackList;
use crate::take::Taking;
use crate::testing::{CLUSTER, SHARD, Stores, VirtualHost};
use crate::{Backup, BackupError, BackupManifest, BackupName, BucketFate, BucketOperation, Host};
use crate::{MemoryBucket, Progress, PruneMode, PruneOptions, Pruned, TakeOptions, Taken};
use crate::{PruneScope, choose, list, prune, verify};

const HOUR: Duration = Duration::from_hours(1);

/// Messages by log and offset.
type Messages = BTreeMap<(u64, u64), Vec<u8>>;

/// A cluster, a model of its messages, and a bucket.
struct Rig {
    host: Arc<VirtualHost>,
    bucket: MemoryBucket,
    cluster: &'static str,
    stores: Stores,
    options: TakeOptions,
    alive: Messages,
    ends: BTreeMap<u64, u64>,
    /// The names of its backups.
    known: Vec<String>,
    /// What each backup has to have.
    expected: BTreeMap<BackupName, Messages>,
}

impl Rig {
    fn new() -> Self {
        Self::with_seed(1)
    }

    fn with_seed(seed: u64) -> Self {
        Self {
            host: VirtualHost::new(seed),
            bucket: MemoryBucket::new(),
            cluster: CLUSTER,
            stores: Stores::new(),
            options: TakeOptions {
                pack_bytes: 4000,
                chunk_bytes: 1000,
                ..TakeOptions::default()
            },
            alive: Messages::new(),
            ends: BTreeMap::new(),
            known: Vec::new(),
            expected: BTreeMap::new(),
        }
    }

    /// A rig with so many backups. All share the packs of the first; each has a pack of its own.
    fn with_backups(count: usize) -> (Self, Vec<BackupName>) {
        let mut rig = Self::new();
        rig.publish(1, 50);
        let names = (0..count).map(|_| rig.replace_and_take().name).collect();
        (rig, names)
    }

    /// Replaces all messages of log 2.
    fn replace(&mut self) {
        self.settle(2, 0..u64::MAX);
        self.publish(2, 10);
    }

    fn replace_and_take(&mut self) -> Taken {
        self.replace();
        self.take()
    }

    /// Appends messages of 100 bytes, in batches of five.
    fn publish(&mut self, log: u64, count: u64) {
        let end = self.ends.entry(log).or_default();
        let offsets = Vec::from_iter(*end..*end + count);
        *end += count;
        for batch in offsets.chunks(5) {
            let body = |offset: &u64| format!("{log:>50}{offset:>50}").into_bytes();
            let bodies: Vec<_> = batch.iter().map(body).collect();
            (self.stores).append(LogId::new(log), Offset::new(batch[0]), &bodies);
            let places = batch.iter().map(|offset| (log, *offset));
            self.alive.extend(places.zip(bodies));
        }
    }

    fn settle(&mut self, log: u64, offsets: Range<u64>) {
        let end = offsets.end.min(self.ends.get(&log).copied().unwrap_or(0));
        let range = Offset::new(offsets.start)..Offset::new(end);
        self.stores.data.discard(LogId::new(log), range);
        (self.alive).retain(|(of, offset), _| *of != log || !offsets.contains(offset));
    }

    fn pass(&self, time: Duration) {
        self.host.run(self.host.sleep(time));
    }

    fn take(&mut self) -> Taken {
        self.pass(Duration::from_secs(1));
        self.try_take(&self.bucket.clone()).unwrap()
    }

    fn try_take(&mut self, bucket: &MemoryBucket) -> Result<Taken, BackupError> {
        let host = Arc::clone(&self.host);
        host.run(self.taking(bucket, &Progress::default()))
    }

    async fn taking(
        &mut self,
        bucket: &MemoryBucket,
        progress: &Progress,
    ) -> Result<Taken, BackupError> {
        let (host, bucket) = (self.host.shared(), bucket.shared());
        let taking = Taking::new(&host, &bucket, self.cluster, self.options.clone(), progress)?;
        let cut = async { Ok(self.stores.cut(wall(&host))) };
        let taken = Box::pin(taking.run(&self.known, cut)).await?;
        self.known.push(taken.name.to_string());
        self.expected.insert(taken.name.clone(), self.alive.clone());
        Ok(taken)
    }

    fn choose(&self, wanted: &str) -> Result<Backup, BackupError> {
        let (host, bucket) = (self.host.shared(), self.bucket.shared());
        self.host.run(choose(&host, &bucket, wanted))
    }

    fn names(&self) -> Vec<BackupName> {
        let listed = self.host.run(list(&self.bucket.shared())).unwrap();
        listed.into_iter().map(|listed| listed.name).collect()
    }

    fn prune(&self, keep_last: u32) -> Pruned {
        let pruned = pruning(self.host.shared(), self.bucket.clone(), keep_last);
        self.host.run(pruned).unwrap()
    }

    fn verify(&self, name: &BackupName) -> Result<(), BackupError> {
        let backup = self.choose(&name.to_string())?;
        (self.host.run(verify(&backup, &Progress::default()))).map(drop)
    }

    /// Builds the data shard of a backup on a new disk, and reads its messages.
    fn restore(&self, name: &BackupName) -> Result<Messages, BackupError> {
        let backup = self.choose(&name.to_string())?;
        self.host.run(restore(&backup))
    }

    /// Checks that the backup verifies and has exactly the messages of its moment.
    #[track_caller]
    fn assert_restores(&self, name: &BackupName) {
        assert_eq!(self.verify(name), Ok(()));
        assert!(self.restore(name).unwrap() == self.expected[name], "{name}");
    }

    fn packs_of(&self, name: &BackupName) -> Vec<String> {
        let content = &self.bucket.objects()[&name.key(Part::PackList)];
        let packs = PackList::decode(name, content).unwrap().packs;
        packs
            .iter()
            .map(|it| name.cluster.pack_key(it.id))
            .collect()
    }

    /// The keys of all objects of a backup.
    fn keys_of(&self, name: &BackupName) -> Vec<String> {
        let directory = name.key(Part::Manifest).replace("manifest", "");
        let mut keys = self.keys();
        keys.retain(|key| key.starts_with(&directory));
        keys.extend(self.packs_of(name));
        keys
    }

    fn keys(&self) -> Vec<String> {
        self.bucket.objects().into_keys().collect()
    }

    /// Changes one bit in the middle of an object.
    fn alter(&self, key: &str) {
        let mut content = self.bucket.objects()[key].to_vec();
        let middle = content.len() / 2;
        content[middle] ^= 1;
        self.bucket.insert(key, content);
    }

    /// Changes a manifest, and gives it a valid checksum.
    fn forge(&self, name: &BackupName, change: impl FnOnce(&mut BackupManifest)) {
        let key = name.key(Part::Manifest);
        let mut manifest = BackupManifest::decode(name, &self.bucket.objects()[&key]).unwrap();
        change(&mut manifest);
        self.bucket.insert(&key, manifest.encode());
    }

    /// The bucket, with a fate for each request by its number.
    fn numbered(
        &self,
        fate: impl Fn(usize, BucketOperation, &str) -> BucketFate + Send + Sync + 'static,
    ) -> MemoryBucket {
        let count = AtomicUsize::new(0);
        self.bucket.with_faults(move |operation, key| {
            let fate = fate(count.fetch_add(1, Ordering::Relaxed), operation, key);
            async move { fate }.boxed()
        })
    }
}

async fn pruning(
    host: Arc<dyn Host>,
    bucket: MemoryBucket,
    keep_last: u32,
) -> Result<Pruned, BackupError> {
    let mode = PruneMode::Delete;
    let options = PruneOptions {
        scope: PruneScope::EachSeries,
        keep_last,
        mode,
    };
    prune(&host, &bucket.shared(), CLUSTER, options).await
}

async fn restore(backup: &Backup) -> Result<Messages, BackupError> {
    let expect = Expect {
        cluster_id: None,
        shards: 1,
    };
    let (disk, random) = (Arc::new(MemoryDisk::new()), Arc::new(|| Ok(9)));
    let dir = DataDir::open_alone(disk, Path::new("/new"), expect, random).unwrap();
    backup.check_objects().await?;
    backup.state(millrace_types::ShardId::METADATA).await?;
    backup.outline(millrace_types::ShardId::METADATA).await?;
    let outline = backup.outline(SHARD).await?;
    let mut builder = ShardBuilder::new(&dir, outline.clone()).unwrap();
    let chunks: Vec<_> = backup.chunks(SHARD).await?.try_concat().await?;
    assert!(chunks.is_sorted_by(|one, next| (one.log, one.end) <= (next.log, next.first)));
    for chunk in &chunks {
        builder.add(chunk).unwrap();
    }
    let state = backup.state(SHARD).await?;
    assert_eq!(state, Bytes::from("state of shard 1"));
    let covered = Covered {
        index: outline.index,
        ..Covered::default()
    };
    builder.finish(covered, state).unwrap();

    let checkpoint = Checkpoint::load(&dir, SHARD).unwrap().unwrap();
    let store = Store::open(&dir, SHARD, Some(&checkpoint.manifest)).unwrap();
    let limits = Limits {
        messages_max: usize::MAX,
        bytes_max: u64::MAX,
    };
    let mut messages = Messages::new();
    for log in outline.logs {
        for record in store.read(log.log, Offset::new(0), limits).unwrap() {
            let place = (log.log.get(), record.offset.get());
            messages.insert(place, record.message.to_vec());
        }
    }
    Ok(messages)
}
