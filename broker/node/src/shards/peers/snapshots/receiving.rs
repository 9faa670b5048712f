//! Receives a snapshot: writes it beside the present state, acknowledges what has arrived, and
//! keeps the complete snapshot until the replica installs it.
//!
//! At most one snapshot of a shard arrives at a time. Another one replaces it if it comes from the
//! same sender or from the leader, or if no chunk has arrived for long. The caller has checked that
//! the members allow the sender to send one. Only one task at a time uses the files of a shard's
//! next state.
//!
//! A partial snapshot begins with a request for this replica's offer. If such a transfer is
//! interrupted, what has arrived stays for the next offer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_replica::{
    Body, CHUNK_BYTES_MAX, Lane, Message, Next, Payload, ShardMessage, SnapshotAck, SnapshotChunk,
};
use millrace_storage::{DiskFailure, Import, ImportError, Offer, Store};
use millrace_types::{FRAMES_LEVEL, NodeId, ReplicaId, ShardId};
use parking_lot::MutexGuard;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::prepared::Unfit;
use super::{Prepared, Snapshots, Transfers, expire_later};
use crate::shards::core::Core;
use crate::view::leaders::Led;

/// Upper bound of the chunks that wait to be written: as many as a sender has under way. Further
/// chunks are dropped, and sent again.
const CHUNKS_MAX: usize = 16;
/// Time without chunks after which a transfer is given up and its disk space freed. A complete
/// snapshot waits as long for its replica.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// Time without chunks after which another sender may replace the transfer.
const QUIET_MIN: Duration = Duration::from_secs(10);

/// A snapshot that is arriving, or has arrived.
pub(super) struct Incoming {
    peer: TransferIdentity,
    chunks: mpsc::Sender<SnapshotChunk>,
    stop: CancellationToken,
    /// When the last chunk arrived.
    heard: Instant,
    /// 0 until the sender has answered the offer.
    total: u64,
    stage: InstallStage,
}

/// What identifies a transfer: its sender, the receiving replica, and its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TransferIdentity {
    node: NodeId,
    sender: ReplicaId,
    own: ReplicaId,
    id: u64,
}

enum InstallStage {
    /// Chunks are missing.
    Arriving,
    /// The snapshot is complete, and waits for the replica.
    Staged(Box<Prepared>),
    /// The replica is installing the snapshot.
    Installing,
}

impl InstallStage {
    /// Whether this is the state that a message of Raft announces.
    fn fits(&self, message: &Message) -> bool {
        match (self, &message.payload) {
            (Self::Staged(prepared), Payload::Snapshot { point }) => prepared.point == *point,
            _ => false,
        }
    }
}

/// Takes a chunk of a snapshot for a replica of this node, from a node that may send it.
pub(crate) fn receive(core: &Arc<Core>, from: NodeId, shard: ShardId, chunk: SnapshotChunk) {
    let bytes = chunk.data.len() as u64;
    let end = chunk.offset.checked_add(bytes);
    let is_sound = (bytes > 0 || chunk.asks_for_offer())
        && chunk.data.len() <= CHUNK_BYTES_MAX
        && end.is_some_and(|end| end <= chunk.total);
    let peer = TransferIdentity {
        node: from,
        sender: chunk.from,
        own: chunk.to,
        id: chunk.id,
    };
    if core.peers.snapshots.stop.is_cancelled() {
        return;
    }
    if !is_sound {
        tracing::warn!(%shard, core = %from, "an invalid part of a snapshot");
        return answer(core, shard, peer, Next::Refused);
    }
    let now = core.host.now();
    let leads = core.peers.leaders.get(shard) == Led::There(from);
    let mut transfers = core.peers.snapshots.lock();
    if let Some(incoming) = transfers.incoming.get_mut(&shard) {
        if incoming.peer == peer && chunk.asks_for_offer() && incoming.total > 0 {
            return;
        }
        if incoming.peer == peer && [0, chunk.total].contains(&incoming.total) {
            (incoming.heard, incoming.total) = (now, chunk.total);
            let InstallStage::Arriving = incoming.stage else {
                let total = incoming.total;
                drop(transfers);
                return answer(core, shard, peer, Next::From(total));
            };
            // A chunk that finds no room is sent again.
            incoming.chunks.try_send(chunk).ok();
            return;
        }
        let quiet = now.saturating_duration_since(incoming.heard) >= QUIET_MIN;
        let succeeds = incoming.peer.sender == peer.sender && incoming.peer.node == from;
        if matches!(incoming.stage, InstallStage::Installing) || !(quiet || succeeds || leads) {
            drop(transfers);
            return answer(core, shard, peer, Next::Refused);
        }
    }
    if chunk.is_partial && !chunk.asks_for_offer() {
        drop(transfers);
        // The offer is gone, perhaps with a restart. The sender's next attempt asks for a new one.
        return answer(core, shard, peer, Next::Refused);
    }
    if chunk.offset > 0 {
        drop(transfers);
        // The chunks before this one are missing, perhaps because this node was restarted, so the
        // sender has to start again.
        return answer(core, shard, peer, Next::From(0));
    }
    begin(core, transfers, (shard, peer), chunk);
}

/// Begins a transfer with its first chunk. It replaces an earlier transfer.
fn begin(
    core: &Arc<Core>,
    mut transfers: MutexGuard<'_, Transfers>,
    (shard, peer): (ShardId, TransferIdentity),
    chunk: SnapshotChunk,
) {
    let (chunks, arrived) = mpsc::channel(CHUNKS_MAX);
    let (total, is_partial) = (chunk.total, chunk.is_partial);
    chunks.try_send(chunk).ok();
    let stop = core.peers.snapshots.stop.child_token();
    let incoming = Incoming {
        peer,
        chunks,
        stop: stop.clone(),
        heard: core.host.now(),
        total,
        stage: InstallStage::Arriving,
    };
    transfers.cancel_expiry(shard);
    let before = transfers.incoming.insert(shard, incoming);
    let files = Arc::clone(transfers.files.entry(shard).or_default());
    drop(transfers);
    if let Some(before) = before {
        before.stop.cancel();
        let_go(core, before);
    }
    let receiver = Receiver {
        core: Arc::clone(core),
        shard,
        peer,
        total,
        is_partial,
        arrived,
    };
    let run = core.peers.snapshots.tracker.track_future(async move {
        // The earlier transfer has to release the files first.
        let _files = files.lock().await;
        receiver.run(&stop).await;
    });
    core.host.spawn(Box::pin(run));
}

/// Drops a value that may be large, on a thread that may block.
fn let_go(core: &Core, what: impl Send + 'static) {
    core.host.blocking(Box::new(move || drop(what)));
}

fn answer(core: &Core, shard: ShardId, peer: TransferIdentity, next: Next) {
    let body = Body::Ack(SnapshotAck {
        from: peer.own,
        to: peer.sender,
        id: peer.id,
        next,
    });
    let message = ShardMessage { shard, body };
    core.peers
        .network
        .send(peer.node, Lane::Snapshots, vec![message]);
}

impl Snapshots {
    /// Whether the state that a message of Raft announces is ready to be installed.
    pub(crate) fn is_staged(&self, shard: ShardId, message: &Message) -> bool {
        let transfers = self.lock();
        let incoming = transfers.incoming.get(&shard);
        incoming.is_some_and(|incoming| incoming.stage.fits(message))
    }

    /// Removes and returns the staged state that a message of Raft announces, to install it. The
    /// caller has to call `installed` or `give_back` afterwards.
    pub(crate) fn take_staged(&self, shard: ShardId, message: &Message) -> Option<Box<Prepared>> {
        let mut transfers = self.lock();
        let incoming = transfers.incoming.get_mut(&shard)?;
        if !incoming.stage.fits(message) {
            return None;
        }
        match std::mem::replace(&mut incoming.stage, InstallStage::Installing) {
            InstallStage::Staged(prepared) => Some(prepared),
            InstallStage::Arriving | InstallStage::Installing => None,
        }
    }

    /// Takes back a state that the replica does not install.
    pub(crate) fn give_back(&self, shard: ShardId, prepared: Box<Prepared>) {
        let mut transfers = self.lock();
        if let Some(incoming) = transfers.incoming.get_mut(&shard) {
            incoming.stage = InstallStage::Staged(prepared);
            // The task that writes the files will remove them.
            incoming.stop.cancel();
        }
    }

    /// Notes that the replica has installed the state. Another snapshot may arrive now.
    pub(crate) fn installed(&self, shard: ShardId) {
        if let Some(incoming) = self.lock().incoming.remove(&shard) {
            incoming.stop.cancel();
        }
    }

    /// Cancels the transfer of a snapshot, whether or not it is complete.
    pub(crate) fn decline(&self, shard: ShardId) {
        let mut transfers = self.lock();
        transfers.cancel_expiry(shard);
        let incoming = transfers.incoming.get(&shard);
        // An installation cannot be cancelled; it ends by itself.
        let is_free = |incoming: &&Incoming| !matches!(incoming.stage, InstallStage::Installing);
        if let Some(incoming) = incoming.filter(is_free) {
            // The task that writes the files will remove them.
            incoming.stop.cancel();
        }
    }

    /// Whether a transfer still uses the files of a shard's next state.
    pub(crate) fn has_files(&self, shard: ShardId) -> bool {
        let transfers = self.lock();
        let files = transfers.files.get(&shard);
        transfers.incoming.contains_key(&shard)
            || files.is_some_and(|files| files.try_lock().is_err())
    }

    /// Tells the sender that the snapshot has reached the replica.
    pub(crate) fn confirm(&self, core: &Core, shard: ShardId) {
        let peer = {
            let transfers = self.lock();
            let incoming = transfers.incoming.get(&shard);
            incoming.map(|incoming| (incoming.peer, incoming.total))
        };
        if let Some((peer, total)) = peer {
            answer(core, shard, peer, Next::From(total));
        }
    }
}

struct Receiver {
    core: Arc<Core>,
    shard: ShardId,
    peer: TransferIdentity,
    total: u64,
    is_partial: bool,
    arrived: mpsc::Receiver<SnapshotChunk>,
}

/// Why a snapshot was not installed.
enum InstallFailure {
    /// The transfer was cancelled, or its sender is silent.
    CalledOff,
    /// This disk or this version cannot take the snapshot.
    Import(ImportError),
    /// The snapshot is intact, but not a valid state of this shard.
    Unusable(String),
    /// The host has ended.
    Host,
}

impl From<ImportError> for InstallFailure {
    fn from(error: ImportError) -> Self {
        Self::Import(error)
    }
}

impl From<DiskFailure> for InstallFailure {
    fn from(failure: DiskFailure) -> Self {
        Self::Import(ImportError::Disk(failure))
    }
}

impl Receiver {
    async fn run(mut self, stop: &CancellationToken) {
        let (shard, core) = (self.shard, Arc::clone(&self.core));
        if stop.is_cancelled() {
            // A later transfer may have had the files first.
            self.remove();
            return;
        }
        let taken = match self.take_all(stop).await {
            Ok(prepared) => self.wait_for_replica(prepared, stop).await,
            Err(ended) => Err(ended),
        };
        let Err(ended) = taken else {
            return;
        };
        if let Some(store) = self.store().filter(|_| self.is_partial) {
            self.on_pool(move || store.suspend_import()).await.ok();
        }
        let is_ours = self.remove();
        if self.is_partial && !stop.is_cancelled() {
            expire_later(&core, shard);
        }
        let why = match ended {
            InstallFailure::CalledOff | InstallFailure::Host => return,
            InstallFailure::Import(ImportError::Disk(failure)) => {
                core.fail(format!("{failure}: {}", failure.source));
                return;
            }
            InstallFailure::Import(error) => error.to_string(),
            InstallFailure::Unusable(why) => why,
        };
        core.figures.snapshots_failed.add(1);
        tracing::warn!(%shard, core = %self.peer.node, why, "a snapshot is refused");
        if is_ours {
            answer(&core, shard, self.peer, Next::Refused);
        }
    }

    /// Removes this transfer from the table, unless another one has replaced it. Returns whether
    /// this transfer was still in the table.
    fn remove(&self) -> bool {
        let mut transfers = self.core.peers.snapshots.lock();
        let found = transfers.incoming.get(&self.shard);
        let is_ours = found.is_some_and(|incoming| incoming.peer == self.peer);
        let removed = is_ours.then(|| transfers.incoming.remove(&self.shard));
        drop(transfers);
        if let Some(removed) = removed {
            let_go(&self.core, removed);
        }
        is_ours
    }

    async fn take_all(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<Box<Prepared>, InstallFailure> {
        let store = self.store().ok_or(InstallFailure::CalledOff)?;
        let (offer, mut chunks) = match self.is_partial {
            true => self.offer(Arc::clone(&store), stop).await?,
            false => (None, Vec::new()),
        };
        let (total, reserve) = (self.total, self.core.disk_reserve_bytes());
        if self.core.has_level(FRAMES_LEVEL) {
            store.allow_gaps();
        }
        let begun = self.on_pool(move || Import::begin_after(offer, &store, total, reserve));
        let mut import = begun.await?.map_err(InstallFailure::Import)?;
        while !import.is_complete() {
            if chunks.is_empty() {
                chunks = self.next_chunks(stop).await;
            }
            if chunks.is_empty() {
                match self.is_partial {
                    true => let_go(&self.core, import),
                    false => self.on_pool(move || import.discard()).await??,
                }
                return Err(InstallFailure::CalledOff);
            }
            let chunks = std::mem::take(&mut chunks);
            let written = self.on_pool(move || {
                let written = write(&mut import, chunks);
                (import, written)
            });
            let (back, written) = written.await?;
            written?;
            import = back;
            if !import.is_complete() {
                self.answer(Next::From(import.received()));
            }
        }
        let (shard, finish) = (self.shard, move || import.finish());
        let prepared = self.on_pool(move || {
            let prepared = Prepared::new(shard, finish()?);
            prepared.map_err(|unfit| match unfit {
                Unfit::State(why) => InstallFailure::Unusable(why),
                Unfit::Disk(failure) => failure.into(),
            })
        });
        Ok(Box::new(prepared.await??))
    }

    /// Sends the offer each time it is asked for. Returns it with the first chunks of the snapshot.
    async fn offer(
        &mut self,
        store: Arc<Store>,
        stop: &CancellationToken,
    ) -> Result<(Option<Offer>, Vec<SnapshotChunk>), InstallFailure> {
        let offer = self.on_pool(move || store.offer()).await?;
        let offer = offer.map_err(|error| InstallFailure::Unusable(error.to_string()))?;
        loop {
            let mut chunks = self.next_chunks(stop).await;
            if chunks.is_empty() {
                return Err(InstallFailure::CalledOff);
            }
            chunks.retain(|chunk| !chunk.asks_for_offer());
            if let Some(first) = chunks.first() {
                self.total = first.total;
                return Ok((Some(offer), chunks));
            }
            self.answer(Next::Offer(offer.encoded().clone()));
        }
    }

    /// Waits for chunks. Returns an empty list if the transfer has to end.
    async fn next_chunks(&mut self, stop: &CancellationToken) -> Vec<SnapshotChunk> {
        let mut chunks = Vec::new();
        let silence = self.core.host.sleep(SILENCE_MAX);
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = self.arrived.recv_many(&mut chunks, CHUNKS_MAX) => {}
            () = silence => {}
        }
        chunks
    }

    /// Keeps a complete snapshot until the replica installs it. Removes it if the replica does not
    /// do so in time.
    async fn wait_for_replica(
        &self,
        prepared: Box<Prepared>,
        stop: &CancellationToken,
    ) -> Result<(), InstallFailure> {
        let (shard, index) = (self.shard, prepared.point.mark.index);
        {
            let mut transfers = self.core.peers.snapshots.lock();
            let found = transfers.incoming.get_mut(&shard);
            let Some(incoming) = found.filter(|incoming| incoming.peer == self.peer) else {
                drop(transfers);
                // Another transfer has replaced this one and now owns the files.
                let_go(&self.core, prepared);
                return Ok(());
            };
            incoming.stage = InstallStage::Staged(prepared);
        }
        self.core.figures.snapshot_received_bytes.add(self.total);
        tracing::info!(%shard, %index, bytes = self.total, "a snapshot has arrived");
        self.answer(Next::From(self.total));
        self.core.host.within(SILENCE_MAX, stop.cancelled()).await;
        let left = {
            let mut transfers = self.core.peers.snapshots.lock();
            let found = transfers.incoming.get(&shard);
            let is_left = found.is_some_and(|incoming| {
                incoming.peer == self.peer && matches!(incoming.stage, InstallStage::Staged(_))
            });
            is_left.then(|| transfers.incoming.remove(&shard)).flatten()
        };
        // The next start decides about the files, and may keep the bodies.
        let is_stopping = self.is_partial && self.core.peers.snapshots.stop.is_cancelled();
        if let Some(InstallStage::Staged(prepared)) = left.map(|incoming| incoming.stage)
            && !is_stopping
        {
            self.on_pool(move || prepared.staged.discard()).await??;
        }
        Ok(())
    }

    fn store(&self) -> Option<Arc<Store>> {
        self.core.slots.owned(self.shard).store()
    }

    fn answer(&self, next: Next) {
        answer(&self.core, self.shard, self.peer, next);
    }

    async fn on_pool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, InstallFailure> {
        let done = millrace_host::blocking(&self.core.host, work).await;
        done.ok_or(InstallFailure::Host)
    }
}

/// Writes the chunks that continue the snapshot. The others are sent again.
fn write(import: &mut Import, chunks: Vec<SnapshotChunk>) -> Result<(), ImportError> {
    for chunk in chunks {
        if chunk.offset == import.received() {
            import.write(chunk.data)?;
        }
    }
    Ok(())
}
