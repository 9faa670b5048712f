//! Tests that lost volumes and machines lead neither to silent loss nor to a dead end.

use millrace_operator::cluster::build;
use millrace_operator::cluster::object::Kind;
use millrace_operator::reasons;
use serde_json::{Value, json};

use crate::model::World;
use crate::support::{node, plan, words};

/// A value of `spec.update` whose window opens after the end of every test.
pub(crate) fn closed_window() -> Value {
    json!({ "windows": [{ "schedule": "0 22 * * *", "duration": "1h" }] })
}

fn replace_machines(world: &mut World, ordinals: &[u32]) {
    ordinals.iter().for_each(|it| world.lose_machine(*it));
    world.delete_nodes();
    world.settle();
    ordinals.iter().for_each(|it| world.replace(*it));
    world.settle();
}

/// Changes the spec, and runs until the operation has drained or cordoned its first node.
fn begin(world: &mut World, field: &str, value: Value) {
    world.set(field, value);
    let has_begun = (0..5).any(|_| {
        world.tick(usize::MAX);
        world.status().operation.is_some()
    });
    assert!(has_begun);
}

#[test]
fn an_adoption_is_recorded_and_changes_no_object_and_no_pod() {
    let world = World::new(3, 0);
    assert!(world.status().founding.as_ref().is_some_and(|it| it.done));
    assert_eq!(words(&plan(&world.desired, &world.observed)), [""; 0]);
}

#[test]
fn an_adopted_cluster_that_loses_all_claims_does_not_begin_empty() {
    for replicas in [1, 3] {
        let mut world = World::new(replicas, 0);
        // The status that 0.3.0 has left.
        world.observed.status.as_mut().unwrap().founding = None;
        (0..replicas).for_each(|it| world.lose_volume(it));
        world.tick(0);
        world.observed.status.as_mut().unwrap().founding = None;
        world.settle();
        assert_eq!(world.says("Ready"), ("False", reasons::DATA_LOST));
        assert!(world.condition("Ready").message.contains("spec.restore"));

        // Nor does a new BrokerCluster that takes the old id from the empty claims.
        world.observed.status = Some(Default::default());
        world.settle();
        assert_eq!(world.says("Ready"), ("False", reasons::DATA_LOST));
    }
}

#[test]
fn two_lost_volumes_need_a_recovery_that_is_done_when_the_shards_have_leaders() {
    let mut world = World::new(3, 0);
    world.lose_volume(0);
    world.lose_volume(2);
    world.settle();
    assert!(world.observed.view.is_some());
    assert_eq!(world.says("Ready"), ("False", reasons::RECOVERY_NEEDED));

    // The operator is killed between the record and the order.
    world.obey().unwrap();
    world.tick(1);
    world.tick(usize::MAX);
    assert_eq!(world.says("Ready"), ("False", reasons::RECOVERING));
    assert_eq!(world.status().recovery.as_ref().unwrap().state, "Ordered");
    world.settle();
    world.assert_repaired();
}

#[test]
fn two_lost_machines_count_as_lost_only_when_they_are_named() {
    let mut world = World::new(3, 0);
    world.lose_machine(0);
    replace_machines(&mut world, &[1]);
    assert_eq!(world.says("Stable"), ("False", reasons::REPLACE_BLOCKED));

    world.replace(0);
    world.settle();
    assert_eq!(world.says("Ready"), ("False", reasons::RECOVERY_NEEDED));
    world.obey().unwrap();
    world.settle();
    world.assert_repaired();
}

#[test]
fn a_replacement_takes_over_the_restart_of_the_lost_or_of_another_broker() {
    for lost in [0, 1] {
        let mut world = World::new(3, 0);
        begin(&mut world, "image", json!("millrace:next"));
        world.set("update", closed_window());
        replace_machines(&mut world, &[lost]);

        assert_eq!(world.status().replaced_nodes, [node(lost)]);
        assert_eq!(world.says("Stable"), ("False", reasons::AWAITING_WINDOW));
        assert!(world.brokers.nodes.values().all(|it| !it.is_drained));
    }
}

#[test]
fn a_recovery_undrains_the_broker_whose_restart_it_has_taken_over() {
    let mut world = World::new(3, 0);
    begin(&mut world, "image", json!("millrace:next"));
    world.set("update", closed_window());
    replace_machines(&mut world, &[1, 2]);
    world.obey().unwrap();
    world.settle();

    assert_eq!(world.says("Stable"), ("False", reasons::AWAITING_WINDOW));
    assert!(!world.brokers.nodes[&node(0)].is_drained);
}

#[test]
fn a_named_broker_that_serves_shows_as_blocked_and_keeps_its_disk_through_a_restart() {
    let mut world = World::new(3, 0);
    world.replace(0);
    begin(&mut world, "image", json!("millrace:next"));
    assert_eq!(world.says("Stable"), ("False", reasons::REPLACE_BLOCKED));

    world.settle();
    assert_eq!(world.status().updated_replicas, 3);
    assert_eq!(world.observed.claims[0].uid, "claim-0");
}

#[test]
fn an_only_copy_is_deleted_after_a_confirmation_and_maintenance_goes_on() {
    let mut world = World::new(4, 1);
    world.set("recover", json!({ "confirm": "0123456789abcdef" }));
    replace_machines(&mut world, &[3]);
    assert_eq!(world.says("Ready"), ("True", reasons::LOSS_UNCONFIRMED));
    let text = &world.condition("Ready").message;
    assert!(
        text.contains("data-orders-3 has the only copy of shards 4."),
        "{text}"
    );

    world.obey().unwrap();
    world.settle();
    assert_eq!(world.status().replaced_nodes, [node(3)]);
    world.set("image", json!("millrace:next"));
    world.set("replicas", json!(3));
    world.settle();
    world.assert_repaired();
    let mut usual = build::objects(&world.desired).into_iter();
    let budget = usual
        .find(|it| it.kind == Kind::PodDisruptionBudget)
        .unwrap();
    assert_eq!(
        world.observed.objects[&(budget.kind, budget.name)]["spec"],
        budget.body["spec"]
    );
}

#[test]
fn a_sound_only_copy_in_a_pod_that_is_not_ready_is_kept() {
    let mut world = World::new(3, 1);
    world.replace(2);
    world.observed.pods[2].ready = false;
    let waiting = plan(&world.desired, &world.observed).waiting.unwrap();
    assert_eq!(waiting.reason, reasons::LOSS_UNCONFIRMED);
}

#[test]
fn one_confirmation_lets_a_lost_shard_begin_empty_at_feature_level_5() {
    let losses: [fn(&mut World); 2] = [|it| it.lose_volume(2), |it| replace_machines(it, &[2])];
    for lose in losses {
        let mut world = World::new(3, 1);
        world.brokers.feature_level = 5;
        lose(&mut world);
        world.settle();
        assert_eq!(world.says("Ready"), ("True", reasons::LOSS_UNCONFIRMED));

        world.obey().unwrap();
        world.settle();
        assert_eq!(world.says("Stable").0, "True");
        assert!(!world.brokers.nodes.contains_key(&node(2)));
        assert!(
            world
                .status()
                .conditions
                .iter()
                .all(|it| it.type_ != "Warning")
        );
    }
}

#[test]
fn either_of_two_brokers_recovers_the_cluster_with_one_order() {
    for lost in [0, 1] {
        let mut world = World::new(2, 0);
        world.lose_volume(lost);
        world.settle();
        world.obey().unwrap();
        world.settle();
        world.assert_repaired();
    }
}
