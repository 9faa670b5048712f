//! The settings of policies as text, the same for the command line and the web UI.

use std::time::Duration;

use crate::DELIVERIES_UNLIMITED;
use crate::v1::queue_policy::Target;
use crate::v1::queue_rules::Overflow;
use crate::v1::queue_spec::DeadLetter;
use crate::v1::setting_source::Kind;
use crate::v1::topology_object::Spec;
use crate::v1::{
    AmqpType, DeclaredBy, DescribeResponse, PolicySettings, QueueAlerts, QueuePolicy, QueueSpec,
    SettingSource,
};

impl PolicySettings {
    /// The part of a declaration that policies can change.
    #[must_use]
    pub fn of(spec: &QueueSpec) -> Self {
        let (rules, limits) = (
            spec.rules.unwrap_or_default(),
            spec.limits.unwrap_or_default(),
        );
        Self {
            ttl: rules.ttl,
            max_messages: limits.max_messages,
            max_bytes: limits.max_bytes,
            max_deliveries: spec.delivery.unwrap_or_default().max_deliveries,
            unused_ttl: spec.unused_ttl,
            bury_expired: rules.bury_expired,
            overflow: Some(rules.overflow),
            dead_letter: spec.dead_letter.clone(),
            consumer_timeout: spec.consumer_timeout,
            ..Self::default()
        }
    }

    /// The fields that are set, by their names in YAML.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let count = |count: u64| (count > 0).then(|| count.to_string());
        let deliveries = match self.max_deliveries {
            DELIVERIES_UNLIMITED => Some("no limit".to_owned()),
            limit => count(limit.into()),
        };
        let overflow = self.overflow.and_then(|it| Overflow::try_from(it).ok());
        let all = [
            ("expiry.after", self.ttl.map(span)),
            (
                "expiry.action",
                self.bury_expired.then(|| "DeadLetter".to_owned()),
            ),
            ("limits.maxMessages", count(self.max_messages)),
            ("limits.maxBytes", count(self.max_bytes)),
            ("limits.overflow", overflow.map(|it| format!("{it:?}"))),
            ("delivery.maxDeliveries", deliveries),
            ("deadLetter", self.dead_letter.as_ref().map(target)),
            ("unusedTTL", self.unused_ttl.map(span)),
            ("delivery.consumerTimeout", self.consumer_timeout.map(span)),
            ("maxAge", self.max_age.map(span)),
            (
                "alternateRef",
                Some(self.alternate.clone()).filter(|it| !it.is_empty()),
            ),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }
}

impl QueueAlerts {
    /// The fields that are set, by their names in YAML.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let disabled: Vec<&str> = self.disabled().map(|it| it.name()).collect();
        let all = [
            ("alerts.oldest", self.oldest.map(span)),
            (
                "alerts.backlog",
                (self.backlog > 0).then(|| self.backlog.to_string()),
            ),
            (
                "alerts.disabled",
                (!disabled.is_empty()).then(|| disabled.join(" ")),
            ),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }

    /// A `QueuePolicy` in YAML that gives one object these alerts, and lets it drop messages.
    #[must_use]
    pub fn drop_policy(&self, target: Target, namespace: &str, name: &str) -> String {
        let mut pattern = String::new();
        for letter in name.chars() {
            match letter {
                '\'' => pattern.push('\''),
                _ if r"\.+*?()|[]{}^$".contains(letter) => pattern.push('\\'),
                _ => {}
            }
            pattern.push(letter);
        }
        let (kind, alerts) = (format!("{target:?}"), self.with_drops());
        let policy = policy_name(&kind, name);
        format!(
            "apiVersion: millrace.dev/v1alpha1\nkind: QueuePolicy\n\
             metadata: {{name: {policy}, namespace: '{namespace}'}}\n\
             spec:\n  applyTo: {kind}\n  pattern: '^{pattern}$'\n  priority: 1000\n  {alerts}\n"
        )
    }

    /// The same for the declaration of a queue to which no policy gives alerts.
    #[must_use]
    pub fn drop_setting(&self) -> String {
        format!(
            "# In the queue's declaration:\nspec:\n  {}\n",
            self.with_drops()
        )
    }

    fn with_drops(&self) -> String {
        let mut disabled = Vec::from_iter(self.disabled().map(|it| it.name()));
        disabled.push(crate::v1::verdict::Kind::Dropping.name());
        let fields = [
            self.oldest.map(|it| format!("oldest: {}s", it.seconds)),
            (self.backlog > 0).then(|| format!("backlog: {}", self.backlog)),
            Some(format!("disabled: [{}]", disabled.join(", "))),
        ];
        let fields = Vec::from_iter(fields.into_iter().flatten());
        format!("alerts: {{{}}}", fields.join(", "))
    }
}

/// A name that Kubernetes takes. It ends with a hash if it cannot contain the object's name.
fn policy_name(kind: &str, name: &str) -> String {
    let plain = name.chars().map(|it| it.to_ascii_lowercase());
    let plain = plain.map(|it| if it.is_ascii_alphanumeric() { it } else { '-' });
    let (plain, kind) = (String::from_iter(plain.take(32)), kind.to_lowercase());
    if plain == name {
        return format!("{kind}-{plain}-may-drop");
    }
    let hash = (name.bytes()).fold(0_u32, |hash, it| hash.wrapping_mul(31) ^ u32::from(it));
    format!("{kind}-{plain}-may-drop-{hash:x}")
}

impl QueuePolicy {
    /// A short text for each setting, such as `expiry.after at most 1h`.
    #[must_use]
    pub fn setting_texts(&self) -> Vec<String> {
        let defaults = self.defaults.iter().flat_map(PolicySettings::fields);
        let given = defaults.chain(self.alerts.iter().flat_map(QueueAlerts::fields));
        let given = given.map(|(name, value)| format!("{name} {value}"));
        let ceilings = self.ceilings.iter().flat_map(PolicySettings::fields);
        given
            .chain(ceilings.map(|(name, value)| format!("{name} at most {value}")))
            .chain(
                (self.default_queue_type != 0)
                    .then(|| format!("defaultQueueType {:?}", self.default_queue_type())),
            )
            .collect()
    }

    /// True if the policy has a field that brokers below feature level 6 do not know.
    #[must_use]
    pub fn has_rabbitmq_fields(&self) -> bool {
        let is_new = |it: &PolicySettings| {
            it.consumer_timeout.is_some() || it.overflow() == Overflow::DeadLetterNewest
        };
        let is_typed = !self.amqp_types.is_empty() || self.default_queue_type != 0;
        is_typed
            || self.pattern.contains("(?<!")
            || self.defaults.iter().chain(&self.ceilings).any(is_new)
    }

    /// `resource`, `file` or `client`.
    #[must_use]
    pub fn owner_text(&self) -> &'static str {
        match self.declared_by() {
            DeclaredBy::Resource => "resource",
            DeclaredBy::File => "file",
            DeclaredBy::Client | DeclaredBy::Unspecified => "client",
        }
    }

    /// What the policy applies to, in words.
    #[must_use]
    pub fn target_text(&self) -> &'static str {
        match self.apply_to() {
            _ if !self.amqp_types.is_empty() => "RabbitMQ's objects",
            Target::Queues => "queues",
            Target::ClassicQueues => "classic queues",
            Target::QuorumQueues => "quorum queues",
            Target::Groups => "consumer groups",
            Target::Exchanges => "exchanges",
        }
    }
}

impl AmqpType {
    /// The types that a policy of RabbitMQ governs. RabbitMQ passes over a whole policy for a type
    /// of queue that lacks one of its keys.
    #[must_use]
    pub fn governed_by(apply_to: &str, keys: &[&str]) -> Vec<Self> {
        let named: &[Self] = match apply_to {
            "" | "all" => &[Self::Classic, Self::Quorum, Self::Stream, Self::Exchange],
            "queues" => &[Self::Classic, Self::Quorum, Self::Stream],
            "classic_queues" => &[Self::Classic],
            "quorum_queues" => &[Self::Quorum],
            "streams" => &[Self::Stream],
            "exchanges" => &[Self::Exchange],
            _ => &[],
        };
        let takes_all = |kind: &Self| keys.iter().all(|key| kind.takes(key));
        named.iter().copied().filter(takes_all).collect()
    }

    fn takes(self, key: &str) -> bool {
        match key {
            _ if self == Self::Exchange => true,
            "max-age" | "stream-max-segment-size-bytes" | "initial-cluster-size" => {
                self == Self::Stream
            }
            "delivery-limit"
            | "dead-letter-strategy"
            | "max-in-memory-length"
            | "max-in-memory-bytes"
            | "target-group-size" => self == Self::Quorum,
            "max-priority" | "queue-mode" | "queue-master-locator" => self == Self::Classic,
            _ if key.starts_with("ha-") => self == Self::Classic,
            "expires"
            | "message-ttl"
            | "dead-letter-exchange"
            | "dead-letter-routing-key"
            | "max-length"
            | "overflow" => self != Self::Stream,
            _ => true,
        }
    }
}

impl QueueSpec {
    /// True if a client of RabbitMQ has declared the queue with an argument. `entry` is the start
    /// of its entry in a table of AMQP: the length of its name, and the name.
    #[must_use]
    pub fn has_argument(&self, entry: &[u8]) -> bool {
        let mut parts = self.client_arguments.windows(entry.len());
        parts.any(|it| it == entry)
    }

    /// The type for RabbitMQ's clients; `None` for the queues of other protocols.
    #[must_use]
    pub fn rabbitmq_type(&self) -> Option<AmqpType> {
        match self.amqp_type() {
            AmqpType::Unspecified if self.has_argument(b"\x0cx-queue-typeS\0\0\0\x06quorum") => {
                Some(AmqpType::Quorum)
            }
            AmqpType::Unspecified => {
                (!self.client_arguments.is_empty()).then_some(AmqpType::Classic)
            }
            named => Some(named),
        }
    }
}

impl Target {
    /// False for groups and exchanges, which take only alerts.
    #[must_use]
    pub const fn is_for_queues(self) -> bool {
        !matches!(self, Self::Groups | Self::Exchanges)
    }
}

impl DescribeResponse {
    /// The settings of a queue that are in force: its declaration, with what policies make of it.
    #[must_use]
    pub fn effective_queue(&self) -> Option<&QueueSpec> {
        let Spec::Queue(declared) = self.declared.as_ref()?.spec.as_ref()? else {
            return None;
        };
        self.governed
            .as_ref()
            .map_or(Some(declared), |it| it.effective.as_ref())
    }
}

impl SettingSource {
    /// Where the value comes from, in words.
    #[must_use]
    pub fn origin_text(&self) -> String {
        match self.kind() {
            Kind::Protocol => "default of the protocol".to_owned(),
            Kind::Declaration => "declaration".to_owned(),
            Kind::Policy => format!("policy {}", self.policy),
            Kind::Ceiling => format!("ceiling of policy {}", self.policy),
        }
    }
}

fn span(wire: prost_types::Duration) -> String {
    let millis = Duration::try_from(wire).unwrap_or_default().as_millis();
    let units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    match units
        .iter()
        .find(|it| millis > 0 && millis.is_multiple_of(it.0))
    {
        Some((size, unit)) => format!("{}{unit}", millis / size),
        None => format!("{millis}ms"),
    }
}

fn target(dead: &DeadLetter) -> String {
    let target = match (dead.queue.as_str(), dead.topic.as_str()) {
        _ if dead.drop => "dropped",
        _ if dead.by_subject => "the queue that the subject names",
        ("", "") if dead.subject.is_some() => "each queue's own target",
        ("", "") => "its own dead-letter queue",
        ("", address) | (address, _) => address,
    };
    let limits = dead.limits.unwrap_or_default();
    let limits = [
        (limits.max_messages, "messages"),
        (limits.max_bytes, "bytes"),
    ];
    let limits = limits.iter().filter(|it| it.0 > 0);
    let mut parts = vec![target.to_owned()];
    parts.extend(limits.map(|(count, unit)| format!("up to {count} {unit}")));
    parts.extend(dead.subject.iter().map(|it| format!("with subject {it}")));
    parts.join(" ")
}
