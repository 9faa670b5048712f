//! The exchange of `watch` and `last-values`, and the two ways to write its subjects: as Millrace
//! does, or as MQTT does.

use millrace_proto::v1::WatchedMessage;
use millrace_types::{Address, SubjectFilter, swap_separators};
use serde_json::Value;

use crate::exit::Failure;
use crate::{json, target, tell, terminal};

/// The exchange that MQTT's clients use unless their listener names another.
pub(crate) const MQTT_EXCHANGE: &str = "topic/amq.topic";

/// Options that name an exchange, and say how subjects are written.
#[derive(Debug, clap::Args)]
pub(crate) struct Subjects {
    /// The exchange: topic/NAME or topic/NAMESPACE/NAME. MQTT's clients use the default one, unless
    /// their listener names another
    #[arg(short, long, value_name = "ADDRESS", default_value = MQTT_EXCHANGE)]
    exchange: String,
    /// Namespace of the exchange, unless its address has one
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// Write subjects and patterns as MQTT does: devices/+/temp for devices.*.temp. JSON gets the
    /// field `topic`
    #[arg(long)]
    mqtt: bool,
}

impl Subjects {
    pub(crate) fn exchange(&self) -> Result<Address, Failure> {
        exchange(&self.exchange, self.namespace.as_deref())
    }

    /// Reads a pattern of the command line.
    pub(crate) fn filter(&self, text: &str) -> Result<SubjectFilter, Failure> {
        self.warn_of_slashes(text);
        let filter = match self.mqtt {
            true => SubjectFilter::from_mqtt(text),
            false => SubjectFilter::parse_pattern(text),
        };
        filter.map_err(|error| Failure::usage(format_args!("the pattern {text:?} {error}")))
    }

    /// Reads a subject of the command line, as a filter that matches it alone.
    pub(crate) fn exact(&self, text: &str) -> Result<SubjectFilter, Failure> {
        let filter = self.filter(text)?;
        if filter.exact().is_none() {
            return Err(Failure::usage(format_args!(
                "{text:?} has a wildcard, and this action takes one subject"
            )));
        }
        Ok(filter)
    }

    /// A subject as the user writes it.
    pub(crate) fn spelled(&self, subject: &str) -> String {
        match self.mqtt {
            true => swap_separators(subject),
            false => subject.to_owned(),
        }
    }

    pub(crate) fn json(&self, watched: &WatchedMessage) -> Value {
        let mut value = json::watched(watched);
        if self.mqtt {
            value["topic"] = self.spelled(subject_of(watched)).into();
        }
        value
    }

    /// A topic of MQTT is a valid subject too, so without this note it would just match nothing.
    fn warn_of_slashes(&self, text: &str) {
        if !self.mqtt && text.contains('/') && !text.contains('.') {
            let text = terminal::inline(text);
            tell::line(format_args!(
                "{text} is taken as one word: add --mqtt for a topic of MQTT, and name an exchange \
                 with --exchange"
            ));
        }
    }
}

/// The full address of an exchange.
pub(crate) fn exchange(text: &str, namespace: Option<&str>) -> Result<Address, Failure> {
    match target::address(text, namespace)? {
        address @ Address::Topic { .. } => Ok(address),
        address => Err(Failure::usage(format_args!(
            "{address} is a queue: --exchange takes topic/NAME or topic/NAMESPACE/NAME"
        ))),
    }
}

pub(crate) fn subject_of(watched: &WatchedMessage) -> &str {
    watched.message.as_ref().map_or("", |it| &it.subject)
}

pub(crate) fn payload_of(watched: &WatchedMessage) -> &[u8] {
    watched.message.as_ref().map_or(&[], |it| &it.payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_of_mqtt_are_read_and_shown_with_their_separators_swapped() {
        let subjects = Subjects {
            exchange: MQTT_EXCHANGE.to_owned(),
            namespace: Some("team".to_owned()),
            mqtt: true,
        };
        let exchange = subjects.exchange().unwrap();
        assert_eq!(exchange.to_string(), "topic/team/amq.topic");
        assert_eq!(subjects.filter("a/+/#").unwrap().to_string(), "a.*.#");
        assert_eq!(subjects.exact("10.0/up").unwrap().prefix(), "10/0.up");
        assert_eq!(subjects.spelled("10/0.up"), "10.0/up");
        assert!(subjects.exact("a/+").is_err());
    }
}
