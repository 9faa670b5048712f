//! Messages pass an outbox once and in order, and a limit holds back only the sessions at fault.

use alloc::vec;

use millrace_types::{Elapsed, ShardId};

use super::*;

const FULL: LogId = LogId::new(7);
const OTHER: LogId = LogId::new(8);

#[derive(Default)]
struct Bench {
    outbox: Outbox,
    held: HeldBodies,
    changes: Changes,
    wall: Wall,
}

fn exchange() -> Address {
    Address::Topic {
        namespace: "shop".into(),
        name: "amq.topic".into(),
    }
}

impl Bench {
    fn push(&mut self, sender: Option<&str>, bytes: u32) -> Offset {
        let body = self.held.append([bytes], &mut self.changes);
        self.held.hold(body);
        let message = Outgoing {
            exchange: exchange(),
            sender,
            body,
            bytes,
        };
        let (wall, elapsed) = (self.wall, Elapsed::default());
        (self.outbox).push(message, Stamp { wall, elapsed }, &mut self.changes);
        (self.held).drop_unheld(body..body.plus(1), &mut self.changes);
        body
    }

    fn routing(&self, shares: &[(LogId, &[u16])]) -> OutboxChange {
        let numbers: Vec<u64> = self.outbox.unrouted().map(|(number, _)| number).collect();
        let share = |(log, positions): &(LogId, &[u16])| LaneShare {
            target: LaneTarget {
                log: *log,
                home: ShardId::new(1),
                kind: TargetKind::Queue,
            },
            positions: positions.to_vec(),
        };
        OutboxChange::Routed {
            first: numbers[0],
            end: numbers[numbers.len() - 1] + 1,
            shares: shares.iter().map(share).collect(),
        }
    }

    fn route(&mut self, shares: &[(LogId, &[u16])]) {
        self.apply(&self.routing(shares));
    }

    fn apply(&mut self, change: &OutboxChange) {
        (self.outbox).apply(Some(change), self.wall, &mut self.held, &mut self.changes);
    }

    fn lane(&self, log: LogId) -> Vec<(u64, Offset)> {
        let (_, messages) = self.outbox.lane(log, usize::MAX).unzip();
        let messages = messages.into_iter().flatten();
        messages.map(|it| (it.number, it.body)).collect()
    }

    fn empty(&mut self, log: LogId) {
        let end = self.lane(log).last().map_or(0, |(number, _)| number + 1);
        self.apply(&OutboxChange::Arrived { log, end });
    }
}

#[test]
fn each_lane_numbers_its_share_densely_and_a_body_goes_with_its_last_lane() {
    let mut bench = Bench::default();
    let bodies = [(); 4].map(|()| bench.push(None, 10));

    bench.route(&[(FULL, &[0, 2]), (OTHER, &[2, 3])]);

    assert_eq!(bench.lane(FULL), [(0, bodies[0]), (1, bodies[2])]);
    assert_eq!(bench.lane(OTHER), [(2, bodies[2]), (3, bodies[3])]);
    assert_eq!(bench.held.size(bodies[1]), None);
    let due = [None, Some(FULL), Some(OTHER)].map(|lane| Effect::OutboxDue { lane });
    assert_eq!(bench.changes.effects, due);

    bench.empty(OTHER);
    let held: Vec<_> = bench.held.references().collect();
    assert_eq!(held, [(bodies[0], 1), (bodies[2], 1)]);
    let mut outstanding = Vec::new();
    bench.outbox.outstanding(&mut outstanding);
    assert_eq!(outstanding, [Effect::OutboxDue { lane: Some(FULL) }]);

    bench.empty(FULL);
    assert!(bench.held.is_empty());
    assert_eq!(bench.outbox.messages(), 0);
}

#[test]
fn repeated_steps_of_an_earlier_leader_change_nothing() {
    let mut bench = Bench::default();
    bench.push(None, 10);
    let routing = bench.routing(&[(FULL, &[0])]);
    bench.apply(&routing);
    let arrival = OutboxChange::Arrived { log: FULL, end: 1 };
    bench.apply(&arrival);
    let later = bench.push(None, 10);

    bench.apply(&routing);
    bench.route(&[(FULL, &[0])]);
    bench.apply(&arrival);

    assert_eq!(bench.lane(FULL), [(1, later)]);
}

#[test]
fn full_lane_holds_back_only_the_sessions_that_add_to_it() {
    let mut bench = Bench::default();
    bench.push(Some("first"), u32::try_from(LANE_BYTES_MAX).unwrap());
    bench.push(Some("late"), 10);
    bench.push(Some("elsewhere"), 10);

    bench.route(&[(FULL, &[0, 1]), (OTHER, &[2])]);

    let refusal = |bench: &Bench, id| bench.outbox.admit(&exchange(), id).err().map(|it| it.code);
    assert_eq!(refusal(&bench, "late"), Some(ErrorCode::QueueFull));
    assert_eq!(refusal(&bench, "elsewhere"), None);
    assert_eq!(bench.lane(FULL).len(), 2);

    bench.apply(&OutboxChange::Arrived { log: FULL, end: 1 });
    assert_eq!(refusal(&bench, "late"), None);
}

#[test]
fn full_outbox_drops_only_the_wills_for_a_full_lane() {
    let mut bench = Bench::default();
    let half = u32::try_from(OUTBOX_BYTES_MAX / 2).unwrap();
    let large = [(); 2].map(|()| bench.push(Some("large"), half));
    let (will, publish) = (bench.push(None, 10), bench.push(Some("small"), 10));

    bench.route(&[(FULL, &[0, 1, 2, 3]), (OTHER, &[2])]);

    let bodies = |log| -> Vec<Offset> { bench.lane(log).iter().map(|it| it.1).collect() };
    assert_eq!(bodies(FULL), vec![large[0], large[1], publish]);
    assert_eq!(bodies(OTHER), vec![will]);
    assert_eq!(bench.outbox.wills_dropped(), 1);
    assert!(bench.outbox.admit(&exchange(), "any").is_err());
}

#[test]
fn numbers_after_a_restore_are_above_those_that_were_lost() {
    let mut bench = Bench::default();
    let kept = bench.push(None, 10);
    bench.route(&[(FULL, &[0])]);

    bench.wall = Wall::from_millis(5);
    bench.outbox.begin_anew(bench.wall);
    let new = bench.push(None, 10);

    assert_eq!(bench.outbox.unrouted().next().map(|it| it.0), Some(5_000));
    bench.route(&[(FULL, &[0])]);
    assert_eq!(bench.lane(FULL), [(0, kept), (5_000, new)]);
}

#[test]
fn a_full_lane_holds_back_the_due_messages_of_its_exchange_without_a_timer() {
    let (mut bench, mut delays) = (Bench::default(), Delays::default());
    let at = |millis| Stamp {
        wall: Wall::from_millis(millis),
        elapsed: Elapsed::from_millis(millis),
    };
    let large = u32::try_from(LANE_BYTES_MAX).unwrap();
    let batch = DelayedBatch {
        exchange: exchange(),
        messages: vec![(at(9).wall, 1), (at(5).wall, large), (at(5).wall, 1)],
        dedup: None,
        dedup_ms: 0,
        is_moved: false,
    };
    delays.push(&batch, at(0).elapsed, &mut bench.held, &mut bench.changes);
    let mut left = |bench: &mut Bench, now| {
        delays.release(&mut bench.outbox, at(now), &mut bench.changes);
        (delays.messages(), delays.next_deadline(at(now)))
    };

    assert_eq!(left(&mut bench, 4), (3, Some(at(5).elapsed)));
    assert_eq!(left(&mut bench, 5), (1, Some(at(9).elapsed)));
    bench.route(&[(FULL, &[0, 1])]);
    assert_eq!(left(&mut bench, 9), (1, None));
    bench.empty(FULL);
    assert_eq!(left(&mut bench, 9), (0, None));
}
