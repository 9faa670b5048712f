//! The lines of `describe` about the compaction of a topic.

use millrace_proto::v1::{DescribeResponse, TopicSpec};

use super::{FieldTable, wire_span};

pub(super) fn settings(fields: &mut FieldTable, spec: &TopicSpec) {
    let Some(compaction) = &spec.compaction else {
        return;
    };
    let percent = compaction.dirty_percent.unwrap_or(50);
    let mut text = format!("by key, when {percent}% is new");
    let given = |span: Option<prost_types::Duration>| span.filter(|it| *it != Default::default());
    if let Some(lag) = given(compaction.max_lag) {
        text = format!("{text} or after {}", wire_span(Some(&lag)));
    }
    if let Some(lag) = given(compaction.min_lag) {
        text = format!("{text}, not before {}", wire_span(Some(&lag)));
    }
    fields.add("Compaction", text);
    let tombstones = compaction.tombstones.map(|span| wire_span(Some(&span)));
    fields.add("Tombstones kept", tombstones.as_deref().unwrap_or("24h"));
}

pub(super) fn removed(fields: &mut FieldTable, described: &DescribeResponse) {
    let removed: u64 = described.partitions.iter().map(|it| it.compacted).sum();
    if removed > 0 {
        fields.add("Compacted or aborted", format_args!("{removed} messages"));
    }
}
