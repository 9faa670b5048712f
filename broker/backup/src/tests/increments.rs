//! What a backup sends, and what it takes from an earlier one.

use super::*;

#[test]
fn a_backup_of_an_empty_cluster_has_no_pack() {
    let mut rig = Rig::new();
    let name = rig.take().name;
    assert_eq!(name.to_string(), "main/20260301T040001.000Z");
    assert_eq!(rig.packs_of(&name), [""; 0]);
    assert_eq!(rig.keys(), rig.keys_of(&name));
    rig.assert_restores(&name);
}

#[test]
fn one_percent_more_sends_less_than_three_percent() {
    let mut rig = Rig::new();
    rig.options = TakeOptions::default();
    (1..=20).for_each(|log| rig.publish(log, 500));
    let first = rig.take();
    assert_eq!((&first.base, first.bytes), (&None, first.bytes_sent));

    (1..=20).for_each(|log| rig.publish(log, 5));
    let before = rig.bucket.traffic().bytes_put;
    let second = rig.take();
    let sent = rig.bucket.traffic().bytes_put - before;
    assert_eq!(second.base, Some(first.name));
    assert!(sent * 100 < first.bytes * 3, "{sent} of {}", first.bytes);
    let manifest = rig.bucket.objects()[&second.name.key(Part::Manifest)].len();
    assert_eq!(sent, second.bytes_sent + manifest as u64);
    rig.assert_restores(&second.name);
}

#[test]
fn an_increment_needs_nothing_of_its_base_but_packs() {
    let (rig, names) = Rig::with_backups(2);
    let mut own = rig.keys_of(&names[0]);
    own.retain(|key| key.contains("/backups/"));
    own.iter().for_each(|key| rig.bucket.remove(key));
    rig.assert_restores(&names[1]);
}

#[test]
fn messages_that_died_do_not_return_from_a_shared_pack() {
    let mut rig = Rig::new();
    rig.publish(1, 30);
    let first = rig.take().name;
    rig.settle(1, 0..3);
    rig.settle(1, 17..18);
    let second = rig.take().name;
    assert_eq!(rig.packs_of(&first), rig.packs_of(&second));
    rig.assert_restores(&first);
    rig.assert_restores(&second);
}

#[test]
fn a_pack_of_which_less_than_a_third_is_needed_is_sent_anew() {
    let mut rig = Rig::new();
    rig.publish(1, 30);
    let first = rig.take().name;
    rig.settle(1, 0..18);
    let second = rig.take().name;
    assert_eq!(rig.packs_of(&second), rig.packs_of(&first));

    rig.settle(1, 18..22);
    let third = rig.take();
    assert_eq!((&third.base, third.bytes), (&None, third.bytes_sent));
    rig.assert_restores(&third.name);
}

#[test]
fn a_pack_that_is_missing_or_cut_is_sent_anew_and_the_others_are_not() {
    let mut rig = Rig::new();
    rig.publish(1, 200);
    let first = rig.take().name;
    let packs = rig.packs_of(&first);
    rig.bucket.remove(&packs[1]);
    rig.bucket.insert(&packs[3], "cut");

    let second = rig.take().name;
    let kept = rig.packs_of(&second);
    let shared = Vec::from_iter(packs.iter().map(|pack| kept.contains(pack)));
    assert_eq!(shared, [true, false, true, false, true]);
    rig.assert_restores(&second);
}

#[test]
fn a_base_with_any_damaged_object_still_gives_a_sound_backup() {
    for part in [Part::Manifest, Part::PackList, Part::Outline(SHARD)] {
        let (mut rig, names) = Rig::with_backups(1);
        rig.alter(&names[0].key(part));
        let taken = rig.take();
        assert_eq!(taken.base, None, "{part}");
        rig.assert_restores(&taken.name);
    }
}

#[test]
fn a_backup_of_another_history_is_no_base() {
    let (mut rig, names) = Rig::with_backups(2);
    rig.known.pop();
    assert_eq!(rig.take().base.as_ref(), Some(&names[0]));

    rig.known.clear();
    assert_eq!(rig.take().base, None);

    // The catalogue knows the last backup, but the shard has gone back to before it.
    rig.stores.cuts.clear();
    assert_eq!(rig.take().base, None);
}

#[test]
fn messages_that_a_recovery_has_brought_back_are_sent() {
    let mut rig = Rig::new();
    rig.publish(1, 5);
    rig.settle(1, 2..3);
    rig.take();

    rig.stores.data = Stores::new().data;
    rig.ends.clear();
    rig.publish(1, 5);
    rig.settle(1, 3..4);
    let name = rig.take().name;
    rig.assert_restores(&name);
}

#[test]
fn a_full_backup_shares_nothing() {
    let (mut rig, _) = Rig::with_backups(1);
    rig.options.full = true;
    let taken = rig.take();
    assert_eq!((&taken.base, taken.bytes), (&None, taken.bytes_sent));
}

#[test]
fn many_small_increments_are_joined_at_a_bounded_cost() {
    let mut rig = Rig::new();
    rig.options = TakeOptions::default();
    let mut last = None;
    for _ in 0..70 {
        rig.publish(1, 1);
        last = Some(rig.take().name);
        rig.known.drain(..rig.known.len() - 1);
        rig.prune(1);
    }
    let last = last.unwrap();
    let backup = rig.choose("latest").unwrap();
    let chunks = rig.host.run(backup.index(SHARD)).unwrap().all().count();
    assert!(chunks <= 14, "{chunks} chunks");
    assert!(rig.packs_of(&last).len() <= chunks);
    rig.assert_restores(&last);
}

#[test]
fn a_restore_reads_each_pack_with_one_request() {
    let mut rig = Rig::new();
    rig.options = TakeOptions::default();
    let mut backup = None;
    for _ in 0..3 {
        (1..=100).for_each(|log| rig.publish(log, 1));
        backup = Some(rig.take().name);
    }
    let backup = rig.choose(&backup.unwrap().to_string()).unwrap();
    let chunks = rig.host.run(backup.chunks(SHARD)).unwrap();
    let before = rig.bucket.traffic().gets;
    let chunks: Vec<_> = rig.host.run(chunks.try_concat()).unwrap();
    assert_eq!((chunks.len(), rig.bucket.traffic().gets - before), (300, 3));
}
