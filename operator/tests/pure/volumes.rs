//! Tests that each broker pod learns the uid of its claim.

use millrace_operator::cluster::build;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{References, Running};
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::Plan;
use millrace_operator::cluster::status::Outcome;
use serde_json::{Value, json};

use crate::support::{
    DEFAULT_IMAGE, claimless, cluster, converged, plan, validated, with_spec, words,
};

/// The volume with the settings in the pod template.
fn settings(desired: &Desired) -> Value {
    let objects = build::objects(desired);
    let set = objects.into_iter().find(|it| it.kind == Kind::StatefulSet);
    let pod = set.unwrap().body["spec"]["template"]["spec"].take();
    let volumes = pod["volumes"].as_array().unwrap();
    let settings = volumes.iter().find(|volume| volume["name"] == "settings");
    settings.unwrap().clone()
}

#[test]
fn each_pod_is_told_its_claim_also_while_the_cluster_is_paused() {
    for reconcile in ["Active", "Paused"] {
        let spec = json!({ "replicas": 3, "reconcile": reconcile });
        let desired = validated(&with_spec(spec), claimless());
        let mut observed = converged(&desired);
        // A new pod, a pod whose claim was created again before it started, and a pod that is being
        // deleted.
        observed.pods[0].volume_id = None;
        observed.claims[1].uid = "restored".to_owned();
        observed.pods[2].volume_id = None;
        observed.pods[2].leaving = true;

        let plan = plan(&desired, &observed);
        assert_eq!(
            words(&plan),
            ["tell orders-0 claim-0", "tell orders-1 restored"]
        );
        let is_quiet = matches!(Outcome::done(&plan), Outcome::Done { changed: false, .. });
        assert!(is_quiet, "it is no change of the cluster");
    }
}

/// The id of the volume needs another pod template, which restarts the brokers. So they get it only
/// together with another image.
#[test]
fn running_brokers_are_told_together_with_another_image() {
    let running = |image: &str, tells_volume| References {
        running: Some(Running {
            image: image.to_owned(),
            resources: Default::default(),
            tells_volume,
            tells_zone: false,
            mounts_access: true,
        }),
        ..claimless()
    };
    let kept = validated(&cluster(), running(DEFAULT_IMAGE, false));
    assert!(settings(&kept)["configMap"].is_object());
    let mut observed = converged(&kept);
    observed.pods[0].volume_id = None;
    assert_eq!(plan(&kept, &observed), Plan::default());

    for references in [
        running(DEFAULT_IMAGE, true),
        running("millrace:0.1.0", false),
        claimless(),
    ] {
        let told = validated(&cluster(), references);
        assert!(settings(&told)["projected"].is_object());
    }
}
