//! The settings of `millrace declare` against the definitions of the resources.

use clap::Parser;
use millrace_proto::v1::topology_object::Spec;
use prost_types::Duration;
use serde_json::Value;

use super::flags::SettingFlags;
use super::resource::{Compiler, Declaration, REFUSED};

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    flags: SettingFlags,
}

fn compile(compiler: &mut Compiler, kind: &str, line: &str) -> Result<Declaration, String> {
    let line = Line::parse_from(["declare"].into_iter().chain(line.split_whitespace()));
    compiler.settings = line.flags.all(None).unwrap();
    let address = format!("{}/default/a", kind.to_lowercase());
    let compiled = compiler.compile(&address.parse().unwrap());
    compiled.map_err(|failure| failure.to_string())
}

/// Each field that is not an object, with values of its type.
fn samples(prefix: &str, schema: &Value, found: &mut Vec<(String, Vec<String>)>) {
    for (name, field) in schema["properties"].as_object().unwrap() {
        let path = format!("{prefix}{name}");
        if field["properties"].is_object() {
            samples(&format!("{path}."), field, found);
            continue;
        }
        let values = match field.get("items").unwrap_or(field)["enum"].as_array() {
            Some(values) => values.iter().filter_map(Value::as_str).collect(),
            None if field["type"] == "boolean" => vec!["true"],
            None if field["type"] == "string" => vec!["7s"],
            None => vec!["2", "300"],
        };
        found.push((path, values.into_iter().map(str::to_owned).collect()));
    }
}

#[test]
fn each_field_reaches_the_broker_or_is_refused_with_its_reason() {
    // Some fields are valid only beside another one.
    let for_queues = [
        "",
        "--ordering Key --max-messages 5 --set expiry.after=1m --set deadLetter.bySubject=true",
        "--max-messages 5",
    ];
    let mut compiler = Compiler::new(Vec::new());
    for (kind, others) in [
        ("Queue", &for_queues[..]),
        ("Topic", &["", "--set storage=None"][..]),
    ] {
        let mut fields = Vec::new();
        samples("", compiler.schema(kind), &mut fields);
        assert!(fields.len() > 20, "{fields:?}");
        for (path, values) in fields {
            let refused = REFUSED
                .iter()
                .find(|it| path.split('.').next() == Some(it.0));
            let lines = others.iter().flat_map(|other| {
                let set = values.iter().map(|value| format!("--set {path}={value}"));
                set.map(move |set| format!("{other} {set}"))
            });
            let mut results = lines.map(|line| compile(&mut compiler, kind, &line));
            let is_handled = results.any(|result| match (result, refused) {
                (Ok(it), None) => it.unsent.iter().all(|it| it.0 != path),
                (Err(text), Some((_, reason))) => text.contains(reason),
                _ => false,
            });
            assert!(is_handled, "{kind} {path}");
        }
    }
}

#[test]
fn no_default_is_sent_for_the_broker_to_compare() {
    let mut compiler = Compiler::new(Vec::new());
    for kind in ["Queue", "Topic"] {
        let spec = compile(&mut compiler, kind, "").unwrap().object.spec;
        let text = format!("{spec:?}");
        assert!(!text.contains(|c| ('1'..='9').contains(&c)), "{text}");
    }
}

#[test]
fn older_flags_take_values_beyond_the_bounds_of_yaml() {
    let mut compiler = Compiler::new(Vec::new());
    let line = "--ack-deadline 24h15ms --max-deliveries 5000 --dead-letter queue/default/b/dead";
    let Some(Spec::Queue(spec)) = compile(&mut compiler, "Queue", line).unwrap().object.spec else {
        panic!("no queue");
    };
    let delivery = spec.delivery.unwrap();
    let (seconds, nanos) = (86_400, 15_000_000);
    assert_eq!(delivery.ack_deadline, Some(Duration { seconds, nanos }));
    assert_eq!(delivery.max_deliveries, 5000);
    assert_eq!(spec.dead_letter.unwrap().queue, "queue/default/b/dead");
    for line in [
        "--compact --min-compaction-lag 1m --max-compaction-lag 0s --retention 0s",
        "--exchange consistent-hash --alternate topic/b",
        "--partitioner murmur2 --partitions 2 --retention-bytes 1Gi --retention-messages 5",
    ] {
        compile(&mut compiler, "Topic", line).unwrap();
    }
}

#[test]
fn a_wrong_setting_is_named() {
    let mut compiler = Compiler::new(Vec::new());
    for (line, expected) in [
        (
            "--set delivery.ackDeadline=24h",
            "delivery.ackDeadline: must be 1s to 12h",
        ),
        ("--set delivery.maxInFlight=many", "delivery.maxInFlight: "),
        ("--set delivery.onFailure=Park", "Park needs ordering: Key"),
        (
            "--set delivery.backof.max=1m",
            "no field \"backof\", only ackDeadline, backoff",
        ),
        ("--partitions 2", "--partitions is for topics"),
        ("--max-messages 1 --set limits.maxMessages=2", "contradicts"),
    ] {
        let text = compile(&mut compiler, "Queue", line).unwrap_err();
        assert!(text.contains(expected), "{line}: {text}");
    }
}
