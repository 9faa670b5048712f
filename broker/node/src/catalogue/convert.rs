//! Converts parts of the catalogue to messages of the protocol.

use millrace_engine::catalogue::{BindingStart, DeclaredBinding};
use millrace_proto::v1;
use millrace_types::Expression;

use crate::pumps::timestamp;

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
            BindingStart::At(at) => Some(timestamp(*at)),
            BindingStart::Earliest | BindingStart::Now => None,
        },
        selector: Expression::text_of(filter.selector.as_ref()).to_owned(),
    }
}
