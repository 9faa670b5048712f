//! Tests the operator with a fault at each of its writes: it is killed after the write, the write
//! is refused, or the answer is lost. In another test, it restarts and sees an older state. In all
//! cases, everything must finally be as declared, and no object with messages may be deleted.
//!
//! Each story first runs without a fault, to count the writes. Then it runs once for each write and
//! each fault.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context as _, Result, ensure};
use axum::http::Method;
use serde_json::json;

use crate::case::{Case, Need, Verdict};
use crate::lab::Lab;
use crate::lab::gate::Fault;
use crate::lab::room::{CLUSTER, Kind, MINUTE, Room};
use crate::wait;
use crate::world::World;

pub(crate) const CASES: &[Case] = &[
    case::<0>(),
    case::<1>(),
    case::<2>(),
    case::<3>(),
    case::<4>(),
    case::<5>(),
];

const fn case<const STORY: usize>() -> Case {
    Case {
        name: STORIES[STORY].name,
        need: Need::None,
        run: |world| with_every_fault(world, &STORIES[STORY]),
    }
}

/// A selection of these tests for every run of the main suite.
pub(crate) const SAMPLE: &[Case] = &[Case {
    name: "an operator killed amid its writes converges all the same",
    need: Need::None,
    run: sample,
}];

/// Objects that the operator may delete: pods, because they are created again.
const EXPENDABLE: &str = "/pods/";

/// A change of a cluster, and the state before it.
#[derive(Debug)]
struct Story {
    name: &'static str,
    /// Number of brokers at the start; 0 if there is no cluster.
    before: u32,
    after: u32,
    act: ClusterChange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterChange {
    /// The cluster is created, or gets another number of brokers.
    Apply,
    /// The pod template of the cluster changes.
    Change,
    /// The cluster is deleted and created again.
    Again,
    /// The Secret with the control token is deleted.
    Secret,
}

static STORIES: [Story; 6] = [
    Story {
        name: "a cluster comes to be",
        before: 0,
        after: 3,
        act: ClusterChange::Apply,
    },
    Story {
        name: "a cluster grows",
        before: 1,
        after: 3,
        act: ClusterChange::Apply,
    },
    Story {
        name: "a cluster shrinks",
        before: 3,
        after: 1,
        act: ClusterChange::Apply,
    },
    Story {
        name: "brokers are restarted",
        before: 3,
        after: 3,
        act: ClusterChange::Change,
    },
    Story {
        name: "a cluster is deleted and made again",
        before: 1,
        after: 1,
        act: ClusterChange::Again,
    },
    Story {
        name: "the Secret is deleted",
        before: 1,
        after: 1,
        act: ClusterChange::Secret,
    },
];

/// A story with a fault.
#[derive(Clone, Copy, Debug)]
struct Run {
    story: &'static Story,
    fault: Option<Fault>,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fault {
            Some(fault) => write!(f, "{}, {fault:?}", self.story.name),
            None => f.write_str(self.story.name),
        }
    }
}

fn with_every_fault(world: &mut World, story: &'static Story) -> Result<Verdict> {
    let Some(lab) = Lab::open(world)? else {
        return Ok(Verdict::Skipped(crate::lab::CLOSED.to_owned()));
    };
    let writes = tell(&lab, Run { story, fault: None })?;
    ensure!(writes > 0, "the operator wrote nothing");
    let faults = (1..=writes).flat_map(|n| [Fault::Crash(n), Fault::Conflict(n), Fault::Lost(n)]);
    let runs = faults.chain([Fault::Stale]).map(|fault| Run {
        story,
        fault: Some(fault),
    });
    let runs: Vec<Run> = runs.collect();
    lab.all(&runs, |run| tell(&lab, *run).map(drop))?;
    println!("runs: {} passed, for {writes} writes", runs.len() + 1);
    Ok(Verdict::Holds)
}

/// Tests the writes at which a crash once caused errors, and a few others.
fn sample(world: &mut World) -> Result<Verdict> {
    world.apply_definitions()?;
    let Some(lab) = Lab::open(world)? else {
        return Ok(Verdict::Skipped(crate::lab::CLOSED.to_owned()));
    };
    let [founding, .., again, _] = &STORIES;
    let runs = [
        (founding, Fault::Crash(1)),
        (founding, Fault::Crash(8)),
        (founding, Fault::Conflict(2)),
        (founding, Fault::Lost(9)),
        (again, Fault::Crash(3)),
        (again, Fault::Stale),
    ];
    let runs = runs.map(|(story, fault)| Run {
        story,
        fault: Some(fault),
    });
    lab.all(&runs, |run| tell(&lab, *run).map(drop))?;
    println!("runs: {} passed", runs.len());
    Ok(Verdict::Holds)
}

/// Runs a story and checks its result. Returns the number of writes.
fn tell(lab: &Lab, run: Run) -> Result<usize> {
    let mut room = Room::new(lab)?;
    for kind in [Kind::Queue, Kind::Topic] {
        room.apply(kind, "kept", &json!({}))?;
    }
    if run.story.before > 0 {
        room.apply_cluster(run.story.before, &json!({}))?;
        room.wait_declared()?;
    }
    let before = created_revisions(&room);
    if run.fault == Some(Fault::Stale) {
        room.remember()?;
        room.operator.kill()?;
    }
    room.gate.arm(run.fault);
    act(&mut room, run.story)?;
    room.wait_declared()?;
    let writes = room.gate.writes();
    let deleted = writes.iter().filter(|write| write.method == Method::DELETE);
    let mut deleted = deleted.filter(|write| !write.path.contains(EXPENDABLE));
    let first = deleted.next();
    ensure!(first.is_none(), "the operator deleted something: {first:?}");
    let after = created_revisions(&room);
    ensure!(after.len() == 2, "the brokers have {after:?}");
    let kept = before.is_empty() || before == after;
    ensure!(kept, "messages are gone: {before:?} became {after:?}");
    let ids = lab.brokers.clusters(&room.namespace);
    ensure!(ids.len() == 1, "there are several clusters: {ids:?}");
    let cluster = room.get(Kind::Cluster, CLUSTER)?.context("no cluster")?;
    let ready = &cluster.data["status"]["readyReplicas"];
    ensure!(*ready == run.story.after, "{ready} brokers are ready");
    Ok(writes.len())
}

fn created_revisions(room: &Room<'_>) -> BTreeMap<String, u64> {
    let objects = room.lab.brokers.objects(&room.namespace).into_iter();
    let served = objects.filter(|(_, object)| !object.is_orphan);
    served
        .map(|(address, object)| (address, object.born))
        .collect()
}

fn act(room: &mut Room<'_>, story: &Story) -> Result<()> {
    match story.act {
        ClusterChange::Apply => room.apply_cluster(story.after, &json!({})),
        ClusterChange::Change => room.apply_cluster(story.after, &json!({ "changed": "yes" })),
        ClusterChange::Secret => {
            room.delete_secret()?;
            // The operator watches no Secrets, so give it a reason to look.
            room.annotate("changed", "yes")?;
            room.wait_secret()
        }
        ClusterChange::Again => {
            room.delete(Kind::Cluster, CLUSTER)?;
            wait::until_true("the cluster is gone", MINUTE, || {
                Ok(room.get(Kind::Cluster, CLUSTER)?.is_none())
            })?;
            room.apply_cluster(story.after, &json!({}))
        }
    }
}
