//! Checks limits of a whole cluster that the resources of one text can exceed. Brokers refuse what
//! is beyond them: in Kubernetes with a condition, without Kubernetes when they start.

use std::collections::{BTreeMap, BTreeSet};

use millrace_types::{BOUND_QUEUES_MAX, LOGS_MAX, QUEUE_LOGS};
use serde_json::Value;

use super::references::{Name, name};
use super::report::Problem;
use super::violation::Violation;
use crate::documents::Document;
use crate::path::Path;

/// Reports, for each limit, the first resource that exceeds it.
pub(super) fn exceeded(accepted: &[(Document, Value)]) -> Vec<Problem> {
    let mut logs: BTreeMap<String, usize> = BTreeMap::new();
    let mut queues: BTreeMap<(String, String), usize> = BTreeMap::new();
    let mut seen: BTreeSet<Name> = BTreeSet::new();
    let mut problems = Vec::new();
    for (document, object) in accepted {
        let name = name(object);
        let namespace = name.1.clone();
        if !seen.insert(name) {
            continue;
        }
        let mut refuse = |at, message: String| {
            problems.push(Problem::new(document, Violation::invalid(at, message)));
        };
        let spec = Path::root().field("spec");
        let all = logs.entry(object["spec"]["clusterRef"].to_string());
        let all = all.or_default();
        let before = *all;
        *all += logs_of(object);
        if before <= LOGS_MAX && *all > LOGS_MAX {
            let message = format!(
                "a cluster has at most {LOGS_MAX} queues and partitions, dead-letter queues \
                 included; from here on there are more"
            );
            refuse(spec.clone(), message);
        }
        for (topic, at) in topics(object) {
            let bound = queues.entry((namespace.clone(), topic.to_owned()));
            let bound = bound.or_default();
            *bound += 1;
            if *bound == BOUND_QUEUES_MAX + 1 {
                let at = spec.field("bindings").item(at).field("topic").field("name");
                let message = format!(
                    "a topic has at most {BOUND_QUEUES_MAX} queues bound to it; with this one, \
                     {topic} has more"
                );
                refuse(at, message);
            }
        }
    }
    problems
}

fn logs_of(object: &Value) -> usize {
    match object["kind"].as_str() {
        Some("Queue") => QUEUE_LOGS,
        Some("Topic") if object["spec"]["storage"] == "None" => 0,
        Some("Topic") => object["spec"]["partitions"]
            .as_u64()
            .and_then(|partitions| usize::try_from(partitions).ok())
            .unwrap_or_default(),
        _ => 0,
    }
}

/// The topics that a queue is bound to, each with the index of its first binding.
fn topics(object: &Value) -> BTreeMap<&str, usize> {
    let bindings = object["spec"]["bindings"].as_array();
    let bindings = bindings.into_iter().flatten().enumerate();
    let mut topics = BTreeMap::new();
    for (at, binding) in bindings {
        if let Some(topic) = binding["topic"]["name"].as_str() {
            topics.entry(topic).or_insert(at);
        }
    }
    topics
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::documents;

    fn exceeded_by(count: usize, object: impl Fn(usize) -> Value) -> Vec<String> {
        let document = documents::parse("a: 1").unwrap().remove(0);
        let accepted: Vec<_> = (0..count).map(|n| (document.clone(), object(n))).collect();
        let problems = exceeded(&accepted);
        problems
            .iter()
            .map(|problem| problem.field.clone())
            .collect()
    }

    #[test]
    fn more_queues_than_brokers_bind_to_a_topic_are_one_error_at_the_first_too_many() {
        let bound = |n| {
            json!({
                "kind": "Queue",
                "metadata": { "name": format!("q{n}") },
                "spec": { "bindings": [
                    { "topic": { "name": "a" } },
                    { "topic": { "name": "a" } },
                ] },
            })
        };
        assert_eq!(exceeded_by(BOUND_QUEUES_MAX, bound), [""; 0]);
        let errors = exceeded_by(BOUND_QUEUES_MAX + 2, bound);
        assert_eq!(errors, ["spec.bindings[0].topic.name"]);
    }

    #[test]
    fn more_partitions_than_a_cluster_has_are_an_error() {
        let topic = |n| {
            json!({
                "kind": "Topic",
                "metadata": { "name": format!("t{n}") },
                "spec": { "partitions": 250 },
            })
        };
        assert_eq!(exceeded_by(LOGS_MAX / 250, topic), [""; 0]);
        assert_eq!(exceeded_by(LOGS_MAX / 250 + 2, topic), ["spec"]);
    }
}
