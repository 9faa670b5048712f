//! Remembers where addresses were found in the catalogue, so that a name is searched once and not
//! for each message. A position is only a guess, which the catalogue checks. So successive views
//! share the table, and nothing has to be cleared when objects come and go.

use std::fmt;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use millrace_engine::catalogue::{Object, Topology};
use millrace_types::Address;

/// Number of positions. Addresses that share a slot displace each other, which costs a search.
const SLOTS: usize = 1 << SLOT_BITS;
const SLOT_BITS: u32 = 13;

pub(crate) struct Positions(Box<[AtomicU32]>);

impl Positions {
    /// The same result as [`Topology::lookup`].
    pub(crate) fn lookup<'a>(
        &self,
        topology: &'a Topology,
        address: &Address,
    ) -> Option<Object<'a>> {
        let hash = mix(
            mix(address.is_queue().into(), address.namespace()),
            address.name(),
        );
        let slot = &self.0[(hash >> (u64::BITS - SLOT_BITS)) as usize];
        if let Some(object) = topology.lookup_at(slot.load(Relaxed), address) {
            return Some(object);
        }
        let Some(position) = topology.position(address) else {
            // An implicit dead-letter queue has no position.
            return topology.lookup(address);
        };
        slot.store(position, Relaxed);
        topology.lookup_at(position, address)
    }
}

/// Multiplicative hashing, whose high bits are the best.
fn mix(hash: u64, text: &str) -> u64 {
    let (words, rest) = text.as_bytes().as_chunks();
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    let all = words.chain(rest.iter().map(|byte| u64::from(*byte)));
    all.fold(hash, |hash, word| {
        (hash.rotate_left(26) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    })
}

impl Default for Positions {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU32::new(0)).collect())
    }
}

impl fmt::Debug for Positions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Positions")
    }
}
