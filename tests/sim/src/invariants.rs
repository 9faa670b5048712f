//! The invariants: rules that must always hold, one in each file. An invariant sees every event
//! before it is added to the facts, and reports violations. It only relies on what clients know for
//! certain, so an operation with an unknown outcome never causes a false report.

mod anew;
mod attempts;
mod bodies;
mod by_key;
mod catalogue;
mod checksums;
mod compacted;
mod dead_letters;
mod devices;
mod displaced;
mod kept;
mod leases;
mod monotonic;
mod offsets;
mod order;
mod paused;
mod pointers;
mod quarantine;
mod received;
mod settled;
mod shares;
mod single;
mod times;
mod transfers;

use crate::event::Event;
use crate::facts::Facts;

pub(crate) use devices::is_fulfilled;

/// A rule that must always hold.
pub(crate) trait Invariant: Send {
    /// Short name for reports.
    fn name(&self) -> &'static str;

    /// Whether the rule holds even after damage that looks like a crash. After such damage,
    /// acknowledged messages may be missing without a report, and their offsets may be used again.
    /// Reported damage never excuses a wrong message.
    fn outlives_damage(&self) -> bool {
        false
    }

    /// Checks the next event.
    ///
    /// # Errors
    /// The text describes the violation.
    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String>;
}

/// All invariants.
#[must_use]
pub(crate) fn all() -> Vec<Box<dyn Invariant>> {
    let mut all: Vec<Box<dyn Invariant>> = vec![
        Box::new(bodies::Bodies),
        Box::new(offsets::Offsets::default()),
        Box::new(monotonic::Monotonic::default()),
        Box::new(order::BatchOrder::default()),
        Box::new(by_key::ByKey),
        Box::new(leases::Leases),
        Box::new(settled::Settled::default()),
        Box::new(shares::Shares::default()),
        Box::new(attempts::Attempts),
        Box::new(dead_letters::DeadLetters::default()),
        Box::new(times::Times),
        Box::new(paused::Pauses),
        Box::new(single::SingleConsumer),
        Box::new(anew::Anew),
        Box::new(transfers::Transfers::default()),
        Box::new(kept::Kept),
        Box::new(compacted::Compacted::default()),
        Box::new(displaced::Displaced),
        Box::new(received::Received::default()),
        Box::new(catalogue::Catalogue::default()),
        Box::new(pointers::Pointers::default()),
        Box::new(checksums::Checksums::default()),
        Box::new(quarantine::Quarantine),
    ];
    all.extend(devices::RULES.map(|rule| Box::new(rule) as Box<dyn Invariant>));
    all
}
