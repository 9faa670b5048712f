//! Transactions in one shard, which is both coordinator and participant, and their stored form.

mod coordinator;
mod imported;
mod long;
mod participant;

use millrace_engine::Shard;
use millrace_engine::command::{Command, Dedup, DedupId, Entry, OrderedBatch, PublishPart};
use millrace_engine::group::{Committer, GroupCursor, GroupName};
use millrace_engine::outcome::{Applied, Outcome};
use millrace_engine::transaction::{
    Decision, Enlisting, Enlistment, EpochRule, Participant, ProducerEpoch, Ticket,
    TransactionChange, TransactionFault, TransactionOutcome,
};
use millrace_types::{DedupKey, LogId, ShardId, Stamp};

use crate::formats::{framed, golden};
use crate::support::{Bench, PARTITION, address, at, batch, queue_spec};

const TOPIC: &str = "topic/test/events";
const TIMEOUT_MS: u64 = 60_000;

fn id() -> GroupName {
    GroupName::new("test", "copier").unwrap()
}

fn init(id: GroupName, known: Option<ProducerEpoch>) -> TransactionChange {
    TransactionChange::Init {
        id,
        timeout_ms: TIMEOUT_MS,
        known,
    }
}

fn enlist(producer: ProducerEpoch, partition: u32, how: Enlisting) -> TransactionChange {
    TransactionChange::Enlist(Enlistment {
        id: id(),
        producer,
        participants: [
            Participant::Partition(address(TOPIC), partition),
            Participant::Group(id()),
        ]
        .into(),
        shards: [ShardId::new(1)].into(),
        how,
    })
}

fn end(producer: ProducerEpoch, decision: Decision, epoch: EpochRule) -> TransactionChange {
    TransactionChange::End {
        id: id(),
        producer,
        decision,
        epoch,
    }
}

fn stage(ticket: Ticket, by: Option<Committer>, offset: u64) -> TransactionChange {
    let cursor = GroupCursor {
        log: PARTITION,
        offset: at(offset),
        ..GroupCursor::default()
    };
    let cursors = [(address(TOPIC), [(0, cursor)].into())].into();
    TransactionChange::Stage {
        ticket,
        group: id(),
        by,
        cursors,
    }
}

/// A transaction of another coordinator.
fn ticket(key: u8, serial: u64) -> Ticket {
    Ticket {
        coordinator: ShardId::new(2),
        key: DedupKey::new([key; 16]),
        serial,
    }
}

/// The first batch of an epoch.
fn write(log: LogId, ticket: Ticket, epoch: u32, count: u32) -> Command {
    let ordered = OrderedBatch {
        producer: ticket.key,
        epoch,
        sequence: 0,
        continues: false,
    };
    let id = DedupId::Transactional(ordered, ticket);
    Command::Publish {
        log,
        batch: batch(count),
        dedup: Some(Dedup { id, age_ms: 0 }),
    }
}

/// Applies a command, and checks that a snapshot gives the same state.
#[track_caller]
fn checked(bench: &mut Bench, command: impl Into<Command>) -> Applied {
    let applied = bench.apply(command.into());
    assert_eq!(
        Shard::restore(&bench.shard.snapshot()).as_ref(),
        Ok(&bench.shard)
    );
    applied
}

#[track_caller]
fn reply(applied: Applied) -> Result<TransactionOutcome, TransactionFault> {
    match applied.outcome {
        Outcome::Transaction(outcome) => Ok(outcome),
        Outcome::Refused(refusal) => Err(TransactionFault::of(&refusal).unwrap()),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn step(
    bench: &mut Bench,
    command: impl Into<Command>,
) -> Result<TransactionOutcome, TransactionFault> {
    reply(checked(bench, command))
}

#[test]
fn commands_and_state_keep_their_bytes_and_need_level_five() {
    let mut bench = Bench::new(queue_spec());
    let producer = step(&mut bench, init(id(), None)).unwrap().producer;
    let own = step(&mut bench, enlist(producer, 0, Enlisting::Add))
        .unwrap()
        .ticket;
    assert_eq!(Ticket::from_bytes(&own.to_bytes()), Some(own));
    let Command::Publish { log, batch, dedup } = write(PARTITION, ticket(1, 1), 0, 2) else {
        unreachable!();
    };
    let parts = vec![PublishPart {
        log,
        batch,
        dedup,
        first_byte: 0,
    }];
    let commands = [
        init(GroupName::new("test", "idle").unwrap(), Some(producer)).into(),
        enlist(producer, 0, Enlisting::Verify).into(),
        write(PARTITION, own, 0, 3),
        Command::PublishMany { parts },
        stage(own, None, 7).into(),
        TransactionChange::Finish(ticket(1, 1), Decision::Abort).into(),
        TransactionChange::Abort(ticket(1, 1)).into(),
        TransactionChange::Complete(ticket(1, 1)).into(),
        end(producer, Decision::Commit, EpochRule::Raise).into(),
    ];
    let mut frames = Vec::new();
    for command in commands {
        assert_eq!(command.needs().unwrap().level, 5, "{command:?}");
        checked(&mut bench, command.clone());
        frames.push(Entry::new(Stamp::default(), command).encode().to_vec());
    }
    frames.push(bench.shard.snapshot());
    golden("fields/transaction", &framed(frames));
}
