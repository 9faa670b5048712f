//! An acknowledged message reaches every session that had subscribed and has not ended, and every
//! bound log, even while another one is full. Only a message with QoS 1 may come twice. The
//! messages of one session with one QoS keep their order. No run fills an inbox.

use std::collections::BTreeSet;

use millrace_types::Qos;

use crate::event::{BoundLog, DeviceEvent};
use crate::facts::{DeviceFacts, SentMessage};
use crate::plan::SessionKind;

pub(super) fn check(facts: &DeviceFacts, event: &DeviceEvent, _now_ms: u64) -> Result<(), String> {
    match event {
        DeviceEvent::Received {
            connection,
            message,
        } => {
            let session = &facts.sessions[&facts.connections[connection].session];
            let granted = facts.fleet.devices[session.device].qos;
            let since = session.subscribed.unwrap_or(u64::MAX);
            // Nothing stores which messages with QoS 0 a session got. A node that was cut off gets
            // them late, and passes them to the connections that it has then.
            let is_stored = facts
                .messages
                .get(message)
                .is_none_or(|it| it.qos > Qos::AtMostOnce);
            let before = match is_stored || facts.fleet.is_gentle {
                true => &session.received,
                false => &facts.connections[connection].received,
            };
            let checked = follows(facts, *message, before, (granted, since));
            checked.map_err(|what| format!("device {}: {what}", session.device))
        }
        DeviceEvent::Held { log, messages } => {
            let mut each = messages.iter().enumerate();
            let all = (Qos::ExactlyOnce, 0);
            let checked = each.try_for_each(|(at, it)| follows(facts, *it, &messages[..at], all));
            checked.map_err(|what| format!("{log:?}: {what}"))
        }
        _ => Ok(()),
    }
}

/// Checks that a message may follow others, for a subscription with a QoS that holds since an
/// event.
fn follows(
    facts: &DeviceFacts,
    number: u64,
    before: &[u64],
    (granted, since): (Qos, u64),
) -> Result<(), String> {
    let Some(message) = facts.messages.get(&number) else {
        return Err(format!("nobody has sent {number}"));
    };
    if before.contains(&number) {
        return match message.qos.min(granted) {
            Qos::AtLeastOnce => Ok(()),
            qos => Err(format!("{number} comes twice with {qos:?}")),
        };
    }
    // The repetition of a message from before the subscription may follow later ones.
    if message.session.is_none() || message.sent < since {
        return Ok(());
    }
    let stream = |it: &SentMessage| (it.session, it.qos, it.retained);
    let is_later =
        |other: &&u64| **other > number && stream(&facts.messages[other]) == stream(message);
    match before.iter().find(is_later) {
        Some(later) => Err(format!("{number} comes after {later}")),
        None => Ok(()),
    }
}

pub(super) fn missing(facts: &DeviceFacts) -> Option<String> {
    missing_in_sessions(facts).or_else(|| missing_in_logs(facts))
}

fn missing_in_sessions(facts: &DeviceFacts) -> Option<String> {
    facts.sessions.iter().find_map(|(id, session)| {
        let lasts = facts.fleet.devices[session.device].session == SessionKind::Resumed;
        let is_open = |id| facts.connections[id].closed_ms.is_none();
        let since = session.subscribed.filter(|_| lasts || is_open(id))?;
        let mut owed = facts
            .promised()
            .filter(|(_, it)| it.sent > since && it.retained.is_none());
        let (lost, message) = owed.find(|(number, _)| !session.received.contains(number))?;
        Some(format!(
            "device {} lacks {lost}: {message:?}",
            session.device
        ))
    })
}

fn missing_in_logs(facts: &DeviceFacts) -> Option<String> {
    let held = |is_meant: fn(BoundLog) -> bool| -> BTreeSet<u64> {
        let logs = facts.held.iter().filter(|(log, _)| is_meant(**log));
        logs.flat_map(|(_, messages)| messages).copied().collect()
    };
    let queue = held(|log| log == BoundLog::Queue);
    let topic = held(|log| matches!(log, BoundLog::Partition(_)));
    let small = held(|log| log == BoundLog::SmallQueue);
    let promised = facts.promised().filter(|(_, it)| it.is_routed);
    // A message that has left the outbox reaches all targets, acknowledged or not.
    let promised = promised.map(|(number, _)| number);
    let owed = BTreeSet::from_iter(promised.chain(queue.union(&topic).copied()));
    let small = facts.is_widened.then_some(("small queue", &small));
    let mut targets = [("queue", &queue), ("topic", &topic)]
        .into_iter()
        .chain(small);
    targets.find_map(|(name, held)| {
        let lost = owed.difference(held).next()?;
        Some(format!("the bound {name} lacks {lost}"))
    })
}
