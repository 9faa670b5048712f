//! The catalogue's records of backups, and the cuts that a shard remembers.

use millrace_engine::catalogue::{
    BACKUP_SERIES_MAX, BACKUP_TEXT_BYTES_MAX, BackupCommand, BackupOrder, BackupPhase,
    BackupProgress, BackupRunner, BackupSeries, RosterCommand,
};
use millrace_engine::command::Command;
use millrace_engine::{CUTS_MAX, CatalogueCommand, CatalogueEntry};
use millrace_types::{BACKUP_LEVEL, ErrorCode, NodeId, Refusal, Stamp, Wall};

use crate::catalogue::Desk;
use crate::fields::check_after;
use crate::formats::{framed, golden};
use crate::roster::founded;
use crate::support::{Bench, queue_spec};

const A: NodeId = NodeId::new(101);
const B: NodeId = NodeId::new(102);
const TIMEOUT_MS: u64 = 5_000;

fn desk() -> Desk {
    let mut desk = Desk::new(1);
    let found = desk.apply(RosterCommand::Found(founded()).into());
    found.outcome.unwrap();
    desk
}

fn wrapped(command: BackupCommand) -> CatalogueCommand {
    let backup = Some(Box::new(command));
    CatalogueCommand::Backup { backup }
}

/// Whether the command has changed anything.
fn apply(desk: &mut Desk, command: BackupCommand) -> Result<bool, Refusal> {
    let before = desk.catalogue.backups().as_ref().clone();
    let applied = desk.apply(wrapped(command));
    assert_eq!(applied.changed, **desk.catalogue.backups() != before);
    assert_eq!(applied.outcome?, desk.catalogue.backups().revision());
    Ok(applied.changed)
}

fn order(series: &str, id: &str) -> BackupOrder {
    BackupOrder {
        series: series.into(),
        order_id: id.into(),
        url: "s3://b/p".into(),
        timeout_ms: TIMEOUT_MS,
        next_due: Some(Wall::from_millis(90)),
    }
}

fn begin(id: &str, node: NodeId, (process, ticket): (u64, u64)) -> BackupCommand {
    BackupCommand::Begin {
        order: order("s", id),
        node,
        runner: BackupRunner { process, ticket },
    }
}

fn progress(backup: &str) -> BackupProgress {
    BackupProgress {
        phase: BackupPhase::Pruning,
        moment: Some(Wall::from_millis(3)),
        pause_ms: 4,
        backup: backup.into(),
        bytes_sent: 5,
        bytes_to_send: 6,
        bytes: 7,
    }
}

fn note(run: u64, backup: &str) -> BackupCommand {
    let progress = progress(backup);
    BackupCommand::Note { run, progress }
}

fn end(run: u64, backup: &str, cause: &str) -> BackupCommand {
    BackupCommand::End {
        run,
        progress: Some(progress(backup)),
        cause: cause.into(),
    }
}

fn refuse(order: BackupOrder, cause: &str) -> BackupCommand {
    let (node, cause) = (A, cause.into());
    BackupCommand::Refuse { order, node, cause }
}

fn cancel(series: &str, ticket: u64) -> BackupCommand {
    BackupCommand::Cancel {
        series: series.into(),
        ticket,
        forget: false,
    }
}

fn series(desk: &Desk) -> &BackupSeries {
    desk.catalogue.backups().series().next().unwrap()
}

fn failure(desk: &Desk) -> &str {
    &series(desk).last_failure.as_ref().unwrap().failure
}

#[test]
fn the_records_of_backups_stay_what_they_are() {
    let mut desk = desk();
    let commands = [
        begin("a", A, (1, 2)),
        note(1, ""),
        end(1, "c/1", "not pruned"),
        refuse(order("s", "b"), "no bucket"),
        begin("c", A, (1, 3)),
        cancel("s", 4),
        begin("d", B, (5, 6)),
    ];
    let cut = CatalogueCommand::Cut { cut: Some(8) };
    let mut encoded = Vec::new();
    for command in commands.map(wrapped).into_iter().chain([cut]) {
        assert_eq!(command.needs().unwrap().level, BACKUP_LEVEL);
        desk.apply(command.clone()).outcome.unwrap();
        let stamp = Stamp::default();
        encoded.push(CatalogueEntry { stamp, command }.encode().to_vec());
    }
    encoded.push(desk.catalogue.snapshot());
    golden("fields/backups", &framed(encoded));
}

#[test]
fn a_shard_remembers_its_latest_cuts() {
    let cut = |id| Command::Cut { cut: Some(id) };
    check_after(Bench::new(queue_spec()), "cut", BACKUP_LEVEL, &cut(8));
    let mut shard = Bench::new(queue_spec()).shard;
    let last = CUTS_MAX as u64;
    for id in 0..=last {
        let entry = millrace_engine::command::Entry::new(Stamp::default(), cut(id));
        shard.apply(shard.applied().next(), &entry);
    }
    assert!(shard.cuts().iter().copied().eq(1..=last));
}

#[test]
fn a_repeated_command_changes_nothing() {
    let mut desk = desk();
    for command in [
        begin("", A, (1, 2)),
        end(1, "", "failed"),
        refuse(order("s", "b"), "no bucket"),
        // An order that was refused may still begin a run.
        begin("b", A, (1, 3)),
        cancel("s", 4),
    ] {
        assert_eq!(apply(&mut desk, command.clone()), Ok(true), "{command:?}");
        assert_eq!(apply(&mut desk, command), Ok(false));
    }
    assert_eq!(apply(&mut desk, begin("b", B, (5, 6))), Ok(false));
    assert_eq!(apply(&mut desk, refuse(order("s", "b"), "late")), Ok(false));
    assert_eq!(
        (series(&desk).failures, failure(&desk)),
        (3, "the backup was cancelled")
    );
    assert!(desk.catalogue.backups().was_cancelled_by(4));
}

#[test]
fn a_run_blocks_others_only_while_it_may_be_alive() {
    let mut desk = desk();
    apply(&mut desk, begin("a", A, (1, 1))).unwrap();
    for other in [begin("b", A, (1, 2)), begin("b", B, (2, 2))] {
        assert_eq!(apply(&mut desk, other).unwrap_err().code, ErrorCode::InUse);
    }
    assert_eq!(apply(&mut desk, cancel("other", 9)), Ok(false));

    apply(&mut desk, begin("b", A, (3, 3))).unwrap();
    assert!(failure(&desk).contains("has restarted"));
    desk.now = desk.now.plus_millis(TIMEOUT_MS);
    apply(&mut desk, begin("c", B, (4, 4))).unwrap();
    assert!(failure(&desk).ends_with("within its timeout of 5 s"));
    let forgotten = desk.apply(RosterCommand::ForgetNode { node: B }.into());
    forgotten.outcome.unwrap();
    apply(&mut desk, begin("d", A, (3, 5))).unwrap();
    assert!(failure(&desk).ends_with("has left the cluster"));
    desk.apply(CatalogueCommand::BeginAnew { at: desk.now });
    assert!(failure(&desk).starts_with("the cluster was restored"));
    assert_eq!(desk.catalogue.backups().running(), None);
}

#[test]
fn a_complete_backup_is_a_success_however_its_run_ends() {
    let mut desk = desk();
    apply(&mut desk, begin("a", A, (1, 1))).unwrap();
    apply(&mut desk, note(1, "c/1")).unwrap();
    apply(&mut desk, note(1, "")).unwrap();
    apply(&mut desk, cancel("s", 2)).unwrap();
    let success = series(&desk).last_success.clone().unwrap();
    assert_eq!(success.progress.phase, BackupPhase::Succeeded);
    assert_eq!(success.failure, "the backup was cancelled");

    apply(&mut desk, begin("b", A, (1, 3))).unwrap();
    apply(&mut desk, cancel("s", 4)).unwrap();
    assert_eq!(apply(&mut desk, note(2, "")), Ok(false));
    assert_eq!(apply(&mut desk, end(2, "", "stopped")), Ok(false));
    assert_eq!(apply(&mut desk, end(2, "c/2", "")), Ok(true));
    assert_eq!(
        (series(&desk).failures, &series(&desk).last_failure),
        (0, &None)
    );
    let successes = desk.catalogue.backups().successes();
    assert_eq!(successes.collect::<Vec<_>>(), ["c/2", "c/1", "c/2"]);
}

#[test]
fn the_records_have_a_bounded_size() {
    let mut desk = desk();
    for bad in [
        order("", "a"),
        order("s\n", "a"),
        order("s", &"a".repeat(513)),
    ] {
        let refusal = apply(&mut desk, refuse(bad, "no")).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::InvalidArgument);
    }
    for number in 0..BACKUP_SERIES_MAX {
        apply(&mut desk, refuse(order(&number.to_string(), ""), "no")).unwrap();
    }
    let refusal = apply(&mut desk, begin("a", A, (1, 1))).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::LimitReached);
    let long = "€".repeat(BACKUP_TEXT_BYTES_MAX);
    apply(&mut desk, refuse(order("0", ""), &long)).unwrap();
    assert_eq!(failure(&desk), "€".repeat(BACKUP_TEXT_BYTES_MAX / 3));

    let forget = BackupCommand::Cancel {
        series: "0".into(),
        ticket: 1,
        forget: true,
    };
    assert_eq!(apply(&mut desk, forget), Ok(true));
    assert_eq!(apply(&mut desk, begin("a", A, (1, 1))), Ok(true));
}
