//! Decodes and checks the compaction of a topic.

use millrace_engine::spec::Compaction;
use millrace_proto::v1::topic_spec;
use millrace_types::Refusal;

use super::{AGE_MAX, bound, within};
use crate::base::argument::{invalid, millis};

pub(super) fn settings(wire: topic_spec::Compaction) -> Result<Compaction, Refusal> {
    let field = |name: &str| format!("topic.compaction.{name}");
    let span = |name: &str, span: Option<prost_types::Duration>| {
        let span = span.map(|span| millis(&field(name), &span, AGE_MAX));
        span.transpose()
    };
    let defaults = Compaction::default();
    let dirty_percent = wire.dirty_percent.unwrap_or(defaults.dirty_percent);
    within(&field("dirty_percent"), dirty_percent.into(), 0..=100)?;
    let lag_ms_min = span("min_lag", wire.min_lag)?.unwrap_or(defaults.lag_ms_min);
    let lag_ms_max = span("max_lag", wire.max_lag)?.and_then(bound);
    if let Some(max) = lag_ms_max.filter(|max| *max < lag_ms_min) {
        let text = format!("is {max} ms; want at least min_lag, which is {lag_ms_min} ms");
        return Err(invalid(field("max_lag"), text));
    }
    Ok(Compaction {
        tombstones_ms: span("tombstones", wire.tombstones)?.unwrap_or(defaults.tombstones_ms),
        lag_ms_min,
        lag_ms_max,
        dirty_percent,
    })
}
