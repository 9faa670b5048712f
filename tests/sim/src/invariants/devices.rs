//! The promises to devices, written from MQTT's rules. Each file has what must never happen, and
//! what must have happened when all faults are over.

mod connected;
mod delivered;
mod retained;
mod wills;

use super::Invariant;
use crate::event::{DeviceEvent, Event};
use crate::facts::{DeviceFacts, Facts};

/// One rule about devices.
#[derive(Clone, Copy)]
pub(super) struct DeviceRule {
    name: &'static str,
    /// Checks an event at a time.
    check: fn(&DeviceFacts, &DeviceEvent, u64) -> Result<(), String>,
    /// Describes what has not happened yet.
    missing: fn(&DeviceFacts) -> Option<String>,
}

pub(super) const RULES: [DeviceRule; 4] = [
    DeviceRule {
        name: "connected once",
        check: connected::check,
        missing: connected::missing,
    },
    DeviceRule {
        name: "wills",
        check: wills::check,
        missing: wills::missing,
    },
    DeviceRule {
        name: "delivered",
        check: delivered::check,
        missing: delivered::missing,
    },
    DeviceRule {
        name: "retained",
        check: |_, _, _| Ok(()),
        missing: retained::missing,
    },
];

/// True if everything that was promised to devices has happened.
pub(crate) fn is_fulfilled(facts: &DeviceFacts) -> bool {
    RULES.iter().all(|rule| (rule.missing)(facts).is_none())
}

impl Invariant for DeviceRule {
    fn name(&self) -> &'static str {
        self.name
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        let Event::Device(event) = event else {
            return Ok(());
        };
        (self.check)(&facts.devices, event, facts.now_ms)?;
        match event {
            DeviceEvent::Widened | DeviceEvent::Settled => {
                (self.missing)(&facts.devices).map_or(Ok(()), Err)
            }
            _ => Ok(()),
        }
    }
}
