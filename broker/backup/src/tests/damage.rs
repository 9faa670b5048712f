//! Objects that are missing, cut or altered, and backups of later versions.

use super::*;
use crate::{BACKUP_FORMAT, Verifier};

#[test]
fn each_missing_cut_grown_or_altered_object_fails_verify_and_restore_by_its_name() {
    let (rig, names) = Rig::with_backups(1);
    let keys = rig.keys_of(&names[0]);
    assert_eq!(keys.len(), 8);
    for key in keys {
        let sound = rig.bucket.objects()[&key].clone();
        let harms: [&dyn Fn(); 6] = [
            &|| rig.bucket.remove(&key),
            &|| rig.bucket.insert(&key, ""),
            &|| rig.bucket.insert(&key, sound.slice(..sound.len() - 1)),
            &|| rig.bucket.insert(&key, [&sound[..], b"\n"].concat()),
            &|| rig.bucket.insert(&key, vec![0; sound.len()]),
            &|| rig.alter(&key),
        ];
        for harm in harms {
            harm();
            for error in [rig.verify(&names[0]).err(), rig.restore(&names[0]).err()] {
                let text = error.expect(&key).to_string();
                assert!(text.contains(&key), "{text} does not name {key}");
            }
            rig.bucket.insert(&key, sound.clone());
        }
    }
    rig.assert_restores(&names[0]);
}

#[test]
fn no_byte_of_a_manifest_or_a_pack_can_change_unnoticed() {
    let mut rig = Rig::new();
    rig.publish(1, 1);
    let name = rig.take().name;
    let objects = rig.bucket.objects();
    let flipped = |key: &str| {
        let sound = objects[key].clone();
        (0..sound.len()).map(move |at| {
            let mut content = sound.to_vec();
            content[at] ^= 1 << (at % 8);
            content
        })
    };
    for content in flipped(&name.key(Part::Manifest)) {
        let error = BackupManifest::decode(&name, &content).unwrap_err();
        assert!(error.is_damage(), "{error}");
    }
    let list = PackList::decode(&name, &objects[&name.key(Part::PackList)]).unwrap();
    for content in flipped(&rig.packs_of(&name)[0]) {
        assert_eq!(crate::pack::walk(&content, &list.packs[0].digest), None);
    }
}

#[test]
fn a_pack_that_is_cut_during_a_restore_is_named() {
    let (rig, names) = Rig::with_backups(1);
    let backup = rig.choose("latest").unwrap();
    let chunks = rig.host.run(backup.chunks(SHARD)).unwrap();
    let pack = &rig.packs_of(&names[0])[0];
    rig.bucket.insert(pack, "MRBKPACK");
    let error = rig.host.run(chunks.try_concat()).unwrap_err();
    assert!(matches!(error, BackupError::Damaged { key, .. } if key == *pack));
}

#[test]
fn a_damaged_backup_is_listed_with_its_error_and_hides_no_other() {
    let (rig, names) = Rig::with_backups(4);
    rig.alter(&names[1].key(Part::Manifest));
    rig.bucket.remove(&names[2].key(Part::State(SHARD)));

    let listed = rig.host.run(list(&rig.bucket.shared())).unwrap();
    let errors = Vec::from_iter(listed.into_iter().map(|it| it.manifest.err()));
    let altered = BackupError::altered(&names[1].key(Part::Manifest));
    let key = names[2].key(Part::State(SHARD));
    let missing = BackupError::Missing { key };
    assert_eq!(errors, [None, Some(altered), Some(missing), None]);
    assert_eq!(rig.names(), names);
    assert_eq!(rig.choose("latest").unwrap().name(), &names[3]);
}

#[test]
fn latest_does_not_fall_back_to_an_older_backup_in_silence() {
    let (rig, names) = Rig::with_backups(2);
    let key = names[1].key(Part::Manifest);
    rig.alter(&key);
    assert_eq!(rig.choose("latest").err(), Some(BackupError::altered(&key)));
}

#[test]
fn a_later_format_or_feature_level_is_refused_as_such() {
    let (rig, names) = Rig::with_backups(2);
    let json = format!("{{\"format\": {}, \"new\": []}}", BACKUP_FORMAT + 1);
    let later = crate::manifest::seal(json.as_bytes());
    rig.bucket.insert(&names[0].key(Part::Manifest), later);
    rig.forge(&names[1], |manifest| manifest.feature_level = 99);

    let error = rig.verify(&names[0]).unwrap_err();
    assert!(matches!(error, BackupError::LaterFormat { found: 2, .. }));
    let error = rig.verify(&names[1]).unwrap_err();
    assert!(matches!(error, BackupError::LaterLevel { found: 99, .. }));
}

#[test]
fn a_manifest_with_a_valid_checksum_is_not_trusted() {
    let changes: [fn(&mut BackupManifest); 7] = [
        |manifest| manifest.name = "main/../../other".into(),
        |manifest| manifest.base = Some("../secret".into()),
        |manifest| manifest.version = "\u{1b}[2J".into(),
        |manifest| manifest.packs.bytes = u64::MAX,
        |manifest| manifest.shards[1].state.sha256.clear(),
        |manifest| manifest.shards.reverse(),
        |manifest| manifest.shards.truncate(1),
    ];
    for change in changes {
        let (rig, names) = Rig::with_backups(1);
        rig.forge(&names[0], change);
        let error = rig.choose("latest").unwrap_err();
        let manifest = names[0].key(Part::Manifest);
        assert!(matches!(error, BackupError::Damaged { key, .. } if key == manifest));
    }
}

#[test]
fn a_verifier_reads_a_shared_pack_once_and_still_finds_damage_in_the_others() {
    let (rig, names) = Rig::with_backups(3);
    let (mut verifier, progress) = (Verifier::default(), Progress::default());
    let mut verify = |name: &BackupName| {
        let (backup, before) = (rig.choose(&name.to_string())?, rig.bucket.traffic());
        let verified = rig.host.run(verifier.verify(&backup, &progress))?;
        assert_eq!(progress.snapshot().bytes_done, verified.bytes);
        assert_eq!(verified.objects, rig.keys_of(name).len() as u64);
        assert_eq!(verified.messages, 60);
        Ok(rig.bucket.traffic().bytes_got - before.bytes_got)
    };
    let (first, second) = (verify(&names[0]).unwrap(), verify(&names[1]).unwrap());
    assert!(second * 2 < first, "{second} after {first}");

    let shared = rig.packs_of(&names[1]);
    let mut own = rig.packs_of(&names[2]);
    own.retain(|pack| !shared.contains(pack));
    rig.alter(&own[0]);
    assert_eq!(verify(&names[2]), Err(BackupError::altered(&own[0])));
}
