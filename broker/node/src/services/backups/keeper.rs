//! The shards that this node keeps as they were at a cut, and the answers about them. A task owns
//! each of them; see `keeping.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_storage::{CutExport, CutRead, LogRange};
use millrace_types::{ErrorCode, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Backups;
use super::calls::{KeptFacts, KeptPart};
use super::keeping::unreadable;
use crate::base::pooled::Pooled;

/// Upper bound of the cuts for which one shard is kept. A cluster makes one backup at a time; the
/// others are those whose coordinator has vanished a moment ago.
const CUTS_OF_SHARD_MAX: usize = 4;
/// Upper bound of a piece or a read that goes to another node. Other calls wait behind it on their
/// connection.
pub(super) const PIECE_BYTES_MAX: usize = 2 << 20;
/// How long `CutCall::Await` waits: well within the time of a call.
const AWAIT_MAX: Duration = Duration::from_secs(1);

/// The kept shards, by shard and cut.
#[derive(Default)]
pub(crate) struct Keeper(Mutex<BTreeMap<(ShardId, u64), Kept>>);

struct Kept {
    export: watch::Receiver<Exporting>,
    asked: Instant,
    unwanted: CancellationToken,
}

/// `None` until a shard can be read, or has been given up.
pub(super) type Exporting = Option<Result<Arc<Exported>, Refusal>>;

/// A shard that can be read.
pub(super) struct Exported {
    pub(super) export: Pooled<CutExport>,
    /// The outline in postcard.
    pub(super) outline: Bytes,
    pub(super) facts: KeptFacts,
}

impl Keeper {
    /// Enters a shard. Returns the token by which its task learns that the coordinator has let go;
    /// `None` if the shard is entered already.
    pub(super) fn enter(
        &self,
        (shard, cut): (ShardId, u64),
        export: watch::Receiver<Exporting>,
        now: Instant,
    ) -> Result<Option<CancellationToken>, Refusal> {
        let mut all = self.lock();
        if all.contains_key(&(shard, cut)) {
            return Ok(None);
        }
        let others = all.range((shard, 0)..=(shard, u64::MAX));
        let alive = others.filter(|(_, it)| !matches!(*it.export.borrow(), Some(Err(_))));
        if alive.count() >= CUTS_OF_SHARD_MAX {
            let text = format!("shard {shard} is kept for {CUTS_OF_SHARD_MAX} cuts already");
            return Err(Refusal::new(ErrorCode::LimitReached, text));
        }
        let unwanted = CancellationToken::new();
        let kept = Kept {
            export,
            asked: now,
            unwanted: unwanted.clone(),
        };
        all.insert((shard, cut), kept);
        Ok(Some(unwanted))
    }

    pub(super) fn remove(&self, key: (ShardId, u64)) {
        let removed = self.lock().remove(&key);
        // The export is dropped outside the lock, because that calls the host.
        drop(removed);
    }

    /// When the coordinator last asked for a shard.
    pub(super) fn asked(&self, key: (ShardId, u64)) -> Option<Instant> {
        self.lock().get(&key).map(|kept| kept.asked)
    }

    /// Carries out `CutCall::Renew`.
    pub(crate) fn renew(&self, cut: u64, shards: &[ShardId], now: Instant) {
        let mut all = self.lock();
        for shard in shards {
            all.entry((*shard, cut)).and_modify(|kept| kept.asked = now);
        }
    }

    /// Carries out `CutCall::LetGo`.
    pub(crate) fn let_go(&self, cut: u64, shards: &[ShardId]) {
        let all = self.lock();
        let kept = shards.iter().filter_map(|shard| all.get(&(*shard, cut)));
        kept.for_each(|kept| kept.unwanted.cancel());
    }

    /// Number of shards that are entered.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.lock().len()
    }

    fn find(&self, cut: u64, shard: ShardId) -> Result<watch::Receiver<Exporting>, Refusal> {
        let all = self.lock();
        let kept = all.get(&(shard, cut)).ok_or_else(|| gone(shard))?;
        Ok(kept.export.clone())
    }

    fn exported(&self, cut: u64, shard: ShardId) -> Result<Arc<Exported>, Refusal> {
        let exported = self.find(cut, shard)?.borrow().clone();
        exported.unwrap_or_else(|| Err(gone(shard)))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(ShardId, u64), Kept>> {
        self.0.lock()
    }
}

impl Backups {
    /// Answers `CutCall::Await`.
    pub(crate) async fn await_kept(
        &self,
        cut: u64,
        shard: ShardId,
    ) -> Result<Option<KeptFacts>, Refusal> {
        let mut export = self.keeper.find(cut, shard)?;
        let ready = async {
            let exported = export.wait_for(Option::is_some).await;
            exported.map_or_else(|_| Some(Err(gone(shard))), |it| it.clone())
        };
        let exported = self.host.within(AWAIT_MAX, ready).await;
        let exported = exported.flatten().transpose()?;
        Ok(exported.map(|it| it.facts.clone()))
    }

    /// Answers `CutCall::Fetch`. The piece is empty behind the end.
    pub(crate) fn piece_of_kept(
        &self,
        cut: u64,
        shard: ShardId,
        part: KeptPart,
        from: u64,
    ) -> Result<Bytes, Refusal> {
        let exported = self.keeper.exported(cut, shard)?;
        let whole = match part {
            KeptPart::State => exported.export.get().state(),
            KeptPart::Outline => exported.outline.clone(),
        };
        let from = usize::try_from(from).map_or(whole.len(), |from| from.min(whole.len()));
        Ok(whole.slice(from..whole.len().min(from + PIECE_BYTES_MAX)))
    }

    /// Answers `CutCall::Read`.
    pub(crate) async fn read_kept(
        &self,
        cut: u64,
        shard: ShardId,
        ranges: Vec<LogRange>,
        bytes_max: u64,
    ) -> Result<CutRead, Refusal> {
        let exported = self.keeper.exported(cut, shard)?;
        let read = move || exported.export.get().read(&ranges, bytes_max);
        let read = millrace_host::blocking(&self.host, read).await;
        let read = read.ok_or_else(|| gone(shard))?;
        read.map_err(|error| unreadable(shard, &error))
    }
}

pub(super) fn gone(shard: ShardId) -> Refusal {
    let text = format!(
        "shard {shard} is no longer kept as it was at the backup's moment: the node has stopped, \
         or was cut off for too long"
    );
    Refusal::new(ErrorCode::ShardUnavailable, text)
}
