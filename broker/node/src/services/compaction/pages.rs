//! Reads a range of a partition for compaction, slowly enough to leave the disk and the processor
//! to clients.

use std::ops::Range;
use std::time::{Duration, Instant};

use millrace_storage::{Limits, StoredRecord};
use millrace_types::{LogId, Offset, Refusal, ShardId};

use crate::base::options::{STEP_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::disk::bodies::Bodies;
use crate::shards::core::Core;

const PAGE: Limits = Limits {
    messages_max: STEP_MESSAGES_MAX,
    bytes_max: STEP_BYTES_MAX,
};
/// The reader pauses when it has worked for this long.
const WORK: Duration = Duration::from_millis(5);
/// Length of the pause, so that a pass takes about a quarter of a core.
const PAUSE: Duration = Duration::from_millis(15);

pub(super) struct Pages<'a> {
    core: &'a Core,
    bodies: Bodies,
    log: LogId,
    unread: Range<Offset>,
    /// The end of the last pause.
    since: Instant,
}

impl<'a> Pages<'a> {
    pub(super) fn new(
        core: &'a Core,
        shard: ShardId,
        log: LogId,
        unread: Range<Offset>,
    ) -> Result<Self, Refusal> {
        Ok(Self {
            core,
            bodies: core.bodies(shard)?,
            log,
            unread,
            since: core.host.now(),
        })
    }

    /// The next messages; `None` at the end.
    ///
    /// # Errors
    /// If the messages cannot be read, or this node no longer leads the shard.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<StoredRecord>>, Refusal> {
        let host = &self.core.host;
        if host.now().saturating_duration_since(self.since) >= WORK {
            host.sleep(PAUSE).await;
            self.since = host.now();
        }
        self.core.check_leads(self.bodies.shard())?;
        let Range { start, end } = self.unread;
        let page = self.bodies.range(self.log, start, end, PAGE).await;
        let page = page.map_err(|error| self.bodies.unreadable(&error))?;
        let Some(last) = page.last() else {
            return Ok(None);
        };
        self.unread.start = last.offset.plus(1);
        Ok(Some(page))
    }
}
