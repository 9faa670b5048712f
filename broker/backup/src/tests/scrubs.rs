//! Packs that a backup does not use again.

use super::*;

/// A rig with one backup, and its twelve packs.
fn backed_up() -> (Rig, BackupName, Vec<String>) {
    let mut rig = Rig::new();
    rig.publish(1, 480);
    let name = rig.take().name;
    let packs = rig.packs_of(&name);
    (rig, name, packs)
}

#[test]
fn packs_are_read_in_turns_until_the_damage_is_found() {
    let (mut rig, _, packs) = backed_up();
    rig.alter(&packs[5]);
    rig.alter(&packs[11]);
    let names = [(); 3].map(|()| rig.take().name);
    assert_eq!(rig.packs_of(&names[1]), packs);
    rig.assert_restores(&names[2]);
}

#[test]
fn a_longer_pause_makes_a_longer_turn() {
    let (mut rig, _, packs) = backed_up();
    rig.alter(&packs[11]);
    rig.pass(rig.options.pack_age_max / 2);
    let name = rig.take().name;
    rig.assert_restores(&name);
}

#[test]
fn a_pack_that_verify_has_rejected_is_not_used_and_its_backup_does_not_count() {
    let (mut rig, first, packs) = backed_up();
    rig.take();
    rig.alter(&packs[9]);
    rig.alter(&packs[11]);
    let (error, backup) = (
        rig.verify(&first).unwrap_err(),
        rig.choose("latest").unwrap(),
    );
    rig.host.run(backup.mark_damage(&error)).unwrap();
    let next = rig.take();
    rig.assert_restores(&next.name);
    assert!(next.bytes_sent < next.bytes / 3, "{next:?}");
    assert_eq!(rig.prune(2).removed, []);
    rig.prune(1);
    assert_eq!(rig.keys(), rig.keys_of(&next.name));
}

#[test]
fn old_packs_are_replaced_over_several_backups() {
    let (mut rig, _, packs) = backed_up();
    rig.options.pack_age_max = 128 * HOUR;
    let shared = [100, 22, 6].map(|hours| {
        rig.pass(hours * HOUR);
        let name = rig.take().name;
        rig.assert_restores(&name);
        rig.packs_of(&name)
            .iter()
            .filter(|it| packs.contains(it))
            .count()
    });
    assert_eq!(shared, [12, 6, 0]);
}

#[test]
fn archived_packs_count_as_missing_before_their_turn() {
    let (mut rig, _, packs) = backed_up();
    rig.publish(2, 80);
    rig.pass(HOUR);
    let second = rig.take().name;
    let archived = rig.packs_of(&second).split_off(packs.len());
    let refused = archived.clone();
    let bucket = rig.numbered(move |_, _, key| match refused.iter().any(|it| it == key) {
        true => BucketFate::Refused,
        false => BucketFate::Served,
    });
    let name = rig.try_take(&bucket).unwrap().name;
    archived.iter().for_each(|key| rig.bucket.remove(key));
    rig.assert_restores(&name);
}
