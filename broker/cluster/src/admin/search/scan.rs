//! Searches the partitions of one shard, or one queue, at their leader. The partition that has come
//! least far is always read next, so all of them advance together in time.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_node::{Browser, PageSize, Peeked, PeekedState, ReadOrder};
use millrace_proto::v1;
use millrace_proto::v1::peeked_message::State;
use millrace_types::Refusal;
use prost::Message;

use super::bookmark::{Bookmark, SearchRank};
use super::filter::SearchFilter;
use super::findings::{Findings, ScanReply};
use super::limits::{PAGE_BYTES_MAX, ScanBound, ScanTurn};
use crate::admin::AdminLayer;
use crate::base::caller::Caller;
use crate::base::wire::timestamp;
use crate::forward::operation::Operation;

/// Finds the first fitting messages of one shard.
pub(crate) struct ScanShard;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ScanRequest {
    #[prost(message, required, tag = "1")]
    pub(super) search: v1::SearchRequest,
    #[prost(uint32, repeated, tag = "2")]
    pub(super) partitions: Vec<u32>,
    /// The end of the page before.
    #[prost(message, optional, tag = "3")]
    pub(super) after: Option<Bookmark>,
    #[prost(message, required, tag = "4")]
    pub(super) bound: ScanBound,
    /// Upper bound for the reply, unless its first message is larger.
    #[prost(uint64, tag = "5")]
    pub(super) bytes_max: u64,
}

/// A queue or partition that is being read.
struct ScannedLog {
    browser: Browser,
    /// All messages up to this place have been read.
    place: Bookmark,
    /// The size of the next page. It grows, so that a search which finds soon reads little.
    size: PageSize,
}

struct ShardScan<'a> {
    filter: SearchFilter,
    turn: ScanTurn<'a>,
    findings: Findings,
    /// The logs that have messages left, by their place.
    open: BTreeMap<SearchRank, ScannedLog>,
}

impl Operation for ScanShard {
    const NAME: &'static str = "ScanShard";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = ScanRequest;
    type Reply = ScanReply;

    async fn run(
        cluster: &AdminLayer,
        caller: &Caller,
        request: ScanRequest,
    ) -> Result<ScanReply, Refusal> {
        let filter = SearchFilter::new(&request.search)?;
        let logs = request.partitions.len().max(1);
        // One message more than the page takes tells whether another page follows.
        let size = PageSize {
            messages: (filter.messages_max + 1).div_ceil(logs),
            bytes: PAGE_BYTES_MAX / logs as u64,
        };
        let turn = cluster.search_limits().begin(caller, request.bound).await?;
        let mut scan = ShardScan {
            turn,
            findings: Findings::new(&filter, request.bytes_max),
            filter,
            open: BTreeMap::new(),
        };
        for partition in request.partitions {
            let mut browse = scan.filter.browse(partition);
            if let Some(after) = request.after {
                after.skip_in(&mut browse);
            }
            let log = ScannedLog {
                browser: cluster.broker().browse(browse).await?,
                place: Bookmark {
                    partition,
                    ..Bookmark::default()
                },
                size,
            };
            if !log.browser.cursor().is_done() {
                scan.advance(log).await?;
            }
        }
        if logs > 1 {
            // The first pages only tell where the partitions stand. If they counted, a topic with
            // many partitions would advance by one message a call.
            scan.turn.restart();
        }
        while let Some((_, log)) = scan.open.pop_first() {
            if scan.turn.is_over() || scan.findings.is_full_at(log.place) {
                scan.findings.end_at(log.place);
                break;
            }
            scan.advance(log).await?;
        }
        Ok(scan.findings.into_reply())
    }
}

impl ShardScan<'_> {
    /// Examines the next page of a log.
    async fn advance(&mut self, mut log: ScannedLog) -> Result<(), Refusal> {
        let page = self.turn.read(&mut log.browser, log.size).await?;
        if !page.is_empty() {
            log.size.messages = 2 * page.len();
            log.size.bytes = PAGE_BYTES_MAX.min(2 * log.size.bytes);
        }
        for peeked in page {
            log.place.stored_at_ms = peeked.stored_at.as_millis();
            log.place.offset = peeked.offset.get();
            if self.findings.read(log.place, peeked.message.len() as u64)
                && let Some(found) = self.examine(log.place.partition, peeked)
            {
                self.findings.add(found);
            }
        }
        let cursor = log.browser.cursor();
        if cursor.is_done() {
            return Ok(());
        }
        if self.filter.order.is_queue {
            // The page may have passed offsets without messages.
            log.place.offset = match cursor.order {
                ReadOrder::OldestFirst => cursor.offsets.start.get().saturating_sub(1),
                ReadOrder::NewestFirst => cursor.offsets.end.get(),
            };
        }
        self.open.insert(self.filter.order.rank(log.place), log);
        Ok(())
    }

    /// The message as a reply has it; `None` if it does not fit.
    fn examine(&self, partition: u32, peeked: Peeked) -> Option<v1::FoundMessage> {
        // Messages are checked before they are stored, so decoding does not fail.
        let mut message = v1::Message::decode(peeked.message).unwrap_or_default();
        if !self.filter.fits(&message, peeked.stored_at) {
            return None;
        }
        let payload_bytes = message.payload.len() as u64;
        message.payload.truncate(self.filter.payload_bytes_max);
        // A copy does not keep the whole block of the store in memory.
        let copy = v1::Message::decode(Bytes::from(message.encode_to_vec()));
        let state = match peeked.state {
            _ if !self.filter.order.is_queue => State::Unspecified,
            PeekedState::Ready => State::Ready,
            PeekedState::InFlight => State::InFlight,
            PeekedState::Delayed => State::Delayed,
            PeekedState::Dying => State::Dying,
            PeekedState::Blocked => State::Blocked,
            PeekedState::Parked => State::Parked,
        };
        Some(v1::FoundMessage {
            peeked: Some(v1::PeekedMessage {
                message: Some(copy.unwrap_or(message)),
                offset: peeked.offset.get(),
                state: state.into(),
                attempts: peeked.attempts,
                acquired: peeked.acquired,
                enqueued_at: Some(timestamp(peeked.stored_at)),
                note: peeked.note,
            }),
            partition,
            payload_bytes,
        })
    }
}
