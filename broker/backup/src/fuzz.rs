//! For the fuzz targets: reads backups that have valid checksums around any content.

use futures::TryStreamExt as _;
use millrace_storage::{ShardCheck, ShardOutline};
use millrace_types::{LogId, LogIndex, Offset, ShardId, Term, Wall};

use crate::layout::Part;
use crate::name::{BackupTime, ClusterDirectory};
use crate::pack_list::{self, PackList};
use crate::shard_index::{self, ShardIndex};
use crate::take::Taking;
use crate::testing::{CLUSTER, SHARD, Stores, VirtualHost};
use crate::{Backup, BackupManifest, BackupName, MemoryBucket, ObjectFacts, Progress};
use crate::{TakeOptions, manifest, verify};

/// The objects of a backup with one data shard and one pack, without magic numbers and checksums.
#[derive(Clone, Debug)]
pub struct BareBackup {
    /// The manifest's JSON.
    pub manifest: Vec<u8>,
    /// The list of packs.
    pub list: Vec<u8>,
    /// The outline of the data shard.
    pub outline: Vec<u8>,
    /// The first pack of the list, as it is stored.
    pub pack: Vec<u8>,
}

/// A small backup as today's code writes it.
///
/// # Panics
/// If it cannot be made.
#[must_use]
pub fn sample() -> BareBackup {
    let mut stores = Stores::new();
    let (queue, packed) = (LogId::new(1), LogId::new(9));
    stores.append(
        queue,
        Offset::new(0),
        &[b"a".into(), b"b".into(), b"c".into()],
    );
    stores.data.discard(queue, Offset::new(1)..Offset::new(2));
    let batch = b"packed".as_slice().into();
    (stores.data).append_packed(packed, Offset::new(5), Wall::default(), 3, batch);

    let (host, memory, name) = (VirtualHost::new(1), MemoryBucket::new(), name());
    let (shared, bucket, progress) = (host.shared(), memory.shared(), Progress::default());
    let taking = Taking::new(&shared, &bucket, CLUSTER, TakeOptions::default(), &progress);
    let cut = async { Ok(stores.cut(name.time())) };
    let taken = host.run(taking.expect("the id is valid").run(&[], cut));
    taken.expect("the bucket has no faults");

    let objects = memory.objects();
    let object = |part| &objects[&name.key(part)];
    let manifest = BackupManifest::decode(&name, object(Part::Manifest)).expect("just written");
    let list = PackList::decode(&name, object(Part::PackList)).expect("just written");
    BareBackup {
        manifest: serde_json::to_vec(&manifest).expect("a manifest has only plain fields"),
        list: postcard::to_vec(&list).expect("a list has only plain fields"),
        outline: object(Part::Outline(SHARD))[shard_index::MAGIC.len()..].to_vec(),
        pack: objects[&name.cluster.pack_key(list.packs[0].id)].to_vec(),
    }
}

/// Verifies and reads a backup of these objects. Returns whether it is sound.
///
/// # Panics
/// If a manifest changes when it is written again; if a backup that `verify` accepts cannot be
/// read, or lacks a message.
#[must_use]
pub fn read(bare: &BareBackup) -> bool {
    let name = name();
    let Ok(mut manifest) = BackupManifest::decode(&name, &manifest::seal(&bare.manifest)) else {
        return false;
    };
    let again = BackupManifest::decode(&name, &manifest.encode());
    assert_eq!(again.as_ref(), Ok(&manifest));

    let memory = MemoryBucket::new();
    let store = |part, content: Vec<u8>| {
        let facts = ObjectFacts::of(&content);
        memory.insert(&name.key(part), content);
        facts
    };
    let list = pack_list::seal(&bare.list);
    if let Some(pack) =
        (PackList::decode(&name, &list).ok()).and_then(|it| it.packs.first().copied())
    {
        memory.insert(&name.cluster.pack_key(pack.id), bare.pack.clone());
    }
    manifest.packs = store(Part::PackList, list);
    for shard in &mut manifest.shards {
        let outline = match shard.shard {
            SHARD => [&shard_index::MAGIC, &bare.outline[..]].concat(),
            other => empty_outline(other),
        };
        shard.outline = store(Part::Outline(shard.shard), outline);
        shard.state = store(Part::State(shard.shard), Vec::new());
    }

    let host = VirtualHost::new(1);
    let backup = Backup::new(&host.shared(), &memory.shared(), name, manifest);
    let is_sound = host.run(verify(&backup, &Progress::default())).is_ok();
    let is_whole = host.run(is_whole(&backup)).is_some();
    assert!(
        is_whole || !is_sound,
        "a verified backup cannot be restored"
    );
    is_sound
}

/// Parses a name, and returns it as it is written; `None` if it is not a name.
#[must_use]
pub fn name_again(text: &str) -> Option<String> {
    text.parse::<BackupName>().ok().map(|name| name.to_string())
}

async fn is_whole(backup: &Backup) -> Option<()> {
    let mut check = ShardCheck::new(backup.outline(SHARD).await.ok()?).ok()?;
    let chunks: Vec<_> = backup.chunks(SHARD).await.ok()?.try_concat().await.ok()?;
    chunks.iter().try_for_each(|chunk| check.add(chunk)).ok()?;
    check.finish().ok()
}

fn empty_outline(shard: ShardId) -> Vec<u8> {
    let outline = ShardOutline {
        shard,
        index: LogIndex::default(),
        term: Term::default(),
        logs: Vec::new(),
    };
    let (packs, chunks) = (Vec::new(), Vec::new());
    let index = ShardIndex {
        outline,
        packs,
        chunks,
    };
    index.encode()
}

fn name() -> BackupName {
    let cluster = ClusterDirectory::of(CLUSTER).expect("the id is valid");
    cluster.backup(BackupTime::at(Wall::from_millis(1000)))
}
