//! One partition of a Fetch request: how far it is read, and the batches for the response.

mod packed;

use std::ops::Range;

use bytes::Buf as _;
use kafka_protocol::messages::fetch_response::PartitionData;
use millrace_cluster::{Isolation, Layout, Position, Read, ReadAnswer};
use millrace_records::BatchWriter;
use millrace_types::{Address, BATCH_MESSAGES_MAX, ErrorCode, Offset, Refusal};

use super::request::FetchPosition;
use super::unreadable;
use crate::admin::has_append_time;
use crate::call::Call;
use crate::errors::read_error;
use crate::slices::Slices;

/// Estimate of the bytes by which a record is larger than its stored message.
const RECORD_OVERHEAD_BYTES: usize = 16;
/// End of the client id with which Kafka Streams reads the changelogs of its state stores.
const RESTORE_CONSUMER: &str = "-restore-consumer";

/// The room for one read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    pub(super) bytes: usize,
    /// True if the response is empty so far. Its first record may exceed every limit.
    pub(super) is_first: bool,
}

#[derive(Debug)]
pub(super) struct PartitionCursor {
    wanted: FetchPosition,
    isolation: Isolation,
    source: Result<(Address, u32), Refusal>,
    next: Offset,
    available: Range<Offset>,
    batches: Slices,
    /// Number of records in the batches, from the wanted offset on.
    records: usize,
    /// True if the next record did not fit.
    is_full: bool,
    has_append_time: bool,
}

impl PartitionCursor {
    pub(super) fn new(
        call: &Call,
        layout: Result<&Layout, &Refusal>,
        wanted: &FetchPosition,
        isolation: Isolation,
    ) -> Self {
        let source = layout.map_err(Refusal::clone).and_then(|layout| {
            let partition = call.served_partition(layout, wanted.index)?;
            match wanted.offset {
                0.. => Ok((layout.address.clone(), partition)),
                _ => Err(Refusal::new(ErrorCode::OffsetOutOfRange, "it is negative")),
            }
        });
        Self {
            wanted: *wanted,
            isolation,
            source,
            next: Offset::new(wanted.offset.cast_unsigned()),
            available: Offset::default()..Offset::default(),
            batches: Slices::default(),
            records: 0,
            is_full: false,
            has_append_time: layout.is_ok_and(has_append_time),
        }
    }

    /// Bytes that the client takes from this partition beyond what was read.
    pub(super) fn room(&self) -> usize {
        self.wanted
            .bytes_max
            .saturating_sub(self.batches.remaining())
    }

    pub(super) const fn is_full(&self) -> bool {
        self.is_full
    }

    /// True if waiting adds nothing.
    pub(super) const fn is_done(&self) -> bool {
        self.is_full || self.source.is_err()
    }

    pub(super) fn fail(&mut self, refusal: Refusal) {
        self.source = Err(refusal);
    }

    /// Resolves when the partition may have more; `None` if it is done.
    pub(super) fn grown<'a>(
        &self,
        call: &'a Call,
    ) -> Option<impl Future<Output = Result<(), Refusal>> + Send + use<'a>> {
        let (address, partition) = self.source.as_ref().ok().filter(|_| !self.is_full)?.clone();
        let (cluster, caller, next) = (&call.cluster, &call.caller, self.next);
        let isolation = self.isolation;
        Some(async move {
            cluster
                .wait_isolated(caller, &address, partition, next, isolation)
                .await
        })
    }

    /// Reads on, and returns the number of bytes that this has added.
    pub(super) async fn read(&mut self, call: &Call, allowance: Allowance) -> usize {
        if call.client_id.ends_with(RESTORE_CONSUMER)
            && let Err(refusal) = self.check_state_store(call).await
        {
            self.fail(refusal);
        }
        let before = self.batches.remaining();
        let has_more = self.read_packed(call, allowance).await;
        let added = self.batches.remaining() - before;
        let rest = Allowance {
            bytes: allowance.bytes.saturating_sub(added),
            is_first: allowance.is_first && added == 0,
        };
        match has_more {
            Ok(true) => return added + self.read_messages(call, rest).await,
            Ok(false) => {}
            Err(refusal) => self.fail(refusal),
        }
        added
    }

    /// Refuses a state store with records that its changelog has lost. Kafka Streams then builds it
    /// anew; otherwise it would apply their input a second time.
    async fn check_state_store(&self, call: &Call) -> Result<(), Refusal> {
        let (at, all) = (self.next, Isolation::Uncommitted);
        let (Ok((address, partition)), Some(last)) = (&self.source, at.get().checked_sub(1)) else {
            return Ok(());
        };
        let read = Read {
            address: address.clone(),
            partition: *partition,
            from: Position::Offset(Offset::new(last)),
            messages_max: 1,
            bytes_max: 1,
        };
        // For a read that passes lost offsets, the partition begins behind them.
        let found = call.cluster.read_on_isolated(&call.caller, read, all);
        let held = found.await?.available;
        if !(held.start..=held.end).contains(&at) {
            let text = format!("{address}, {partition} has lost the records before offset {at}");
            return Err(Refusal::new(ErrorCode::OffsetOutOfRange, text));
        }
        Ok(())
    }

    /// As `read`, for messages in any form, which are converted.
    async fn read_messages(&mut self, call: &Call, allowance: Allowance) -> usize {
        let (Ok((address, partition)), false) = (&self.source, self.is_full) else {
            return 0;
        };
        // Without room, the response needs only the end of the partition. A read finds that too,
        // but loads a message.
        if allowance.bytes == 0
            && !allowance.is_first
            && let Ok(Some(held)) = call
                .cluster
                .local_offsets(&call.caller, address, *partition, self.isolation)
                .await
        {
            self.is_full = held.end > self.next;
            self.available = held;
            return 0;
        }
        let read = Read {
            address: address.clone(),
            partition: *partition,
            from: Position::Offset(self.next),
            messages_max: BATCH_MESSAGES_MAX,
            bytes_max: allowance.bytes.max(1) as u64,
        };
        let answer = read_from(call, read, self.next, self.isolation).await;
        let added = answer.and_then(|answer| self.add(answer, allowance));
        added.unwrap_or_else(|refusal| {
            self.fail(refusal);
            0
        })
    }

    fn add(&mut self, answer: ReadAnswer, allowance: Allowance) -> Result<usize, Refusal> {
        self.available = answer.available;
        if answer.records.is_empty() {
            return Ok(self.pass_gap(answer.next.min(self.available.end), allowance));
        }
        let mut writer = match self.has_append_time {
            true => BatchWriter::with_append_time(),
            false => BatchWriter::default(),
        };
        let sizes = answer
            .records
            .iter()
            .map(|it| it.message.len() + RECORD_OVERHEAD_BYTES);
        writer.reserve(sizes.sum::<usize>().min(allowance.bytes));
        for (index, record) in answer.records.into_iter().enumerate() {
            let bytes_max = match allowance.is_first && index == 0 {
                true => usize::MAX,
                false => allowance.bytes,
            };
            let fits = writer.push(record.offset, record.stored_at, record.message, bytes_max);
            if !fits.map_err(|error| unreadable(&error))? {
                self.is_full = true;
                break;
            }
            self.next = record.offset.plus(1);
            self.records += 1;
        }
        let batch = writer.finish();
        let added = batch.len();
        self.batches.push(batch.into());
        Ok(added)
    }

    /// Moves the client to `end` over offsets without records, which an abort has left. Only a
    /// batch moves a client, and an empty one stalls KafkaJS, so it gets a marker.
    fn pass_gap(&mut self, end: Offset, allowance: Allowance) -> usize {
        if end <= self.next {
            return 0;
        }
        let marker = BatchWriter::abort_marker(Offset::new(end.get() - 1));
        let added = marker.len();
        if added > allowance.bytes && !allowance.is_first {
            self.is_full = true;
            return 0;
        }
        self.next = end;
        self.batches.push(marker.into());
        added
    }

    /// Records go before an error that came after them. The next request meets that error again.
    pub(super) fn finish(self, call: &Call) -> (PartitionData, Slices) {
        let data = PartitionData::default().with_partition_index(self.wanted.index);
        if let (Err(refusal), true) = (&self.source, !self.batches.has_remaining()) {
            call.count(refusal);
            let error = read_error(refusal).code();
            return (
                data.with_error_code(error).with_high_watermark(-1),
                self.batches,
            );
        }
        call.link.count_delivered(self.records);
        // A consumer inside the offsets that a restore has skipped is at the end, too.
        let end = self.available.end.max(self.next);
        let source = self.source.as_ref().ok();
        let unstable = source.and_then(|it| call.cluster.unstable_offsets(&it.0, it.1));
        let (stable, written) = match (unstable, self.isolation) {
            (None, _) => (end, end),
            (Some(unstable), Isolation::Committed) => (self.available.end, end.max(unstable.end)),
            (Some(unstable), Isolation::Uncommitted) => (end.min(unstable.start), end),
        };
        let data = data
            .with_high_watermark(written.get().cast_signed())
            .with_last_stable_offset(stable.get().cast_signed())
            .with_log_start_offset(self.available.start.get().cast_signed());
        (data, self.batches)
    }
}

/// Reads from an offset that retention has not removed. Offsets that a restore has skipped are
/// passed: with an error, a consumer would jump to the end and miss what came after the restore.
async fn read_from(
    call: &Call,
    read: Read,
    from: Offset,
    isolation: Isolation,
) -> Result<ReadAnswer, Refusal> {
    let answer = call
        .cluster
        .read_on_isolated(&call.caller, read.clone(), isolation);
    let mut answer = answer.await?;
    if answer.available.start <= from {
        return Ok(answer);
    }
    let (address, partition) = (read.address.clone(), read.partition);
    // Only a read that passes no hole tells where the partition begins.
    let end = Read {
        from: Position::Latest,
        messages_max: 1,
        ..read
    };
    let start = call.cluster.read(&call.caller, end).await?.available.start;
    if start > from {
        let text = format!("{address}, {partition} begins at offset {start}, not at {from}");
        return Err(Refusal::new(ErrorCode::OffsetOutOfRange, text));
    }
    answer.available.start = start;
    Ok(answer)
}
