//! Tests of the compiled resources.

use serde_json::json;

use super::*;

fn queue(spec: serde_json::Value) -> Queue {
    serde_json::from_value(json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": "Queue",
        "metadata": { "name": "orders", "namespace": "shop" },
        "spec": spec,
    }))
    .unwrap()
}

fn compiled(spec: serde_json::Value) -> v1::QueueSpec {
    match compile_queue(&queue(spec)).unwrap().spec {
        Some(Spec::Queue(spec)) => spec,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_empty_queue_has_every_default() {
    let spec = compiled(json!({}));
    let delivery = spec.delivery.unwrap();
    assert_eq!(delivery.ack_deadline.unwrap().seconds, 30);
    assert_eq!(
        (delivery.max_in_flight, delivery.max_deliveries),
        (1000, 20)
    );
    let backoff = delivery.backoff.unwrap();
    assert_eq!(backoff.factor_milli, 2000);
    assert_eq!(backoff.max.unwrap().seconds, 300);
    assert_eq!(spec.dedup_window.unwrap().seconds, 120);
    assert_eq!(spec.limits.unwrap().max_message_bytes, 1 << 20);
    assert_eq!(spec.dead_letter.unwrap().queue, "");
    assert_eq!(spec.deletion_policy, i32::from(v1::DeletionPolicy::Orphan));
    assert_eq!(spec.replication, None);
    assert_eq!(compiled(json!({ "replication": 3 })).replication, Some(3));
    assert_eq!(spec.durability, 0);
    let early = compiled(json!({ "durability": "Replicated" }));
    assert_eq!(early.durability(), v1::Durability::Replicated);
    assert_eq!(spec.orphan_ttl, None);
    assert_eq!(spec.rules, None);
    let ttl = compiled(json!({ "orphanTTL": "72h" })).orphan_ttl;
    assert_eq!(ttl.unwrap().seconds, 72 * 3600);
}

#[test]
fn references_become_addresses_in_the_same_namespace() {
    let spec = compiled(json!({
        "bindings": [{ "topic": { "name": "events" }, "headers": [{ "name": "a" }] }],
        "deadLetter": { "queueRef": { "name": "dead" } },
    }));
    assert_eq!(spec.bindings[0].topic, "topic/shop/events");
    assert_eq!(spec.bindings[0].pattern, "#");
    assert_eq!(spec.bindings[0].headers[0].value, None);
    assert_eq!(spec.dead_letter.unwrap().queue, "queue/shop/dead");
}

#[test]
fn a_binding_starts_where_its_declaration_says() {
    use v1::binding::Start;
    let bindings = json!({ "bindings": [
        { "topic": { "name": "a" } },
        { "topic": { "name": "b" }, "start": "Now" },
        { "topic": { "name": "c" }, "start": "2026-12-21T09:00:00+01:00" },
    ]});
    let spec = compiled(bindings);
    let starts = spec.bindings.iter().map(v1::Binding::start);
    assert_eq!(
        starts.collect::<Vec<_>>(),
        [Start::Earliest, Start::Now, Start::At]
    );
    let at = spec.bindings[2].start_at.unwrap();
    assert_eq!((at.seconds, at.nanos), (1_797_840_000, 0));
    let wrong = json!({ "bindings": [{ "topic": { "name": "a" }, "start": "soon" }] });
    assert!(compile_queue(&queue(wrong)).is_err());
}

#[test]
fn a_name_for_clients_takes_the_place_of_the_resources_own() {
    let named = queue(json!({
        "name": "Shop/Orders",
        "bindings": [{ "topic": { "name": "Order Placed" } }],
    }));
    let object = compile_queue(&named).unwrap();
    assert_eq!(object.address, "queue/shop/Shop%2FOrders");
    let Some(Spec::Queue(spec)) = object.spec else {
        panic!("no queue");
    };
    assert_eq!(spec.bindings[0].topic, "topic/shop/Order Placed");
}

#[test]
fn identity_comes_from_the_api_server_or_from_the_address() {
    let mut queue = queue(json!({}));
    let alone = compile_queue(&queue).unwrap();
    assert_eq!(alone.uid, "standalone-7a9a813b98f2462b");
    assert_eq!(alone.generation, 1);

    queue.metadata.uid = Some("8f0c".to_owned());
    queue.metadata.generation = Some(7);
    let served = compile_queue(&queue).unwrap();
    assert_eq!((served.uid.as_str(), served.generation), ("8f0c", 7));
}

#[test]
fn a_file_is_loaded_with_namespaces_and_without_clusters() {
    let yaml = "\
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: { name: main }
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: { name: events, namespace: shop }
spec: { partitions: 3 }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: { name: orders }
spec: {}
";
    let objects = load(yaml).unwrap();
    let addresses: Vec<&str> = objects.iter().map(|o| o.address.as_str()).collect();
    assert_eq!(addresses, ["topic/shop/events", "queue/default/orders"]);
}

#[test]
fn a_wrong_file_is_refused_with_line_and_field() {
    let yaml = "\
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: { name: events }
spec:
  partitions: 0
";
    assert_eq!(
        load(yaml).unwrap_err().to_string(),
        "line 5: Topic events: spec.partitions: 0 is less than 1"
    );
}

#[test]
fn a_field_of_the_wrong_form_is_named() {
    let error = compile_queue(&queue(json!({ "delivery": { "ackDeadline": "soon" } })));
    assert_eq!(
        error.unwrap_err().to_string(),
        "spec.delivery.ackDeadline is no duration"
    );
}
