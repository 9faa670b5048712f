//! Attributes of queues that have a meaning in SQS only. Queues that SQS clients create keep them
//! in a label, which `ListQueueTags` does not show.

use std::time::UNIX_EPOCH;

use millrace_proto::v1;
pub(super) use millrace_types::sns::ATTRIBUTES_LABEL as LABEL;

use super::tags;

/// Whether messages without a deduplication id are recognised by their body.
pub(super) const BY_CONTENT: &str = "ContentBasedDeduplication";
/// Whether deduplication ids count for the whole queue or for one message group.
pub(super) const SCOPE: &str = "DeduplicationScope";
/// The value of [`SCOPE`] for ids that count for one message group.
pub(super) const BY_GROUP: &str = "messageGroup";
/// What the throughput of a FIFO queue is counted for. Millrace has no limit for it.
pub(super) const THROUGHPUT: &str = "FifoThroughputLimit";
/// When the queue was created, in seconds since 1970.
pub(super) const CREATED: &str = "CreatedTimestamp";
/// When the attributes of the queue were last set, in seconds since 1970.
pub(super) const MODIFIED: &str = "LastModifiedTimestamp";
/// Whether the creator of the queue has asked for encryption. Brokers leave that to the volume.
pub(super) const ENCRYPTED: &str = "SqsManagedSseEnabled";
/// Kept only if it is 0, because a lease lasts at least a second.
pub(super) const VISIBILITY: &str = "VisibilityTimeout";

const NAMES: [&str; 7] = [
    BY_CONTENT, SCOPE, THROUGHPUT, CREATED, MODIFIED, ENCRYPTED, VISIBILITY,
];

/// True for the labels in which a queue keeps attributes.
pub(super) fn is_reserved(label: &str) -> bool {
    label == LABEL
        || label.starts_with(super::allow_policy::LABEL)
        || label.starts_with(super::queue_policy::LABEL)
}

/// True if the queue's visibility timeout is 0.
pub(super) fn is_never_hidden(spec: &v1::QueueSpec) -> bool {
    value(spec, VISIBILITY).is_some()
}

/// The attributes that a queue has kept, by name.
pub(super) fn all(spec: &v1::QueueSpec) -> impl Iterator<Item = (&'static str, String)> {
    let names = NAMES.into_iter();
    names.filter_map(move |name| Some((name, value(spec, name)?.to_owned())))
}

/// The value of one attribute; `None` if the queue has not kept any.
pub(super) fn value<'a>(spec: &'a v1::QueueSpec, name: &str) -> Option<&'a str> {
    let label = spec.labels.iter().find(|label| label.name == LABEL)?;
    let mut fields = label.value.split(',');
    fields.find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

/// Sets one attribute.
pub(super) fn set(spec: &mut v1::QueueSpec, name: &str, value: &str) {
    replace(spec, name, Some(value));
}

/// Sets or removes one attribute.
pub(super) fn replace(spec: &mut v1::QueueSpec, name: &str, new: Option<&str>) {
    if value(spec, name) == new {
        return;
    }
    let others = all(spec).filter(|(other, _)| *other != name);
    let mut fields: Vec<String> = others
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    fields.extend(new.map(|new| format!("{name}={new}")));
    tags::add(spec, [(&LABEL.to_owned(), &fields.join(","))].into_iter());
}

/// The present time, as the value of a time attribute.
pub(super) fn now() -> String {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    now.as_secs().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_kept_beside_the_tags() {
        let mut spec = v1::QueueSpec::default();
        tags::add(
            &mut spec,
            [(&"team".to_owned(), &"shop".to_owned())].into_iter(),
        );
        assert_eq!(value(&spec, SCOPE), None);
        set(&mut spec, SCOPE, BY_GROUP);
        set(&mut spec, BY_CONTENT, "true");
        set(&mut spec, BY_CONTENT, "false");
        let kept: Vec<_> = all(&spec).collect();
        let expected = [(BY_CONTENT, "false"), (SCOPE, BY_GROUP)];
        assert_eq!(kept, expected.map(|(name, value)| (name, value.to_owned())));
        assert_eq!(spec.labels.len(), 2);
    }
}
