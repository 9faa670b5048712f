//! Reads the last values that match a filter from all shards, in the order of their subjects, and
//! only as fast as the caller asks for them.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::last_values::{ExchangeLife, ValueSearch};
use millrace_types::{
    Address, Applied, ErrorCode, LIVE_LEVEL, LogIndex, Refusal, ShardId, SubjectFilter,
};

use super::LastValueStore;
use super::page::PageRequest;
use crate::base::options::RETRY_AFTER_MS;
use crate::base::partition::shard_of;
use crate::base::pipeline::Pipeline;
use crate::services::live::message::LiveMessage;

/// Size of the values that a reader has of all shards together. Each shard gives at least one.
const PAGE_BYTES: u64 = 256 << 10;
/// How long a page waits for a shard without a leader: several elections.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The same for a reader that can pass the shard over: one election. Further readers on this node
/// do not wait again for as long.
const PASS_AFTER: Duration = Duration::from_secs(4);
/// Interval at which a node asks a shard that was passed over.
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// A read of last values. It finds every value that was confirmed before its first page, or a
/// newer one in its place, and each subject at most once.
pub struct LastValues {
    store: Arc<LastValueStore>,
    exchange: Address,
    filter: SubjectFilter,
    from: String,
    /// `None` before the first page.
    cursors: Option<Vec<ShardCursor>>,
    may_pass: bool,
}

#[derive(Clone)]
struct ShardCursor {
    shard: ShardId,
    life: Arc<ExchangeLife>,
    confirmed: Option<LogIndex>,
    /// Values that wait until no other shard can have one with an earlier subject.
    read: VecDeque<Arc<LiveMessage>>,
    /// The first subject that is not read yet; `None` at the end.
    next: Option<String>,
    /// Takes the place of `next` while the shard is passed over.
    missed: Option<String>,
}

impl LastValueStore {
    pub(crate) fn last_values(
        self: &Arc<Self>,
        exchange: &Address,
        filter: SubjectFilter,
    ) -> LastValues {
        LastValues {
            store: Arc::clone(self),
            exchange: exchange.clone(),
            from: filter.prefix(),
            filter,
            cursors: None,
            may_pass: false,
        }
    }
}

impl LastValues {
    /// Leaves out the subjects up to this one. Only before the first page.
    #[must_use]
    pub fn after(mut self, subject: &str) -> Self {
        self.from = self.from.max(format!("{subject}\0"));
        self
    }

    /// Lets `next_page` go on without the shards that have no leader. See `await_missed`.
    #[must_use]
    pub const fn passing_silent_shards(mut self) -> Self {
        self.may_pass = true;
        self
    }

    /// True if a shard is passed over, so that values with earlier subjects may still come.
    #[must_use]
    pub fn has_missed(&self) -> bool {
        self.cursors.iter().flatten().any(|it| it.missed.is_some())
    }

    /// Waits until a shard that was passed over answers. `next_page` then has its other values, as
    /// they are by then. Cancel-safe.
    pub async fn await_missed(&mut self) {
        let (store, mut is_back) = (&self.store, !self.has_missed());
        while !is_back {
            store.host.sleep(PROBE_EVERY).await;
            for cursor in self.cursors.iter().flatten() {
                is_back |= cursor.missed.is_some() && cursor.is_back(store, &self.filter).await;
            }
        }
        for cursor in self.cursors.iter_mut().flatten() {
            cursor.next = cursor.missed.take().or_else(|| cursor.next.take());
            cursor.confirmed = None;
        }
    }

    /// The next values, at least one; `None` at the end. Cancel-safe.
    ///
    /// # Errors
    /// A retryable refusal if a shard has had no leader for some time; the call can be repeated.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Arc<LiveMessage>>>, Refusal> {
        let cursors = match self.cursors.take() {
            Some(cursors) => cursors,
            None => self.begin()?,
        };
        let cursors = self.cursors.insert(cursors);
        let bytes_max = PAGE_BYTES / cursors.len().max(1) as u64;
        loop {
            let mut reads = Vec::new();
            for cursor in cursors.iter_mut().filter(|it| it.read.is_empty()) {
                reads.push(cursor.advance(&self.store, &self.filter, bytes_max, self.may_pass));
            }
            join_all(reads)
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
            let end = cursors.iter().filter_map(|it| it.next.clone()).min();
            let is_due = |it: &Arc<LiveMessage>| end.as_ref().is_none_or(|end| it.subject < *end);
            let mut page = Vec::new();
            for cursor in cursors.iter_mut() {
                let due = cursor.read.partition_point(is_due);
                page.extend(cursor.read.drain(..due));
            }
            page.sort_by(|one, other| one.subject.cmp(&other.subject));
            if !page.is_empty() || end.is_none() {
                return Ok(Some(page).filter(|page| !page.is_empty()));
            }
        }
    }

    fn begin(&self) -> Result<Vec<ShardCursor>, Refusal> {
        let life = self.store.exchange_life(&self.exchange)?;
        let Some(life) = life.filter(|_| self.store.has_level(LIVE_LEVEL)) else {
            return Ok(Vec::new());
        };
        let count = self.store.ordinary_shards()?;
        let shards = match self.filter.exact() {
            Some(subject) => vec![shard_of(&subject, count)],
            None => (1..=count).map(ShardId::new).collect(),
        };
        let cursor = |shard| ShardCursor {
            shard,
            life: Arc::clone(&life),
            confirmed: None,
            read: VecDeque::new(),
            next: Some(self.from.clone()),
            missed: None,
        };
        Ok(shards.into_iter().map(cursor).collect())
    }
}

impl ShardCursor {
    /// Reads a page, or passes the shard over.
    async fn advance(
        &mut self,
        store: &Arc<LastValueStore>,
        filter: &SubjectFilter,
        bytes_max: u64,
        may_pass: bool,
    ) -> Result<(), Refusal> {
        if !may_pass || self.next.is_none() {
            return self.fill(store, filter, bytes_max, PAGE_WAIT_MAX).await;
        }
        let asked = store.silent.lock().get(&self.shard).copied();
        if asked.is_none_or(|at| at + PASS_AFTER <= store.host.now()) {
            match self.fill(store, filter, bytes_max, PASS_AFTER).await {
                Err(refusal) if is_temporary(store, &refusal) => {
                    store.silent.lock().insert(self.shard, store.host.now());
                }
                result => return result,
            }
        }
        self.missed = self.next.take();
        Ok(())
    }

    /// Asks the shard, unless another reader has just done so.
    async fn is_back(&self, store: &Arc<LastValueStore>, filter: &SubjectFilter) -> bool {
        let now = store.host.now();
        match store.silent.lock().get_mut(&self.shard) {
            None => return true,
            Some(asked) if now < *asked + PROBE_EVERY => return false,
            Some(asked) => *asked = now,
        }
        let mut probe = self.clone();
        (probe.next, probe.confirmed) = (probe.missed.take(), None);
        let answer = probe.fill(store, filter, 1, Duration::ZERO).await;
        let is_back = !answer.is_err_and(|refusal| is_temporary(store, &refusal));
        if is_back {
            store.silent.lock().remove(&self.shard);
        }
        is_back
    }

    async fn fill(
        &mut self,
        store: &Arc<LastValueStore>,
        filter: &SubjectFilter,
        bytes_max: u64,
        patience: Duration,
    ) -> Result<(), Refusal> {
        let Some(from) = &self.next else {
            return Ok(());
        };
        let until = store.host.now() + patience;
        let page = loop {
            let request = PageRequest {
                shard: self.shard,
                search: ValueSearch {
                    exchange: Arc::clone(&self.life),
                    filter: filter.clone(),
                    from: from.clone(),
                    now: store.time_of_day().wall(),
                    bytes_max,
                },
                confirmed: self.confirmed,
            };
            let refusal = match store.value_page(request).await {
                Ok(page) => break page,
                Err(refusal) => refusal,
            };
            if !is_temporary(store, &refusal) || store.host.now() >= until {
                let applied = Applied::No;
                return Err(Refusal { applied, ..refusal });
            }
            store
                .host
                .sleep(Duration::from_millis(RETRY_AFTER_MS))
                .await;
        };
        let damaged = || Refusal::new(ErrorCode::Internal, "a last value cannot be decoded");
        let decoded = page.records.into_iter().map(LiveMessage::decode);
        let decoded = decoded.map(|message| message.map(Arc::new).ok_or_else(damaged));
        self.read = decoded.collect::<Result<_, _>>()?;
        (self.next, self.confirmed) = (page.next, Some(page.confirmed));
        Ok(())
    }
}

/// True if a later attempt on this node can succeed.
fn is_temporary(store: &LastValueStore, refusal: &Refusal) -> bool {
    Pipeline::is_broken_by(refusal) && store.check_serving().is_ok()
}

impl fmt::Debug for LastValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LastValues")
            .field("exchange", &self.exchange)
            .field("filter", &self.filter)
            .finish_non_exhaustive()
    }
}
