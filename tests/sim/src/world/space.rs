//! Starts with a missing file, and checks that disk space comes back.

use std::sync::{Arc, OnceLock};

use millrace_storage::Crash;

use super::{EndOfRun, World};
use crate::random::Random;

/// Time within which a node without traffic has to free its space.
const RECLAIM_MS: u64 = 60_000;
/// Number of times that the queues are emptied before, so that leases end and dead letters arrive.
const TAKES: u32 = 5;
/// What a shard may take besides twice its live bytes: segments that are too small for a
/// checkpoint, and the headers of frames.
const SHARD_BYTES: u64 = 300 << 10;
/// Number of retained journal files that may stay besides.
const THIN_FILES: u64 = 2;

impl World<'_> {
    /// Kills the process, and starts the next one without one of its files. If that start is
    /// refused, it must have changed nothing, and the file comes back. Otherwise the node goes on
    /// without the file, and all invariants apply.
    pub(super) fn omit(&mut self, node: usize, part: &str, at: u64) -> Result<(), EndOfRun> {
        self.stop(node, Crash::KeepAll, "its directory is copied");
        let whole = self.nodes[node].medium.copy();
        let medium = Arc::clone(&self.nodes[node].medium);
        let Some(omitted) = medium.position(&mut Random::new(at), part) else {
            return self.start(node);
        };
        self.report.faults += 1;
        medium.remove(&omitted.path);
        let before = medium.files();
        let is_needed = match self.try_start(node) {
            Ok(life) => {
                self.nodes[node].life = Some(life);
                self.stop(node, Crash::KeepAll, "it starts without a file");
                // The segments of a missing checkpoint keep their space.
                omitted.path.to_string_lossy().contains("checkpoint-")
            }
            Err(error) if medium.files() != before => {
                return Err(self.violated("starts", format!("it changed files before: {error}")));
            }
            Err(_) => true,
        };
        if is_needed {
            medium.set_capacity(None);
            medium.bring_back(&omitted.path, &whole);
            self.nodes[node].make_room();
        }
        self.start(node)
    }

    /// Consumes what is due, waits a minute, and compares the files with the remaining messages.
    pub(super) fn reclaim(&mut self, node: usize) -> Result<(), EndOfRun> {
        (0..TAKES).try_for_each(|_| self.take_everything())?;
        self.wait(RECLAIM_MS)?;
        let client = self.client(node).ok_or(EndOfRun)?;
        let found = Arc::new(OnceLock::new());
        let (broker, place) = (client.broker.clone(), Arc::clone(&found));
        client.run(async move {
            place.set(broker.stats(1_000).await).ok();
        });
        self.wait(1_000)?;
        let stats = found
            .get()
            .ok_or_else(|| self.violated("liveness", "no figures"))?;
        let topics = stats.topics.values().map(|it| it.bytes);
        let live: u64 = stats.queues.values().map(|it| it.bytes).chain(topics).sum();
        let files = self.nodes[node].medium.files();
        let bytes = |part: &str| -> u64 {
            let files = files
                .iter()
                .filter(|(path, _)| path.to_string_lossy().contains(part));
            files.map(|(_, content)| content.len() as u64).sum()
        };
        let shape = &self.plan.node;
        let retained = bytes(".retained").saturating_sub(THIN_FILES * shape.journal_file_bytes);
        let used = bytes("segments/") + bytes("aside/") + retained;
        let free = stats.disk_free_bytes;
        let allowed = 2 * live + u64::from(shape.shards) * SHARD_BYTES;
        if used > allowed || free < stats.disk_reserve_bytes {
            let sizes = Vec::from_iter(files.iter().map(|(path, it)| (path, it.len())));
            let what = format!("{live} live bytes keep {used}, and {free} are free: {sizes:?}");
            return Err(self.violated("space", what));
        }
        Ok(())
    }
}
