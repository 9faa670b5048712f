//! Reads the `metadata` of a trigger. A refusal names the field, and never repeats a number or a
//! credential.

use millrace_cluster::argument::invalid;
use millrace_cluster::{DemandMetric, DemandSource, GroupName, GroupStart, ScaleTrigger};
use millrace_types::{Address, Refusal};

use super::messages::ScaledObjectRef;

/// KEDA replaces the name of a variable by its value in fields whose names end like these.
pub(super) const TOKEN: &str = "tokenFromEnv";
pub(super) const PASSWORD: &str = "passwordFromEnv";
pub(super) const USERNAME: &str = "username";
const FIELDS: [&str; 10] = [
    "queue",
    "group",
    "topic",
    "start",
    "metric",
    "target",
    "activation",
    TOKEN,
    USERNAME,
    PASSWORD,
];
/// Fields that KEDA reads itself, and passes on all the same.
const KEDAS_FIELDS: [&str; 4] = ["scalerAddress", "enableTLS", "unsafeSsl", "tlsCertFile"];
/// Upper bound of `target` and `activation`, so that no product of them overflows in Kubernetes.
const NUMBER_MAX: u64 = 1_000_000_000;
static TIME_UNITS: [(char, u64); 3] = [('s', 1), ('m', 60), ('h', 3_600)];
const BACKLOG_TARGET: u64 = 10;
const AGE_TARGET_SECONDS: u64 = 60;

impl ScaledObjectRef {
    /// The value of a field without the white space around it, as at the end of a Secret's file.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.metadata.get(name).map(|value| value.trim())
    }

    /// # Errors
    /// `INVALID_ARGUMENT` with the field.
    pub(super) fn trigger(&self) -> Result<ScaleTrigger, Refusal> {
        for key in self.metadata.keys().map(String::as_str) {
            if !FIELDS.contains(&key) && !KEDAS_FIELDS.contains(&key) {
                let key: String = key.escape_default().take(64).collect();
                let text = format!("is no field of a trigger; want {}", FIELDS.join(", "));
                return Err(invalid(key, text));
            }
        }
        if self.field(TOKEN).is_some() && self.field(USERNAME).or(self.field(PASSWORD)).is_some() {
            return Err(invalid(TOKEN, "goes without username and passwordFromEnv"));
        }
        let (metric, target) = match self.field("metric") {
            None | Some("Backlog") => (DemandMetric::Backlog, BACKLOG_TARGET),
            Some("Age") => (DemandMetric::Age, AGE_TARGET_SECONDS),
            Some(_) => return Err(invalid("metric", "want Backlog or Age")),
        };
        Ok(ScaleTrigger {
            namespace: self.namespace.clone(),
            source: self.source()?,
            metric,
            target: self.number("target", metric, 1)?.unwrap_or(target),
            activation: self.number("activation", metric, 0)?.unwrap_or(0),
        })
    }

    fn source(&self) -> Result<DemandSource, Refusal> {
        let (queue, group) = (self.address("queue")?, self.field("group"));
        match (queue, group) {
            (Some(_), Some(_)) => Err(invalid("group", "goes without queue")),
            (None, None) => Err(invalid(
                "queue",
                "is missing; a trigger needs queue or group",
            )),
            (Some(queue), None) => {
                let mut others = ["topic", "start"].into_iter();
                match others.find(|field| self.field(field).is_some()) {
                    Some(field) => Err(invalid(field, "goes with group, and not with queue")),
                    None => Ok(DemandSource::Queue(queue)),
                }
            }
            (None, Some(group)) => Ok(DemandSource::Group {
                name: GroupName::new(&self.namespace, group)
                    .map_err(|refusal| invalid("group", refusal.message))?,
                topic: self.address("topic")?,
                start: match self.field("start") {
                    None | Some("Earliest") => GroupStart::Earliest,
                    Some("Latest") => GroupStart::Latest,
                    Some(_) => return Err(invalid("start", "want Earliest or Latest")),
                },
            }),
        }
    }

    /// Reads the field `queue` or `topic`: a name in the ScaledObject's namespace, or an address.
    fn address(&self, kind: &str) -> Result<Option<Address>, Refusal> {
        let Some(text) = self.field(kind) else {
            return Ok(None);
        };
        let rest = text.strip_prefix(kind).and_then(|it| it.strip_prefix('/'));
        let whole = match rest {
            Some(rest) if rest.strip_suffix("/dead").unwrap_or(rest).contains('/') => {
                text.to_owned()
            }
            _ => format!("{kind}/{}/{}", self.namespace, rest.unwrap_or(text)),
        };
        match whole.parse::<Address>() {
            Ok(address) => Ok(Some(address)),
            Err(error) => Err(invalid(kind, error.to_string())),
        }
    }

    /// Reads a number of messages, or a time in seconds.
    fn number(&self, field: &str, metric: DemandMetric, min: u64) -> Result<Option<u64>, Refusal> {
        let Some(text) = self.field(field) else {
            return Ok(None);
        };
        let (units, want) = match metric {
            DemandMetric::Backlog => (&TIME_UNITS[..0], "a whole number of messages"),
            DemandMetric::Age => (&TIME_UNITS[..], "a time like 90s, 5m or 1h, in seconds"),
        };
        let mut units = units.iter();
        let with_unit = units.find_map(|(unit, factor)| Some((text.strip_suffix(*unit)?, *factor)));
        let (digits, factor) = with_unit.unwrap_or((text, 1));
        match digits.parse::<u64>().map(|it| it.saturating_mul(factor)) {
            Ok(number) if (min..=NUMBER_MAX).contains(&number) => Ok(Some(number)),
            _ => Err(invalid(
                field,
                format!("want {want}: {min} to {NUMBER_MAX}"),
            )),
        }
    }
}
