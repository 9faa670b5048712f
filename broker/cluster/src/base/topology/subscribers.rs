//! Decodes the namespaces that a topic allows to subscribe.

use millrace_engine::catalogue::{ALL_NAMESPACES, SUBSCRIBER_NAMESPACES_MAX};
use millrace_types::{Address, Refusal};

use crate::base::argument::invalid;

const FIELD: &str = "topic.subscriber_namespaces";

/// Returns the namespaces in order, and each once.
pub(super) fn namespaces(wire: &[String]) -> Result<Vec<String>, Refusal> {
    if wire.len() > SUBSCRIBER_NAMESPACES_MAX {
        let text = format!(
            "are {}; want at most {SUBSCRIBER_NAMESPACES_MAX}",
            wire.len()
        );
        return Err(invalid(FIELD, text));
    }
    let is_namespace = |text: &str| {
        let address = format!("queue/{text}/any").parse::<Address>();
        address.is_ok_and(|address| address.namespace() == text)
    };
    let is_wrong = |text: &String| text != ALL_NAMESPACES && !is_namespace(text);
    if let Some(at) = wire.iter().position(is_wrong) {
        let text = format!("is neither a namespace nor {ALL_NAMESPACES}");
        return Err(invalid(format!("{FIELD}[{at}]"), text));
    }
    let mut namespaces = wire.to_vec();
    namespaces.sort_unstable();
    namespaces.dedup();
    Ok(namespaces)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_namespaces_and_the_wildcard_are_taken() {
        let named = ["b", "*", "b"].map(String::from);
        assert_eq!(namespaces(&named).unwrap(), ["*", "b"]);
        for wrong in ["", "a/b", "team-*", "A"] {
            let refusal = namespaces(&["a".into(), wrong.into()]).unwrap_err();
            assert_eq!(refusal.metadata["field"], format!("{FIELD}[1]"));
        }
    }
}
