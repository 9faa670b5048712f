//! Reads the checksums of a copy's records, and removes those that its source has compacted away.

use std::ops::Range;

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::command::{Command, CompactionAction, CompactionStep, Superseded};
use millrace_records::source::RecordDigest;
use millrace_storage::Limits;
use millrace_storage::records::framed_bytes;
use millrace_types::{LogId, Offset, Refusal, ShardId};
use serde::{Deserialize, Serialize};

use super::book::LogPair;
use super::driver::LinkDriver;
use super::wire::ShardCall;
use super::{Mirrors, invalid};
use crate::base::options::{STEP_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::base::refusals::not_yet;

const PAGE: Limits = Limits {
    messages_max: STEP_MESSAGES_MAX,
    bytes_max: STEP_BYTES_MAX,
};

/// The first messages of a range in a copy.
#[derive(Serialize, Deserialize)]
pub(super) struct ChecksumPage {
    /// As `Partition::next_compaction_step`, from before the read.
    step: (u64, u64),
    /// As `Partition::live_end`.
    pub(super) live_end: Option<Offset>,
    /// The first offset that some bound queue has not read.
    pub(super) cursor: Option<Offset>,
    /// The next page begins at its end.
    pub(super) scanned: Range<Offset>,
    pub(super) messages: Vec<(Superseded, RecordDigest)>,
}

impl Mirrors {
    /// Answers `ShardCall::Checksums`.
    pub(super) async fn read_checksums(
        &self,
        shard: ShardId,
        log: LogId,
        offsets: Range<Offset>,
    ) -> Result<ChecksumPage, Refusal> {
        let (cursor, scanned) = (self.lowest_cursor(log), offsets.clone());
        let look = move |it: &Shard| {
            let copy = it.partition(log).filter(|it| it.is_mirror())?;
            Some(ChecksumPage {
                step: copy.next_compaction_step(),
                live_end: copy.live_end(),
                cursor,
                scanned: scanned.start.max(copy.first())..scanned.end,
                messages: Vec::new(),
            })
        };
        let found = self.ask_current(shard, look).await?;
        let mut page = found.ok_or_else(|| not_yet("it is no copy"))?;
        if page.scanned.is_empty() {
            return Ok(ChecksumPage {
                scanned: offsets,
                ..page
            });
        }
        let bodies = self.bodies(shard)?;
        let records = bodies.range(log, page.scanned.start, offsets.end, PAGE);
        for record in records.await.map_err(|error| bodies.unreadable(&error))? {
            let (offset, bytes) = (record.offset, framed_bytes(record.message.len()) as u64);
            let digest = millrace_records::digest(record.message, record.stored_at);
            let digest = digest.map_err(|error| invalid(error.to_string()))?;
            page.messages.push((Superseded { offset, bytes }, digest));
            page.scanned.end = offset.plus(1);
        }
        Ok(page)
    }
}

impl LinkDriver {
    pub(super) async fn checksums(
        &self,
        pair: &LogPair,
        offsets: Range<Offset>,
    ) -> Result<ChecksumPage, Refusal> {
        let call = ShardCall::Checksums(pair.here.1, offsets.start, offsets.end);
        self.mirrors.mirror_call(pair.here.0, call).await
    }

    /// Removes some messages of a page. Refused if the copy was compacted after the read.
    pub(super) async fn remove_records(
        &self,
        pair: &LogPair,
        page: &ChecksumPage,
        messages: Vec<Superseded>,
    ) -> Result<(), Refusal> {
        if messages.is_empty() {
            return Ok(());
        }
        let ((shard, partition), (revision, number)) = (pair.here, page.step);
        let scanned = page.scanned.clone();
        let step = Some(Box::new(CompactionStep {
            revision,
            number,
            action: CompactionAction::Remove { scanned, messages },
        }));
        let command = Command::Compact { partition, step };
        let order = self.mirrors.order(shard, command, Bytes::new());
        self.mirrors.soon(shard, order).await.map(drop)
    }
}
