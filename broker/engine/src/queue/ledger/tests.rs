//! Counts the searches that a message costs on its way through a ledger.

use alloc::collections::VecDeque;
use alloc::vec;

use millrace_types::Wall;

use super::*;
use crate::chunks::tests::searches;
use crate::command::BatchHeader;
use crate::marks::{Mark, Marks, OrderKey};
use crate::policy::FailurePolicy;
use crate::queue::Way;
use crate::rules::Ordering;
use crate::semantics::Semantics;
use crate::spec::QueueSpec;

const BATCH: u32 = 500;

/// A backlog whose messages have `keys` keys in turn; none for 0.
fn backlog(messages: u32, keys: u32) -> Ledger {
    let (mut ledger, mut spec) = (Ledger::default(), QueueSpec::default());
    spec.rules.ordering = Ordering::Key;
    let mark = |n: u32| Mark {
        key: n
            .checked_rem(keys)
            .map(|it| OrderKey::of(&it.to_le_bytes())),
        ..Mark::default()
    };
    for first in (0..messages).step_by(BATCH as usize) {
        let batch = BatchHeader {
            count: BATCH,
            bytes: u64::from(BATCH) * 100,
            marks: match keys {
                0 => Marks::default(),
                _ => Marks::with_keys((first..first + BATCH).map(mark)),
            },
            ..BatchHeader::default()
        };
        ledger.append(&Entering {
            batch: &batch,
            way: Way::Publish,
            now: Wall::default(),
            spec: &spec,
            semantics: Semantics::Current,
        });
    }
    ledger
}

/// Leases the next message, as a delivery does.
fn deliver(ledger: &mut Ledger) -> Option<Offset> {
    let mut budget = u32::MAX;
    ledger.pass(&mut budget);
    let offset = ledger.front()?;
    let lease = Lease {
        owner: millrace_types::SessionId::new(1),
        deadline: Elapsed::from_millis(30_000),
        lease_ms: 30_000,
        weight: ledger.spans().weight(offset),
        sent: Sent::No,
    };
    ledger.lease(offset, lease, FailurePolicy::Suspect, Wall::default());
    Some(offset)
}

#[test]
fn a_message_of_an_ordered_backlog_costs_few_searches_also_at_ten_times_the_size() {
    for (messages, keys) in [(5_000, 100), (50_000, 1_000)] {
        let mut ledger = backlog(messages, keys);
        let mut turns = vec![0; keys as usize];
        let mut held = VecDeque::new();
        let searched = searches(|| {
            for round in 0_usize.. {
                held.extend(core::iter::from_fn(|| deliver(&mut ledger)));
                // Leases end in no order, so the keys run apart.
                let Some(at) = (round * 7_919).checked_rem(held.len()) else {
                    break;
                };
                let offset = held.remove(at).unwrap();
                ledger.discard(offset);
                let number = u32::try_from(offset.get()).unwrap();
                let turn = &mut turns[(number % keys) as usize];
                assert_eq!(number / keys, *turn);
                *turn += 1;
            }
        });
        assert_eq!(ledger.unsettled(), 0);
        let each = searched / u64::from(messages);
        assert!(
            each <= 22,
            "{each} searches for each of {messages} messages"
        );
    }
}

#[test]
fn consumers_that_settle_in_order_need_few_searches_however_many_leases_they_hold() {
    const CONSUMERS: usize = 4;
    for messages in [2_000, 20_000] {
        let mut ledger = backlog(messages, 0);
        let held: Vec<Offset> = core::iter::from_fn(|| deliver(&mut ledger)).collect();
        let searched = searches(|| {
            for consumer in (0..CONSUMERS).rev() {
                let own = || held.iter().copied().skip(consumer).step_by(CONSUMERS);
                for offset in own() {
                    let mut exception = *ledger.exception(offset).unwrap();
                    if let DeliveryState::Leased(lease) = &mut exception.state {
                        lease.sent = Sent::Yes;
                    }
                    ledger.put(offset, exception);
                }
                own().for_each(|offset| ledger.discard(offset));
            }
        });
        assert_eq!(ledger.unsettled(), 0);
        // Each consumer has to search for its first lease in each chunk.
        assert!(
            searched < u64::from(messages) / 10,
            "{searched} searches for {messages} messages"
        );
    }
}
