//! `TagQueue`, `UntagQueue` and `ListQueueTags`: tags are the labels of a queue.

use std::collections::BTreeMap;

use millrace_proto::v1;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::declare::{change, of_yaml};
use super::extras;
use super::queues::Named;
use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::name_of;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Tag {
    queue_url: Option<String>,
    tags: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Untag {
    queue_url: Option<String>,
    tag_keys: Option<Vec<String>>,
}

/// Upper bound for the labels of a queue: its tags, and the one with its extra attributes.
const LABELS_MAX: usize = 50;
/// Longest value of a label, in characters.
const LABEL_CHARS_MAX: usize = 256;
/// Where people put tags of a queue that YAML declares.
const INSTEAD: &str = "use metadata.labels";

/// Gives a queue these labels, in place of those with the same names.
pub(super) fn add<'a>(
    spec: &mut v1::QueueSpec,
    tags: impl Iterator<Item = (&'a String, &'a String)>,
) {
    let labels = std::mem::take(&mut spec.labels).into_iter();
    let mut labels: BTreeMap<String, String> =
        labels.map(|label| (label.name, label.value)).collect();
    labels.extend(tags.map(|(name, value)| (name.clone(), value.clone())));
    let labels = labels.into_iter();
    spec.labels = labels
        .map(|(name, value)| v1::Label { name, value })
        .collect();
}

/// Keeps a long text in the labels that begin with `prefix`, each with a digit or letter behind it.
pub(super) fn split(spec: &mut v1::QueueSpec, prefix: &str, text: &str) {
    spec.labels.retain(|label| !label.name.starts_with(prefix));
    let text: Vec<char> = text.chars().collect();
    for (part, place) in text.chunks(LABEL_CHARS_MAX).zip(('0'..='9').chain('a'..)) {
        let (name, value) = (format!("{prefix}{place}"), part.iter().collect());
        add(spec, [(&name, &value)].into_iter());
    }
}

/// The text that [`split`] has kept.
pub(super) fn joined(spec: &v1::QueueSpec, prefix: &str) -> String {
    let labels = spec.labels.iter().filter(|it| it.name.starts_with(prefix));
    labels.map(|label| label.value.as_str()).collect()
}

/// Refuses a tag with the name of a label that has other attributes.
pub(super) fn check(tags: &BTreeMap<String, String>) -> Result<(), Fault> {
    match tags.keys().find(|name| extras::is_reserved(name)) {
        Some(name) => Err(Fault::value("Tags", name, "The name is reserved.")),
        None => Ok(()),
    }
}

pub(super) async fn tag(call: &Call, request: Tag) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref()).await?;
    let tags = request.tags.filter(|tags| !tags.is_empty());
    let tags = tags.ok_or_else(|| Fault::missing("Tags"))?;
    if !queue.by_client {
        return Err(of_yaml(&queue, INSTEAD));
    }
    check(&tags)?;
    let mut tagged = queue.spec.clone();
    add(&mut tagged, tags.iter());
    if tagged.labels.len() > LABELS_MAX {
        let text = format!("Too many tags added for queue {}.", name_of(&queue));
        return Err(Fault::new(Shape::InvalidParameterValue, text));
    }
    change(call, &queue, |spec| add(spec, tags.iter())).await
}

pub(super) async fn untag(call: &Call, request: Untag) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref()).await?;
    let names = request.tag_keys.filter(|names| !names.is_empty());
    let names = names.ok_or_else(|| {
        let text = "Tag keys must be between 1 and 128 characters in length.";
        Fault::new(Shape::InvalidParameterValue, text)
    })?;
    if !queue.by_client {
        return Err(of_yaml(&queue, INSTEAD));
    }
    let is_kept =
        |label: &v1::Label| extras::is_reserved(&label.name) || !names.contains(&label.name);
    change(call, &queue, |spec| spec.labels.retain(is_kept)).await
}

pub(super) async fn list(call: &Call, request: Named) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref()).await?;
    let labels = queue.spec.labels.into_iter();
    let tags: Map<_, _> = labels
        .filter(|label| !extras::is_reserved(&label.name))
        .map(|label| (label.name, label.value.into()))
        .collect();
    match tags.is_empty() {
        true => Ok(json!({})),
        false => Ok(json!({ "Tags": tags })),
    }
}
