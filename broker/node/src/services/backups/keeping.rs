//! The task that keeps one shard as it was at a cut. It waits for the replica to freeze, makes that
//! readable, and lets go: when the coordinator says so or is silent, when the node stops, when the
//! replica is removed, and when the free space falls below a floor.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use millrace_host::Host;
use millrace_storage::{FrozenCut, ReadError};
use millrace_types::{ErrorCode, Refusal, ShardId, Term};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Backups;
use super::calls::KeptFacts;
use super::keeper::{Exported, Exporting, gone};
use crate::base::pooled::Pooled;
use crate::base::reply::{Pending, Reply};
use crate::model::cuts::StateFacts;
use crate::shards::shard_replica::cutting::{CutStep, FrozenReplica};

/// A keeper lets go when the coordinator has been silent for this long.
pub(super) const UNASKED_MAX: Duration = Duration::from_secs(60);
/// How long a keeper waits for the cut's entry. One that is further behind is a bad choice.
const ENTRY_WITHIN: Duration = Duration::from_secs(20);
/// How often a keeper looks at the disk.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Owns an entry of the node's `Keeper`.
struct KeptShardTask {
    backups: Arc<Backups>,
    shard: ShardId,
    cut: u64,
    floor_bytes: u64,
    export: watch::Sender<Exporting>,
}

impl Backups {
    /// Answers `CutCall::Keep`.
    pub(crate) async fn keep(
        self: &Arc<Self>,
        cut: u64,
        shards: Vec<(ShardId, Term)>,
        floor_bytes: u64,
    ) -> Result<(), Refusal> {
        self.check_serving()?;
        self.check_room_to_keep(floor_bytes)?;
        let mut pending = Vec::new();
        for (shard, term) in shards {
            let (export, seen) = watch::channel(None);
            let keeper = &self.keeper;
            let Some(unwanted) = keeper.enter((shard, cut), seen, self.host.now())? else {
                continue;
            };
            let (frozen, awaited) = Reply::channel();
            pending.push(self.step_of_cut(shard, cut, |ready| CutStep::Expect {
                term,
                ready,
                frozen,
            }));
            let keeping = KeptShardTask {
                backups: Arc::clone(self),
                shard,
                cut,
                floor_bytes,
                export,
            };
            self.spawn(keeping.run(awaited, unwanted));
        }
        self.answers_of_cut(pending, "answered").await.map(drop)
    }

    /// The free bytes below which a keeper lets go. A kept shard frees no room, and publishers must
    /// not be refused for a backup.
    pub(crate) fn usual_floor(&self) -> u64 {
        let reserve = self.disk_reserve_bytes();
        reserve.saturating_add(reserve / 2)
    }

    /// The floor if no other replica has room. Where publishers are refused already, or are about
    /// to be, only the node's own need counts.
    pub(crate) fn short_floor(&self) -> u64 {
        let (free, reserve) = (self.disk_free_bytes(), self.disk_reserve_bytes());
        match free.saturating_sub(reserve) {
            spare if spare > reserve / 4 => self.usual_floor().min(reserve + spare / 4),
            _ => reserve / 4,
        }
    }

    fn check_room_to_keep(&self, needed: u64) -> Result<(), Refusal> {
        let free = self.disk_free_bytes();
        if free >= needed {
            return Ok(());
        }
        let text = format!(
            "the disk has {free} bytes free, and keeps messages for a backup only above {needed}"
        );
        Err(Refusal::new(ErrorCode::DiskFull, text))
    }
}

impl KeptShardTask {
    async fn run(self, frozen: Pending<FrozenReplica>, unwanted: CancellationToken) {
        let keep = async {
            let refusal = tokio::select! {
                biased;
                refusal = self.until_short() => refusal,
                refusal = self.serve(frozen) => refusal,
            };
            // This frees the export. The entry stays, so that the coordinator learns the cause.
            self.export.send_replace(Some(Err(refusal)));
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = unwanted.cancelled() => {}
            () = self.until_unasked() => {
                tracing::warn!(shard = %self.shard, "nobody asks for a shard kept for a backup");
            }
            () = keep => {}
        }
    }

    /// Makes the shard readable. Returns only if that fails.
    async fn serve(&self, frozen: Pending<FrozenReplica>) -> Refusal {
        let (backups, shard) = (&self.backups, self.shard);
        let mut frozen = match backups.host.within(ENTRY_WITHIN, frozen.answer()).await {
            Some(Ok(frozen)) => frozen,
            Some(Err(refusal)) => return refusal,
            None => {
                let text = format!("shard {shard} has not reached the cut within {ENTRY_WITHIN:?}");
                return Refusal::new(ErrorCode::ShardUnavailable, text);
            }
        };
        let exported = async {
            match export(&backups.host, shard, frozen.cut, frozen.facts).await {
                Ok(exported) => drop(self.export.send_replace(Some(Ok(Arc::new(exported))))),
                Err(refusal) => return refusal,
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            _ = frozen.replica.changed() => {
                let text = format!("its replica of shard {shard} was moved away, or is damaged");
                Refusal::new(ErrorCode::ShardUnavailable, text)
            }
            refusal = exported => refusal,
        }
    }

    async fn until_short(&self) -> Refusal {
        loop {
            self.backups.host.sleep(LOOK_EVERY).await;
            if let Err(refusal) = self.backups.check_room_to_keep(self.floor_bytes) {
                return refusal;
            }
        }
    }

    async fn until_unasked(&self) {
        let (host, keeper) = (&self.backups.host, &self.backups.keeper);
        while let Some(asked) = keeper.asked((self.shard, self.cut)) {
            let left = (asked + UNASKED_MAX).saturating_duration_since(host.now());
            if left.is_zero() {
                return;
            }
            host.sleep(left).await;
        }
    }
}

impl Drop for KeptShardTask {
    fn drop(&mut self) {
        self.backups.keeper.remove((self.shard, self.cut));
    }
}

/// Exports in steps, so that it can be given up between two of them.
async fn export(
    host: &Arc<dyn Host>,
    shard: ShardId,
    mut cut: Pooled<FrozenCut>,
    facts: StateFacts,
) -> Result<Exported, Refusal> {
    let mut is_complete = false;
    while !is_complete {
        let pool = Arc::clone(host);
        let step = move || {
            let mut cut = cut.into_inner();
            cut.step().map(|is_last| (Pooled::new(&pool, cut), is_last))
        };
        (cut, is_complete) = on_disk(host, shard, step).await?;
    }
    let pool = Arc::clone(host);
    let finish = move || {
        let export = cut.into_inner().export()?;
        let outline = postcard::to_vec(export.outline())
            .expect("a vector grows and every collection knows its length");
        let facts = KeptFacts {
            state: facts,
            state_bytes: export.state().len() as u64,
            outline_bytes: outline.len() as u64,
        };
        Ok(Exported {
            export: Pooled::new(&pool, export),
            outline: outline.into(),
            facts,
        })
    };
    on_disk(host, shard, finish).await
}

async fn on_disk<T: Send + 'static>(
    host: &Arc<dyn Host>,
    shard: ShardId,
    job: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, Refusal> {
    let result = millrace_host::blocking(host, job)
        .await
        .ok_or_else(|| gone(shard))?;
    result.map_err(|error| unreadable(shard, &error))
}

pub(super) fn unreadable(shard: ShardId, error: &ReadError) -> Refusal {
    let source = error.source().map(|it| format!(": {it}"));
    let source = source.unwrap_or_default();
    let text = format!("shard {shard} cannot be read for a backup: {error}{source}");
    Refusal::new(ErrorCode::ShardUnavailable, text)
}
