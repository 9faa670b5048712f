//! Converts bindings of the catalogue, and times, to messages of the protocol.

use millrace_engine::catalogue::{BindingStart, DeclaredBinding};
use millrace_proto::v1;
use millrace_types::{Expression, Wall};

/// Encodes a binding.
#[must_use]
pub fn encoded_binding(binding: &DeclaredBinding) -> v1::Binding {
    let DeclaredBinding {
        topic,
        filter,
        start,
    } = binding;
    let headers = filter.headers.iter().map(|condition| v1::HeaderMatch {
        name: condition.name.clone(),
        value: condition.value.clone(),
        typed: None,
    });
    let joint = match filter.any {
        true => v1::binding::Match::Any,
        false => v1::binding::Match::All,
    };
    v1::Binding {
        topic: topic.to_string(),
        pattern: filter.pattern.clone(),
        headers: headers.collect(),
        r#match: joint.into(),
        start: match start {
            BindingStart::Earliest => v1::binding::Start::Earliest,
            BindingStart::Now => v1::binding::Start::Now,
            BindingStart::At(_) => v1::binding::Start::At,
        }
        .into(),
        start_at: match start {
            BindingStart::At(at) => Some(encoded_time(*at)),
            BindingStart::Earliest | BindingStart::Now => None,
        },
        selector: Expression::text_of(filter.selector.as_ref()).to_owned(),
    }
}

/// Encodes a time of day.
#[must_use]
pub fn encoded_time(at: Wall) -> prost_types::Timestamp {
    let millis = at.as_millis();
    prost_types::Timestamp {
        seconds: i64::try_from(millis / 1000).unwrap_or(i64::MAX),
        nanos: i32::try_from(millis % 1000).unwrap_or(0) * 1_000_000,
    }
}
