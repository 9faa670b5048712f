//! One field of a Queue or Topic as the command line gives it, and its place in the resource.

use std::fmt::Display;
use std::time::Duration;

use millrace_types::Address;
use serde_json::{Map, Value};

#[derive(Clone, Debug)]
pub(super) struct Setting {
    /// The option as errors name it.
    pub(super) option: String,
    /// Path below `spec`, with dots.
    pub(super) path: String,
    text: String,
    /// True if the broker alone bounds the value, because scripts may rely on its wider bounds.
    pub(super) has_broker_bounds: bool,
    /// The address of a reference. YAML has only a name there, which cannot express every address.
    pub(super) target: Option<Address>,
}

/// The setting of an option that is short for `--set`; `None` if the option is not given.
pub(super) fn flag(option: &str, path: &str, value: Option<impl Display>) -> Option<Setting> {
    value.map(|value| Setting::new(option, path, value.to_string()))
}

/// Like [`flag`], for an option that takes every value which the broker takes.
pub(super) fn older_flag(option: &str, path: &str, value: Option<impl Display>) -> Option<Setting> {
    flag(option, path, value).map(|setting| Setting {
        has_broker_bounds: true,
        ..setting
    })
}

/// A duration as YAML has it.
pub(super) fn span_text(duration: Duration) -> String {
    let (seconds, millis) = (duration.as_secs(), duration.subsec_millis());
    format!("{}h{}s{millis}ms", seconds / 3600, seconds % 3600)
}

impl Setting {
    fn new(option: &str, path: &str, text: String) -> Self {
        Self {
            option: option.to_owned(),
            path: path.to_owned(),
            text,
            has_broker_bounds: false,
            target: None,
        }
    }

    /// Parses the `PATH=VALUE` of `--set`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let wrong = || "want PATH=VALUE, such as delivery.backoff.max=1m".to_owned();
        let (path, value) = text.split_once('=').ok_or_else(wrong)?;
        let path = path.strip_prefix("spec.").unwrap_or(path);
        Ok(Self::new(&format!("--set {path}"), path, value.to_owned()))
    }

    /// A setting that names another queue or topic.
    pub(super) fn reference(option: &str, path: &str, target: Address) -> Self {
        let named = Self::new(option, path, target.to_string());
        Self {
            has_broker_bounds: true,
            target: Some(target),
            ..named
        }
    }

    /// The schema of the field, given that of `spec`.
    ///
    /// # Errors
    /// If there is no such field; the text names the fields beside it.
    pub(super) fn field<'a>(&self, spec: &'a Value) -> Result<&'a Value, String> {
        self.path.split('.').try_fold(spec, |schema, name| {
            let fields = &schema["properties"];
            fields.get(name).ok_or_else(|| match fields.as_object() {
                None => format!("there is no field {name:?}"),
                Some(fields) => {
                    let known: Vec<&str> = fields.keys().map(String::as_str).collect();
                    format!("there is no field {name:?}, only {}", known.join(", "))
                }
            })
        })
    }

    /// The value in the type of its field. Other text stays text, for the check to refuse.
    pub(super) fn value(&self, field: &Value) -> Value {
        typed(&self.text, field)
    }
}

fn typed(text: &str, field: &Value) -> Value {
    match serde_json::from_str::<Value>(text) {
        _ if field["type"] == "string" => text.into(),
        Ok(value) if !value.is_null() => value,
        _ if field["type"] == "array" => {
            let items = text
                .trim_start_matches('[')
                .trim_end_matches(']')
                .split(',');
            let items = items.map(str::trim).filter(|item| !item.is_empty());
            items.map(|item| typed(item, &field["items"])).collect()
        }
        _ => text.into(),
    }
}

/// The value at a path with dots.
pub(super) fn at<'a>(spec: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.')
        .try_fold(spec, |value, name| value.get(name))
}

/// Adds a value to a spec; false if the spec has another value in its place.
pub(super) fn insert(spec: &mut Value, path: &str, value: Value) -> bool {
    let nest = |inner: Value, name: &str| Value::Object(Map::from_iter([(name.to_owned(), inner)]));
    merge(spec, path.rsplit('.').fold(value, nest))
}

fn merge(old: &mut Value, new: Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => new.into_iter().all(|(name, value)| {
            let place = old.entry(name).or_insert_with(|| value.clone());
            merge(place, value)
        }),
        (old, new) => *old == new,
    }
}
