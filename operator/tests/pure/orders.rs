//! Tests that changes of the spec take effect, and that `Stable` waits for that.

use millrace_crds::BrokerClusterStatus;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{AppliedState, Said};
use millrace_operator::cluster::plan::Record;
use millrace_operator::cluster::status::recorded;
use millrace_operator::reasons;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::statuses::{of, says};
use crate::support::{
    DEFAULT_IMAGE, claimless, converged, plan, validated, volume, waits_for, with_spec, words,
};

fn desired(spec: Value) -> Desired {
    validated(&with_spec(spec), claimless())
}

/// The status after a cluster had each `spec.image` in turn, while brokers reported that level.
fn after_images(history: &[(Option<&str>, u32)]) -> BrokerClusterStatus {
    history
        .iter()
        .fold(BrokerClusterStatus::default(), |status, (image, level)| {
            let mut cluster = with_spec(json!({ "image": image, "auth": { "mode": "Open" } }));
            cluster.status = Some(status.clone());
            let mut desired = validated(&cluster, claimless());
            desired.image.heed_level(&status, *level);
            let mut observed = converged(&desired);
            observed.view.as_mut().unwrap().feature_level = *level;
            observed.status = Some(status);
            of(&desired, &observed, None)
        })
}

#[test]
fn removing_the_image_brings_the_earlier_one_back_unless_the_level_has_risen() {
    let (bad, new) = (Some("bad:1"), Some("new:1"));
    for (history, image, warns) in [
        (&[(None, 4), (bad, 4), (None, 4)][..], DEFAULT_IMAGE, false),
        (
            &[(None, 3), (None, 4), (bad, 4), (new, 4), (None, 4)],
            DEFAULT_IMAGE,
            false,
        ),
        (&[(None, 4), (new, 5), (None, 5), (None, 5)], "new:1", true),
        (&[(None, 4), (new, 4), (None, 5)], "new:1", true),
        (
            &[(None, 4), (new, 5), (None, 5), (bad, 5), (None, 5)],
            "new:1",
            false,
        ),
        (&[(new, 4), (None, 4)], "new:1", false),
    ] {
        let status = after_images(history);

        assert_eq!(status.image.as_deref(), Some(image), "{history:?}");
        let is_kept = status
            .conditions
            .iter()
            .any(|it| it.reason == reasons::IMAGE_KEPT);
        assert_eq!(is_kept, warns, "{history:?}");
    }
}

#[test]
fn restart_at_restarts_the_brokers_but_not_in_a_window_with_a_typing_error() {
    let old = converged(&desired(json!({}))).pods;
    let mut spec = json!({ "update": { "restartAt": "now" } });
    let restarting = desired(spec.clone());
    let mut observed = converged(&restarting);
    observed.pods = old;
    assert_eq!(words(&plan(&restarting, &observed))[0], "record restart");

    let window = json!({ "schedule": "* * * * *", "duration": "1h", "timeZone": "Europe/Berln" });
    spec["update"]["windows"] = json!([window]);
    let closed = desired(spec);
    assert_eq!(
        waits_for(&plan(&closed, &observed)),
        reasons::AWAITING_WINDOW
    );
    let status = of(&closed, &observed, None);
    assert_eq!(says(&status, "Warning"), ("True", reasons::WINDOW_INVALID));
}

#[test]
fn stable_waits_for_the_access_file_for_moves_and_for_larger_disks() {
    let desired = desired(json!({ "replicas": 3, "auth": { "mode": "Enforce" } }));
    let latest = Sha256::digest(&desired.live_settings["access"]).to_vec();
    for (access_digest, moving_shards, gi, expected) in [
        (latest.clone(), vec![], 10, ("True", reasons::SETTLED)),
        (vec![1; 32], vec![], 10, ("False", reasons::ACCESS_PENDING)),
        (latest.clone(), vec![3], 10, ("False", reasons::REPLICATING)),
        (latest, vec![], 5, ("False", reasons::GROWING)),
    ] {
        let mut observed = converged(&desired);
        observed.claims[2].volume = volume(gi);
        if let Some(Said::Member { applied, .. }) = observed.brokers.get_mut("orders-2") {
            *applied = AppliedState {
                access_digest,
                moving_shards,
            };
        }

        assert_eq!(says(&of(&desired, &observed, None), "Stable"), expected);
    }
}

#[test]
fn a_higher_replication_is_ordered_once_and_stable_waits_for_the_copies() {
    let with = |copies: u32| desired(json!({ "replicas": 3, "config": { "replication": copies } }));
    let mut observed = converged(&with(1));
    let status = of(&with(1), &observed, None);
    observed.status = Some(status.clone());
    assert_eq!(words(&plan(&with(3), &observed)), ["replication 3"]);

    observed.status = Some(recorded(&status, &Record::Replication(3), observed.now));
    assert_eq!(plan(&with(3), &observed).steps, []);
    assert_eq!(
        says(&of(&with(3), &observed, None), "Stable"),
        ("False", reasons::REPLICATING)
    );
}
