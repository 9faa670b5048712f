//! Names, and the choice of a backup.

use super::*;
use crate::clusters;
use crate::name::ClusterDirectory;

#[test]
fn any_cluster_id_is_one_plain_directory() {
    for (id, directory) in [
        ("3f2a-b_c.d", "3f2a-b_c.d"),
        ("..", "=2E."),
        ("../a\\b", "=2E.=2Fa=5Cb"),
        ("a=2F%", "a=3D2F=25"),
    ] {
        assert_eq!(ClusterDirectory::of(id).unwrap().to_string(), directory);
        assert_eq!(ClusterDirectory::parse(directory).unwrap().id(), id);
    }
}

#[test]
fn a_text_that_is_no_name_is_refused_without_a_request() {
    let rig = Rig::new();
    let (host, bucket) = (rig.host.shared(), rig.numbered(|_, _, key| panic!("{key}")));
    for text in [
        "",
        "../latest",
        "/latest",
        "main/",
        "=6Dain/latest",
        "main/../other/20260301T040001.000Z",
        "main/20260301T040001.000Z/manifest",
        "20260230T040001.000Z",
        "20260301T040001Z",
        "19690301T040001.000Z",
        "2026030éT040001.000Z",
    ] {
        let chosen = rig.host.run(choose(&host, &bucket.shared(), text));
        assert_eq!(chosen.err(), Some(BackupError::BadName(text.into())));
    }
}

#[test]
fn a_name_without_a_cluster_has_to_fit_one_cluster_only() {
    let error = Rig::new().choose("latest").unwrap_err();
    assert!(matches!(error, BackupError::NotFound { .. }), "{error}");

    let (rig, names) = Rig::with_backups(2);
    rig.bucket.insert("photos/backups/cat.png", "foreign");
    for wanted in ["latest", "main/latest", "20260301T040002.000Z"] {
        assert_eq!(rig.choose(wanted).unwrap().name(), &names[1]);
    }
    assert_eq!(
        rig.host.run(clusters(&rig.bucket.shared())).unwrap(),
        ["main"]
    );

    (rig.bucket).insert("other/backups/20260301T040002.000Z/manifest", "");
    assert_eq!(
        rig.choose("latest").unwrap_err().to_string(),
        "memory:// has backups of several clusters (main, other); write CLUSTER-ID/latest"
    );
    assert!(rig.choose("20260301T040002.000Z").is_err());
    assert_eq!(
        rig.choose("20260301T040001.000Z").unwrap().name(),
        &names[0]
    );
    assert_eq!(rig.choose("main/latest").unwrap().name(), &names[1]);
}

#[test]
fn two_backups_of_the_same_millisecond_get_two_names() {
    let (mut rig, names) = Rig::with_backups(1);
    rig.replace();
    let second = rig.try_take(&rig.bucket.clone()).unwrap();
    assert_eq!(second.moment, names[0].time());
    assert_eq!(second.name.to_string(), "main/20260301T040001.001Z");
    rig.assert_restores(&names[0]);
    rig.assert_restores(&second.name);
}
