//! The attribute `RedriveAllowPolicy`: which queues may name a queue in their `RedrivePolicy`. It
//! binds clients of SQS when they set that policy. Other declarations only need the rights.

use millrace_proto::v1;
use serde::{Deserialize, Serialize};

use super::tags;
use crate::fault::{Fault, Shape};
use crate::names::QueueName;

pub(super) const NAME: &str = "RedriveAllowPolicy";
/// Beginning of the labels that keep the policy. A digit follows, because the policy may be longer
/// than one label.
pub(super) const LABEL: &str = "sqs.millrace.dev/redrive-allow-policy-";
/// Upper bound of the source queues, as in Amazon SQS.
const SOURCES_MAX: usize = 10;
/// Longest ARN of a source queue, in bytes. The longest policy then takes nine labels.
const ARN_BYTES_MAX: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
enum Permission {
    AllowAll,
    DenyAll,
    ByQueue,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct AllowPolicy {
    redrive_permission: Permission,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_queue_arns: Option<Vec<String>>,
}

impl AllowPolicy {
    /// Parses the value of the attribute; `None` for an empty one, which removes the policy.
    pub(super) fn read(text: &str) -> Result<Option<Self>, Fault> {
        if text.is_empty() {
            return Ok(None);
        }
        let wrong = |reason: &str| {
            let text = format!("Invalid value for the parameter {NAME}. Reason: {reason}");
            Fault::new(Shape::InvalidAttributeValue, text)
        };
        let policy: Self = serde_json::from_str(text).map_err(|error| wrong(&error.to_string()))?;
        let sources = policy.source_queue_arns.as_deref().unwrap_or_default();
        if (policy.redrive_permission == Permission::ByQueue) == sources.is_empty() {
            return Err(wrong(
                "byQueue needs sourceQueueArns, and no other permission has any.",
            ));
        }
        if sources.len() > SOURCES_MAX || policy.text().len() > (SOURCES_MAX + 1) * ARN_BYTES_MAX {
            return Err(wrong(&format!(
                "Want at most {SOURCES_MAX} ARNs of {ARN_BYTES_MAX} bytes."
            )));
        }
        for arn in sources {
            QueueName::of_arn("sourceQueueArns", arn, "")?;
        }
        Ok(Some(policy))
    }

    /// The policy that a queue has kept.
    pub(super) fn of(spec: &v1::QueueSpec) -> Option<Self> {
        serde_json::from_str(&tags::joined(spec, LABEL)).ok()
    }

    /// True if it says the same as no policy.
    pub(super) fn allows_all(&self) -> bool {
        self.redrive_permission == Permission::AllowAll
    }

    /// Replaces the policy of a queue.
    pub(super) fn keep(policy: Option<&Self>, spec: &mut v1::QueueSpec) {
        tags::split(spec, LABEL, &policy.map(Self::text).unwrap_or_default());
    }

    pub(super) fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// True if `source` may send its dead letters to the queue with this policy. An account id in
    /// an ARN stands for `namespace`, which is that of the latter.
    pub(super) fn allows(&self, source: &QueueName, namespace: &str) -> bool {
        let is_source =
            |arn: &String| QueueName::of_arn(NAME, arn, namespace).as_ref() == Ok(source);
        self.redrive_permission == Permission::AllowAll
            || self.source_queue_arns.iter().flatten().any(is_source)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn by_queue(count: usize) -> String {
        let arns = (0..count).map(|n| format!("arn:aws:sqs:eu-west-1:shop:{n:080}"));
        let arns: Vec<String> = arns.collect();
        json!({"redrivePermission": "byQueue", "sourceQueueArns": arns}).to_string()
    }

    #[test]
    fn a_policy_is_kept_in_as_many_labels_as_it_needs() {
        let mut spec = v1::QueueSpec::default();
        for (text, labels) in [(by_queue(10), 5), (by_queue(1), 1), (String::new(), 0)] {
            let policy = AllowPolicy::read(&text).unwrap();
            AllowPolicy::keep(policy.as_ref(), &mut spec);
            assert_eq!(
                (AllowPolicy::of(&spec), spec.labels.len()),
                (policy, labels)
            );
        }
    }

    #[test]
    fn a_wrong_policy_is_refused() {
        let others = ["{}", r#"{"redrivePermission":"some"}"#].map(str::to_owned);
        let mixed = by_queue(1).replace("byQueue", "allowAll");
        for text in [by_queue(0), by_queue(11), mixed].iter().chain(&others) {
            let fault = AllowPolicy::read(text).unwrap_err();
            assert_eq!(fault.shape, Shape::InvalidAttributeValue, "{text}");
        }
    }
}
