//! What pruning deletes and what it leaves, when nothing runs beside it.

use super::*;

/// Checks that the bucket has the objects of these backups, and nothing else.
#[track_caller]
fn assert_only(rig: &Rig, names: &[BackupName]) {
    let mut needed = Vec::from_iter(names.iter().flat_map(|name| rig.keys_of(name)));
    needed.sort();
    needed.dedup();
    assert_eq!(rig.keys(), needed);
    names.iter().for_each(|name| rig.assert_restores(name));
}

/// Begins a backup that hangs at its list of packs, and kills it.
pub(super) fn kill_an_upload(rig: &mut Rig) {
    rig.replace();
    let hanging = rig.bucket.with_faults(|operation, key| {
        if operation == BucketOperation::Put && key.ends_with("/packs") {
            return futures::future::pending().boxed();
        }
        async { BucketFate::Served }.boxed()
    });
    let progress = Progress::default();
    assert_eq!(rig.taking(&hanging, &progress).now_or_never(), None);
}

#[test]
fn old_backups_go_with_the_packs_that_only_they_need() {
    let (rig, names) = Rig::with_backups(5);
    let before = rig.bucket.objects();
    let options = PruneOptions {
        scope: PruneScope::EachSeries,
        keep_last: 2,
        mode: PruneMode::DryRun,
    };
    let (host, bucket) = (rig.host.shared(), rig.bucket.shared());
    let planned = rig.host.run(prune(&host, &bucket, CLUSTER, options));
    assert_eq!(rig.bucket.objects(), before);

    let pruned = rig.prune(2);
    assert_eq!(planned.as_ref(), Ok(&pruned));
    assert_eq!((&*pruned.removed, &*pruned.kept), names.split_at(3));
    let after = rig.bucket.objects();
    let gone = before.iter().filter(|(key, _)| !after.contains_key(*key));
    let gone = Vec::from_iter(gone.map(|(_, content)| content.len() as u64));
    assert_eq!(pruned.objects, gone.len() as u64);
    assert_eq!(pruned.bytes, gone.iter().sum::<u64>());
    assert_only(&rig, &names[3..]);
    assert_eq!(rig.prune(2).objects + rig.prune(0).objects, 0);
}

#[test]
fn foreign_objects_and_other_clusters_are_never_deleted() {
    let (rig, names) = Rig::with_backups(2);
    let foreign = [
        "README",
        "main/notes.txt",
        "main/packs/notes.txt",
        "main/packs/00000000000000AA-000001",
        "main/packs/00000000000000aa-1",
        "main/packs/00000000000000aa-000001/inner",
        "main/running/lock",
        "main/backups/old/packs",
        "main/backups/20260301T040001.000Z/manifest.bak",
        "main/backups/20260301T040001.000Z/shard-01.state",
        "main2/packs/00000000000000aa-000001",
    ];
    foreign
        .iter()
        .for_each(|key| rig.bucket.insert(key, "mine"));
    assert_eq!(rig.prune(1).removed, names[..1]);
    for key in foreign {
        assert!(rig.bucket.objects().contains_key(key), "{key}");
        rig.bucket.remove(key);
    }
    assert_only(&rig, &names[1..]);
}

#[test]
fn a_clock_that_went_back_does_not_cost_the_newest_backup() {
    let (mut rig, _) = Rig::with_backups(2);
    (rig.host.origin_millis).fetch_sub(86_400_000, Ordering::Relaxed);
    let newest = rig.replace_and_take().name;
    assert_eq!(rig.choose("latest").unwrap().name(), &newest);
    rig.prune(1);
    assert_only(&rig, &[newest]);
}

#[test]
fn a_damaged_backup_does_not_replace_the_last_good_one() {
    let harms: [fn(&Rig, &[BackupName]); 4] = [
        |rig, names| rig.alter(&names[2].key(Part::Outline(SHARD))),
        |rig, names| rig.alter(&names[2].key(Part::State(SHARD))),
        |rig, names| rig.alter(&names[2].key(Part::PackList)),
        |rig, names| {
            let (shared, packs) = (rig.packs_of(&names[1]), rig.packs_of(&names[2]));
            (rig.bucket).remove(packs.iter().find(|it| !shared.contains(it)).unwrap());
        },
    ];
    for harm in harms {
        let (mut rig, names) = Rig::with_backups(3);
        harm(&rig, &names);
        let pruned = rig.prune(1);
        assert_eq!(pruned.kept, names[1..]);
        assert!(pruned.warnings[0].contains("does not count"));
        rig.assert_restores(&names[1]);

        // It goes like any other when it is old.
        let next = rig.replace_and_take().name;
        rig.prune(1);
        assert_only(&rig, &[next]);
    }
}

#[test]
fn a_backup_whose_manifest_is_damaged_keeps_its_packs() {
    let (rig, names) = Rig::with_backups(4);
    let key = names[1].key(Part::Manifest);
    let sound = rig.bucket.objects()[&key].clone();
    rig.alter(&key);
    let pruned = rig.prune(1);
    assert!(pruned.warnings[0].contains(&key), "{pruned:?}");
    rig.bucket.insert(&key, sound);
    assert_only(&rig, &[names[1].clone(), names[3].clone()]);
}

#[test]
fn no_pack_is_deleted_while_it_is_unknown_which_a_backup_needs() {
    let harms: [fn(&Rig, &BackupName); 2] = [
        |rig, name| rig.forge(name, |manifest| manifest.format += 1),
        |rig, name| rig.bucket.remove(&name.key(Part::PackList)),
    ];
    for harm in harms {
        let (rig, names) = Rig::with_backups(3);
        let packs = rig.packs_of(&names[0]);
        harm(&rig, &names[2]);
        let pruned = rig.prune(1);
        assert_eq!(pruned.removed, names[..1]);
        assert!(packs.iter().all(|pack| rig.keys().contains(pack)));
        assert!(pruned.warnings[1].starts_with("no pack was deleted"));
    }
}

#[test]
fn a_backup_is_newer_than_those_that_could_not_be_read_when_it_was_made() {
    let (mut rig, names) = Rig::with_backups(3);
    let first = names[0].key(Part::Manifest);
    let archived = rig.numbered(move |_, operation, key| {
        let is_later = key.ends_with("manifest") && key != first;
        match operation {
            BucketOperation::Get if is_later => BucketFate::Refused,
            _ => BucketFate::Served,
        }
    });
    let newest = rig.try_take(&archived).unwrap().name;
    assert_eq!(rig.prune(1).kept, [newest]);
}

#[test]
fn the_leftovers_of_a_killed_upload_go_an_hour_after_its_deadline() {
    let (mut rig, names) = Rig::with_backups(1);
    kill_an_upload(&mut rig);
    rig.pass(rig.options.timeout + HOUR);
    assert_eq!(rig.prune(0).objects, 0);

    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.prune(0).objects, 6);
    assert_only(&rig, &names);
}

#[test]
fn the_leftovers_of_an_upload_with_a_clock_far_ahead_go_when_it_is_overtaken() {
    let (mut rig, _) = Rig::with_backups(1);
    rig.host.origin_millis.fetch_add(1 << 40, Ordering::Relaxed);
    kill_an_upload(&mut rig);
    rig.host.origin_millis.fetch_sub(1 << 40, Ordering::Relaxed);
    assert_eq!(rig.prune(0).objects, 0);

    rig.take();
    let newest = rig.take().name;
    rig.prune(1);
    assert_only(&rig, &[newest]);
}

#[test]
fn a_prune_that_fails_at_any_request_leaves_whole_backups_and_the_next_one_finishes() {
    for at in 0.. {
        let (rig, names) = Rig::with_backups(3);
        let dying = rig.numbered(move |number, _, _| match number.cmp(&at) {
            std::cmp::Ordering::Less => BucketFate::Served,
            std::cmp::Ordering::Equal => BucketFate::AnswerLost,
            std::cmp::Ordering::Greater => BucketFate::Lost,
        });
        let result = rig.host.run(pruning(rig.host.shared(), dying, 1));
        races::assert_whole(&rig.bucket);
        rig.prune(1);
        assert_eq!(rig.keys(), rig.keys_of(&names[2]));
        if result.is_ok() {
            assert!(at > 20, "only {at} requests");
            break;
        }
    }
}
