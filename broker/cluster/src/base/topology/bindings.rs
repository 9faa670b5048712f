//! Decodes and encodes the bindings of queues to topics.

use millrace_engine::catalogue::{BindingStart, DeclaredBinding};
use millrace_engine::routing::Matcher;
use millrace_engine::spec::{Filter, HeaderCondition};
use millrace_proto::v1;
use millrace_types::{
    Address, BINDINGS_MAX, CONDITION_VALUE_BYTES_MAX, CONDITIONS_MAX, HEADER_NAME_BYTES_MAX,
    Refusal,
};

use crate::base::argument::{self, invalid, length};

/// Decodes the bindings of a declaration; `field` is their place in it.
pub(super) fn bindings(field: &str, all: &[v1::Binding]) -> Result<Vec<DeclaredBinding>, Refusal> {
    if all.len() > BINDINGS_MAX {
        let text = format!("are {}; want at most {BINDINGS_MAX}", all.len());
        return Err(invalid(field, text));
    }
    let numbered = all.iter().enumerate();
    numbered
        .map(|(n, one)| binding(&format!("{field}[{n}]"), one))
        .collect()
}

/// Decodes the bindings of a declared topic, whose sources are exchanges.
pub(super) fn to_exchanges(all: &[v1::Binding]) -> Result<Vec<DeclaredBinding>, Refusal> {
    let all = bindings("topic.bindings", all)?;
    let has_start = |it: &DeclaredBinding| it.start != BindingStart::default();
    match all.iter().position(has_start) {
        Some(n) => {
            let text = "is only for queues: an exchange keeps no messages";
            Err(invalid(format!("topic.bindings[{n}].start"), text))
        }
        None => Ok(all),
    }
}

/// Decodes a binding; `field` is its place in the request.
pub(crate) fn binding(field: &str, binding: &v1::Binding) -> Result<DeclaredBinding, Refusal> {
    let part = |name: &str| format!("{field}.{name}");
    let topic: Address = binding
        .topic
        .parse()
        .map_err(|error: millrace_types::AddressError| invalid(part("topic"), error.to_string()))?;
    if topic.is_queue() {
        return Err(invalid(part("topic"), format!("{topic} is no topic")));
    }
    if binding.headers.len() > CONDITIONS_MAX {
        let text = format!(
            "are {}; want at most {CONDITIONS_MAX}",
            binding.headers.len()
        );
        return Err(invalid(part("headers"), text));
    }
    let mut headers = Vec::with_capacity(binding.headers.len());
    for (n, condition) in binding.headers.iter().enumerate() {
        headers.push(header(&part(&format!("headers[{n}]")), condition)?);
    }
    let any = match v1::binding::Match::try_from(binding.r#match) {
        // Without conditions, the value of `match` makes no difference.
        Ok(v1::binding::Match::All) => false,
        Ok(v1::binding::Match::Unspecified) if headers.is_empty() => false,
        Ok(v1::binding::Match::Any) => true,
        _ => return Err(invalid(part("match"), "is neither ALL nor ANY")),
    };
    let filter = Filter {
        pattern: binding.pattern.clone(),
        headers,
        any,
        selector: argument::selector(&part("selector"), &binding.selector)?,
    };
    Matcher::new(&filter).map_err(|error| invalid(part("pattern"), error.to_string()))?;
    Ok(DeclaredBinding {
        topic,
        filter,
        start: start(field, binding)?,
    })
}

fn start(field: &str, binding: &v1::Binding) -> Result<BindingStart, Refusal> {
    use v1::binding::Start;
    let start = Start::try_from(binding.start);
    match (start, binding.start_at) {
        (Ok(Start::Earliest), None) => Ok(BindingStart::Earliest),
        (Ok(Start::Now), None) => Ok(BindingStart::Now),
        (Ok(Start::At), Some(at)) => {
            let at = argument::wall(&format!("{field}.start_at"), at)?;
            Ok(BindingStart::At(at))
        }
        (Ok(Start::At), None) => Err(invalid(format!("{field}.start_at"), "is missing")),
        (Ok(_), Some(_)) => {
            let text = "is only for START_AT";
            Err(invalid(format!("{field}.start_at"), text))
        }
        (Err(_), _) => {
            let text = format!("{} is not known", binding.start);
            Err(invalid(format!("{field}.start"), text))
        }
    }
}

fn header(field: &str, condition: &v1::HeaderMatch) -> Result<HeaderCondition, Refusal> {
    let name = format!("{field}.name");
    if condition.name.is_empty() {
        return Err(invalid(&name, "is missing"));
    }
    if condition.typed.is_some() {
        let text = "is only for the bindings that clients make to exchanges";
        return Err(invalid(format!("{field}.typed"), text));
    }
    length(name, &condition.name, HEADER_NAME_BYTES_MAX)?;
    if let Some(value) = &condition.value {
        length(format!("{field}.value"), value, CONDITION_VALUE_BYTES_MAX)?;
    }
    Ok(HeaderCondition {
        name: condition.name.clone(),
        value: condition.value.clone(),
    })
}

#[cfg(test)]
mod tests {
    use millrace_records::encoded_binding;

    use super::*;

    #[test]
    fn the_start_of_a_binding_comes_back_as_it_went() {
        use v1::binding::Start;
        let at = prost_types::Timestamp {
            seconds: 5,
            nanos: 7_000_000,
        };
        for (start, start_at) in [
            (Start::Earliest, None),
            (Start::Now, None),
            (Start::At, Some(at)),
        ] {
            let wire = v1::Binding {
                topic: "topic/a/events".into(),
                pattern: "#".into(),
                headers: Vec::new(),
                r#match: v1::binding::Match::All.into(),
                start: start.into(),
                start_at,
                selector: "n > 1".into(),
            };
            assert_eq!(encoded_binding(&binding("b", &wire).unwrap()), wire);
        }
    }
}
