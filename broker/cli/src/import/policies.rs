//! Finds the policy and the operator policy of a queue or exchange, as RabbitMQ 4 does.

use serde_json::{Map, Value};

use super::definitions::{Definitions, ExportedObject, OPERATOR_POLICY, host, named, text};
use super::findings::Findings;
use super::pattern::NamePattern;

/// What a policy can apply to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ObjectType {
    Exchange,
    Classic,
    Quorum,
    Stream,
}

/// The policies and the operator policies, each with the highest priority first.
#[derive(Debug)]
pub(super) struct Policies<'a>([Vec<Policy<'a>>; 2]);

#[derive(Debug)]
struct Policy<'a> {
    vhost: &'a str,
    apply_to: &'a str,
    priority: i64,
    pattern: NamePattern,
    definition: &'a Map<String, Value>,
}

impl<'a> Policies<'a> {
    pub(super) fn new(definitions: &'a Definitions, findings: &mut Findings) -> Self {
        let mut all = [Vec::new(), Vec::new()];
        for policy in &definitions.policies {
            all[0].extend(Policy::new("policy", policy, Some(policy), findings));
        }
        for parameter in &definitions.parameters {
            if text(parameter, "component") == OPERATOR_POLICY {
                let fields = parameter.get("value").and_then(Value::as_object);
                all[1].extend(Policy::new("operator policy", parameter, fields, findings));
            }
        }
        for policies in &mut all {
            policies.sort_by_key(|policy| std::cmp::Reverse(policy.priority));
        }
        Self(all)
    }

    /// The definitions of the policy and of the operator policy that count for an object.
    pub(super) fn of(
        &self,
        object: &ExportedObject,
        kind: ObjectType,
    ) -> impl Iterator<Item = &'a Map<String, Value>> {
        let first = |policies: &[Policy<'a>]| {
            let found = policies.iter().find(|policy| policy.covers(object, kind));
            found.map(|policy| policy.definition)
        };
        [first(&self.0[0]), first(&self.0[1])].into_iter().flatten()
    }
}

impl<'a> Policy<'a> {
    /// `entry` has the name and the virtual host, and `fields` the rest.
    fn new(
        kind: &str,
        entry: &'a Map<String, Value>,
        fields: Option<&'a Map<String, Value>>,
        findings: &mut Findings,
    ) -> Option<Self> {
        let subject = named(kind, text(entry, "name"), host(entry));
        let policy = fields.and_then(|fields| {
            Some(Self {
                vhost: host(entry),
                apply_to: text(fields, "apply-to"),
                priority: fields.get("priority").map_or(Some(0), Value::as_i64)?,
                pattern: NamePattern::new(fields.get("pattern")?.as_str()?)?,
                definition: fields.get("definition")?.as_object()?,
            })
        });
        if policy.is_some() {
            let text = "is written into the resources that it matches. What clients declare by \
                        themselves does not get it";
            findings.note(&subject, text);
        } else {
            let why = "its pattern, priority or definition cannot be read, so its objects have \
                       the next policy that matches";
            findings.lose(&subject, why);
        }
        policy
    }

    fn covers(&self, object: &ExportedObject, kind: ObjectType) -> bool {
        let is_of_type = match self.apply_to {
            "" | "all" => true,
            "exchanges" => kind == ObjectType::Exchange,
            "queues" => kind != ObjectType::Exchange,
            "classic_queues" => kind == ObjectType::Classic,
            "quorum_queues" => kind == ObjectType::Quorum,
            "streams" => kind == ObjectType::Stream,
            _ => false,
        };
        is_of_type
            && self.vhost == object.vhost
            && !self.definition.keys().any(|key| kind.refuses(key))
            && self.pattern.matches(&object.name)
    }
}

impl ObjectType {
    /// True if RabbitMQ passes over a whole policy with this key for such an object.
    fn refuses(self, key: &str) -> bool {
        match key {
            _ if self == Self::Exchange => false,
            "max-age" | "stream-max-segment-size-bytes" | "initial-cluster-size" => {
                self != Self::Stream
            }
            "delivery-limit"
            | "dead-letter-strategy"
            | "max-in-memory-length"
            | "max-in-memory-bytes"
            | "target-group-size" => self != Self::Quorum,
            "max-priority" | "queue-mode" | "queue-master-locator" => self != Self::Classic,
            _ if key.starts_with("ha-") => self != Self::Classic,
            "expires"
            | "message-ttl"
            | "dead-letter-exchange"
            | "dead-letter-routing-key"
            | "max-length"
            | "overflow" => self == Self::Stream,
            _ => false,
        }
    }
}
