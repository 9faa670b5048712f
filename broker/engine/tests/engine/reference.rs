//! Compares a shard with a reference model of the rules of queues, for every pair of settings on
//! each way into a queue. The test plays the clients, the pumps and the leader.
//!
//! The model follows the manual and shares no code with the engine. Where the rules leave a choice,
//! such as the session that gets a message, the model checks the engine's choice and adopts it.
//! Delays and backoffs last a few milliseconds, so the engine neither rounds them nor adds jitter.
//!
//! `MILLRACE_MODEL_SEEDS=1..20` runs more tables, and `MILLRACE_MODEL_STEPS=1000` longer rows.

mod consumers;
mod dimensions;
mod model;
mod pumps;
mod selectors;
mod steps;
mod table;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use millrace_engine::{Semantics, Way};

use dimensions::{Dimension, Row};
use table::{Random, Table};
use world::World;

const STEPS: usize = 150;
/// Pairs that have not taken effect after this many rows fail the test.
const ROWS_MAX: usize = 300;
/// The test stops after this many failed rows.
const FAILED_ROWS_MAX: usize = 30;

/// A difference between the shard and the model.
#[derive(Debug)]
struct Difference {
    /// The rule that was broken.
    rule: &'static str,
    details: String,
}

type Checked<T = ()> = Result<T, Difference>;

/// Returns a `Difference` unless the condition holds.
macro_rules! require {
    ($holds:expr, $rule:literal, $($details:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            let (rule, details) = ($rule, format!($($details)+));
            return Err($crate::reference::Difference { rule, details });
        }
    };
}
use require;

/// One row of a table with its steps. Each step is the seed of its own random choices, so that the
/// others keep their meaning when it is left out.
#[derive(Clone)]
struct Story {
    semantics: Semantics,
    way: Way,
    row: Row,
    steps: Vec<u64>,
}

impl Story {
    /// Returns the world after the last step that was taken, and the number of steps taken.
    fn play(&self, trace: Option<Vec<String>>) -> (World, usize, Checked) {
        let mut world = World::new(self.semantics, self.way, self.row);
        world.trace = trace;
        let mut taken = 0;
        let played = catch_unwind(AssertUnwindSafe(|| {
            self.steps.iter().try_for_each(|seed| {
                taken += 1;
                world.step(&mut Random::new(*seed))
            })
        }));
        let (rule, details) = ("nothing panics", String::new());
        (
            world,
            taken,
            played.unwrap_or(Err(Difference { rule, details })),
        )
    }

    /// Leaves out steps for as long as the same rule is broken, and lists the remaining entries.
    fn explain(mut self, rule: &str) -> String {
        for length in [32, 16, 8, 4, 2, 1, 1] {
            let mut end = self.steps.len();
            while end >= length {
                let mut shorter = self.clone();
                shorter.steps.drain(end - length..end);
                let (_, taken, played) = shorter.play(None);
                if played.is_err_and(|difference| difference.rule == rule) {
                    shorter.steps.truncate(taken);
                    self = shorter;
                }
                end = (end - length).min(self.steps.len());
            }
        }
        let (world, _, played) = self.play(Some(Vec::new()));
        let (trace, details) = (world.trace.unwrap().join("\n"), played.unwrap_err().details);
        format!("{:?}, {}\n{trace}\n{details}", self.way, self.row)
    }
}

/// Plays rows until each pair has taken effect. Returns the failed rows by the rule that they
/// break, and the table with the pairs that are left.
fn play_table(
    semantics: Semantics,
    way: Way,
    seed: u64,
) -> (BTreeMap<&'static str, Vec<Story>>, Table) {
    let steps = std::env::var("MILLRACE_MODEL_STEPS").map_or(STEPS, |it| it.parse().unwrap());
    let mut random = Random::new(seed << 2 | way as u64);
    let (mut table, mut failed) = (Table::new(), BTreeMap::<_, Vec<_>>::new());
    for _ in 0..ROWS_MAX {
        let Some(row) = table.next_row(&mut random) else {
            break;
        };
        let steps = (0..steps).map(|_| random.number()).collect();
        let mut story = Story {
            semantics,
            way,
            row,
            steps,
        };
        let (world, taken, played) = story.play(None);
        table.strike(row, &world.took_effect());
        if let Err(difference) = played {
            story.steps.truncate(taken);
            failed.entry(difference.rule).or_default().push(story);
        }
        if failed.values().map(Vec::len).sum::<usize>() == FAILED_ROWS_MAX {
            break;
        }
    }
    (failed, table)
}

fn seeds() -> Range<u64> {
    std::env::var("MILLRACE_MODEL_SEEDS").map_or(0..1, |text| {
        let (from, to) = text.split_once("..").unwrap();
        from.parse().unwrap()..to.parse().unwrap()
    })
}

fn check(way: Way) {
    for seed in seeds() {
        let (failed, table) = play_table(Semantics::Current, way, seed);
        let explain = |(rule, stories): (&str, Vec<Story>)| {
            let rows = stories.len();
            let shortest = stories.into_iter().min_by_key(|story| story.steps.len());
            let story = shortest.unwrap().explain(rule);
            format!("{rows} rows of seed {seed} break the rule \"{rule}\": {story}\n\n")
        };
        let report: String = failed.into_iter().map(explain).collect();
        assert!(report.is_empty(), "\n{report}");
        let left = table.left();
        assert!(left.is_empty(), "without effect for seed {seed}: {left:#?}");
    }
}

#[test]
fn published_messages_follow_the_rules() {
    check(Way::Publish);
}

#[test]
fn copies_follow_the_rules() {
    check(Way::Copy);
}

#[test]
fn dead_letters_follow_the_rules() {
    check(Way::DeadLetter);
}

#[test]
fn redriven_messages_follow_the_rules() {
    check(Way::Redrive);
}

#[test]
fn the_model_finds_the_faults_of_a_shard_that_was_not_upgraded() {
    let broken: Vec<_> = play_table(Semantics::Legacy, Way::Copy, 0)
        .0
        .into_keys()
        .collect();

    assert!(broken.len() >= 5, "only {broken:#?}");
}

/// The dimensions whose values have decided something.
type Effects = BTreeSet<Dimension>;
