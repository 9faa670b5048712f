//! Lets the selectors of an exchange's bindings read a payload in JSON, as the filters of SNS do.
//! The name `$body/a/b` is the JSON Pointer `/a/b`, which also passes through arrays.

use std::cell::OnceCell;

use millrace_proto::v1::Message;
use millrace_types::{BODY_FIELD, FieldName, FieldValue, MessageFields};
use serde_json::Value;

use super::selectable::Selectable;

/// A message whose payload is parsed once, when the first selector asks for it.
#[derive(Debug)]
pub struct WithBody<'a> {
    message: &'a Message,
    /// `None` unless the payload is an object.
    body: OnceCell<Option<Value>>,
}

impl<'a> WithBody<'a> {
    /// Parses nothing yet.
    #[must_use]
    pub const fn new(message: &'a Message) -> Self {
        Self {
            message,
            body: OnceCell::new(),
        }
    }

    fn body(&self) -> Option<&Value> {
        let parse = || serde_json::from_slice::<Value>(&self.message.payload).ok();
        let body = self.body.get_or_init(|| parse().filter(Value::is_object));
        body.as_ref()
    }
}

impl MessageFields for WithBody<'_> {
    fn value(&self, name: &FieldName) -> FieldValue<'_> {
        let own = Selectable::field(self.message, name);
        let (FieldValue::Null, FieldName::Header(name)) = (&own, name) else {
            return own;
        };
        match name.strip_prefix(BODY_FIELD) {
            Some("") if self.body().is_some() => FieldValue::Boolean(true),
            Some(pointer) if pointer.starts_with('/') => {
                let unescaped = |key: &str| key.replace("~1", "/").replace("~0", "~");
                let path: Vec<String> = pointer.split('/').skip(1).map(unescaped).collect();
                let mut found = Vec::new();
                if let Some(body) = self.body() {
                    add_leaves(body, &path, &mut found);
                }
                match found.is_empty() {
                    true => FieldValue::Null,
                    false => FieldValue::List(found),
                }
            }
            _ => FieldValue::Null,
        }
    }
}

/// The parser bounds the depth of a value, and so of this recursion.
fn add_leaves<'a>(value: &'a Value, path: &[String], found: &mut Vec<FieldValue<'a>>) {
    match (value, path) {
        (Value::Array(elements), _) => {
            for element in elements {
                add_leaves(element, path, found);
            }
        }
        (Value::Object(fields), [key, rest @ ..]) => {
            if let Some(inner) = fields.get(key) {
                add_leaves(inner, rest, found);
            }
        }
        (Value::Null, []) => found.push(FieldValue::Null),
        (Value::Bool(flag), []) => found.push(FieldValue::Boolean(*flag)),
        (Value::String(text), []) => found.push(FieldValue::Text(text.into())),
        (Value::Number(number), []) => {
            let integer = number.as_i64().map(FieldValue::Integer);
            found.extend(integer.or_else(|| number.as_f64().map(FieldValue::Decimal)));
        }
        _ => {}
    }
}
