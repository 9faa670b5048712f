//! Attributes and tags of a topic. They are stored as JSON in the `client_data` of its exchange.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::arn::TopicArn;
use super::{boolean, invalid, unsupported_attribute};
use crate::fault::{Fault, Shape};

pub(super) const BY_CONTENT: &str = "ContentBasedDeduplication";
pub(super) const FIFO_TOPIC: &str = "FifoTopic";
const SCOPE: &str = "FifoThroughputScope";
const SIZE: &str = "MaximumMessageSize";
/// The policy of every topic. It grants nothing; Terraform fails on a topic without any.
const POLICY: &str = r#"{"Version":"2012-10-17","Statement":[]}"#;
/// Limits of Amazon SNS.
const MESSAGE_BYTES_DEFAULT: usize = 256 << 10;
const MESSAGE_BYTES: std::ops::RangeInclusive<usize> = 1024..=1 << 20;
const DISPLAY_NAME_CHARS_MAX: usize = 100;
const TAGS_MAX: usize = 50;
/// Upper bound of an exchange's `client_data`.
const ENCODED_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Settings {
    attributes: BTreeMap<String, String>,
    pub(super) tags: BTreeMap<String, String>,
}

impl Settings {
    /// `None` for the data of another protocol.
    pub(super) fn decode(data: &[u8]) -> Option<Self> {
        let plain = data.is_empty().then(Self::default);
        plain.or_else(|| serde_json::from_slice(data).ok())
    }

    pub(super) fn encode(&self) -> Result<Bytes, Fault> {
        let data = serde_json::to_vec(self).unwrap_or_default();
        let text = if self.tags.len() > TAGS_MAX {
            "Could not complete request: tag quota of per resource exceeded".to_owned()
        } else if data.len() > ENCODED_BYTES_MAX {
            format!("Tags and attributes of a topic may take {ENCODED_BYTES_MAX} bytes as JSON.")
        } else {
            return Ok(data.into());
        };
        Err(Fault::new(Shape::Sns("TagLimitExceeded", 400), text))
    }

    /// Checks and sets an attribute. A value that switches a missing feature off is accepted.
    pub(super) fn set(&mut self, topic: &TopicArn, name: &str, value: &str) -> Result<(), Fault> {
        let json = |text: &str| serde_json::from_str::<Value>(text).ok();
        let is_fifo = topic.is_fifo();
        let kept = match (name, value) {
            (FIFO_TOPIC, _) if boolean(name, value)? == is_fifo => return Ok(()),
            (BY_CONTENT, _) if is_fifo => boolean(name, value)?.to_string(),
            (BY_CONTENT, _) if !boolean(name, value)? => return Ok(()),
            (SCOPE, "Topic" | "MessageGroup") if is_fifo => value.into(),
            (SIZE, _)
                if value
                    .parse::<usize>()
                    .is_ok_and(|it| MESSAGE_BYTES.contains(&it)) =>
            {
                value.into()
            }
            ("DisplayName", _) if value.chars().count() <= DISPLAY_NAME_CHARS_MAX => value.into(),
            ("TracingConfig", "PassThrough") => value.into(),
            ("Policy", _) if json(value) == json(POLICY) => return Ok(()),
            ("Policy" | "KmsMasterKeyId" | "DeliveryPolicy" | "ArchivePolicy", "") => return Ok(()),
            (_, "0") if name.ends_with("SuccessFeedbackSampleRate") => return Ok(()),
            (FIFO_TOPIC | BY_CONTENT | SCOPE | SIZE | "DisplayName", _) => {
                let topic = topic.address.name();
                return Err(invalid(format!(
                    "Attributes Reason: {name} of {topic} cannot be {value}"
                )));
            }
            _ => return Err(unsupported_attribute(name, value)),
        };
        self.attributes.insert(name.to_owned(), kept);
        Ok(())
    }

    /// The attributes, with their defaults.
    pub(super) fn shown(&self, topic: &TopicArn) -> BTreeMap<&str, &str> {
        let mut shown = BTreeMap::from([("DisplayName", ""), ("Policy", POLICY)]);
        if topic.is_fifo() {
            shown.extend([(FIFO_TOPIC, "true"), (BY_CONTENT, "true"), (SCOPE, "Topic")]);
        }
        shown.extend(
            self.attributes
                .iter()
                .map(|(name, it)| (name.as_str(), it.as_str())),
        );
        shown
    }

    /// True also for a topic from YAML, which has no way to say it.
    pub(super) fn deduplicates_by_content(&self) -> bool {
        self.attributes
            .get(BY_CONTENT)
            .is_none_or(|it| it == "true")
    }

    pub(super) fn deduplicates_by_group(&self) -> bool {
        self.attributes
            .get(SCOPE)
            .is_some_and(|it| it == "MessageGroup")
    }

    /// For a topic from YAML, whose own limit holds instead.
    pub(super) fn with_largest_messages(mut self) -> Self {
        (self.attributes).insert(SIZE.to_owned(), MESSAGE_BYTES.end().to_string());
        self
    }

    pub(super) fn message_bytes_max(&self) -> usize {
        let set = self.attributes.get(SIZE).and_then(|it| it.parse().ok());
        set.unwrap_or(MESSAGE_BYTES_DEFAULT)
    }
}
