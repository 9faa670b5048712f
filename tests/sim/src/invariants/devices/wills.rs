//! A will is published if its connection ends without a farewell, also with its node, and not after
//! a normal disconnect, a graceful restart or a return within its delay. That it is published only
//! once is the rule of QoS 2.

use crate::event::{BoundLog, DeviceEvent};
use crate::facts::{DeviceFacts, WillFate};

/// A node learns of a takeover after the will has left, so this is judged at the end.
pub(super) fn check(facts: &DeviceFacts, event: &DeviceEvent, _now_ms: u64) -> Result<(), String> {
    if !matches!(event, DeviceEvent::Settled) {
        return Ok(());
    }
    let mut published = facts.held.values().flatten();
    let is_cancelled = |will: &&u64| {
        facts.connections.contains_key(will) && facts.will_fate(**will) == WillFate::Cancelled
    };
    match published.find(is_cancelled) {
        Some(will) => Err(format!(
            "the will of {will} is published: {:?}",
            facts.connections[will]
        )),
        None => Ok(()),
    }
}

pub(super) fn missing(facts: &DeviceFacts) -> Option<String> {
    let held = facts.held.get(&BoundLog::Queue);
    let is_published = |will: &u64| held.is_some_and(|held| held.contains(will));
    let mut due = facts.promised().filter(|(_, it)| it.session.is_none());
    let (will, _) = due.find(|(will, _)| !is_published(will))?;
    Some(format!(
        "the will of {will} is lost: {:?}",
        facts.connections[&will]
    ))
}
