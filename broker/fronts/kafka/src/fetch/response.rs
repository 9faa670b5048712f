//! Encodes the response to a Fetch around the batches, which are not copied.

use bytes::BufMut as _;
use kafka_protocol::messages::fetch_response::PartitionData;

use crate::reader::Encoding;
use crate::slices::Slices;
use crate::writer::Writer;

pub(super) struct FetchWriter {
    out: Writer,
    version: i16,
}

impl FetchWriter {
    /// Begins a response without a session, for this number of topics.
    pub(super) fn new(correlation_id: i32, version: i16, error: i16, topics: usize) -> Self {
        let encoding = match version {
            12.. => Encoding::Flexible,
            _ => Encoding::Fixed,
        };
        let mut out = Writer::new(correlation_id, encoding);
        let (throttle_time_ms, session_id) = (0, 0);
        out.numbers().put_i32(throttle_time_ms);
        if version >= 7 {
            out.numbers().put_i16(error);
            out.numbers().put_i32(session_id);
        }
        out.length(topics);
        Self { out, version }
    }

    /// Adds a topic with the numbers and the batches of each of its partitions.
    pub(super) fn topic(
        &mut self,
        name: &str,
        partitions: impl ExactSizeIterator<Item = (PartitionData, Slices)>,
    ) {
        let out = &mut self.out;
        out.string(Some(name));
        out.length(partitions.len());
        for (data, batches) in partitions {
            out.numbers().put_i32(data.partition_index);
            out.numbers().put_i16(data.error_code);
            out.numbers().put_i64(data.high_watermark);
            out.numbers().put_i64(data.last_stable_offset);
            if self.version >= 5 {
                out.numbers().put_i64(data.log_start_offset);
            }
            // An abort removes its records, so clients have nothing to filter.
            let aborted_transactions = 0;
            out.length(aborted_transactions);
            if self.version >= 11 {
                out.numbers().put_i32(data.preferred_read_replica.0);
            }
            out.bytes(batches);
            out.tags();
        }
        out.tags();
    }

    pub(super) fn finish(mut self) -> Slices {
        self.out.tags();
        self.out.finish()
    }
}
