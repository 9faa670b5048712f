//! Fetch: reads partitions, and waits for all of them at once until there is enough to return.
//!
//! There are no fetch sessions, so each request names all its partitions. A response has at least
//! one batch if any partition has one, however large that is.

mod cursor;
mod request;
mod response;

use std::io;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kafka_protocol::ResponseError;
use millrace_front::Portion;
use millrace_types::{ErrorCode, Refusal};
use tokio::time::{Instant, sleep, sleep_until};

use crate::call::Call;
use crate::reader::Reader;
use crate::slices::Slices;
use cursor::{Allowance, PartitionCursor};
pub(crate) use request::{FetchQuery, read_isolation};
use response::FetchWriter;

/// Upper bound for the records of a response, whatever the client allows.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Upper bound for the wait, after which a client learns of a new leader at the latest.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Pause after a wait that ended without anything to read, so that a loop cannot spin.
const PAUSE: Duration = Duration::from_millis(10);

/// The state of one request.
struct Fetching<'a> {
    call: &'a Call,
    cursors: Vec<PartitionCursor>,
    bytes: usize,
    bytes_max: usize,
    /// True if the response cannot grow, or has an error that the client should see now.
    is_final: bool,
    /// The memory of the records. A request that waits has none for what it may still get.
    memory: Vec<Portion>,
}

pub(crate) async fn fetch(call: &Call, body: &mut Reader, id: i32) -> io::Result<Slices> {
    let query = FetchQuery::read(call.version, body)?;
    if query.is_incremental {
        let error = ResponseError::FetchSessionIdNotFound.code();
        return Ok(FetchWriter::new(id, call.version, error, 0).finish());
    }
    let until = Instant::now() + query.wait.min(WAIT_MAX);
    let room = match call.link.unread() {
        Some(unread) => unread.ready().await,
        None => Ok(()),
    };
    let mut cursors = Vec::new();
    for (name, partitions) in &query.topics {
        let layout = match &room {
            Ok(()) => call.readable(name).await,
            Err(refusal) => Err(refusal.clone()),
        };
        let cursor = |wanted| PartitionCursor::new(call, layout.as_ref(), wanted, query.isolation);
        cursors.extend(partitions.iter().map(cursor));
    }
    let mut fetching = Fetching {
        call,
        cursors,
        bytes: 0,
        bytes_max: query.bytes_max.min(RESPONSE_BYTES_MAX),
        is_final: false,
        memory: Vec::new(),
    };
    fetching.read_all().await;
    fetching.wait(query.bytes_min, until).await;
    let mut cursors = fetching.cursors.into_iter();
    let mut response = FetchWriter::new(id, call.version, 0, query.topics.len());
    for (name, partitions) in query.topics {
        let answers = cursors.by_ref().take(partitions.len());
        response.topic(&name, answers.map(|cursor| cursor.finish(call)));
    }
    Ok(response.finish())
}

/// The refusal if a stored message cannot be decoded.
pub(crate) fn unreadable(error: &prost::DecodeError) -> Refusal {
    let text = format!("a stored message cannot be read: {error}");
    Refusal::new(ErrorCode::Internal, text)
}

impl Fetching<'_> {
    /// Begins at any partition, so that a busy one cannot fill every response.
    async fn read_all(&mut self) {
        let count = self.cursors.len();
        let first = getrandom::u32().unwrap_or(0) as usize % count.max(1);
        for at in (first..count).chain(0..first) {
            self.read(at).await;
            tokio::task::consume_budget().await;
        }
    }

    async fn wait(&mut self, bytes_min: usize, until: Instant) {
        if self.is_final || self.bytes >= bytes_min {
            return;
        }
        let call = self.call;
        let waiting = |at: usize, cursor: &PartitionCursor, pause: Option<Duration>| {
            let grown = cursor.grown(call)?;
            Some(async move {
                if let Some(pause) = pause {
                    sleep(pause).await;
                }
                (at, grown.await)
            })
        };
        let cursors = self.cursors.iter().enumerate();
        let waits = cursors.filter_map(|(at, cursor)| waiting(at, cursor, None));
        let mut waits: FuturesUnordered<_> = waits.collect();
        while !self.is_final && self.bytes < bytes_min {
            let mut woken = tokio::select! {
                biased;
                () = call.draining() => return,
                () = sleep_until(until) => return,
                Some(woken) = waits.next() => Some(woken),
            };
            // Partitions that have grown at the same time share the response.
            let mut again = Vec::new();
            while let Some((at, grown)) = woken {
                let before = self.bytes;
                if let Err(refusal) = grown {
                    self.cursors[at].fail(refusal);
                }
                self.read(at).await;
                let pause = (self.bytes == before).then_some(PAUSE);
                again.extend(waiting(at, &self.cursors[at], pause));
                woken = waits.next().now_or_never().flatten();
            }
            waits.extend(again);
        }
    }

    async fn read(&mut self, at: usize) {
        let cursor = &mut self.cursors[at];
        let left = self.bytes_max.saturating_sub(self.bytes);
        let (is_first, unread) = (self.bytes == 0, self.call.link.unread());
        let room = cursor.room();
        let wanted = left.min(room) as u64;
        let memory = unread.and_then(|unread| match is_first {
            true => Some(unread.take_some(wanted)),
            false => unread.try_take(wanted),
        });
        let granted = unread.map_or(wanted, |_| memory.as_ref().map_or(0, Portion::bytes));
        let allowance = Allowance {
            bytes: usize::try_from(granted).unwrap_or(0),
            is_first,
        };
        let added = cursor.read(self.call, allowance).await;
        self.bytes += added;
        if cursor.is_full() && allowance.bytes < room {
            // The rest of the response is too small for a record, so nothing more is read for it.
            self.bytes_max = self.bytes;
        }
        self.is_final |= cursor.is_done() || self.bytes >= self.bytes_max.max(1);
        if added > 0 {
            self.memory.extend(memory.map(|it| it.fit(added as u64)));
        }
    }
}
