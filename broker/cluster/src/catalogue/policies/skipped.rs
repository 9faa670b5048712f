//! Names the objects that a policy's pattern matches, and that the policy leaves alone. Pure.

use std::collections::BTreeMap;

use millrace_engine::catalogue::Topology;
use millrace_proto::v1::{self, AmqpType, topology_object::Spec};
use millrace_types::Address;
use prost::Message as _;

use super::checked::CheckedPolicy;
use super::rollout::objects_of;
use super::topics::AmqpTopic;

/// Upper bound of the names in a sentence.
const NAMES_MAX: usize = 10;

const CLOSED: &str = "does not govern what YAML declares without takesPolicies";
const FOREIGN: &str = "does not govern what belongs to other protocols, or has subject rules";
const LASTING: &str = "deletes no queue that YAML declares";

impl CheckedPolicy {
    /// A sentence about the policy for each reason, without its subject.
    #[must_use]
    pub fn skipped(&self, topology: &Topology) -> Vec<String> {
        let mut found: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for address in objects_of(topology, &self.given.namespace) {
            let why = topology
                .lookup(&address)
                .and_then(|it| match address.is_queue() {
                    true if self.pattern.matches(address.name()) => {
                        self.skips_queue(v1::TopologyObject::decode(it.wire.clone()).ok()?)
                    }
                    false if !self.given.amqp_types.is_empty() => {
                        self.skips_topic(&address, &AmqpTopic::decode(it.wire)?)
                    }
                    _ => None,
                });
            if let Some(why) = why {
                found.entry(why).or_default().push(address.to_string());
            }
        }
        let sentence = |(why, names): (&str, Vec<String>)| {
            let first = names[..names.len().min(NAMES_MAX)].join(", ");
            match names.len().saturating_sub(NAMES_MAX) {
                0 => format!("{why}: {first}"),
                more => format!("{why}: {first} and {more} more"),
            }
        };
        found.into_iter().map(sentence).collect()
    }

    fn skips_queue(&self, object: v1::TopologyObject) -> Option<&'static str> {
        let (given, Some(Spec::Queue(spec))) = (&self.given, object.spec) else {
            return None;
        };
        let mut settings = given.defaults.iter().chain(&given.ceilings);
        let is_empty = settings.clone().next().is_none() && given.alerts.is_none();
        if is_empty || !self.is_for_queues() {
            return None;
        }
        if spec.takes_policies {
            return settings
                .any(|it| it.unused_ttl.is_some())
                .then_some(LASTING);
        }
        if !object.uid.is_empty() {
            return Some(CLOSED);
        }
        (!given.amqp_types.is_empty() && spec.rabbitmq_type().is_none()).then_some(FOREIGN)
    }

    fn skips_topic(&self, address: &Address, topic: &AmqpTopic) -> Option<&'static str> {
        if !self.changes(topic.kind) || !self.pattern.matches(topic.name(address)) {
            return None;
        }
        (topic.is_closed.then_some(CLOSED)).or(topic.is_foreign().then_some(FOREIGN))
    }

    /// True if the policy has a setting for streams, or for exchanges.
    pub(super) fn changes(&self, kind: AmqpType) -> bool {
        let mut settings = self.given.defaults.iter().chain(&self.given.ceilings);
        self.has_type(kind)
            && settings.any(|it| match kind {
                AmqpType::Exchange => !it.alternate.is_empty(),
                _ => it.max_age.is_some() || it.max_bytes > 0,
            })
    }
}
