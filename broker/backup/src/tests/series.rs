//! Series, foundings and restored clusters that share a bucket.

use super::*;
use crate::is_unused;

impl Rig {
    /// Makes a backup and prunes, as a broker does.
    fn scheduled(&mut self, series: &str, keep_last: u32) -> BackupName {
        (self.options.series, self.options.keep_last) = (series.into(), keep_last);
        let name = self.take().name;
        self.prune_in(PruneScope::SeriesOf(name.clone()));
        name
    }

    fn prune_in(&self, scope: PruneScope) {
        let (keep_last, mode) = (self.options.keep_last, PruneMode::Delete);
        let options = PruneOptions {
            scope,
            keep_last,
            mode,
        };
        let (host, bucket) = (self.host.shared(), self.bucket.shared());
        self.host
            .run(prune(&host, &bucket, CLUSTER, options))
            .unwrap();
    }

    /// A rig with three backups whose manifests are like those of version 0.3.0.
    fn upgraded() -> (Self, Vec<BackupName>) {
        let (rig, names) = Self::with_backups(3);
        for name in &names {
            rig.forge(name, |it| it.provenance = None);
        }
        (rig, names)
    }

    fn take_as(&mut self, cluster: &'static str, from: Option<&BackupName>) -> BackupName {
        self.cluster = cluster;
        self.stores.provenance.restored_from = from.map(ToString::to_string);
        self.take().name
    }
}

#[test]
fn a_series_prunes_only_its_own_backups() {
    let (mut rig, _) = Rig::with_backups(0);
    let daily = [(); 2].map(|()| rig.scheduled("daily", 30));
    rig.settle(1, 0..50);
    let hourly = [(); 3].map(|()| rig.scheduled("hourly", 1));
    assert_eq!(rig.names(), [&daily[..], &hourly[2..]].concat());
    rig.assert_restores(&daily[0]);
    assert_eq!(rig.prune(1).removed, daily[..1]);
}

#[test]
fn backups_without_a_series_count_for_the_only_one() {
    let (mut rig, old) = Rig::upgraded();
    rig.known.drain(..2);
    let new = rig.scheduled("hourly", 2);
    assert_eq!(rig.names(), [old[2].clone(), new]);
}

#[test]
fn backups_without_a_series_stay_while_any_series_would_keep_them() {
    let (mut rig, old) = Rig::upgraded();
    rig.stores.provenance.series_here.insert("daily".into());
    for (series, keep_last) in [("hourly", 1), ("daily", 2), ("hourly", 1)] {
        rig.scheduled(series, keep_last);
        rig.known.clear();
        assert_eq!(rig.names()[..3], old);
    }
    rig.scheduled("daily", 2);
    assert!(rig.names().iter().all(|it| !old.contains(it)));
}

#[test]
fn a_cluster_that_came_back_empty_neither_prunes_nor_hides_the_earlier_backups() {
    for (mut rig, old) in [Rig::with_backups(3), Rig::upgraded()] {
        (rig.stores, rig.known) = (Stores::new(), Vec::new());
        rig.stores.provenance.founding = "second".into();
        let new = [(); 2].map(|()| rig.scheduled("default", 1));
        assert_eq!(rig.prune(1).kept, [&old[..], &new[1..]].concat());
        rig.assert_restores(&old[0]);
        let said = rig.choose("latest").unwrap_err().to_string();
        assert!(
            said.ends_with(&format!("{} or {}", new[1], old[2])),
            "{said}"
        );
    }
}

#[test]
fn the_last_copy_of_a_lost_shard_goes_only_by_name() {
    let (mut rig, old) = Rig::with_backups(2);
    rig.stores.data = Stores::new().data;
    rig.stores.provenance.absent.insert(SHARD, Some("t".into()));
    assert_eq!(rig.take().missing.unwrap(), "t in shard 1");
    let partial = rig.scheduled("default", 1);
    assert_eq!(rig.names(), [old[1].clone(), partial.clone()]);

    rig.stores.provenance.absent.clear();
    rig.stores
        .provenance
        .emptied
        .insert((SHARD, partial.time()));
    rig.publish(3, 5);
    let [_, new] = [(); 2].map(|()| rig.scheduled("default", 1));
    rig.assert_restores(&old[1]);
    rig.prune_in(PruneScope::Named(vec![old[1].clone()]));
    assert_eq!(rig.keys(), rig.keys_of(&new));
}

#[test]
fn latest_follows_restores_and_refuses_forks_and_strangers() {
    for (other, is_restored) in [(CLUSTER, false), ("fork", true), ("stranger", false)] {
        let (mut rig, old) = Rig::with_backups(2);
        let second = rig.take_as("second", Some(&old[0]));
        let third = rig.take_as("a-third", Some(&second));
        assert_eq!(rig.choose("latest").unwrap().name(), &third);

        rig.take_as(other, is_restored.then_some(&old[1]));
        rig.take_as("a-third", Some(&second));
        assert!(
            matches!(rig.choose("latest"), Err(BackupError::Ambiguous { .. })),
            "{other}"
        );
    }
}

#[test]
fn a_bucket_is_unused_only_if_it_can_be_listed_and_has_no_remains() {
    let rig = Rig::new();
    let unused = |bucket: &MemoryBucket| rig.host.run(is_unused(&bucket.shared())).ok();
    rig.bucket.insert("probes/1", "");
    assert_eq!(unused(&rig.bucket), Some(true));
    assert_eq!(unused(&rig.numbered(|_, _, _| BucketFate::Refused)), None);
    rig.bucket.insert("main/packs/1", "");
    assert_eq!(unused(&rig.bucket), Some(false));
}
