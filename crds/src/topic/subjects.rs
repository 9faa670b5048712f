//! The rules that narrow the rights at an exchange to some subjects.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use kube::core::Rule;
use millrace_proto::v1;
use serde::{Deserialize, Serialize};

/// Words with dots between them. Wildcards and names are whole words, and `#` is the last one.
const PATTERN: &str = "^(([^.#*+{}]*|[*]|[{]user[}]|[{]name[}])[.])*\
                       ([^.#*+{}]*|[*#]|[{]user[}]|[{]name[}])$";

/// Grants subjects to users and groups. In a pattern, dots divide words, as `/` divides the levels
/// of MQTT: `*` is one word, and `#` all further ones. The word `{user}` is the caller's name, and
/// `{name}` the same, or for a certificate its `CN`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = has_callers())]
pub struct SubjectRule {
    /// The users that the rule is for; `*` in a name is any text. At most 64. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 255)))]
    pub users: Vec<String>,
    /// The groups whose members the rule is for, likewise. At most 64. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 255)))]
    pub groups: Vec<String>,
    /// Patterns of the subjects that they may publish to. At most 32. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 255), regex(pattern = PATTERN)))]
    pub publish: Vec<String>,
    /// Patterns of the subjects that they may receive. A subscription or binding has to lie wholly
    /// within one of them. At most 32. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 255), regex(pattern = PATTERN)))]
    pub subscribe: Vec<String>,
}

impl From<SubjectRule> for v1::SubjectRule {
    fn from(rule: SubjectRule) -> Self {
        Self {
            users: rule.users,
            groups: rule.groups,
            publish: rule.publish,
            subscribe: rule.subscribe,
        }
    }
}

impl From<v1::SubjectRule> for SubjectRule {
    fn from(rule: v1::SubjectRule) -> Self {
        Self {
            users: rule.users,
            groups: rule.groups,
            publish: rule.publish,
            subscribe: rule.subscribe,
        }
    }
}

fn has_callers() -> Rule {
    Rule::new("has(self.users) || has(self.groups)").message("needs users or groups")
}

/// Rule: only the bindings of a topic exchange tell which subjects they pass on.
pub(super) fn only_for_topic_exchanges() -> Rule {
    Rule::new(
        "!has(self.subjects) || (has(self.storage) && self.storage == 'None' && \
         (!has(self.type) || self.type == 'Topic'))",
    )
    .message("needs storage None and type Topic")
    .field_path(".subjects")
}
