//! Refuses messages with fields that brokers of an earlier version would ignore or refuse, until
//! the cluster has no such brokers.

use std::fmt::Display;

use millrace_engine::Needs;
use millrace_proto::v1;
use millrace_proto::v1::header::Value;
use millrace_types::{ErrorCode, MESSAGE_LEVEL, Refusal, TEXT_BYTES_MAX, is_subject_word};

/// Checks that all brokers of a cluster with this feature level take a message. `field` is the name
/// of the message.
pub(super) fn check(
    field: &dyn Display,
    message: &v1::Message,
    feature_level: u32,
) -> Result<(), Refusal> {
    if feature_level >= MESSAGE_LEVEL {
        return Ok(());
    }
    let Some(newer) = newer(message) else {
        return Ok(());
    };
    let needs = Needs {
        level: MESSAGE_LEVEL,
        field: newer,
    };
    millrace_node::check_level(feature_level, needs).map_err(|refusal| {
        if refusal.code != ErrorCode::InvalidArgument {
            return refusal;
        }
        let name = format!("{field}.{newer}");
        let message = format!("{field}.{}", refusal.message);
        Refusal { message, ..refusal }.with("field", name)
    })
}

/// Name of a field whose content brokers of version 0.1.0 do not know.
fn newer(message: &v1::Message) -> Option<&'static str> {
    let is_flat = |header: &v1::Header| {
        !matches!(header.value, None | Some(Value::List(_) | Value::Table(_)))
    };
    let fields = [
        ("headers", !message.headers.iter().all(is_flat)),
        ("id", message.id.len() > TEXT_BYTES_MAX),
        ("content_type", message.content_type.len() > TEXT_BYTES_MAX),
        (
            "correlation_id",
            message.correlation_id.len() > TEXT_BYTES_MAX,
        ),
        ("reply_to", message.reply_to.len() > TEXT_BYTES_MAX),
        ("subject", !is_plain_subject(&message.subject)),
    ];
    let found = fields.into_iter().find(|(_, is_newer)| *is_newer);
    message.newer_field().or(found.map(|(name, _)| name))
}

fn is_plain_subject(subject: &str) -> bool {
    subject.is_empty() || subject.split('.').all(is_subject_word)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{field_of, header, rules};
    use super::super::{Rules, message};
    use super::*;

    #[test]
    fn what_older_brokers_do_not_know_waits_for_them() {
        type Change = fn(&mut v1::Message);
        let table: [(&str, Change); 14] = [
            ("priority", |m| m.priority = Some(0)),
            ("ttl", |m| m.ttl = Some(prost_types::Duration::default())),
            ("type", |m| m.r#type = "t".into()),
            ("binary_key", |m| m.binary_key = Some(bytes::Bytes::new())),
            ("no_payload", |m| m.no_payload = true),
            ("produced_at", |m| {
                m.produced_at = Some(prost_types::Timestamp::default());
            }),
            ("headers", |m| {
                m.headers = vec![v1::Header {
                    value: None,
                    ..header("a")
                }]
            }),
            ("headers", |m| {
                let value = Some(Value::Table(v1::HeaderList::default()));
                m.headers = vec![v1::Header {
                    value,
                    ..header("a")
                }];
            }),
            ("id", |m| m.id = "x".repeat(129)),
            ("reply_to", |m| m.reply_to = "x".repeat(129)),
            ("subject", |m| m.subject = "a..b".into()),
            ("subject", |m| m.subject = "a.*".into()),
            ("subject", |m| m.subject = "größe".into()),
            ("subject", |m| m.subject = "x".repeat(64)),
        ];
        for (field, change) in table {
            let mut newer = v1::Message::default();
            change(&mut newer);
            let at = |feature_level| {
                let rules = Rules {
                    feature_level,
                    ..rules()
                };
                message("m", &newer, rules)
            };
            at(MESSAGE_LEVEL).unwrap();
            let refusal = at(MESSAGE_LEVEL - 1).unwrap_err();
            assert_eq!(field_of(&refusal), format!("m.{field}"));
            assert_eq!(refusal.metadata["feature_level"], "3");
            let text = format!("m.{field} needs feature level 3, and the cluster has 2");
            assert!(refusal.message.starts_with(&text), "{refusal}");
            // A new cluster has no level yet. The publish succeeds a moment later.
            let unknown = at(0).unwrap_err();
            assert!(unknown.retry_after_ms.is_some(), "{unknown}");
        }
    }

    #[test]
    fn what_every_broker_knows_needs_no_level() {
        let old = v1::Message {
            payload: "p".into(),
            key: "k".repeat(256),
            subject: format!("{}.a_b-C9", "w".repeat(63)),
            id: "i".repeat(128),
            dedup_id: "d".into(),
            headers: vec![header("a")],
            ..v1::Message::default()
        };
        let rules = Rules {
            feature_level: 0,
            ..rules()
        };
        message("m", &old, rules).unwrap();
    }
}
