//! Attributes of messages, and their conversion to the headers that other clients see.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use millrace_proto::v1::Header;
use millrace_proto::v1::header::Value;
use serde::{Deserialize, Serialize};

use crate::fault::{Fault, Shape};
use crate::text::is_allowed;

/// Longest name and longest type of an attribute in bytes.
const NAME_BYTES_MAX: usize = 256;

/// One attribute. The type is `String`, `Number` or `Binary`, maybe with a label after a dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attribute {
    pub(crate) data_type: String,
    pub(crate) content: Content,
}

/// The value of an attribute. Numbers are texts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Text(String),
    Binary(Bytes),
}

/// An attribute as both protocols transfer it. Bytes are in Base64.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct WireAttribute {
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<String>,
    #[serde(default, skip_serializing)]
    string_list_values: Option<Vec<String>>,
    #[serde(default, skip_serializing)]
    binary_list_values: Option<Vec<String>>,
    data_type: Option<String>,
}

impl Attribute {
    fn text(data_type: &str, text: impl ToString) -> Self {
        Self {
            data_type: data_type.into(),
            content: Content::Text(text.to_string()),
        }
    }

    fn binary(bytes: Bytes) -> Self {
        Self {
            data_type: "Binary".into(),
            content: Content::Binary(bytes),
        }
    }

    /// Checks an attribute that a client sends.
    pub(crate) fn read(name: &str, wire: WireAttribute) -> Result<Self, Fault> {
        check_name(name)?;
        let wrong = |text: String| {
            let text = format!("The message attribute '{name}' {text}");
            Err(Fault::new(Shape::InvalidParameterValue, text))
        };
        let is_listed = |list: &Option<Vec<String>>| list.as_ref().is_some_and(|it| !it.is_empty());
        if is_listed(&wire.string_list_values) || is_listed(&wire.binary_list_values) {
            return wrong("has a list of values, which is not supported.".into());
        }
        let Some(data_type) = wire.data_type.filter(|it| !it.is_empty()) else {
            return wrong("must contain non-empty message attribute type.".into());
        };
        let basic = data_type.split('.').next().unwrap_or_default();
        let content = match (basic, wire.string_value, wire.binary_value) {
            ("String" | "Number", Some(text), None) if !text.is_empty() => {
                if basic == "Number" && text.parse::<f64>().is_err() {
                    return wrong(format!("has the value {text:?}, which is no number."));
                }
                if !is_allowed(&text) {
                    return wrong("has characters that are not in XML 1.0.".into());
                }
                Content::Text(text)
            }
            ("Binary", None, Some(encoded)) if !encoded.is_empty() => {
                match STANDARD.decode(encoded) {
                    Ok(bytes) => Content::Binary(bytes.into()),
                    Err(error) => return wrong(format!("has a value that is no Base64: {error}.")),
                }
            }
            ("String" | "Number" | "Binary", _, _) => {
                return wrong(format!(
                    "must contain non-empty message attribute value for message attribute type \
                     '{data_type}'."
                ));
            }
            _ => {
                return wrong(
                    "has an invalid message attribute type, the set of supported type prefixes is \
                     Binary, Number, and String."
                        .into(),
                );
            }
        };
        if data_type.len() > NAME_BYTES_MAX {
            return wrong(format!("has a type of more than {NAME_BYTES_MAX} bytes."));
        }
        Ok(Self { data_type, content })
    }

    /// Size of type and value.
    pub(crate) fn bytes(&self) -> usize {
        let value = match &self.content {
            Content::Text(text) => text.len(),
            Content::Binary(bytes) => bytes.len(),
        };
        self.data_type.len() + value
    }

    /// Encodes the attribute for a client.
    pub(crate) fn wire(&self) -> WireAttribute {
        let data_type = Some(self.data_type.clone());
        match &self.content {
            Content::Text(text) => WireAttribute {
                string_value: Some(text.clone()),
                data_type,
                ..WireAttribute::default()
            },
            Content::Binary(bytes) => WireAttribute {
                binary_value: Some(STANDARD.encode(bytes)),
                data_type,
                ..WireAttribute::default()
            },
        }
    }

    /// The header for clients of other protocols. Attributes of type `Number` become numbers.
    pub(crate) fn header(&self, name: &str) -> Header {
        let value = match &self.content {
            Content::Binary(bytes) => Value::Binary(bytes.clone()),
            Content::Text(text) if self.data_type.starts_with("Number") => {
                let decimal = || text.parse().map(Value::Decimal);
                let number = text.parse().map(Value::Integer).or_else(|_| decimal());
                number.unwrap_or_else(|_| Value::Text(text.clone()))
            }
            Content::Text(text) => Value::Text(text.clone()),
        };
        Header {
            name: name.to_owned(),
            value: Some(value),
        }
    }

    /// The attribute for a header that another client has written.
    pub(crate) fn of(header: &Header) -> Self {
        match &header.value {
            None => Self::text("String", ""),
            Some(Value::Text(text)) if is_allowed(text) => Self::text("String", text),
            Some(Value::Text(text)) => Self::binary(text.clone().into()),
            Some(Value::Binary(bytes)) => Self::binary(bytes.clone()),
            Some(Value::Integer(number)) => Self::text("Number", number),
            Some(Value::Decimal(number)) if number.is_finite() => Self::text("Number", number),
            Some(Value::Decimal(number)) => Self::text("String", number),
            Some(Value::Boolean(truth)) => Self::text("String", truth),
            Some(Value::Time(time)) => Self::text("String", time),
            Some(Value::List(_)) => Self::text("String", json(header)),
            Some(Value::Table(_)) => Self::text("String", json(header)),
        }
    }
}

/// A list or table as JSON text.
fn json(header: &Header) -> serde_json::Value {
    use serde_json::Value as Json;
    match &header.value {
        None => Json::Null,
        Some(Value::Text(text)) => text.as_str().into(),
        Some(Value::Binary(bytes)) => STANDARD.encode(bytes).into(),
        Some(Value::Integer(number)) => (*number).into(),
        Some(Value::Decimal(number)) => (*number).into(),
        Some(Value::Boolean(truth)) => (*truth).into(),
        Some(Value::Time(time)) => time.to_string().into(),
        Some(Value::List(list)) => Json::Array(list.entries.iter().map(json).collect()),
        Some(Value::Table(table)) => {
            let fields = table.entries.iter();
            Json::Object(fields.map(|it| (it.name.clone(), json(it))).collect())
        }
    }
}

fn check_name(name: &str) -> Result<(), Fault> {
    let is_allowed = |c: char| c.is_alphanumeric() || "_-.".contains(c);
    let lower = name.to_ascii_lowercase();
    let is_reserved = lower.starts_with("aws.") || lower.starts_with("amazon.");
    let has_bad_dot = name.starts_with('.') || name.ends_with('.') || name.contains("..");
    let is_wrong = name.is_empty() || !name.chars().all(is_allowed) || is_reserved || has_bad_dot;
    if !is_wrong && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let text = format!(
        "The message attribute name '{name}' is invalid. Attribute name can contain A-Z, a-z, 0-9, \
         underscore (_), hyphen (-), and period (.) characters."
    );
    Err(Fault::new(Shape::InvalidParameterValue, text))
}

/// Attributes by name. Their MD5 sum is computed in this order.
pub(crate) type Attributes = BTreeMap<String, Attribute>;

/// Checks the attributes that a client sends.
pub(crate) fn read_all(wire: Option<BTreeMap<String, WireAttribute>>) -> Result<Attributes, Fault> {
    let each = wire.unwrap_or_default().into_iter().map(|(name, wire)| {
        let attribute = Attribute::read(&name, wire)?;
        Ok((name, attribute))
    });
    each.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire(data_type: &str, text: Option<&str>, binary: Option<&str>) -> WireAttribute {
        WireAttribute {
            data_type: Some(data_type.into()),
            string_value: text.map(str::to_owned),
            binary_value: binary.map(str::to_owned),
            ..WireAttribute::default()
        }
    }

    #[test]
    fn attributes_are_numbers_texts_and_bytes_for_other_clients() {
        let table = [
            (wire("String", Some("a"), None), Value::Text("a".into())),
            (
                wire("String.json", Some("{}"), None),
                Value::Text("{}".into()),
            ),
            (wire("Number", Some("42"), None), Value::Integer(42)),
            (
                wire("Number.int", Some("-1.50"), None),
                Value::Decimal(-1.5),
            ),
            (
                wire("Binary", None, Some("AAE=")),
                Value::Binary(vec![0, 1].into()),
            ),
        ];
        for (wire, value) in table {
            let attribute = Attribute::read("a", wire).unwrap();
            assert_eq!(attribute.header("a").value, Some(value));
        }
    }

    #[test]
    fn a_text_of_another_client_that_xml_cannot_express_arrives_as_bytes() {
        let header = Header {
            name: "a".into(),
            value: Some(Value::Text("\u{1}".into())),
        };
        let attribute = Attribute::of(&header);
        assert_eq!(attribute, Attribute::binary(Bytes::from_static(b"\x01")));
    }

    #[test]
    fn what_sqs_refuses_is_refused() {
        let good = || wire("String", Some("a"), None);
        for name in [
            "",
            "a b",
            ".a",
            "a.",
            "a..b",
            "AWS.a",
            "amazon.b",
            &"x".repeat(257),
        ] {
            assert!(Attribute::read(name, good()).is_err(), "{name:?}");
        }
        for wrong in [
            wire("String", Some(""), None),
            wire("String", None, Some("AAE=")),
            wire("Number", Some("many"), None),
            wire("Binary", None, Some("?")),
            wire("Text", Some("a"), None),
            wire("String", Some("\u{1}"), None),
            WireAttribute::default(),
        ] {
            let text = format!("{wrong:?}");
            assert!(Attribute::read("a", wrong).is_err(), "{text}");
        }
    }
}
