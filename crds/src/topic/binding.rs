//! The bindings by which a topic gets the messages of exchanges.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::queue::{SUBJECT_MESSAGE, SUBJECT_RULE, every_subject};
use crate::{Binding, HeaderMatch, Match, SourceRef, TopicRef};

/// Passes on the messages of an exchange whose subject and headers match.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicBinding {
    /// The exchange: a Topic with `storage: None`. It may be created later.
    pub topic: TopicRef,
    /// Compared with the subject of a message as the `type` of the exchange says. At most 255
    /// characters, default `#`.
    #[serde(default = "every_subject")]
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = Rule::new(SUBJECT_RULE).message(SUBJECT_MESSAGE))]
    pub subject: String,
    /// Conditions on the message's headers. At most 16. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub headers: Vec<HeaderMatch>,
    /// Whether all of `headers` must hold, or any one of them. Default: All.
    #[serde(default, rename = "match")]
    pub match_: Match,
    /// A condition in the SQL of JMS that a message also has to fulfil, such as
    /// `region = 'eu' AND total > 100`. At most 4096 bytes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 4096))]
    pub selector: Option<String>,
}

impl From<TopicBinding> for Binding {
    fn from(binding: TopicBinding) -> Self {
        Self {
            topic: SourceRef {
                name: binding.topic.name,
                namespace: None,
            },
            subject: binding.subject,
            headers: binding.headers,
            match_: binding.match_,
            selector: binding.selector,
            start: None,
        }
    }
}
