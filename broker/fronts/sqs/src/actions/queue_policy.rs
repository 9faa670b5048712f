//! The attribute `Policy`. Programs that subscribe a queue to a topic also allow SNS to send to it.
//! Such a policy is kept, and has no effect. Any other is refused, since it would not be enforced.

use millrace_proto::v1;
use serde_json::Value;

use super::tags;
use crate::fault::{Fault, Shape};

pub(super) const NAME: &str = "Policy";
/// Beginning of the labels that keep the policy.
pub(super) const LABEL: &str = "sqs.millrace.dev/policy-";
/// As in Amazon SQS. It takes 32 labels.
const BYTES_MAX: usize = 8192;

/// Checks a policy, and returns it without white space. An empty one removes the policy.
pub(super) fn read(text: &str) -> Result<String, Fault> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let fitting = Some(text).filter(|it| it.len() <= BYTES_MAX);
    let Some(policy) = fitting.and_then(|it| serde_json::from_str::<Value>(it).ok()) else {
        let text = format!(
            "Invalid value for the parameter {NAME}: want JSON of {BYTES_MAX} bytes at most."
        );
        return Err(Fault::new(Shape::InvalidAttributeValue, text));
    };
    if !each(&policy["Statement"]).iter().all(lets_sns_send) {
        return Err(Fault::unsupported(
            "The attribute Policy may only allow SNS to send: the cluster has the permissions.",
        ));
    }
    Ok(policy.to_string())
}

/// The policy that a queue has kept; empty if it has none.
pub(super) fn of(spec: &v1::QueueSpec) -> String {
    tags::joined(spec, LABEL)
}

fn lets_sns_send(statement: &Value) -> bool {
    let all = |value: &Value, is_right: fn(&str) -> bool| {
        each(value)
            .iter()
            .all(|it| it.as_str().is_some_and(is_right))
    };
    let mut conditions = fields(&statement["Condition"])
        .filter(|(operator, _)| !operator.contains("Not") && !operator.ends_with("IfExists"))
        .flat_map(|(_, keys)| fields(keys));
    let is_from_topic = conditions.any(|(key, arns)| {
        key.eq_ignore_ascii_case("aws:SourceArn")
            && all(arns, |it| it.split(':').nth(2) == Some("sns"))
    });
    let principal = &statement["Principal"];
    let is_sns = fields(principal).count() == 1
        && all(&principal["Service"], |it| it == "sns.amazonaws.com");
    statement["Effect"] == "Allow"
        && all(&statement["Action"], |it| {
            it.eq_ignore_ascii_case("sqs:SendMessage")
        })
        && (is_sns || is_from_topic)
}

/// In a policy, a single value stands for a list of one.
fn each(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
