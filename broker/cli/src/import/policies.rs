//! Finds the policy and the operator policy of a queue or exchange, as RabbitMQ 4 does, and turns
//! each policy into a QueuePolicy for the queues that clients declare.

use millrace_crds::NamePattern;
use serde_json::{Map, Value, json};

use super::definitions::{Definitions, ExportedObject, OPERATOR_POLICY, host, named, text};
use super::findings::Findings;
use super::queues::{DELIVERIES_MAX, duration};
use super::resources::{ResourceKey, Resources};
use super::settings::ObjectSettings;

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
    name: &'a str,
    expression: &'a str,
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

    /// Adds a QueuePolicy for each policy that can match a queue.
    pub(super) fn add_resources(&self, resources: &mut Resources<'_>, findings: &mut Findings) {
        let parts = [("policy", "defaults"), ("operator policy", "ceilings")];
        for (policies, (noun, part)) in self.0.iter().zip(parts) {
            for policy in policies {
                let subject = named(noun, policy.name, policy.vhost);
                let kinds = [ObjectType::Classic, ObjectType::Quorum];
                let target = match kinds.map(|kind| policy.is_for(kind)) {
                    [true, true] => "Queues",
                    [true, false] => "ClassicQueues",
                    [false, true] => "QuorumQueues",
                    [false, false] => {
                        findings.note(
                            &subject,
                            "is only written into the resources that it matches",
                        );
                        continue;
                    }
                };
                let mut given = ObjectSettings::of_policy(subject, policy.definition, findings);
                let mut spec = json!({"pattern": policy.expression, "priority": policy.priority});
                spec["applyTo"] = target.into();
                spec[part] = limits(&mut given);
                if part == "defaults" {
                    add_actions(&mut given, &mut spec[part]);
                } else if policies
                    .iter()
                    .any(|it| it.vhost == policy.vhost && it.priority > policy.priority)
                {
                    given.note("its ceilings also hold where a higher operator policy matches");
                }
                given.finish();
                resources.add(
                    ResourceKey::new(policy.vhost, noun, policy.name),
                    spec,
                    findings,
                );
            }
        }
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
                name: text(entry, "name"),
                expression: text(fields, "pattern"),
                vhost: host(entry),
                apply_to: text(fields, "apply-to"),
                priority: fields.get("priority").map_or(Some(0), Value::as_i64)?,
                pattern: NamePattern::new(fields.get("pattern")?.as_str()?).ok()?,
                definition: fields.get("definition")?.as_object()?,
            })
        });
        if policy.is_none() {
            let why = "its pattern, priority or definition cannot be read, so its objects have \
                       the next policy that matches";
            findings.lose(&subject, why);
        }
        policy
    }

    fn covers(&self, object: &ExportedObject, kind: ObjectType) -> bool {
        self.is_for(kind) && self.vhost == object.vhost && self.pattern.matches(&object.name)
    }

    fn is_for(&self, kind: ObjectType) -> bool {
        let is_of_type = match self.apply_to {
            "" | "all" => true,
            "exchanges" => kind == ObjectType::Exchange,
            "queues" => kind != ObjectType::Exchange,
            "classic_queues" => kind == ObjectType::Classic,
            "quorum_queues" => kind == ObjectType::Quorum,
            "streams" => kind == ObjectType::Stream,
            _ => false,
        };
        is_of_type && !self.definition.keys().any(|key| kind.refuses(key))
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

fn limits(given: &mut ObjectSettings<'_>) -> Value {
    let mut all = json!({});
    if let Some(millis) = given.take("message-ttl", Value::as_u64) {
        all["expiry"]["after"] = duration(millis).into();
    }
    if let Some(millis) = given.take("expires", Value::as_u64) {
        all["unusedTTL"] = duration(millis).into();
    }
    if let Some(messages) = given.positive("max-length") {
        all["limits"]["maxMessages"] = messages.into();
    }
    if let Some(bytes) = given.positive("max-length-bytes") {
        all["limits"]["maxBytes"] = bytes.to_string().into();
    }
    if let Some(limit) = given.take("delivery-limit", Value::as_i64) {
        let limit = Some(limit).filter(|it| (0..DELIVERIES_MAX).contains(it));
        all["delivery"]["maxDeliveries"] = limit.map_or(0, |it| it + 1).into();
    }
    all
}

/// Adds what happens to messages beyond the limits.
fn add_actions(given: &mut ObjectSettings<'_>, all: &mut Value) {
    let mut displaced = "DropOldest";
    if let Some(exchange) = given.text("dead-letter-exchange") {
        all["deadLetter"] = match exchange.as_str() {
            "" => json!({"bySubject": true}),
            name => json!({"topicRef": {"name": name}}),
        };
        if let Some(subject) = given.text("dead-letter-routing-key") {
            all["deadLetter"]["subject"] = subject.into();
        }
        displaced = "DeadLetter";
        all["expiry"]["action"] = displaced.into();
    }
    match given.text("overflow").as_deref() {
        None => {}
        Some("drop-head") => all["limits"]["overflow"] = displaced.into(),
        Some(other) => {
            if other != "reject-publish" {
                given.lose(&format!("overflow {other:?} becomes reject-publish"));
            }
            all["limits"]["overflow"] = "Reject".into();
        }
    }
}
