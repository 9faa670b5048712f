//! Finds names that are taken although no resource of their kind has them. Brokers refuse these.

use std::collections::BTreeSet;

use millrace_types::rabbitmq::BUILT_IN;
use millrace_types::rabbitmq::STREAM_SUFFIX;
use serde_json::Value;

use super::references::name;
use super::report::Problem;
use super::violation::Violation;
use crate::documents::Document;
use crate::path::Path;

/// Reports exchanges with the name of a built-in one, and queues with the name of a stream.
pub(super) fn taken(accepted: &[(Document, Value)]) -> Vec<Problem> {
    let place = |object: &Value| {
        let (_, namespace, name) = name(object);
        (object["spec"]["clusterRef"].to_string(), namespace, name)
    };
    let streams = accepted
        .iter()
        .filter(|(_, it)| it["spec"]["amqpStream"] == true);
    let streams: BTreeSet<_> = streams.map(|(_, it)| place(it)).collect();
    let problem = |(document, object): &(Document, Value)| {
        let (cluster, namespace, name) = place(object);
        let is_stream = |suffix: &str| {
            streams.contains(&(
                cluster.clone(),
                namespace.clone(),
                format!("{name}{suffix}"),
            ))
        };
        let message = if object["spec"]["storage"] == "None" && BUILT_IN.contains(&&*name) {
            format!("{name} is built in, and cannot be declared")
        } else if object["kind"] == "Queue" && (is_stream("") || is_stream(STREAM_SUFFIX)) {
            format!("would hide the stream {name} from AMQP clients")
        } else {
            return None;
        };
        let parent = match object["spec"]["name"].is_string() {
            true => "spec",
            false => "metadata",
        };
        let at = Path::root().field(parent).field("name");
        Some(Problem::new(document, Violation::invalid(at, message)))
    };
    accepted.iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_built_in_exchange_and_a_stream_keep_their_names() {
        let resources = [
            ("Topic", "a", "name: amq.topic, storage: None"),
            ("Topic", "log", "amqpStream: true"),
            ("Queue", "log", ""),
            ("Topic", "plain", ""),
            ("Queue", "plain", ""),
        ];
        let text = resources.map(|(kind, name, spec)| {
            format!(
                "apiVersion: millrace.dev/v1alpha1\nkind: {kind}\nmetadata: {{name: {name}}}\n\
                 spec: {{{spec}}}\n"
            )
        });
        let errors = crate::check(&text.join("---\n"), "test").errors;
        let fields: Vec<&str> = errors.iter().map(|it| &*it.field).collect();
        assert_eq!(fields, ["spec.name", "metadata.name"]);
    }
}
