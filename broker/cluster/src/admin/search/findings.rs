//! The page that a search is filling: the first fitting messages, and the place up to which none is
//! missing. A scan adds the messages of its partitions, and a call the replies of its scans. Pure.

use std::collections::BTreeMap;

use millrace_proto::v1;
use millrace_proto::v1::header::Value;
use millrace_types::Wall;
use prost::Message;

use super::bookmark::{Bookmark, SearchOrder, SearchRank};
use super::filter::SearchFilter;
use crate::base::wire::timestamp;

/// What a reply adds to a message, and to all of them together: lengths, the token and the counts.
const WRAPPING_BYTES: u64 = 256;

/// What one shard has found.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ScanReply {
    #[prost(message, repeated, tag = "1")]
    found: Vec<v1::FoundMessage>,
    /// No fitting message is missing up to this place; unset if none is missing at all.
    #[prost(message, optional, tag = "2")]
    end: Option<Bookmark>,
    /// The farthest message that was read.
    #[prost(message, optional, tag = "3")]
    farthest: Option<Bookmark>,
    #[prost(uint64, tag = "4")]
    messages: u64,
    #[prost(uint64, tag = "5")]
    bytes: u64,
}

pub(super) struct Findings {
    order: SearchOrder,
    messages_max: usize,
    bytes_max: u64,
    /// The messages, each with its memory.
    found: BTreeMap<SearchRank, (v1::FoundMessage, u64)>,
    found_bytes: u64,
    /// All else that the reply will say.
    scan: ScanReply,
}

impl Findings {
    pub(super) fn new(filter: &SearchFilter, bytes_max: u64) -> Self {
        Self {
            order: filter.order,
            messages_max: filter.messages_max,
            bytes_max,
            found: BTreeMap::new(),
            found_bytes: 0,
            scan: ScanReply::default(),
        }
    }

    /// Counts a message that was read. Returns false if it lies beyond the end of the page.
    pub(super) fn read(&mut self, place: Bookmark, bytes: u64) -> bool {
        self.scan.messages += 1;
        self.scan.bytes += bytes;
        self.reach(place);
        self.covers(self.order.rank(place))
    }

    /// Adds a message that fits. If the page overflows, it ends earlier.
    pub(super) fn add(&mut self, found: v1::FoundMessage) {
        let (rank, bytes) = (self.order.rank(Bookmark::of(&found)), memory(&found));
        if !self.covers(rank) {
            return;
        }
        self.found.insert(rank, (found, bytes));
        self.found_bytes += bytes;
        while (self.found.len() > self.messages_max || self.found_bytes > self.bytes_max)
            && let Some((before_last, _)) = self.found.values().nth_back(1)
        {
            let end = Bookmark::of(before_last);
            self.end_at(end);
        }
    }

    /// Ends the page at a place, unless it ends before.
    pub(super) fn end_at(&mut self, place: Bookmark) {
        let end = self.order.rank(place);
        if self.covers(end) {
            self.scan.end = Some(place);
        }
        while let Some(last) = self.found.last_entry().filter(|last| *last.key() > end) {
            self.found_bytes -= last.remove().1;
        }
    }

    /// True if no message behind this place can get onto the page.
    pub(super) fn is_full_at(&self, place: Bookmark) -> bool {
        let rank = self.order.rank(place);
        let last = self.found.last_key_value().map(|(last, _)| *last);
        let last = last.filter(|_| self.found.len() == self.messages_max);
        let end = self.scan.end.map(|end| self.order.rank(end));
        last.into_iter().chain(end).any(|end| end <= rank)
    }

    pub(super) fn merge(&mut self, reply: ScanReply) {
        self.scan.messages += reply.messages;
        self.scan.bytes += reply.bytes;
        if let Some(farthest) = reply.farthest {
            self.reach(farthest);
        }
        if let Some(end) = reply.end {
            self.end_at(end);
        }
        for found in reply.found {
            self.add(found);
        }
    }

    pub(super) fn into_reply(self) -> ScanReply {
        let found = self.found.into_values().map(|(found, _)| found);
        ScanReply {
            found: found.collect(),
            ..self.scan
        }
    }

    pub(super) fn into_response(self, request: &v1::SearchRequest) -> v1::SearchResponse {
        let reply = self.into_reply();
        let reached = reply.end.or(reply.farthest).map(|place| place.stored_at_ms);
        let reached = reached.filter(|millis| *millis > 0).map(Wall::from_millis);
        v1::SearchResponse {
            messages: reply.found,
            next_page_token: reply.end.map(|end| end.token(request)).unwrap_or_default(),
            scanned_messages: reply.messages,
            scanned_bytes: reply.bytes,
            reached: reached.map(timestamp),
        }
    }

    fn covers(&self, rank: SearchRank) -> bool {
        self.scan.end.is_none_or(|end| rank <= self.order.rank(end))
    }

    fn reach(&mut self, place: Bookmark) {
        let (order, farthest) = (self.order, self.scan.farthest);
        if farthest.is_none_or(|farthest| order.rank(farthest) < order.rank(place)) {
            self.scan.farthest = Some(place);
        }
    }
}

/// Upper bound for the encoded size of a message, and about its memory.
fn memory(found: &v1::FoundMessage) -> u64 {
    let message = found.peeked.as_ref().and_then(|it| it.message.as_ref());
    let entries = message.map_or(0, |message| entries(&message.headers));
    (found.encoded_len() + entries * size_of::<v1::Header>()) as u64 + WRAPPING_BYTES
}

/// Number of headers, with the entries of their lists and tables.
fn entries(headers: &[v1::Header]) -> usize {
    let within = |header: &v1::Header| match &header.value {
        Some(Value::List(list) | Value::Table(list)) => entries(&list.entries),
        _ => 0,
    };
    headers.len() + headers.iter().map(within).sum::<usize>()
}
