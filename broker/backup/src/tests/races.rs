//! Pruning beside running backups and other prunes.

use std::sync::Mutex;

use futures::future::join3;

use super::*;

/// Checks that there is a backup, and that each has all its objects.
#[track_caller]
pub(super) fn assert_whole(bucket: &MemoryBucket) {
    let objects = bucket.objects();
    let directories = objects
        .keys()
        .filter_map(|key| key.strip_suffix("/manifest"));
    let names = directories.map(|directory| directory.replace("/backups", "").parse().unwrap());
    let names: Vec<BackupName> = names.collect();
    assert!(!names.is_empty(), "the last backup is gone");
    for name in names {
        let parts = [Part::PackList, Part::State(SHARD), Part::Outline(SHARD)];
        let mut keys = Vec::from(parts.map(|part| name.key(part)));
        if let Some(list) = objects.get(&keys[0]) {
            let packs = PackList::decode(&name, list).unwrap().packs;
            keys.extend(packs.iter().map(|pack| name.cluster.pack_key(pack.id)));
        }
        for key in keys {
            assert!(objects.contains_key(&key), "{name} lacks {key}");
        }
    }
}

/// A rig whose next backup builds on one that `keep_last: 1` removes, and needs all its packs.
fn with_a_doomed_base(seed: u64) -> Rig {
    let mut rig = Rig::with_seed(seed);
    rig.publish(1, 10);
    rig.take();
    rig.options.full = true;
    rig.take();
    rig.options.full = false;
    rig.known.pop();
    rig.publish(1, 5);
    rig
}

/// The bucket, where a whole prune by this host happens before the request with the number `at`.
/// Also returns whether that has happened.
fn pruned_before(
    rig: &Rig,
    at: usize,
    host: Arc<dyn Host>,
) -> (MemoryBucket, impl Fn() -> bool + use<>) {
    let (bucket, count) = (rig.bucket.clone(), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&count);
    let racing = rig.bucket.with_faults(move |_, _| {
        let is_now = counted.fetch_add(1, Ordering::Relaxed) == at;
        let prune = is_now.then(|| pruning(Arc::clone(&host), bucket.clone(), 1));
        Box::pin(async {
            if let Some(prune) = prune {
                prune.await.unwrap();
            }
            BucketFate::Served
        })
    });
    (racing, move || count.load(Ordering::Relaxed) > at)
}

#[test]
fn a_backup_succeeds_with_a_prune_before_any_of_its_requests() {
    let mut increments = 0;
    for at in 0.. {
        let mut rig = with_a_doomed_base(1);
        let (racing, has_pruned) = pruned_before(&rig, at, rig.host.shared());
        let taken = rig.try_take(&racing).unwrap();
        rig.assert_restores(&taken.name);
        increments += usize::from(taken.base.is_some());
        if !has_pruned() {
            assert!((10..at).contains(&increments), "{increments} of {at}");
            break;
        }
    }
}

#[test]
fn a_prune_whose_clock_is_far_ahead_fails_a_running_backup_and_leaves_none_broken() {
    let ahead = VirtualHost::new(2);
    ahead.origin_millis.fetch_add(1 << 40, Ordering::Relaxed);
    let mut failures = 0;
    for at in 0.. {
        let mut rig = with_a_doomed_base(1);
        let (racing, has_pruned) = pruned_before(&rig, at, ahead.shared());
        if let Err(error) = rig.try_take(&racing) {
            assert!(matches!(error, BackupError::Unprotected { .. }), "{error}");
            failures += 1;
        }
        assert_whole(&rig.bucket);
        if !has_pruned() {
            assert!(failures > 10, "{failures} of {at}");
            break;
        }
    }
}

#[test]
fn a_prune_deletes_nothing_of_a_backup_that_finishes_before_any_of_its_requests() {
    for at in 0.. {
        let mut rig = with_a_doomed_base(1);
        let (release, released) = futures::channel::oneshot::channel::<()>();
        let released = released.shared();
        let waiting = rig.bucket.with_faults(move |operation, key| {
            let is_last = operation == BucketOperation::Put && key.ends_with("manifest");
            let wait = is_last.then(|| released.clone());
            futures::future::OptionFuture::from(wait)
                .map(|_| BucketFate::Served)
                .boxed()
        });
        let (host, count) = (rig.host.shared(), Arc::new(AtomicUsize::new(0)));
        let (release, counted) = (Mutex::new(Some(release)), Arc::clone(&count));
        let racing = rig.bucket.with_faults(move |_, _| {
            if counted.fetch_add(1, Ordering::Relaxed) == at {
                release.lock().unwrap().take();
            }
            let pause = host.sleep(Duration::from_millis(1));
            pause.map(|()| BucketFate::Served).boxed()
        });
        let (host, progress) = (Arc::clone(&rig.host), Progress::default());
        // If the prune makes fewer requests, the backup goes on when the prune's bucket is dropped.
        let pruned = pruning(host.shared(), racing, 1).boxed();
        let (taken, pruned) = host.run(futures::future::join(
            rig.taking(&waiting, &progress),
            pruned,
        ));
        assert!(!pruned.unwrap().removed.is_empty());
        rig.assert_restores(&taken.unwrap().name);
        if count.load(Ordering::Relaxed) <= at {
            break;
        }
    }
}

#[test]
fn a_prune_looks_for_markers_again_when_a_new_backup_has_appeared() {
    let (mut rig, _) = Rig::with_backups(1);
    let before = rig.bucket.objects();
    // An upload begins, a later backup overtakes it, and another prune removes its base.
    pruning::kill_an_upload(&mut rig);
    rig.options.full = true;
    rig.take();
    assert_eq!(rig.prune(1).removed.len(), 1);
    let (bucket, after) = (rig.bucket.clone(), rig.bucket.objects());
    let keys = rig.keys();

    // All that happens between this prune's listings of markers and of manifests.
    let replace_all = move |objects: &BTreeMap<String, Bytes>| {
        bucket.objects().keys().for_each(|key| bucket.remove(key));
        for (key, content) in objects {
            bucket.insert(key, content.clone());
        }
    };
    replace_all(&before);
    let listings = AtomicUsize::new(0);
    let racing = rig.numbered(move |_, _, key| {
        if key == "main/backups" && listings.fetch_add(1, Ordering::Relaxed) == 1 {
            replace_all(&after);
        }
        BucketFate::Served
    });
    rig.host.run(pruning(rig.host.shared(), racing, 1)).unwrap();
    assert_eq!(rig.keys(), keys);
}

/// The bucket with delays of very different lengths. Checks all backups before each change.
fn erratic(rig: &Rig) -> MemoryBucket {
    let (host, bucket) = (Arc::clone(&rig.host), rig.bucket.clone());
    rig.bucket.with_faults(move |operation, _| {
        let chance = host.random().unwrap();
        let millis = if chance % 8 == 0 {
            (chance >> 8) % 200
        } else {
            1
        };
        let (pause, bucket) = (host.sleep(Duration::from_millis(millis)), bucket.clone());
        Box::pin(async move {
            pause.await;
            if operation == BucketOperation::Delete {
                assert_whole(&bucket);
            }
            BucketFate::Served
        })
    })
}

#[test]
fn backups_and_two_prunes_in_any_order_leave_every_listed_backup_whole() {
    for seed in 0..20 {
        let mut rig = with_a_doomed_base(seed);
        let (host, bucket) = (Arc::clone(&rig.host), erratic(&rig));
        let prunes = || async {
            for _ in 0..3 {
                pruning(host.shared(), bucket.clone(), 1).await.unwrap();
            }
        };
        let backups = async {
            for round in 0..3 {
                rig.taking(&bucket, &Progress::default()).await.unwrap();
                assert_whole(&rig.bucket);
                if round == seed % 3 {
                    rig.known.pop();
                }
                rig.replace();
            }
        };
        host.run(join3(backups, prunes(), prunes()));
        rig.prune(1);
        let names = rig.names();
        assert_eq!(rig.keys(), rig.keys_of(&names[0]), "seed {seed}");
        rig.assert_restores(&names[0]);
    }
}
