//! A subscription as a binding. A fanout exchange compares neither key nor arguments, so the key
//! chooses the form of the messages, and arguments keep the attributes as the client wrote them.

use millrace_proto::v1;
use millrace_proto::v1::binding::Match;

use super::{boolean, filter, unsupported_attribute};
use crate::fault::Fault;

/// Key of the bindings that get notifications in JSON. All others get raw messages.
pub(super) const ENVELOPE_KEY: &str = "sns.envelope";
const RAW_KEY: &str = "sns.raw";
const ENDPOINT: &str = "Endpoint";
const FILTER_POLICY: &str = "FilterPolicy";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Subscription {
    /// ARN of the queue; `None` if YAML or another protocol has made the binding.
    pub(super) endpoint: Option<String>,
    pub(super) is_raw: bool,
    pub(super) filter_policy: Option<String>,
    selector: String,
}

impl Subscription {
    pub(super) fn new(endpoint: &str) -> Self {
        Self {
            endpoint: Some(endpoint.to_owned()),
            ..Self::default()
        }
    }

    pub(super) fn of(binding: &v1::Binding) -> Self {
        let is_own = [ENVELOPE_KEY, RAW_KEY].contains(&binding.pattern.as_str());
        let argument = |name: &str| {
            let found = binding.headers.iter().find(|it| is_own && it.name == name);
            found.and_then(|it| it.value.clone())
        };
        Self {
            endpoint: argument(ENDPOINT),
            is_raw: binding.pattern != ENVELOPE_KEY,
            filter_policy: argument(FILTER_POLICY),
            selector: binding.selector.clone(),
        }
    }

    pub(super) fn into_binding(self) -> v1::Binding {
        let arguments = [
            (ENDPOINT, self.endpoint),
            (FILTER_POLICY, self.filter_policy),
        ];
        let arguments = arguments.into_iter().filter(|(_, value)| value.is_some());
        let arguments = arguments.map(|(name, value)| v1::HeaderMatch {
            name: name.into(),
            value,
            typed: None,
        });
        v1::Binding {
            pattern: if self.is_raw { RAW_KEY } else { ENVELOPE_KEY }.into(),
            headers: arguments.collect(),
            r#match: Match::NotCompared.into(),
            selector: self.selector,
            ..v1::Binding::default()
        }
    }

    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<(), Fault> {
        match (name, value) {
            ("RawMessageDelivery", _) => self.is_raw = boolean(name, value)?,
            (FILTER_POLICY, _) => {
                self.selector = filter::selector(value)?;
                self.filter_policy = (!self.selector.is_empty()).then(|| value.to_owned());
            }
            ("FilterPolicyScope", "MessageAttributes" | "")
            | ("RedrivePolicy" | "DeliveryPolicy" | "ReplayPolicy", "") => {}
            _ => return Err(unsupported_attribute(name, value)),
        }
        Ok(())
    }

    /// True if both get the same messages in the same form.
    pub(super) fn delivers_like(&self, other: &Self) -> bool {
        self.is_raw == other.is_raw && self.selector == other.selector
    }
}
