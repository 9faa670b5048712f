//! Sums up the results of the copies that an exchange has made, for each entry of its publish.

use millrace_node::{Acknowledged, Guarantee, Routed, Taken};
use millrace_types::{Applied, Refusal};

use super::Published;
use crate::publish::live::batches::PassedEntry;

/// The results so far, by entry.
pub(crate) struct Tally(Vec<EntryTally>);

#[derive(Clone)]
struct EntryTally {
    routed: Routed,
    /// The smallest number of replicas that a copy has.
    replicas: Option<u32>,
    refusal: Option<Refusal>,
    /// True if a copy was stored or may have been.
    has_effect: bool,
}

impl Tally {
    pub(super) fn new(entries: usize) -> Self {
        let empty = EntryTally {
            routed: Routed {
                copies: 0,
                guarantee: Guarantee::Synced,
                is_repeated: false,
            },
            replicas: None,
            refusal: None,
            has_effect: false,
        };
        Self(vec![empty; entries])
    }

    pub(super) fn refuse(&mut self, entry: usize, refusal: Refusal) {
        self.add(&[entry], &Err(refusal));
    }

    /// Adds the result of a batch. `entries` has the entry of each of its messages.
    pub(crate) fn add(&mut self, entries: &[usize], result: &Published) {
        for entry in entries {
            let tally = &mut self.0[*entry];
            match result {
                Ok(acknowledged) => tally.count(acknowledged),
                Err(refusal) => {
                    tally.has_effect |= refusal.applied != Applied::No;
                    tally.refusal.get_or_insert_with(|| refusal.clone());
                }
            }
        }
    }

    /// Waits for the subscribers of entries, after all copies were added. A message that they have
    /// taken counts as one more copy, but weakens the guarantee only if nothing was stored.
    pub(crate) async fn add_subscribers(&mut self, passed: Vec<PassedEntry>) {
        for one in passed {
            let tally = &mut self.0[one.entry];
            match one.hits.await {
                Ok(0) => {}
                Ok(hits) => {
                    let routed = &mut tally.routed;
                    if routed.copies == 0 {
                        (routed.guarantee, routed.is_repeated) =
                            (Guarantee::Received, one.is_repeated);
                    }
                    routed.copies += hits;
                    tally.has_effect = true;
                }
                Err(refusal) => self.refuse(one.entry, refusal),
            }
        }
    }

    /// One result for each entry. A refusal has an unknown outcome if other targets keep a copy.
    pub(crate) fn results(self) -> Vec<Published> {
        let result = |tally: EntryTally| match tally.refusal {
            Some(refusal) if tally.has_effect => Err(refusal.unknown()),
            Some(refusal) => Err(refusal),
            None => Ok(Acknowledged {
                partition: 0,
                taken: Taken::Routed(tally.routed),
                replicas: tally.replicas.unwrap_or(0),
                overflowed: Vec::new(),
            }),
        };
        self.0.into_iter().map(result).collect()
    }
}

impl EntryTally {
    fn count(&mut self, copy: &Acknowledged) {
        let routed = &mut self.routed;
        let guarantee = match copy.taken {
            Taken::Stored(_) | Taken::Repeated(_) => Guarantee::Synced,
            Taken::Replicated => Guarantee::Replicated,
            Taken::Received | Taken::Routed(_) => Guarantee::Received,
        };
        let is_repeated = matches!(copy.taken, Taken::Repeated(_));
        routed.is_repeated = is_repeated && (routed.is_repeated || routed.copies == 0);
        routed.guarantee = routed.guarantee.min(guarantee);
        routed.copies += 1;
        self.replicas = Some(self.replicas.unwrap_or(u32::MAX).min(copy.replicas));
        self.has_effect = true;
    }
}
