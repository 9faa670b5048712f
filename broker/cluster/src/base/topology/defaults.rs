//! Adds the defaults of the Kubernetes resources to a client's declaration, and compares the
//! declaration with an existing queue or topic.

use bytes::Bytes;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{self, queue_spec};
use millrace_types::{
    Address, DEDUP_MS_DEFAULT, ErrorCode, IN_FLIGHT_DEFAULT, MESSAGE_BYTES_DEFAULT, Refusal,
};
use prost::Message as _;

use super::overlay::{Difference, overlay};
use crate::base::argument::invalid;

/// The delivery limit of a declaration that names none.
pub(crate) const DELIVERIES: u32 = 20;

/// The declaration with a default in each field that the client has not set.
///
/// # Errors
/// `INVALID_ARGUMENT` if the client has set a field that is not for clients.
pub(crate) fn complete(
    address: &Address,
    asked: &v1::TopologyObject,
) -> Result<v1::TopologyObject, Refusal> {
    if let Some(Spec::Queue(spec)) = &asked.spec
        && !spec.bindings.is_empty()
    {
        return Err(invalid("queue.bindings", "are made with Bind"));
    }
    if let Some(Spec::Topic(spec)) = &asked.spec {
        if !spec.bindings.is_empty() {
            return Err(invalid("topic.bindings", "are made with Bind"));
        }
        if !spec.subscriber_namespaces.is_empty() {
            let text = "are only for Topic resources and topology files";
            return Err(invalid("topic.subscriber_namespaces", text));
        }
    }
    let defaults = if address.is_queue() {
        Spec::Queue(queue())
    } else if exchange_of(asked.spec.as_ref()).is_some() {
        Spec::Topic(exchange())
    } else {
        Spec::Topic(topic())
    };
    let spec = match &asked.spec {
        None => defaults,
        Some(asked) => {
            let (kind, bytes) = encoded(asked);
            if kind != encoded(&defaults).0 {
                return Err(invalid("spec", "is of another kind than the address"));
            }
            let whole = overlay(kind, &encoded(&defaults).1, &bytes).map_err(unreadable)?;
            decoded(asked, &whole.bytes).map_err(unreadable)?
        }
    };
    Ok(v1::TopologyObject {
        address: asked.address.clone(),
        uid: String::new(),
        generation: 1,
        spec: Some(spec),
    })
}

/// The fields of `base`, with those that `over` sets in their place.
pub(crate) fn layered(
    base: &v1::QueueSpec,
    over: &v1::QueueSpec,
) -> Result<v1::QueueSpec, Refusal> {
    let (base, over) = (base.encode_to_vec(), over.encode_to_vec());
    let whole = overlay(".millrace.v1.QueueSpec", &base, &over).map_err(unreadable)?;
    v1::QueueSpec::decode(&whole.bytes[..]).map_err(unreadable)
}

/// Compares the fields that a client has set with an encoded declaration.
///
/// # Errors
/// `DECLARED_DIFFERENTLY` with the first field that differs, and both values.
pub(crate) fn compare(asked: &v1::TopologyObject, existing: &Bytes) -> Result<(), Refusal> {
    let existing = v1::TopologyObject::decode(existing.clone()).map_err(unreadable)?;
    let types = [&asked.spec, &existing.spec].map(|spec| exchange_of(spec.as_ref()));
    let (Some(asked_spec), Some(existing)) = (&asked.spec, &existing.spec) else {
        return Ok(());
    };
    let (kind, bytes) = encoded(asked_spec);
    let whole = overlay(kind, &encoded(existing).1, &bytes).map_err(unreadable)?;
    // The default type is not encoded, so the overlay would miss it.
    let [wants, has] = types.map(|it| it.map_or("unset", |it| it.r#type().as_str_name()));
    let other_type = (types[0].is_some() && wants != has).then(|| Difference {
        field: "exchange.type".to_owned(),
        before: has.to_owned(),
        after: wants.to_owned(),
    });
    let Some(difference) = other_type.or(whole.difference) else {
        return Ok(());
    };
    let address = &asked.address;
    let (field, has, wants) = (&difference.field, &difference.before, &difference.after);
    let text = format!("{address} exists with {field} {has}, and is declared with {wants}");
    Err(Refusal::new(ErrorCode::DeclaredDifferently, text)
        .with("address", address.clone())
        .with("field", field.clone())
        .with("actual", has.clone()))
}

fn encoded(spec: &Spec) -> (&'static str, Vec<u8>) {
    match spec {
        Spec::Queue(spec) => (".millrace.v1.QueueSpec", spec.encode_to_vec()),
        Spec::Topic(spec) => (".millrace.v1.TopicSpec", spec.encode_to_vec()),
    }
}

/// Decodes a spec of the same kind as another one.
fn decoded(like: &Spec, bytes: &[u8]) -> Result<Spec, prost::DecodeError> {
    Ok(match like {
        Spec::Queue(_) => Spec::Queue(v1::QueueSpec::decode(bytes)?),
        Spec::Topic(_) => Spec::Topic(v1::TopicSpec::decode(bytes)?),
    })
}

/// The refusal if a stored declaration is malformed.
pub(crate) fn unreadable(error: prost::DecodeError) -> Refusal {
    let text = format!("a declaration cannot be read: {error}");
    Refusal::new(ErrorCode::Internal, text)
}

/// The declaration of a Queue resource with an empty spec.
fn queue() -> v1::QueueSpec {
    v1::QueueSpec {
        delivery: Some(queue_spec::Delivery {
            ack_deadline: seconds(30),
            max_in_flight: IN_FLIGHT_DEFAULT,
            max_deliveries: DELIVERIES,
            backoff: Some(queue_spec::Backoff {
                initial: seconds(1),
                max: seconds(300),
                factor_milli: 2000,
            }),
        }),
        limits: Some(v1::QueueLimits {
            max_message_bytes: MESSAGE_BYTES_DEFAULT.into(),
            ..v1::QueueLimits::default()
        }),
        dead_letter: Some(queue_spec::DeadLetter {
            limits: Some(v1::QueueLimits::default()),
            ..queue_spec::DeadLetter::default()
        }),
        deletion_policy: v1::DeletionPolicy::Orphan.into(),
        dedup_window: dedup_window(),
        ..v1::QueueSpec::default()
    }
}

/// The declaration of a Topic resource with an empty spec.
fn topic() -> v1::TopicSpec {
    v1::TopicSpec {
        partitions: 1,
        retention: Some(v1::topic_spec::Retention::default()),
        max_message_bytes: MESSAGE_BYTES_DEFAULT.into(),
        deletion_policy: v1::DeletionPolicy::Orphan.into(),
        dedup_window: dedup_window(),
        ..v1::TopicSpec::default()
    }
}

/// The declaration of a Topic resource with `storage: None`, without its `exchange`.
fn exchange() -> v1::TopicSpec {
    v1::TopicSpec {
        max_message_bytes: MESSAGE_BYTES_DEFAULT.into(),
        deletion_policy: v1::DeletionPolicy::Orphan.into(),
        ..v1::TopicSpec::default()
    }
}

const fn exchange_of(spec: Option<&Spec>) -> Option<&v1::Exchange> {
    match spec {
        Some(Spec::Topic(topic)) => topic.exchange.as_ref(),
        Some(Spec::Queue(_)) | None => None,
    }
}

fn dedup_window() -> Option<prost_types::Duration> {
    seconds(i64::try_from(DEDUP_MS_DEFAULT / 1000).unwrap_or(i64::MAX))
}

const fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue_with(change: impl FnOnce(&mut v1::QueueSpec)) -> v1::TopologyObject {
        let mut spec = v1::QueueSpec::default();
        change(&mut spec);
        v1::TopologyObject {
            address: "queue/a/b".into(),
            spec: Some(Spec::Queue(spec)),
            ..v1::TopologyObject::default()
        }
    }

    fn backoff(initial: i64) -> v1::TopologyObject {
        queue_with(|spec| {
            spec.delivery = Some(queue_spec::Delivery {
                backoff: Some(queue_spec::Backoff {
                    initial: seconds(initial),
                    ..queue_spec::Backoff::default()
                }),
                ..queue_spec::Delivery::default()
            });
        })
    }

    fn whole(asked: &v1::TopologyObject) -> v1::TopologyObject {
        complete(&asked.address.parse().unwrap(), asked).unwrap()
    }

    #[test]
    fn only_what_a_client_sets_differs_from_the_defaults() {
        let Some(Spec::Queue(spec)) = whole(&backoff(0)).spec else {
            panic!("no queue");
        };
        let mut expected = queue();
        let delivery = expected.delivery.as_mut().unwrap();
        delivery.backoff.as_mut().unwrap().initial = seconds(0);
        assert_eq!(spec, expected);
    }

    #[test]
    fn only_what_a_client_sets_is_compared() {
        let existing = Bytes::from(whole(&backoff(5)).encode_to_vec());
        let nothing = queue_with(|_| {});
        for same in [&nothing, &backoff(5)] {
            assert_eq!(compare(same, &existing), Ok(()));
        }
        for (other, value) in [(0, "0s"), (6, "6s")] {
            let refusal = compare(&backoff(other), &existing).unwrap_err();
            let text = format!(
                "queue/a/b exists with delivery.backoff.initial 5s, and is declared with {value}"
            );
            assert_eq!(
                (refusal.code, refusal.message),
                (ErrorCode::DeclaredDifferently, text)
            );
        }
    }

    #[test]
    fn a_limit_where_there_is_none_is_a_difference() {
        let existing = Bytes::from(whole(&queue_with(|_| {})).encode_to_vec());
        let limited = queue_with(|spec| {
            spec.limits = Some(v1::QueueLimits {
                max_messages: 10,
                ..v1::QueueLimits::default()
            });
        });
        let refusal = compare(&limited, &existing).unwrap_err();
        assert_eq!(refusal.metadata["field"], "limits.max_messages");
        assert_eq!(refusal.metadata["actual"], "unset");
    }

    #[test]
    fn bindings_are_not_part_of_a_declaration() {
        let bound = queue_with(|spec| spec.bindings.push(v1::Binding::default()));
        let refusal = complete(&"queue/a/b".parse().unwrap(), &bound).unwrap_err();
        assert_eq!(refusal.metadata["field"], "queue.bindings");
    }
}
