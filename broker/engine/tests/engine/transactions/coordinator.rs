//! Epochs, repeated requests, time limits, restores and the limits of a namespace.

use millrace_engine::group::GroupName;
use millrace_engine::outcome::Effect;
use millrace_engine::transaction::Decision::{Abort, Commit};
use millrace_engine::transaction::Enlisting::{Add, Verify};
use millrace_engine::transaction::EpochRule::{Keep, Raise};
use millrace_engine::transaction::TransactionChange::{self, Complete};
use millrace_engine::transaction::TransactionFault::{
    Fenced, Full, Timeout, UnknownProducer, WrongStage,
};
use millrace_engine::transaction::TransactionStage::{self, Finishing, Open};
use millrace_engine::transaction::{
    EPOCH_MAX, IDLE_ID_MS, ProducerEpoch, TIMEOUT_MS_MAX, Ticket, Transaction,
};
use millrace_types::Wall;

use super::{TIMEOUT_MS, checked, end, enlist, id, init, reply, step};
use crate::support::{Bench, EPOCH, queue_spec};

fn opened() -> (Bench, ProducerEpoch, Ticket) {
    let mut bench = Bench::new(queue_spec());
    let producer = step(&mut bench, init(id(), None)).unwrap().producer;
    let ticket = step(&mut bench, enlist(producer, 0, Add)).unwrap().ticket;
    (bench, producer, ticket)
}

fn stage_of(bench: &Bench) -> Option<TransactionStage> {
    let known = bench.shard.transactions().get(Transaction::key_of(&id()));
    known.map(|it| it.stage)
}

#[test]
fn the_next_transaction_waits_until_the_last_one_is_complete() {
    let (mut bench, producer, ticket) = opened();
    assert_eq!(
        step(&mut bench, enlist(producer, 0, Verify))
            .unwrap()
            .ticket,
        ticket
    );
    assert_eq!(
        step(&mut bench, enlist(producer, 1, Verify)),
        Err(WrongStage)
    );

    let decided = checked(&mut bench, end(producer, Commit, Keep));
    assert_eq!(decided.effects, [Effect::FinishDue(ticket)]);
    bench.pass(IDLE_ID_MS);
    assert_eq!(bench.outstanding(), decided.effects);
    assert!(
        step(&mut bench, enlist(producer, 0, Add))
            .unwrap()
            .must_repeat
    );
    assert_eq!(
        step(&mut bench, enlist(producer, 0, Verify)),
        Err(WrongStage)
    );
    assert_eq!(
        step(&mut bench, end(producer, Abort, Keep)),
        Err(WrongStage)
    );
    assert_eq!(
        step(&mut bench, TransactionChange::Abort(ticket)),
        Err(WrongStage)
    );

    checked(&mut bench, Complete(ticket));
    assert_eq!(bench.outstanding(), []);
    let next = step(&mut bench, enlist(producer, 0, Add)).unwrap();
    assert!(next.ticket.serial > ticket.serial && !next.must_repeat);
    checked(&mut bench, end(producer, Abort, Keep));
    checked(&mut bench, Complete(ticket));
    assert_eq!(stage_of(&bench), Some(Finishing(Abort)));
}

#[test]
fn an_end_can_be_repeated_in_both_protocols_but_never_ends_the_next_transaction() {
    let (mut bench, old, ticket) = opened();
    let new = step(&mut bench, end(old, Commit, Raise)).unwrap().producer;
    assert_eq!((new.id, new.epoch), (old.id, old.epoch + 1));
    checked(&mut bench, Complete(ticket));
    for rule in [Raise, Keep] {
        assert_eq!(
            step(&mut bench, end(old, Commit, rule)).unwrap().producer,
            new
        );
        assert!(step(&mut bench, end(old, Abort, rule)).is_err());
        assert_eq!(step(&mut bench, end(new, Commit, rule)), Err(WrongStage));
    }
    assert_eq!(step(&mut bench, enlist(old, 0, Add)), Err(Fenced));

    checked(&mut bench, enlist(new, 0, Add));
    assert_eq!(step(&mut bench, end(old, Commit, Raise)), Err(Fenced));
    assert_eq!(stage_of(&bench), Some(Open));
}

#[test]
fn a_new_producer_fences_the_old_one_and_aborts_its_transaction() {
    let (mut bench, old, ticket) = opened();
    assert!(step(&mut bench, init(id(), None)).unwrap().must_repeat);
    assert_eq!(stage_of(&bench), Some(Finishing(Abort)));
    checked(&mut bench, Complete(ticket));
    let new = step(&mut bench, init(id(), None)).unwrap().producer;
    for late in [
        end(old, Abort, Raise),
        enlist(old, 0, Add),
        init(id(), Some(old)),
    ] {
        assert_eq!(step(&mut bench, late), Err(Fenced));
    }

    let raised = step(&mut bench, init(id(), Some(new))).unwrap();
    assert_eq!(raised.producer.epoch, new.epoch + 1);
    assert_eq!(step(&mut bench, init(id(), Some(new))), Ok(raised));
}

#[test]
fn empty_aborts_raise_the_epoch_up_to_a_new_producer_id() {
    let mut bench = Bench::new(queue_spec());
    let mut last = step(&mut bench, init(id(), None)).unwrap().producer;
    for _ in 0..EPOCH_MAX {
        last = reply(bench.apply(end(last, Abort, Raise).into()))
            .unwrap()
            .producer;
    }
    assert_eq!(last.epoch, EPOCH_MAX);
    let next = step(&mut bench, end(last, Abort, Raise)).unwrap();
    assert!(next.producer.id != last.id && next.producer.epoch == 0);
    assert_eq!(step(&mut bench, end(last, Abort, Raise)), Ok(next));
}

#[test]
fn the_time_limit_aborts_and_an_idle_id_goes_after_a_week() {
    let (mut bench, producer, ticket) = opened();
    let tick = bench.shard.next_deadline().unwrap().as_millis();
    assert!(tick <= 2_000, "a new leader would lose {tick} ms");
    bench.now += TIMEOUT_MS - 1;
    step(&mut bench, enlist(producer, 1, Add)).unwrap();
    assert_eq!(bench.pass(1).effects, [Effect::FinishDue(ticket)]);
    for rule in [Keep, Raise] {
        assert_eq!(step(&mut bench, end(producer, Commit, rule)), Err(Fenced));
    }
    assert!(step(&mut bench, TransactionChange::Abort(ticket)).is_ok());

    checked(&mut bench, Complete(ticket));
    bench.pass(IDLE_ID_MS - 1);
    assert!(stage_of(&bench).is_some());
    bench.pass(1);
    assert_eq!(
        step(&mut bench, enlist(producer, 0, Add)),
        Err(UnknownProducer)
    );
    assert_ne!(
        step(&mut bench, init(id(), None)).unwrap().producer.id,
        producer.id
    );
    for timeout_ms in [0, TIMEOUT_MS_MAX + 1] {
        let init = TransactionChange::Init {
            id: id(),
            timeout_ms,
            known: None,
        };
        assert_eq!(step(&mut bench, init), Err(Timeout));
    }
}

#[test]
fn a_restore_aborts_only_undecided_transactions_and_replaces_producer_ids() {
    for decision in [Abort, Commit] {
        let (mut bench, producer, ticket) = opened();
        if decision == Commit {
            checked(&mut bench, end(producer, Commit, Keep));
        }
        bench.shard.begin_from_backup(Wall::from_millis(EPOCH + 1));
        assert_eq!(stage_of(&bench), Some(Finishing(decision)));
        assert_eq!(bench.outstanding(), [Effect::FinishDue(ticket)]);
        assert_eq!(
            step(&mut bench, enlist(producer, 0, Add)),
            Err(UnknownProducer)
        );
    }
}

#[test]
fn a_namespace_full_of_ids_stops_neither_its_producers_nor_other_namespaces() {
    let (mut bench, producer, _) = opened();
    let add = |bench: &mut Bench, namespace, number: u32| {
        let id = GroupName::new(namespace, &number.to_string()).unwrap();
        reply(bench.apply(init(id, None).into())).map(drop)
    };
    let refused = (0..10_000).find(|number| add(&mut bench, "test", *number) == Err(Full));
    assert_eq!(refused, Some(8_190));
    assert_eq!(add(&mut bench, "other", 0), Ok(()));
    for partition in 1..20 {
        reply(bench.apply(enlist(producer, partition, Add).into())).unwrap();
    }

    let before = bench.shard.transactions().after(None).count();
    bench.pass(3_600_000);
    assert_eq!(add(&mut bench, "test", 10_000), Ok(()));
    assert_eq!(bench.shard.transactions().after(None).count(), before);
}
