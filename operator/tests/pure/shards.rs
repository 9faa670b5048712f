//! Tests how the number of shards is raised.

use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{Copying, Leader, Observed, References, View};
use millrace_operator::{condition, reasons};
use serde_json::json;

use crate::statuses::{of, says};
use crate::support::{claimless, converged, plan, validated, with_spec, words};

/// The spec of a cluster whose pods were created with four shards.
fn asking(shards: Option<u32>) -> Desired {
    let references = References {
        shards_setting: Some(4),
        ..claimless()
    };
    let spec = json!({ "replicas": 3, "config": { "shards": shards } });
    validated(&with_spec(spec), references)
}

/// That cluster at feature level 4, before any change of its spec.
fn running() -> Observed {
    let mut observed = converged(&asking(Some(4)));
    let view = view(&mut observed);
    (view.feature_level, view.ordinary_shards) = (4, Some(4));
    observed
}

fn view(observed: &mut Observed) -> &mut View {
    observed.view.as_mut().unwrap()
}

/// Adds shards with so many copies. Those with fewer than three have a replication of their own.
fn add(observed: &mut Observed, count: u32, copies: u32) {
    let view = view(observed);
    let mut shard = view.shards[&1].clone();
    shard.voters.truncate(copies as usize);
    (shard.copies, shard.has_own_replication) = (copies, copies < 3);
    for _ in 0..count {
        let next = u32::try_from(view.shards.len()).unwrap();
        view.shards.insert(next, shard.clone());
    }
    view.ordinary_shards = view.ordinary_shards.map(|it| it + count * (copies / 3));
}

/// Checks that the operator does nothing, and returns its warning.
fn warning(shards: u32, observed: &Observed) -> String {
    let desired = asking(Some(shards));
    assert_eq!(words(&plan(&desired, observed)), [""; 0]);
    let status = of(&desired, observed, None);
    assert_eq!(says(&status, "Warning").1, reasons::SHARDS_UNCHANGED);
    let warning = condition::find(&status.conditions, "Warning").unwrap();
    warning.message.clone()
}

#[test]
fn a_higher_number_is_sent_to_the_brokers_and_changes_no_object_and_no_pod() {
    let (desired, mut observed) = (asking(Some(18)), running());
    assert_eq!(words(&plan(&desired, &observed)), ["shards 18"]);
    assert_eq!(of(&desired, &observed, None).shards, Some(4));

    add(&mut observed, 14, 3);

    assert_eq!(words(&plan(&desired, &observed)), [""; 0]);
    assert_eq!(of(&desired, &observed, None).shards, Some(18));
}

#[test]
fn a_spec_without_a_number_gives_a_new_cluster_the_default_and_leaves_an_old_one_alone() {
    assert_eq!(validated(&with_spec(json!({})), claimless()).shards, 18);
    assert_eq!(words(&plan(&asking(None), &running())), [""; 0]);
}

#[test]
fn the_number_is_not_raised_while_the_catalogue_has_no_leader() {
    let mut observed = running();
    view(&mut observed).shards.get_mut(&0).unwrap().leader = Leader::Nobody;
    let steps = words(&plan(&asking(Some(18)), &observed));
    assert!(!steps.contains(&"shards 18".to_owned()), "{steps:?}");
}

#[test]
fn a_number_that_the_brokers_would_refuse_is_a_warning() {
    let mut observed = running();
    let lower = warning(2, &observed);
    assert!(lower.contains("keeps 4 shards: their number cannot be"));

    add(&mut observed, 2, 1);
    assert!(warning(255, &observed).contains("leave space for 254"));

    view(&mut observed).feature_level = 3;
    assert!(warning(8, &observed).contains("needs feature level 4"));
}

#[test]
fn an_added_shard_needs_all_copies_although_it_comes_behind_one_that_does_not() {
    let (desired, mut observed) = (asking(Some(5)), running());
    add(&mut observed, 1, 1);
    add(&mut observed, 1, 3);
    assert_eq!(view(&mut observed).thin(&desired), [""; 0]);

    let added = view(&mut observed).shards.get_mut(&6).unwrap();
    added.voters.truncate(2);
    added.copies = 2;

    assert_eq!(view(&mut observed).thin(&desired), ["6"]);
}

#[test]
fn the_status_says_what_is_left_to_copy_and_for_how_long() {
    let (desired, mut observed) = (asking(Some(4)), running());
    assert_eq!(of(&desired, &observed, None).copying, None);
    for (mebibytes, text) in [
        (0, "120Gi left"),
        (150, "120Gi, 14m left"),
        (10, "120Gi, 4h left"),
    ] {
        view(&mut observed).copying = Some(Copying {
            left_bytes: 120 << 30,
            bytes_per_second: mebibytes << 20,
        });
        assert_eq!(of(&desired, &observed, None).copying.unwrap(), text);
    }
}
