//! The bucket of a world, and the check of what it lists. Promises that are checked:
//!
//! - Whenever the bucket lists a backup, all its objects are there.
//! - Each backup restores, also if the restoring node crashes, and a broker runs on the result.
//! - What it restores is one moment of the whole cluster, not earlier than its order.
//! - A dead letter that was on its way at that moment does not arrive twice.
//! - Pruning never leaves the bucket without a backup.

mod aside;
mod moment;
mod restored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use millrace_backup::{BucketOperation, MemoryBucket, Progress, choose, list};
use millrace_engine::catalogue::Declared;

use crate::declared;
use crate::facts::{Era, Facts};
use crate::plan::Shape;
use crate::random::Random;
use crate::transactions::{Contents, Piece};
use crate::watch::Watch;
use aside::Aside;

/// All objects of the bucket at one time.
type Objects = BTreeMap<String, Bytes>;

/// The bucket, and what has happened to it.
#[derive(Default)]
pub(crate) struct Archive {
    pub(crate) bucket: MemoryBucket,
    state: Mutex<ArchiveState>,
}

#[derive(Default)]
pub(crate) struct ArchiveState {
    /// The progress of the last backup that was ordered, until it ends.
    pub(crate) running: Option<Arc<Progress>>,
    /// Names of the backups that were reported as complete.
    pub(crate) taken: Vec<String>,
    /// Why the last backup was refused or has failed.
    pub(crate) failure: String,
    /// The bucket as it was before each deletion since the last check.
    unchecked: Vec<Objects>,
    has_changed: bool,
    /// By the key of its manifest, the number of events before a backup was ordered.
    orders: BTreeMap<String, u64>,
    restored: BTreeSet<String>,
}

/// Which of the listed backups are restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restores {
    New,
    All,
}

impl Archive {
    pub(crate) fn state(&self) -> MutexGuard<'_, ArchiveState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a request just before it is carried out. `ordered` is the number of events before the
    /// call that makes it.
    pub(crate) fn note(&self, operation: BucketOperation, key: &str, ordered: u64) {
        let mut state = self.state();
        match operation {
            BucketOperation::Put if key.contains("manifest") => {
                state.orders.insert(key.to_owned(), ordered);
            }
            BucketOperation::Delete => state.unchecked.push(self.bucket.objects()),
            BucketOperation::Put | BucketOperation::Get | BucketOperation::List => return,
        }
        state.has_changed = true;
    }

    /// Checks each state that the bucket has had since the last check. Returns the number of
    /// backups that were restored.
    ///
    /// # Errors
    /// The text describes the violation.
    pub(crate) fn check(&self, watch: &Watch, seed: u64, which: Restores) -> Result<u64, String> {
        let mut state = self.state();
        if !std::mem::take(&mut state.has_changed) && which == Restores::New {
            return Ok(0);
        }
        let mut random = Random::new(seed ^ watch.trace());
        let mut restores = 0;
        for objects in std::mem::take(&mut state.unchecked) {
            restores += state.check(objects, watch, &mut random, Restores::New)?;
        }
        restores += state.check(self.bucket.objects(), watch, &mut random, which)?;
        match state.taken.iter().find(|it| !state.restored.contains(*it)) {
            Some(name) => Err(format!(
                "{name} is reported as complete, and was never listed"
            )),
            None => Ok(restores),
        }
    }
}

impl ArchiveState {
    fn check(
        &mut self,
        objects: Objects,
        watch: &Watch,
        random: &mut Random,
        which: Restores,
    ) -> Result<u64, String> {
        let bucket = MemoryBucket::new();
        for (key, content) in objects {
            bucket.insert(&key, content);
        }
        let now_ms = watch.with(|state| state.facts.now_ms);
        let (bucket, aside) = (bucket.shared(), Aside::new(now_ms, random));
        let listed = aside.run(list(&bucket))?;
        if listed.is_empty() && !self.restored.is_empty() {
            return Err("the last backup was removed".into());
        }
        let mut restores = 0;
        for listed in listed {
            let name = listed.name.to_string();
            let named = |what: String| format!("{name}: {what}");
            listed.manifest.map_err(|error| named(error.to_string()))?;
            let backup = aside.run(choose(&aside.host(), &bucket, &name));
            let backup = backup.map_err(named)?;
            aside.run(backup.check_objects()).map_err(named)?;
            if self.restored.insert(name.clone()) || which == Restores::All {
                let objects = watch.with(|state| declarations(&state.facts));
                let restored = restored::restore(&bucket, &name, objects, now_ms, random);
                let restored = restored.map_err(named)?;
                let ordered = self.ordered(&name).map_err(named)?;
                let judged = watch.with(|state| {
                    if state.facts.transactions.is_used() {
                        return check_transactions(&state.facts, &restored.later);
                    }
                    moment::check(&state.facts, &restored.at_first, ordered)?;
                    moment::check_letters(&state.facts, &restored.later)
                });
                judged.map_err(named)?;
                restores += 1;
            }
        }
        Ok(restores)
    }

    fn ordered(&self, name: &str) -> Result<u64, String> {
        let time = name.rsplit('/').next().unwrap_or(name);
        let found = self.orders.iter().find(|(key, _)| key.contains(time));
        let ordered = found.map(|(_, ordered)| *ordered);
        ordered.ok_or_else(|| "nobody has written its manifest".into())
    }
}

/// Checks that no transaction is torn, once the restored shards have finished the decided ones.
fn check_transactions(facts: &Facts, logs: &restored::RestoredLogs) -> Result<(), String> {
    let mut contents = Contents::new();
    for (id, known) in facts.logs.iter().filter(|(_, it)| !it.dead) {
        let bodies = logs.get(id).into_iter().flat_map(|it| it.bodies.values());
        contents
            .entry(known.object)
            .or_default()
            .extend(bodies.map(Piece::of));
    }
    facts.transactions.check_whole(&contents).map(drop)
}

/// The last declaration of each object.
fn declarations(facts: &Facts) -> Vec<Declared> {
    let last = |eras: &Vec<Era>| eras.iter().rev().find_map(|era| era.shape.clone());
    let shapes: Vec<Shape> = facts.eras.iter().filter_map(last).collect();
    let declare = |(place, shape)| declared::declared(place, shape, &shapes, i64::MAX);
    shapes.iter().enumerate().map(declare).collect()
}
