//! Warns about mistakes that only the text shows: the resources that are made of it look right.

use std::collections::BTreeSet;

use millrace_types::Expression;
use serde_json::Value;

use super::references::name;
use super::report::Problem;
use super::violation::Violation;
use crate::documents::Document;
use crate::path::Path;

/// Warns about resources that appear twice, and about conditions of bindings without a value.
pub(super) fn warnings(accepted: &[(Document, Value)]) -> Vec<Problem> {
    let mut seen = BTreeSet::new();
    let mut warnings = Vec::new();
    for (document, object) in accepted {
        let mut found = empty_conditions(&document.value);
        if !seen.insert(name(object)) {
            let at = match object["spec"]["name"] {
                Value::String(_) => Path::root().field("spec").field("name"),
                _ => Path::root().field("metadata").field("name"),
            };
            let message = "stands in the text already; the last one counts";
            found.push(Violation::invalid(at, message));
        }
        warnings.extend(found.into_iter().map(|it| Problem::new(document, it)));
    }
    warnings
}

/// Finds patterns and header values that are written and are null, which selects everything. In
/// YAML, `subject: #.created` is that, followed by a comment.
fn empty_conditions(written: &Value) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut check = |of: &Value, at: &Path, field: &str| {
        if of.get(field).is_some_and(Value::is_null) {
            let message = format!(
                "is empty, so every {field} matches; put it in quotes if it begins with #, which \
                 starts a comment in YAML"
            );
            found.push(Violation::invalid(at.field(field), message));
        }
    };
    for (i, binding) in items(&written["spec"]["bindings"]) {
        let at = Path::root().field("spec").field("bindings").item(i);
        check(binding, &at, "subject");
        for (n, header) in items(&binding["headers"]) {
            check(header, &at.field("headers").item(n), "value");
        }
    }
    found
}

/// Finds selectors that brokers refuse. The API server cannot parse them.
pub(super) fn wrong_selectors(object: &Value) -> Vec<Violation> {
    let wrong = |(i, binding): (usize, &Value)| {
        let error = Expression::parse_optional(binding["selector"].as_str()?).err()?;
        let at = Path::root().field("spec").field("bindings").item(i);
        Some(Violation::invalid(
            at.field("selector"),
            format!("is wrong {error}"),
        ))
    };
    items(&object["spec"]["bindings"])
        .filter_map(wrong)
        .collect()
}

/// Finds the pattern of a policy that brokers refuse. The API server cannot parse it.
pub(super) fn wrong_pattern(object: &Value) -> Option<Violation> {
    // The schema refuses a longer one.
    let pattern = object["spec"]["pattern"]
        .as_str()
        .filter(|it| it.len() <= 1024)?;
    let at = Path::root().field("spec").field("pattern");
    Some(Violation::invalid(
        at,
        crate::NamePattern::new(pattern).err()?,
    ))
}

fn items(list: &Value) -> impl Iterator<Item = (usize, &Value)> {
    list.as_array().into_iter().flatten().enumerate()
}
