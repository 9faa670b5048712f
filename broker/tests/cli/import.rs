//! The import of a file that RabbitMQ 4.2 has exported. Its password hashes are removed.

use std::io::Write as _;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::node::{Node, millrace};

const DEFINITIONS: &str = include_str!("import/definitions.json");

/// Returns the exit code, stdout and stderr.
fn run(line: &str, input: &[u8]) -> (Option<i32>, String, String) {
    let mut command = millrace(&line.split(' ').collect::<Vec<_>>());
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.code(),
        text(output.stdout),
        text(output.stderr),
    )
}

/// The resources, as `topology check` reads them.
fn checked(yaml: &str) -> Vec<Value> {
    let report = millrace_crds::check(yaml, "none");
    assert_eq!(report.errors, []);
    report.objects
}

fn spec(resources: &[Value], name: &str) -> Value {
    let is_named = |it: &&Value| it["metadata"]["name"] == name || it["spec"]["name"] == name;
    let found = resources.iter().find(is_named);
    found.map_or(Value::Null, |it| it["spec"].clone())
}

#[test]
fn objects_keep_their_own_arguments_and_the_rest_is_listed() {
    let (code, yaml, list) = run("import rabbitmq -", DEFINITIONS.as_bytes());
    let resources = checked(&yaml);

    for (name, field, expected) in [
        ("audit", "/limits/maxMessages", json!(1000)),
        ("audit", "/limits/overflow", json!("DropOldest")),
        ("audit", "/takesPolicies", json!(true)),
        ("audit", "/expiry/after", Value::Null),
        ("pdf", "/limits/maxBytes", Value::Null),
        ("orders", "/amqpType", json!("Quorum")),
        ("default-queue-type", "/defaultQueueType", json!("Quorum")),
        ("orders.retry", "/expiry/after", json!("30s")),
        ("orders.retry", "/deadLetter/subject", json!("orders")),
        ("orders", "/delivery/maxDeliveries", json!(6)),
        ("orders", "/delivery/defaultPriority", json!(4)),
        ("orders", "/expiry/after", Value::Null),
        ("invoices", "/delivery/maxDeliveries", json!(21)),
        ("Shop.Mail", "/delivery/maxDeliveries", json!(0)),
        ("Shop.Mail", "/delivery/priorities", json!(10)),
        ("log", "/retention/age", json!("168h")),
        ("log", "/amqpStream", json!(true)),
        ("vhost:Billing_EU", "/internal", json!(true)),
        ("all", "/amqpTypes", json!(["Classic"])),
        ("limits", "/defaults/limits/overflow", json!("Reject")),
        (
            "operator-cap",
            "/ceilings/limits/maxBytes",
            json!("1000000"),
        ),
        ("scratch", "", Value::Null),
    ] {
        let found = spec(&resources, name).pointer(field).cloned();
        assert_eq!(found.unwrap_or_default(), expected, "{name} {field}");
    }
    let lost: Vec<&str> = list
        .lines()
        .filter(|it| it.contains("not carried"))
        .collect();
    assert_eq!((code, lost.len()), (Some(1), 5), "{list}");
    for (line, word) in lost
        .iter()
        .zip(["no internal", "a*b", "key \"\"", "alternate", "west"])
    {
        assert!(line.contains(word), "{line}");
    }
    assert!(!list.contains("amqp://"));
}

#[test]
fn a_broker_routes_by_the_imported_bindings() {
    let node = Node::serving(&run("import rabbitmq -", DEFINITIONS.as_bytes()).1);
    for (exchange, option, queues) in [
        (
            "events",
            "--subject=order.eu.placed",
            "Shop.Mail audit log orders",
        ),
        ("work", "--subject=retry", "orders.retry"),
        ("reports", "--header=kind=invoice", "pdf"),
        ("amq.topic", "--subject=alarm.fire", "audit"),
    ] {
        let said = node.text(&["route", &format!("topic/{exchange}"), option], b"");
        let mut found: Vec<&str> = said
            .lines()
            .filter_map(|it| it.rsplit('/').next())
            .collect();
        found.sort_unstable();
        assert_eq!(found.join(" "), queues);
    }
}

#[test]
fn a_permission_becomes_the_names_that_it_matches() {
    let definitions = DEFINITIONS.as_bytes();
    let (_, yaml, list) = run(
        "import rabbitmq - --print access --vhost /=shop",
        definitions,
    );
    let words: Vec<&str> = yaml.split_whitespace().filter(|it| *it != "-").collect();
    let expected = "users: shop verbs: publish topics: shop/events shop/work \
                    users: shop verbs: consume browse queues: shop/orders shop/orders.retry";
    let home = "homeNamespaces: namespace: shop users: shop";
    assert!(
        words.join(" ").ends_with(&format!("{expected} {home}")),
        "{yaml}"
    );
    assert!(yaml.contains("billing-eu/*") && !yaml.contains("guest"));
    assert!(list.contains("not carried: topic permission"), "{list}");

    let rbac = run("import rabbitmq - --print rbac", definitions).1;
    assert_eq!(rbac.matches("kind: RoleBinding").count(), 2);
    assert_eq!(rbac.matches("resourceNames").count(), 2, "{rbac}");
}

#[test]
fn names_that_yaml_could_misread_stay_texts() {
    let names = ["no", "1e3", "007", "~", "a: #b", "1:30"];
    let file = json!({"queues": names.map(|name| json!({"name": name, "arguments": []}))});
    let units = "\u{feff}"
        .encode_utf16()
        .chain(file.to_string().encode_utf16().collect::<Vec<_>>());
    let utf16: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();
    let (code, yaml, list) = run("import rabbitmq -", &utf16);
    assert_eq!(code, Some(0), "{list}");
    let resources = checked(&yaml);
    assert!(names.iter().all(|name| spec(&resources, name).is_object()));
}

#[test]
fn a_wrong_file_or_option_is_named() {
    let hosts = r#"{"vhosts": [{"name": "/"}, {"name": "default"}]}"#;
    for (options, file, code, words) in [
        ("", "{\n\"queues\": [{}]}", 1, "`name` at line 2"),
        ("", r#"{"kind": "Queue"}"#, 1, "has no definitions"),
        ("", hosts, 2, "would share the namespace default"),
        (" --vhost shop=shop", hosts, 2, "no vhost \"shop\""),
    ] {
        let said = run(&format!("import rabbitmq -{options}"), file.as_bytes());
        assert_eq!((said.0, &*said.1), (Some(code), ""), "{file}");
        assert!(said.2.contains(words), "{}", said.2);
    }
}

#[test]
fn a_delivery_limit_above_the_highest_becomes_none() {
    let definitions = DEFINITIONS.replace("delivery-limit\":5", "delivery-limit\":100000");
    let (_, yaml, list) = run("import rabbitmq -", definitions.as_bytes());
    assert_eq!(
        spec(&checked(&yaml), "orders")["delivery"]["maxDeliveries"],
        0
    );
    assert!(
        list.contains("100000 is above 999: there is no limit"),
        "{list}"
    );
}

#[test]
fn only_a_user_of_the_default_exchange_may_publish_to_all_streams() {
    let definitions = DEFINITIONS.replace("^(events|work)$", "^(events|amq.default)$");
    let yaml = run("import rabbitmq - --print access", definitions.as_bytes()).1;
    let words: Vec<&str> = yaml.split_whitespace().filter(|it| *it != "-").collect();
    let expected = "users: shop verbs: publish topics: default/events default/log users:";
    assert!(words.join(" ").contains(expected), "{yaml}");
}
