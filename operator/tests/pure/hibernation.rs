//! Tests `spec.hibernate`.

use millrace_operator::reasons;
use serde_json::json;

use crate::model::World;

#[test]
fn a_cluster_wakes_with_the_disks_and_members_that_it_had() {
    let mut world = World::new(3, 1);
    world.set(
        "storage",
        json!({ "retention": { "whenScaled": "Delete" } }),
    );
    let before = (world.observed.claims.clone(), world.brokers.voters.clone());

    world.set("hibernate", json!(true));
    for _ in 0..2 {
        world.tick(usize::MAX);
        assert_eq!(world.says("Stable").0, "False");
    }
    world.set("replicas", json!(1));
    world.settle();
    assert_eq!(world.observed.pods, []);
    assert_eq!(world.says("Stable"), ("True", reasons::HIBERNATED));
    assert_eq!(world.says("Ready"), ("False", reasons::HIBERNATED));

    world.set("replicas", json!(3));
    world.set("hibernate", json!(false));
    world.settle();
    world.assert_repaired();
    assert_eq!(
        (&world.observed.claims, &world.brokers.voters),
        (&before.0, &before.1)
    );
}
