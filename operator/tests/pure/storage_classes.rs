//! Tests the move to another StorageClass.

use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::plan;
use millrace_operator::reasons;
use serde_json::json;

use crate::model::{BAD_CLASS, World};
use crate::repairs::closed_window;
use crate::support::{claimless, converged, validated, with_spec};

#[test]
fn no_shard_has_fewer_copies_during_a_move() {
    for replicas in [1, 3] {
        let mut world = World::new(replicas, 1);
        let before = world.observed.view.clone().unwrap().shards;
        world.set_class("fast");
        for _ in 0..200 {
            world.tick(usize::MAX);
            for (number, shard) in &world.observed.view.as_ref().unwrap().shards {
                assert!(shard.copies >= before[number].copies, "shard {number}");
            }
            if world.says("Stable").0 == "True" {
                break;
            }
        }
        world.assert_repaired();
    }
}

#[test]
fn a_wrong_class_and_a_closed_window_leave_the_disks_alone() {
    let mut world = World::new(3, 0);
    let before = world.observed.claims.clone();
    world.set_class(BAD_CLASS);
    world.settle();
    assert_eq!(world.says("Ready").0, "True");
    assert_eq!(
        world.says("Stalled"),
        ("True", reasons::STORAGE_CLASS_MISSING)
    );

    world.set("update", closed_window());
    world.set_class("fast");
    world.settle();
    assert_eq!(world.says("Stable"), ("False", reasons::AWAITING_WINDOW));
    assert_eq!(world.observed.claims[..3], before);

    world.repair();
    world.assert_repaired();
}

#[test]
fn a_class_that_changes_while_there_is_no_stateful_set_moves_the_disks() {
    let mut world = World::new(3, 0);
    let objects = &mut world.observed.objects;
    objects.retain(|(kind, _), _| *kind != Kind::StatefulSet);
    world.set_class("fast");
    world.settle();
    world.assert_repaired();
}

#[test]
fn adopted_claims_of_another_class_stay() {
    let spec = json!({ "replicas": 3, "storage": { "storageClassName": "fast" } });
    let desired = validated(&with_spec(spec), claimless());
    let mut observed = converged(&desired);
    observed.claims[0].class = Some("slow".to_owned());
    assert_eq!(plan(&desired, &observed).steps, []);
}
