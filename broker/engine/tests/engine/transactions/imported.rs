//! Transactional ids that a planned promotion has brought from another cluster.

use millrace_engine::mirror::{CopyChange, CopyStep, LinkFence, MirrorChange};
use millrace_engine::transaction::Enlisting::{Add, Verify};
use millrace_engine::transaction::{IDLE_ID_MS, Transaction};

use super::*;

/// The old side, the new side, and the producer that has moved between them.
fn promoted() -> (Bench, Bench, ProducerEpoch) {
    let [mut old, mut new] = [(); 2].map(|()| Bench::new(queue_spec()));
    let producer = step(&mut old, init(id(), None)).unwrap().producer;
    let copied = old.shard.transactions().get(Transaction::key_of(&id()));
    let step = CopyStep::Transactions(vec![copied.unwrap().clone()]);
    let fence = LinkFence {
        revision: 1,
        epochs: [7].into_iter().collect(),
        ..LinkFence::default()
    };
    checked(&mut new, MirrorChange::Fence(fence));
    let (epoch, pass) = (7, 0);
    checked(
        &mut new,
        MirrorChange::Copy(CopyChange { epoch, pass, step }),
    );
    (old, new, producer)
}

#[test]
fn a_transaction_that_times_out_at_the_new_side_gets_no_epoch_of_the_old_one() {
    let (mut old, mut new, producer) = promoted();
    golden("fields/imported_transactions", &new.shard.snapshot());
    let stray = step(&mut old, init(id(), None)).unwrap().producer;
    let ticket = step(&mut new, enlist(producer, 0, Add)).unwrap().ticket;

    new.pass(TIMEOUT_MS);
    checked(&mut new, TransactionChange::Complete(ticket));

    let own = step(&mut new, init(id(), Some(producer))).unwrap().producer;
    assert_ne!(own.id, stray.id);
    let refused = step(&mut new, enlist(stray, 0, Add));
    assert_eq!(refused, Err(TransactionFault::Fenced));
    let next = step(&mut new, init(id(), None)).unwrap().producer;
    assert_eq!((next.id, next.epoch), (own.id, own.epoch + 1));
}

#[test]
fn only_the_beginning_of_a_transaction_brings_a_later_epoch_of_the_old_side() {
    let (mut old, mut new, producer) = promoted();
    let stray = step(&mut old, init(id(), None)).unwrap().producer;
    let negative = ProducerEpoch {
        epoch: u16::MAX,
        ..stray
    };
    for refused in [enlist(stray, 0, Verify), enlist(negative, 0, Add)] {
        assert_eq!(step(&mut new, refused), Err(TransactionFault::Fenced));
    }

    assert_eq!(
        step(&mut new, enlist(stray, 0, Add)).unwrap().producer,
        stray
    );

    let refused = step(&mut new, enlist(producer, 0, Add));
    assert_eq!(refused, Err(TransactionFault::Fenced));
}

#[test]
fn an_imported_id_that_has_expired_begins_like_any_other() {
    let (_, mut new, _) = promoted();
    new.pass(IDLE_ID_MS);

    let first = step(&mut new, init(id(), None)).unwrap().producer;
    let second = step(&mut new, init(id(), None)).unwrap().producer;

    assert_eq!((second.id, second.epoch), (first.id, 1));
}
