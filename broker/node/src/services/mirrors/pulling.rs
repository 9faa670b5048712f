//! Copies the logs of one shard of the source. A stream only goes forwards, so after any failure
//! a new one begins at the ends that the mirrors really have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _};
use millrace_engine::mirror::{MIRROR_RUNS_MAX, MirrorAppend, MirrorChange};
use millrace_engine::outcome::Outcome;
use millrace_records::unpacked_bytes_max;
use millrace_types::{Address, ErrorCode, LogId, Refusal, ShardId};

use super::LinkFrames;
use super::book::LogPair;
use super::driver::{LinkDriver, PAUSE};
use super::wire::{LogChunk, LogPosition, NamedLogs, decode};
use crate::base::refusals::{draining, not_yet};
use crate::model::mirror_check::check_mirrored;

/// An idle source sends a frame each second, but the largest one takes long on a slow line.
pub(super) const FRAME_WITHIN: Duration = Duration::from_secs(30);
/// How long the other logs go on without one that has failed.
const LEFT_OUT: Duration = Duration::from_millis(900);
/// Frames that have arrived are stored together, until they have this size.
const STEP_BYTES: usize = 1 << 20;
/// How long an append waits for a checkpoint to free memory, and how often it looks.
const MEMORY_WAIT: Duration = Duration::from_secs(5);
const MEMORY_LOOK: Duration = Duration::from_millis(20);
/// A batch may unpack to one part in this many of the memory for messages, as when it is published.
pub(super) const UNPACKING_PARTS: u64 = 8;

impl LinkDriver {
    pub(super) async fn pull(self: Arc<Self>, shard: ShardId, pairs: Vec<LogPair>) {
        // New mirrors are no problem to report while their shards hear of them.
        let roles = self.mirrors.await_roles(self.mirrors.view().revision());
        self.mirrors.limited(PAUSE, "", roles).await.ok();
        if self.source.is_kafka() {
            return Box::pin(self.fetch_from_kafka(pairs)).await;
        }
        let mut failed = BTreeSet::new();
        loop {
            if let Err(refusal) = self.stream(shard, &pairs, &mut failed).await {
                for pair in &pairs {
                    let problem = Some(refusal.message.clone());
                    self.note(pair, |it| (it.problem, it.is_checked) = (problem, false));
                }
                self.mirrors.host.sleep(PAUSE).await;
            }
        }
    }

    /// Copies all logs but the failed ones, until another fails or these get their next attempt.
    async fn stream(
        &self,
        shard: ShardId,
        pairs: &[LogPair],
        failed: &mut BTreeSet<LogId>,
    ) -> Result<(), Refusal> {
        let (logs, pulled) = self.positions(pairs, failed).await?;
        let until = (logs.len() < pairs.len()).then(|| self.mirrors.host.now() + LEFT_OUT);
        let mut frames = self.source.pull(NamedLogs { shard, logs }).await?;
        let mut is_first = true;
        loop {
            let step = self
                .next_step(&mut frames)
                .await
                .map_err(|it| self.source.blame(&it))?;
            let mut stores = Vec::new();
            if std::mem::take(&mut is_first) {
                for (_, pair) in pulled.iter().filter(|it| !step.contains_key(it.0)) {
                    self.note(pair, |it| it.problem = None);
                }
            }
            for (log, chunks) in step {
                if let Some(pair) = pulled.get(&log) {
                    stores.push(self.store_all(pair, chunks));
                }
            }
            let newly = BTreeSet::from_iter(join_all(stores).await.into_iter().flatten());
            if until.is_some_and(|until| self.mirrors.host.now() >= until) {
                *failed = newly;
                return Ok(());
            }
            if !newly.is_empty() {
                failed.extend(newly);
                return Ok(());
            }
        }
    }

    /// Where the logs go on that are ready, and these logs by their ids at the source.
    async fn positions(
        &self,
        pairs: &[LogPair],
        failed: &BTreeSet<LogId>,
    ) -> Result<(Vec<(Address, LogPosition)>, BTreeMap<LogId, LogPair>), Refusal> {
        let (mut facts, epoch) = (self.mirrors.own_facts(pairs).await, self.source.link.epoch);
        facts.retain(|_, own| own.role.mirror().is_some_and(|it| it.epoch == epoch));
        let unchecked = self.unchecked(pairs);
        let rolled_back = Box::pin(self.source.rolled_back(&unchecked, &facts)).await?;
        let (mut positions, mut ready) = (Vec::new(), BTreeMap::new());
        for pair in pairs.iter().filter(|it| !failed.contains(&it.here.1)) {
            if rolled_back.contains(&pair.here.1) {
                self.doubt.notify_one();
                continue;
            }
            let Some(own) = facts.get(&pair.here.1) else {
                let text = format!("shard {} is not ready", pair.here.0);
                self.note(pair, |it| it.problem = Some(text));
                continue;
            };
            let (log, from, life) = (pair.there.1, own.end, own.followed);
            self.note(pair, |it| {
                (it.end, it.life, it.lost, it.is_checked) = (from, life, own.lost, true);
            });
            let position = LogPosition {
                log,
                from,
                life,
                first: own.mark.first,
            };
            positions.push((Address::clone(&pair.address), position));
            ready.insert(log, pair.clone());
        }
        Ok((positions, ready))
    }

    /// The next frame and those that wait behind it, by the source's logs.
    async fn next_step(
        &self,
        frames: &mut LinkFrames,
    ) -> Result<BTreeMap<LogId, Vec<LogChunk>>, Refusal> {
        let ended = || Err(not_yet("it has ended the stream"));
        let first = async { frames.next().await.unwrap_or_else(ended) };
        let late = "it has sent nothing";
        let mut frame = self.mirrors.limited(FRAME_WITHIN, late, first).await?;
        let (mut step, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), 0);
        loop {
            bytes += frame.len();
            for chunk in decode::<Vec<LogChunk>>(&frame)? {
                chunk.append.check()?;
                merge(step.entry(chunk.append.source.log).or_default(), chunk);
            }
            match (bytes < STEP_BYTES)
                .then(|| frames.next().now_or_never())
                .flatten()
            {
                Some(next) => frame = next.unwrap_or_else(ended)?,
                None => return Ok(step),
            }
        }
    }

    /// Returns the mirror's log if it has failed.
    pub(super) async fn store_all(&self, pair: &LogPair, chunks: Vec<LogChunk>) -> Option<LogId> {
        for chunk in chunks {
            if let Err(refusal) = self.store(pair, chunk).await {
                if refusal.code == ErrorCode::DeclaredDifferently {
                    self.doubt.notify_one();
                }
                let now = self.mirrors.host.now();
                self.note(pair, |it| it.note_refusal(refusal, now));
                return Some(pair.here.1);
            }
        }
        None
    }

    async fn store(&self, pair: &LogPair, chunk: LogChunk) -> Result<(), Refusal> {
        let LogChunk {
            mut append,
            body,
            size,
        } = chunk;
        self.note(pair, |it| it.source = size);
        (append.log, append.epoch) = (pair.here.1, self.source.link.epoch);
        let (to, life) = (append.to, Some(append.source.life));
        let reached = append
            .runs
            .last()
            .map(|it| it.stored_at)
            .filter(|_| to < size.end);
        let is_overtaken = append.source.first > append.from;
        self.hold_trim(pair, &mut append);
        let has_gaps = (records(&append) as u64) < append.from.until(to);
        if is_overtaken || (pair.address.is_queue() && has_gaps) {
            // Counted before it is stored, so that no pass can see the new end without it.
            self.book.send_modify(|it| it.holes += 1);
        }
        let _memory = self.admit(pair, body.len() as u64).await?;
        let limit = unpacked_bytes_max(self.mirrors.options.memory_bytes_max / UNPACKING_PARTS);
        let body = self.mirrors.copy_body(&body);
        let check = move || check_mirrored(&mut append, &body, limit).map(|()| (append, body));
        let checked = millrace_host::blocking(&self.mirrors.host, check).await;
        let (append, body) = checked.ok_or_else(draining)??;
        let change = MirrorChange::Append(append);
        let outcome = self.change(pair.here.0, change.clone(), body.clone()).await;
        if matches!(&outcome, Err(it) if it.code == ErrorCode::DiskFull) && self.is_compacted(pair)
        {
            // It counts as refused all the same. The pause lets checkpoints show the used space.
            self.borrow_for(pair.here.0, change, body).await;
        }
        if outcome? != Outcome::Done {
            return Err(not_yet("an earlier attempt has stored messages meanwhile"));
        }
        self.note(pair, |it| {
            (it.end, it.life, it.reached, it.problem) = (to, life, reached, None);
            it.note_stored(self.mirrors.host.now());
        });
        if is_overtaken {
            for own in self
                .mirrors
                .own_facts(std::slice::from_ref(pair))
                .await
                .into_values()
            {
                self.note(pair, |it| it.lost = own.lost);
            }
        }
        Ok(())
    }

    /// Proposes a change at the leader of its shard. Only messages need room.
    pub(super) async fn change(
        &self,
        shard: ShardId,
        change: MirrorChange,
        body: Bytes,
    ) -> Result<Outcome, Refusal> {
        let (mirrors, until) = (&self.mirrors, self.mirrors.host.now() + MEMORY_WAIT);
        let order = || async {
            // Another node checks its own room.
            if !body.is_empty() && mirrors.check_leads(shard).is_ok() {
                mirrors.check_room_of(shard)?;
            }
            mirrors
                .order(shard, change.clone().into(), body.clone())
                .await
        };
        loop {
            match mirrors.soon(shard, mirrors.awaiting_leader(order)).await {
                Err(it) if it.code == ErrorCode::Overloaded && mirrors.host.now() < until => {
                    mirrors.host.sleep(MEMORY_LOOK).await;
                }
                outcome => return outcome,
            }
        }
    }
}

fn records(append: &MirrorAppend) -> usize {
    append.runs.iter().map(|it| it.batch.count as usize).sum()
}

/// Adds a chunk to the last one of its log if both are small, so that they share a sync.
fn merge(chunks: &mut Vec<LogChunk>, next: LogChunk) {
    let fits = |last: &mut LogChunk| {
        (last.append.to, &last.append.source) == (next.append.from, &next.append.source)
            && next.append.skips.is_empty()
            && last.body.len() + next.body.len() <= 2 * STEP_BYTES
            && records(&last.append) + records(&next.append) <= MIRROR_RUNS_MAX
    };
    let Some(mut last) = chunks.pop_if(fits) else {
        return chunks.push(next);
    };
    let mut body = BytesMut::from(last.body);
    body.extend_from_slice(&next.body);
    (last.append.to, last.body, last.size) = (next.append.to, body.freeze(), next.size);
    last.append.runs.extend(next.append.runs);
    chunks.push(last);
}
