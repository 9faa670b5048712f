//! The transactional ids of a namespace that have no transaction, and which of them gives way to a
//! new id.
//!
//! Some programs make an id for each transaction, from a prefix and a number or UUID. Ids that
//! differ only in hexadecimal digits are a *family*. The largest family gives way, so such a
//! program does not displace the ids of producers that keep theirs.

use alloc::collections::{BTreeMap, BTreeSet};

use millrace_types::{DedupKey, Elapsed};

use super::Transaction;

/// A smaller family may be the lasting ids of one application.
const FAMILY_MIN: usize = 256;

/// Each id is known by the time since which it is idle, and by its key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct IdleIds {
    by_age: BTreeSet<(Elapsed, DedupKey)>,
    by_family: BTreeSet<(u64, Elapsed, DedupKey)>,
    sizes: BTreeMap<u64, usize>,
}

impl IdleIds {
    pub(super) fn insert(&mut self, id: &Transaction) {
        let family = family(id);
        self.by_age.insert((id.since, id.ticket.key));
        self.by_family.insert((family, id.since, id.ticket.key));
        *self.sizes.entry(family).or_default() += 1;
    }

    pub(super) fn remove(&mut self, id: &Transaction) {
        if !self.by_age.remove(&(id.since, id.ticket.key)) {
            return;
        }
        let family = family(id);
        self.by_family.remove(&(family, id.since, id.ticket.key));
        match self.sizes.get_mut(&family) {
            Some(size) if *size > 1 => *size -= 1,
            _ => {
                self.sizes.remove(&family);
            }
        }
    }

    pub(super) fn oldest(&self) -> Option<(Elapsed, DedupKey)> {
        self.by_age.first().copied()
    }

    /// The oldest id of the largest family; the oldest of all if no family is large.
    pub(super) fn least_needed(&self) -> Option<DedupKey> {
        let (&family, &size) = self.sizes.iter().max_by_key(|(_, size)| **size)?;
        if size < FAMILY_MIN {
            return self.oldest().map(|(_, key)| key);
        }
        let lowest = (family, Elapsed::from_millis(0), DedupKey::new([0; 16]));
        self.by_family.range(lowest..).next().map(|it| it.2)
    }
}

/// FNV-1a. Replicas have to evict the same id, so this function never changes.
fn family(id: &Transaction) -> u64 {
    let bytes = id.id.name().bytes().filter(|it| !it.is_ascii_hexdigit());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
