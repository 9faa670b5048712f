//! Compiles a filter policy to a selector. All keys have to match, each with one of its conditions.
//! An array matches if one of its elements does.

use millrace_types::{BODY_FIELD, Expression, SELECTOR_BYTES_MAX};
use serde_json::{Map, Value};

use super::invalid;
use crate::fault::Fault;

/// Limits of Amazon SNS.
const KEYS_MAX: usize = 5;
const COMBINATIONS_MAX: usize = 150;
/// A binding has 4 KiB for its arguments, which are the policy and the ARN of the queue.
const POLICY_BYTES_MAX: usize = 3584;

/// The part of a message that a policy looks at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FilterScope {
    #[default]
    Attributes,
    Body,
}

impl FilterScope {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Attributes => "MessageAttributes",
            Self::Body => "MessageBody",
        }
    }
}

/// The selector for a policy; empty if the policy is.
pub(super) fn selector(policy: &str, scope: FilterScope) -> Result<String, Fault> {
    if policy.len() > POLICY_BYTES_MAX {
        return Err(wrong(&format!("Want at most {POLICY_BYTES_MAX} bytes")));
    }
    if policy.is_empty() {
        return Ok(String::new());
    }
    let policy = serde_json::from_str(policy);
    let policy = policy.map_err(|error| wrong(&format!("failed to parse JSON: {error}")))?;
    let root = (scope == FilterScope::Body).then_some(BODY_FIELD);
    let mut compiled = all(&policy, root)?;
    if root.is_some() && !compiled.text.is_empty() {
        // A body that is no JSON object does not even match `exists: false`.
        compiled.text = format!("{} AND \"{BODY_FIELD}\" IS NOT NULL", compiled.text);
    }
    if compiled.keys > KEYS_MAX {
        return Err(wrong(&format!(
            "Filter policy can not have more than {KEYS_MAX} keys"
        )));
    }
    if compiled.combinations > COMBINATIONS_MAX {
        return Err(wrong("Filter policy is too complex"));
    }
    Expression::parse_optional(&compiled.text).map_err(|error| {
        wrong(&format!(
            "It makes no selector of at most {SELECTOR_BYTES_MAX} bytes: {error}"
        ))
    })?;
    Ok(compiled.text)
}

struct Compiled {
    text: String,
    /// Keys of the longest alternative.
    keys: usize,
    combinations: usize,
}

/// `path` names the object of the body that the policy is about; `None` stands for the attributes.
fn all(policy: &Map<String, Value>, path: Option<&str>) -> Result<Compiled, Fault> {
    let field = |name: &str| match path {
        Some(path) => format!("{path}/{}", name.replace('~', "~0").replace('/', "~1")),
        None => name.to_owned(),
    };
    let each = policy.iter().map(|(name, value)| match value {
        Value::Array(list) if list.is_empty() => Err(wrong("Empty arrays are not allowed")),
        Value::Array(policies) if name == "$or" => either(policies, path),
        Value::Array(conditions) => key(&field(name), conditions),
        Value::Object(inner) if inner.is_empty() => Err(wrong("Empty objects are not allowed")),
        Value::Object(inner) if path.is_some() => all(inner, Some(&field(name))),
        Value::Object(_) => Err(invalid(
            "Filter policy scope MessageAttributes does not support nested filter policy",
        )),
        _ => Err(wrong(&format!("\"{name}\" must be an object or an array"))),
    });
    let mut parts = each.collect::<Result<Vec<_>, _>>()?;
    // The order of the keys does not make another policy.
    parts.sort_by(|a, b| a.text.cmp(&b.text));
    Ok(Compiled {
        keys: parts.iter().map(|it| it.keys).sum(),
        combinations: parts
            .iter()
            .fold(1, |n, it| it.combinations.saturating_mul(n)),
        text: Vec::from_iter(parts.into_iter().map(|it| it.text)).join(" AND "),
    })
}

fn either(policies: &[Value], path: Option<&str>) -> Result<Compiled, Fault> {
    let each = policies.iter().map(|policy| match policy {
        Value::Object(policy) if policies.len() > 1 && !policy.is_empty() => all(policy, path),
        _ => Err(wrong("$or must have at least two policies")),
    });
    let parts = each.collect::<Result<Vec<_>, _>>()?;
    Ok(Compiled {
        keys: parts.iter().map(|it| it.keys).max().unwrap_or(0),
        combinations: parts
            .iter()
            .fold(0, |n, it| it.combinations.saturating_add(n)),
        text: or(&Vec::from_iter(parts.into_iter().map(|it| it.text))),
    })
}

fn key(name: &str, conditions: &[Value]) -> Result<Compiled, Fault> {
    let name = format!("\"{}\"", name.replace('"', "\"\""));
    let (mut of_attribute, mut of_element, mut texts) = (Vec::new(), Vec::new(), Vec::new());
    for condition in conditions {
        match (condition, operator(condition)?) {
            (Value::String(text), _) => texts.push(quoted(text)),
            (_, None) => of_element.push(equals(&name, condition)?),
            (_, Some(("exists", value))) => of_attribute.push(match value {
                Value::Bool(true) => format!("{name} IS NOT NULL"),
                Value::Bool(false) => format!("{name} IS NULL"),
                _ => return Err(wrong("exists match pattern must be either true or false.")),
            }),
            (_, Some(("numeric", value))) => of_element.push(numeric(&name, value)?),
            (_, Some(("anything-but", value))) => of_element.push(anything_but(&name, value)?),
            (_, Some((operator, value))) => of_element.push(text_match(&name, operator, value)?),
        }
    }
    if !texts.is_empty() {
        of_element.push(format!("{name} IN ({})", texts.join(",")));
    }
    if !of_element.is_empty() {
        of_attribute.push(format!("ANY({name}, {})", of_element.join(" OR ")));
    }
    Ok(Compiled {
        text: or(&of_attribute),
        keys: 1,
        combinations: conditions.len(),
    })
}

/// The operator of a condition with its operand; `None` for a plain value.
fn operator(condition: &Value) -> Result<Option<(&str, &Value)>, Fault> {
    match condition.as_object() {
        Some(fields) if fields.len() != 1 => Err(wrong("Only one key allowed in match expression")),
        Some(fields) => Ok(fields.iter().next().map(|(name, it)| (name.as_str(), it))),
        None => Ok(None),
    }
}

fn equals(name: &str, value: &Value) -> Result<String, Fault> {
    match value {
        Value::String(text) => Ok(format!("{name} = {}", quoted(text))),
        Value::Number(_) | Value::Bool(_) => Ok(format!("{name} = {value}")),
        Value::Null => Ok(format!("{name} IS NULL")),
        _ => Err(wrong(
            "Match value must be String, number, true, false, or null",
        )),
    }
}

fn anything_but(name: &str, operand: &Value) -> Result<String, Fault> {
    let operator = operator(operand)?;
    let values = match operator.map_or(operand, |(_, value)| value) {
        Value::Array(list) if list.is_empty() => return Err(wrong("Empty arrays are not allowed")),
        Value::Array(list) => list.as_slice(),
        value => std::slice::from_ref(value),
    };
    let each = values.iter().map(|value| match operator {
        Some((operator, _)) => text_match(name, operator, value),
        None => equals(name, value),
    });
    Ok(format!("NOT {}", or(&each.collect::<Result<Vec<_>, _>>()?)))
}

fn text_match(name: &str, operator: &str, operand: &Value) -> Result<String, Fault> {
    let no_text = || wrong(&format!("{operator} match pattern must be a string"));
    let text = operand.as_str().ok_or_else(no_text);
    let escaped = |text: &str| {
        text.replace('!', "!!")
            .replace('%', "!%")
            .replace('_', "!_")
    };
    let like = |pattern: String| format!("{name} LIKE {} ESCAPE '!'", quoted(&pattern));
    match operator {
        "prefix" => Ok(like(format!("{}%", escaped(text?)))),
        "suffix" => Ok(like(format!("%{}", escaped(text?)))),
        "equals-ignore-case" => Ok(format!("LOWER({name}) = {}", quoted(&text?.to_lowercase()))),
        "cidr" | "wildcard" => Err(Fault::unsupported(format!(
            "FilterPolicy: {operator} is not supported."
        ))),
        _ => Err(wrong(&format!("Unrecognized match type {operator}"))),
    }
}

fn numeric(name: &str, operand: &Value) -> Result<String, Fault> {
    use Value::{Number, String as Text};
    match operand.as_array().map(Vec::as_slice) {
        Some([Text(sign), Number(bound)]) if matches!(&**sign, "=" | "<" | "<=" | ">" | ">=") => {
            Ok(format!("{name} {sign} {bound}"))
        }
        Some([Text(above), Number(low), Text(below), Number(high)])
            if matches!((&**above, &**below), (">" | ">=", "<" | "<="))
                && low.as_f64() < high.as_f64() =>
        {
            Ok(format!("{name} {above} {low} AND {name} {below} {high}"))
        }
        _ => Err(wrong(&format!(
            "numeric is {operand}: want one comparison, or a lower and then a higher bound"
        ))),
    }
}

fn or(terms: &[String]) -> String {
    format!("({})", terms.join(" OR "))
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn wrong(reason: &str) -> Fault {
    invalid(format!("FilterPolicy: {reason}"))
}
