//! A client id is connected once: a connect ends the earlier connection, which gets no message of
//! the inbox that was published later. A session that lasts is resumed, and no other one is.

use crate::event::DeviceEvent;
use crate::facts::DeviceFacts;
use crate::plan::SessionKind;

/// Without faults, the earlier connection ends within this time. A node that is cut off or frozen
/// cannot know, so with faults it only has to end at all.
const OVERLAP_MS_MAX: u64 = 100;

pub(super) fn check(facts: &DeviceFacts, event: &DeviceEvent, now_ms: u64) -> Result<(), String> {
    match *event {
        DeviceEvent::Connected {
            connection,
            is_resumed,
        } => {
            let it = &facts.connections[&connection];
            let resumes = facts.fleet.devices[it.device].session == SessionKind::Resumed;
            let began = facts.sessions[&it.session].began;
            if is_resumed && !resumes {
                return Err(format!("the clean start {connection} finds a session"));
            }
            if !is_resumed && began.is_some_and(|began| began < it.began) {
                return Err(format!("connection {connection} finds its session lost"));
            }
        }
        DeviceEvent::Offered {
            connection,
            message,
        } => {
            let replaced = facts.connections[&connection].replaced;
            let sent = facts.messages.get(&message).map(|it| it.sent);
            if replaced.zip(sent).is_some_and(|((at, _), sent)| at < sent) {
                return Err(format!(
                    "the replaced connection {connection} gets {message}"
                ));
            }
        }
        DeviceEvent::Closed { connection, .. } if facts.fleet.is_gentle => {
            let replaced = facts.connections[&connection].replaced;
            let overlap_ms = replaced.map_or(0, |(_, at_ms)| now_ms - at_ms);
            if overlap_ms > OVERLAP_MS_MAX {
                return Err(format!(
                    "{connection} outlives its successor by {overlap_ms} ms"
                ));
            }
        }
        _ => {}
    }
    Ok(())
}

pub(super) fn missing(facts: &DeviceFacts) -> Option<String> {
    (0..facts.fleet.devices.len()).find_map(|device| {
        let own = facts
            .connections
            .iter()
            .filter(|(_, it)| it.device == device);
        let open = own.filter(|(_, it)| it.closed_ms.is_none());
        let open = Vec::from_iter(open.map(|(connection, _)| *connection));
        (open.len() > 1).then(|| format!("device {device} has the connections {open:?}"))
    })
}
