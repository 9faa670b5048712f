//! Where new bindings start.

use millrace_engine::CatalogueCommand;
use millrace_engine::catalogue::{BindingStart, Declared, DeclaredBinding, QueueBinding};
use millrace_engine::command::Command;
use millrace_engine::spec::{BoundTopic, QueueSpec};
use millrace_types::{LogId, Wall};

use crate::catalogue::{Desk, binding, queue_with, topic};
use crate::support::{Bench, EPOCH, PARTITION, QUEUE, address, at, bound, configure, queue_spec};

const NOW: BindingStart = BindingStart::Now;

const fn wall(millis: u64) -> Wall {
    Wall::from_millis(millis)
}

pub(crate) fn starting(topic: &str, pattern: &str, start: BindingStart) -> DeclaredBinding {
    DeclaredBinding {
        start,
        ..binding(topic, pattern)
    }
}

pub(crate) fn bound_queue(bindings: Vec<DeclaredBinding>) -> Declared {
    queue_with("queue/t/q", |queue| queue.bindings = bindings)
}

impl Desk {
    /// The start of each bound topic, as the shard of the queue is told.
    fn starts(&self) -> Vec<Option<Wall>> {
        let (shard, log) = self.log("queue/t/q");
        let commands = self.catalogue.commands_for(shard, 0);
        let spec = commands.into_iter().find_map(|command| match command {
            Command::ConfigureQueue { log: it, spec, .. } if it == log => Some(spec),
            _ => None,
        });
        let bindings = spec.unwrap().bindings.into_iter();
        bindings.map(|bound| bound.start).collect()
    }

    pub(crate) fn change_bindings(
        &mut self,
        made: Vec<DeclaredBinding>,
        removed: Vec<DeclaredBinding>,
    ) {
        let of = |bindings: Vec<DeclaredBinding>| {
            let queue = address("queue/t/q");
            let bindings = bindings.into_iter();
            let all = bindings.map(|binding| QueueBinding {
                queue: queue.clone(),
                binding,
            });
            all.collect()
        };
        let (made, removed) = (of(made), of(removed));
        let applied = self.apply(CatalogueCommand::Bind { made, removed });
        applied.outcome.unwrap();
    }
}

#[test]
fn the_first_declaration_of_a_binding_decides_where_it_starts() {
    let mut desk = Desk::new(1);
    desk.now = wall(100);
    let topics = ["topic/t/a", "topic/t/b", "topic/t/c"].map(|name| topic(name, 1));
    desk.change(topics.into(), Vec::new()).unwrap();
    let later = BindingStart::At(wall(7));
    let declared = |a, b, c| {
        bound_queue(vec![
            starting("topic/t/a", "#", a),
            starting("topic/t/b", "#", b),
            starting("topic/t/c", "#", c),
        ])
    };
    let first = declared(NOW, later, BindingStart::Earliest);
    desk.change(vec![first], Vec::new()).unwrap();
    let starts = [Some(wall(100)), Some(wall(7)), None];
    assert_eq!(desk.starts(), starts);

    desk.now = wall(200);
    let changed = declared(BindingStart::Earliest, NOW, NOW);
    desk.change(vec![changed], Vec::new()).unwrap();
    assert_eq!(desk.starts(), starts, "a change has no effect");

    desk.change(vec![bound_queue(Vec::new())], Vec::new())
        .unwrap();
    let again = bound_queue(vec![starting("topic/t/a", "#", NOW)]);
    desk.change(vec![again], Vec::new()).unwrap();
    assert_eq!(
        desk.starts(),
        [Some(wall(200))],
        "a new binding starts anew"
    );
}

#[test]
fn bindings_to_one_topic_share_the_earliest_start() {
    let mut desk = Desk::new(1);
    desk.now = wall(100);
    let a = |pattern, start| starting("topic/t/a", pattern, start);
    desk.change(vec![topic("topic/t/a", 1)], Vec::new())
        .unwrap();
    let both = vec![a("x", NOW), a("y", BindingStart::At(wall(50)))];
    desk.change(vec![bound_queue(both)], Vec::new()).unwrap();
    assert_eq!(desk.starts(), [Some(wall(50))]);
    desk.change_bindings(vec![a("z", BindingStart::Earliest)], Vec::new());
    assert_eq!(desk.starts(), [Some(wall(50))]);
}

#[test]
fn a_client_can_unbind_without_knowing_where_the_binding_started() {
    let mut desk = Desk::new(1);
    desk.now = wall(100);
    desk.change(vec![topic("topic/t/a", 1), bound_queue(vec![])], Vec::new())
        .unwrap();
    let started = |start| vec![starting("topic/t/a", "#", start)];
    desk.change_bindings(started(NOW), Vec::new());
    assert_eq!(desk.starts(), [Some(wall(100))]);
    desk.now = wall(200);
    desk.change_bindings(started(NOW), Vec::new());
    assert_eq!(desk.starts(), [Some(wall(100))], "it exists already");
    desk.change_bindings(Vec::new(), started(BindingStart::Earliest));
    assert_eq!(desk.starts(), []);
}

fn spec(partitions: &[LogId], start: u64) -> QueueSpec {
    QueueSpec {
        bindings: vec![BoundTopic {
            start: Some(wall(EPOCH + start)),
            ..bound(partitions)
        }],
        ..queue_spec()
    }
}

/// The partitions whose cursors have not reached the start.
fn pending(bench: &Bench) -> Vec<LogId> {
    bench.queue().starts().keys().copied().collect()
}

fn move_cursor(bench: &mut Bench, partition: LogId, to: u64) {
    let from = bench.queue().cursor(partition).unwrap();
    bench.apply(Command::Transfer {
        queue: QUEUE,
        revision: bench.queue().revision(),
        partition,
        from,
        to: at(to),
        batch: None,
    });
}

#[test]
fn a_start_is_forgotten_with_a_transfer_after_it() {
    let mut bench = Bench::new(spec(&[PARTITION], 50));
    move_cursor(&mut bench, PARTITION, 3);
    assert_eq!(pending(&bench), [PARTITION], "the time is still to come");
    bench.now = 50;
    move_cursor(&mut bench, PARTITION, 3);
    assert_eq!(pending(&bench), []);
    bench.apply(configure(
        QUEUE,
        "queue/test/jobs",
        2,
        spec(&[PARTITION], 50),
    ));
    assert_eq!(pending(&bench), []);
}

#[test]
fn a_start_is_kept_while_the_cursor_moves() {
    let mut bench = Bench::new(spec(&[PARTITION], 50));
    bench.now = 60;
    move_cursor(&mut bench, PARTITION, 3);
    assert_eq!(
        pending(&bench),
        [PARTITION],
        "a message at 3 may be older than the start"
    );
    move_cursor(&mut bench, PARTITION, 3);
    assert_eq!(pending(&bench), []);
}

#[test]
fn a_partition_that_comes_later_starts_at_its_beginning() {
    let (second, third) = (LogId::new(8), LogId::new(9));
    let mut bench = Bench::new(spec(&[PARTITION], 50));
    let grown = spec(&[PARTITION, second], 50);
    bench.apply(configure(QUEUE, "queue/test/jobs", 2, grown));
    assert_eq!(pending(&bench), [PARTITION, second]);
    bench.now = 51;
    let grown = spec(&[PARTITION, second, third], 50);
    bench.apply(configure(QUEUE, "queue/test/jobs", 3, grown));
    assert_eq!(pending(&bench), [PARTITION, second]);
    bench.apply(configure(QUEUE, "queue/test/jobs", 4, spec(&[second], 50)));
    assert_eq!(pending(&bench), [second]);
}
