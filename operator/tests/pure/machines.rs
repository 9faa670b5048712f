//! Tests machines that are lost for good, and brokers that share one.

use millrace_operator::cluster::build;
use millrace_operator::cluster::facts::ReplicationWish;
use millrace_operator::reasons;
use serde_json::json;

use crate::model::{Volumes, World};
use crate::repairs::closed_window;

/// A broker on each of these machines.
fn on(machines: &str, own_replication: usize) -> World {
    let mut world = World::new(machines.len().try_into().unwrap(), own_replication);
    world.place(machines, Volumes::Local);
    world
}

/// Lets at least this many seconds pass.
fn run(world: &mut World, seconds: u32) {
    (0..seconds / 5).for_each(|_| world.tick(usize::MAX));
}

fn claims(world: &World) -> Vec<String> {
    let claims = world.observed.claims.iter();
    claims.map(|it| it.uid.clone()).collect()
}

fn is_stalled(world: &World) -> bool {
    let mut conditions = world.status().conditions.iter();
    conditions.any(|it| it.type_ == "Stalled")
}

#[test]
fn a_volume_is_replaced_once_its_node_has_been_gone_for_the_whole_time() {
    let mut world = on("abc", 0);
    let before = claims(&world);
    world.set("replaceLostAfter", json!("7m"));
    world.add_machine();
    world.lose_machine(1);
    run(&mut world, 450);
    assert_eq!(claims(&world), before, "the Node still exists");

    world.delete_nodes();
    run(&mut world, 415);
    assert_eq!(claims(&world), before);
    assert_eq!(world.says("Stable"), ("False", reasons::REPLACING));
    assert!(!is_stalled(&world), "nobody has to act");

    world.settle();
    world.assert_repaired();
    assert_eq!(world.machines_in_use(), 3);
}

#[test]
fn a_volume_stays_without_the_field_or_with_an_only_copy_or_without_a_majority() {
    for (after, own_replication, lost, reason) in [
        (json!(null), 0, &[2][..], reasons::POD_STUCK),
        (json!("1m"), 1, &[2], reasons::REPLACE_BLOCKED),
        (json!("1m"), 0, &[1, 2], reasons::REPLACE_BLOCKED),
    ] {
        let mut world = on("abc", own_replication);
        let before = claims(&world);
        world.set("replaceLostAfter", after);
        lost.iter().for_each(|it| world.lose_machine(*it));
        world.delete_nodes();
        run(&mut world, 330);

        assert_eq!(claims(&world), before);
        assert_eq!(world.condition("Stalled").reason, reason);
    }
}

#[test]
fn two_lost_machines_of_five_are_replaced_one_after_the_other() {
    let mut world = on("abcde", 0);
    // Every shard keeps its majority.
    let all: Vec<String> = world.brokers.nodes.keys().cloned().collect();
    for voters in world.brokers.voters.values_mut() {
        *voters = all.clone();
    }
    world.set("replaceLostAfter", json!("1m"));
    let before = claims(&world);
    world.lose_machine(0);
    world.lose_machine(1);
    world.delete_nodes();
    for _ in 0..40 {
        world.tick(usize::MAX);
        let claims = world.observed.claims.iter();
        let whole = claims.filter(|it| !it.leaving && it.node_id.is_some());
        let joined = world.observed.pods.iter().filter(|pod| pod.ready);
        assert!(whole.count() >= 4 || joined.count() >= 4);
    }
    world.settle();
    world.assert_repaired();
    assert!(claims(&world)[..2].iter().all(|it| !before.contains(it)));
}

#[test]
fn a_move_to_another_class_keeps_each_broker_on_its_own_machine_and_restarts_none() {
    let mut world = on("abc", 1);
    let hash = build::template_hash(&world.desired);
    world.set_class("fast");
    for _ in 0..150 {
        world.tick(usize::MAX);
        let is_restart = |it: &str| it == "RestartPod";
        let status = world.status();
        assert!(!status.operation.iter().any(|it| is_restart(&it.type_)));
        assert!(status.spreading.iter().all(|it| it.uid.is_none()));
    }
    world.assert_repaired();
    assert_eq!(world.machines_in_use(), 3);
    let mut pods = world.observed.pods.iter();
    assert!(pods.all(|it| it.template_hash.as_ref() == Some(&hash)));
}

#[test]
fn a_replacement_on_a_shared_machine_moves_when_a_machine_is_added_and_a_window_is_open() {
    let mut world = on("abc", 0);
    world.lose_machine(2);
    world.repair();
    world.assert_repaired();
    assert_eq!(world.says("Warning"), ("True", reasons::MAJORITY_TOGETHER));

    world.set("update", closed_window());
    world.add_machine();
    world.settle();
    assert_eq!(world.machines_in_use(), 2);

    world.set("update", json!({}));
    world.settle();
    world.assert_repaired();
    assert_eq!(world.machines_in_use(), 3);
    assert_eq!(claims(&world).len(), 3, "the additional claim is kept");
    assert_eq!(world.status().spreading, None);
}

#[test]
fn the_brokers_that_stay_after_scaling_down_are_spread() {
    for volumes in [Volumes::Local, Volumes::Attachable] {
        let mut world = World::new(5, 1);
        world.place("aaabc", volumes);
        let before = claims(&world);
        world.settle();
        assert_eq!(claims(&world), before, "no operation has put them there");

        world.set("replicas", json!(3));
        world.settle();

        world.assert_repaired();
        assert_eq!(world.machines_in_use(), 3, "{volumes:?}");
        assert_eq!(claims(&world) == before, volumes == Volumes::Attachable);
    }
}

#[test]
fn all_brokers_on_one_machine_are_a_warning_if_there_is_another() {
    let mut world = on("aaa", 0);
    assert!(
        world
            .status()
            .conditions
            .iter()
            .all(|it| it.type_ != "Warning")
    );

    world.add_machine();
    world.settle();

    assert_eq!(world.says("Warning"), ("True", reasons::MAJORITY_TOGETHER));
    assert_eq!(world.machines_in_use(), 1);
}

#[test]
fn a_blocked_removal_stalls_five_minutes_after_it_was_blocked() {
    let mut world = World::new(3, 0);
    world.set("update", closed_window());
    world.set("replicas", json!(2));
    run(&mut world, 300);
    let (by, copies) = ("Queue precious".to_owned(), 3);
    world.observed.asked = Some(ReplicationWish { by, copies });
    run(&mut world, 295);
    assert_eq!(
        world.condition("Reconciling").reason,
        reasons::SCALE_DOWN_BLOCKED
    );

    run(&mut world, 10);
    assert_eq!(
        world.condition("Stalled").reason,
        reasons::SCALE_DOWN_BLOCKED
    );

    world.set("replicas", json!(3));
    world.settle();
    world.assert_repaired();
}

#[test]
fn a_move_that_does_not_help_or_whose_additional_broker_does_not_start_is_the_last() {
    for has_helper in [true, false] {
        let mut world = World::new(4, 0);
        world.place("aabc", Volumes::Local);
        world.set("update", json!({ "strategy": "OnDelete" }));
        world.set("replicas", json!(3));
        world.settle();
        // The retained claim of the fourth broker stays pinned to that machine.
        world.lose_machine(3);
        world.delete_nodes();
        if has_helper {
            world.lose_volume(3);
        }
        world.add_full_machine();
        world.set("update", json!({}));
        run(&mut world, 400);

        world.settle();
        world.assert_repaired();
        assert_eq!(world.machines_in_use(), 2);
        assert_eq!(world.status().spreading, None);
    }
}
