//! Tests what goes on while the API server refuses or changes objects.

use millrace_operator::cluster::object::Kind;
use millrace_operator::reasons;
use serde_json::json;

use crate::model::{Rule, World};

fn refusing(what: &str) -> World {
    let mut world = World::new(3, 0);
    world.add_rule(Rule::Refuse(what.to_owned()));
    world
}

fn images(world: &World) -> Vec<&str> {
    world.observed.pods.iter().map(|it| &*it.image).collect()
}

#[test]
fn any_field_may_be_changed_by_admission() {
    let mut world = World::new(1, 0);
    for (object, fields) in world.fields() {
        for field in fields {
            world.add_rule(Rule::Change(object.kind, field));
            world.lose_object(&object);
            world.settle();
            world.assert_stable_or_stalled();
            world.lift_rules();
        }
        world.lose_object(&object);
        world.settle();
        world.assert_repaired();
    }
}

#[test]
fn a_cluster_is_upgraded_behind_a_webhook_that_adds_a_registry() {
    let mut world = World::new(3, 0);
    let image = "/spec/template/spec/containers/0/image".to_owned();
    world.add_rule(Rule::Change(Kind::StatefulSet, image));
    world.set("image", json!("millrace:2"));
    world.settle();

    world.assert_repaired();
    assert_eq!(images(&world), ["a/millrace:2"; 3]);
}

#[test]
fn a_refused_service_or_budget_stops_neither_restarts_nor_scaling() {
    for what in ["Service orders", "PodDisruptionBudget"] {
        let mut world = refusing(what);
        let mut objects = world.fields().into_iter().map(|(object, _)| object);
        world.lose_object(&objects.rfind(|it| it.title().contains(what)).unwrap());
        world.set("image", json!("millrace:2"));
        world.set("replicas", json!(1));
        world.tick(usize::MAX);
        assert_eq!(world.says("Stable"), ("False", reasons::API_FAILED));
        world.settle();

        assert_eq!(images(&world), ["millrace:2"]);
        assert_eq!(world.says("Ready"), ("True", reasons::OBJECT_REFUSED));
        assert!(world.condition("Stalled").message.contains(what));
    }
}

#[test]
fn a_lost_broker_is_replaced_while_a_change_of_the_pods_is_refused() {
    for what in ["StatefulSet", "ConfigMap"] {
        let mut world = refusing(what);
        let before: Vec<String> = images(&world).into_iter().map(str::to_owned).collect();
        world.set("image", json!("millrace:2"));
        world.set(
            "config",
            json!({ "shards": world.desired.shards, "log": "debug" }),
        );
        world.lose_machine(1);
        world.delete_nodes();
        world.settle();
        world.replace(1);
        world.settle();

        assert_eq!(world.status().ready_replicas, 3);
        assert_eq!(images(&world), before);
        assert_eq!(world.says("Stalled"), ("True", reasons::OBJECT_REFUSED));
        world.lift_rules();
        world.settle();
        world.assert_repaired();
    }
}

#[test]
fn pods_that_lose_their_annotations_restart_once_for_a_change() {
    let mut world = World::new(3, 0);
    world.add_rule(Rule::StripPods);
    world.set("image", json!("millrace:next"));
    world.settle();
    world.assert_repaired();
}
