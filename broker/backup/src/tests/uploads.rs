//! Uploads to a bucket that fails or is slow, and the probe.

use super::*;
use crate::{BucketError, Stage, probe};

#[test]
fn a_backup_that_fails_at_any_request_is_whole_or_absent_and_leaves_nothing_in_the_end() {
    for fate in [BucketFate::Lost, BucketFate::AnswerLost] {
        let mut failures = 0;
        for at in 0..32 {
            let (mut rig, names) = Rig::with_backups(1);
            rig.replace();
            let failing = rig.numbered(move |number, _, _| match number {
                _ if number == at => fate,
                _ => BucketFate::Served,
            });
            if let Err(error) = rig.try_take(&failing) {
                let is_named = matches!(error, BackupError::Bucket(BucketError::Unavailable(_)));
                assert!(is_named && at < 31, "{error}");
                failures += 1;
            }
            let listed = rig.names();
            assert_eq!(listed[0], names[0]);
            if let Some(new) = listed.get(1) {
                assert!(rig.restore(new).unwrap() == rig.alive);
            }
            rig.pass(8 * HOUR);
            rig.prune(0);
            rig.prune(1);
            assert_eq!(rig.keys(), rig.keys_of(listed.last().unwrap()));
        }
        assert!(failures > 15, "{failures}");
    }
}

#[test]
fn a_backup_ends_at_its_deadline_and_removes_what_it_has_written() {
    let mut rig = Rig::new();
    rig.publish(1, 200);
    (rig.options.bytes_per_second_max, rig.options.timeout) = (1000, Duration::from_secs(15));
    let begun = rig.host.now();
    let result = rig.try_take(&rig.bucket.clone());
    assert_eq!(result, Err(BackupError::TimedOut { seconds: 15 }));
    assert_eq!(rig.host.now() - begun, rig.options.timeout);
    assert!(rig.bucket.traffic().bytes_put > 8000);
    assert_eq!(rig.keys(), [""; 0]);
}

#[test]
fn a_cancelled_backup_removes_what_it_has_written() {
    let mut rig = Rig::new();
    rig.publish(1, 200);
    rig.options.bytes_per_second_max = 1000;
    let (host, bucket, progress) = (
        Arc::clone(&rig.host),
        rig.bucket.clone(),
        Progress::default(),
    );
    let cancel = host
        .sleep(Duration::from_secs(15))
        .map(|()| progress.cancel());
    let (result, ()) = host.run(futures::future::join(
        rig.taking(&bucket, &progress),
        cancel,
    ));
    assert_eq!(result, Err(BackupError::Cancelled));
    assert!(bucket.traffic().bytes_put > 8000);
    assert_eq!(rig.keys(), [""; 0]);
}

#[test]
fn the_rate_is_kept_and_the_progress_ends_at_what_was_sent() {
    let mut rig = Rig::new();
    rig.publish(1, 200);
    rig.options.bytes_per_second_max = 1000;
    let (host, bucket, progress) = (
        Arc::clone(&rig.host),
        rig.bucket.clone(),
        Progress::default(),
    );
    let begun = host.now();
    let taken = host.run(rig.taking(&bucket, &progress)).unwrap();
    let seconds = (host.now() - begun).as_secs();
    assert!(
        seconds.abs_diff(taken.bytes_sent / 1000) <= 1,
        "{seconds} s"
    );
    let end = progress.snapshot();
    assert_eq!(
        (end.stage, end.moment),
        (Stage::Uploading, Some(taken.moment))
    );
    assert_eq!([end.bytes_done, end.bytes_total], [taken.bytes_sent; 2]);
}

#[test]
fn four_packs_are_sent_at_a_time() {
    let mut rig = Rig::new();
    rig.publish(1, 480);
    let host = rig.host.shared();
    let slow = rig.bucket.with_faults(move |_, key| {
        let seconds = key.starts_with("main/packs/").into();
        let pause = host.sleep(Duration::from_secs(seconds));
        pause.map(|()| BucketFate::Served).boxed()
    });
    let begun = rig.host.now();
    let name = rig.try_take(&slow).unwrap().name;
    assert_eq!(rig.packs_of(&name).len(), 12);
    assert_eq!(rig.host.now() - begun, Duration::from_secs(3));
}

#[test]
fn no_manifest_is_written_if_a_pack_has_vanished_meanwhile() {
    let (mut rig, names) = Rig::with_backups(1);
    let (bucket, key) = (rig.bucket.clone(), rig.packs_of(&names[0]).remove(0));
    let pack = key.clone();
    let expiring = rig.numbered(move |_, operation, key| {
        if operation == BucketOperation::Put && key.ends_with("/packs") {
            bucket.remove(&pack);
        }
        BucketFate::Served
    });
    assert_eq!(rig.try_take(&expiring), Err(BackupError::Missing { key }));
    assert_eq!(rig.names(), names);
}

#[test]
fn a_bucket_that_refuses_costs_no_cut() {
    let mut rig = Rig::new();
    let refusing = rig.numbered(|_, _, _| BucketFate::Refused);
    let error = rig.try_take(&refusing).unwrap_err();
    assert_eq!(error.to_string(), "no access to main/backups");
    assert!(rig.stores.cuts.is_empty());
}

#[test]
fn a_probe_needs_each_right_and_removes_what_earlier_ones_have_left() {
    use BucketOperation::{Delete, Get, List, Put};
    let rig = Rig::new();
    let probe = |bucket: &MemoryBucket| rig.host.run(probe(&rig.host.shared(), &bucket.shared()));
    rig.bucket.insert("probes/foreign", "");
    for refused in [Put, Get, List, Delete] {
        let limited = rig.numbered(move |_, operation, _| match operation {
            _ if operation == refused => BucketFate::Refused,
            _ => BucketFate::Served,
        });
        let error = probe(&limited).unwrap_err();
        assert!(matches!(
            error,
            BackupError::Bucket(BucketError::Refused(_))
        ));
    }
    assert_eq!((probe(&rig.bucket), rig.keys().len()), (Ok(()), 2));
    rig.pass(3 * HOUR);
    assert_eq!(probe(&rig.bucket), Ok(()));
    assert_eq!(rig.keys(), ["probes/foreign"]);
}
