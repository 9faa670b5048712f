//! One shard as it was at a cut, on whichever node keeps it.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_storage::{CutRead, LogRange, ShardOutline};
use millrace_types::{ErrorCode, LogIndex, NodeId, Refusal, ShardId, Term};

use super::calls::{CutCall, KeptFacts, KeptPart, SentRead, of_node};
use super::claim::Claim;
use super::keeper::PIECE_BYTES_MAX;
use crate::model::cuts::StateFacts;

/// Upper bound of the ranges in one call to another node; they take about 100 KiB.
const RANGES_MAX: usize = 8_192;

/// A shard as it was at a cut; cheap to clone. Its keeper lets go when the last clone is dropped.
#[derive(Clone)]
pub struct CutShard(Arc<ClaimedShard>);

struct ClaimedShard {
    content: CutContent,
    facts: KeptFacts,
    outline: ShardOutline,
}

enum CutContent {
    Kept(Claim),
    /// The shard took no part in the cut. The coordinator has made the state of an empty one.
    Vacant {
        coordinator: NodeId,
        state: Bytes,
    },
}

impl CutShard {
    /// Waits until the keeper can serve the shard, and gets its outline.
    pub(super) async fn open(claim: Claim) -> Result<Self, Refusal> {
        let shard = claim.shard;
        let facts: KeptFacts = loop {
            if let Some(facts) = claim.ask(CutCall::Await(shard)).await? {
                break facts;
            }
        };
        let encoded = fetch(&claim, KeptPart::Outline, facts.outline_bytes).await?;
        let decode = move || {
            let outline = postcard::from_bytes::<ShardOutline>(&encoded).ok();
            outline.filter(|it| it.shard == shard && it.is_sound())
        };
        let outline = millrace_host::blocking(&claim.backups.host, decode)
            .await
            .flatten();
        let outline = outline.ok_or_else(|| unsound(&claim))?;
        Ok(Self(Arc::new(ClaimedShard {
            content: CutContent::Kept(claim),
            facts,
            outline,
        })))
    }

    /// An empty shard, as it is after its first leader's first entry.
    pub(super) fn vacant(shard: ShardId, coordinator: NodeId) -> Self {
        let outline = ShardOutline {
            shard,
            index: LogIndex::new(1),
            term: Term::new(1),
            logs: Vec::new(),
        };
        let mut empty = Shard::new(shard);
        empty.pass(outline.index);
        let state = Bytes::from(empty.snapshot());
        let facts = KeptFacts {
            state: StateFacts::Data { cuts: Vec::new() },
            state_bytes: state.len() as u64,
            outline_bytes: 0,
        };
        Self(Arc::new(ClaimedShard {
            content: CutContent::Vacant { coordinator, state },
            facts,
            outline,
        }))
    }

    /// Id of the shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.0.outline.shard
    }

    /// The node whose replica is read; the coordinator for a shard that took no part in the cut.
    #[must_use]
    pub fn keeper(&self) -> NodeId {
        match &self.0.content {
            CutContent::Kept(claim) => claim.keeper,
            CutContent::Vacant { coordinator, .. } => *coordinator,
        }
    }

    /// The messages that were alive at the cut.
    #[must_use]
    pub fn outline(&self) -> &ShardOutline {
        &self.0.outline
    }

    /// True if the shard's log has the cut with this id, so that frames from that cut may stand for
    /// their offsets. False if the shard was put back to a state before it, or the cut is older
    /// than the last [`millrace_engine::CUTS_MAX`]. Always true for shard 0, which has no frames.
    #[must_use]
    pub fn continues(&self, cut: u64) -> bool {
        match self.facts() {
            StateFacts::Catalogue { .. } => true,
            StateFacts::Data { cuts } => cuts.contains(&cut),
        }
    }

    /// Size of what `state` returns.
    #[must_use]
    pub fn state_bytes(&self) -> u64 {
        self.0.facts.state_bytes
    }

    /// The engine's snapshot.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` if the keeper has stopped or stays unreachable; `DISK_FULL` if it had to
    /// let go. The backup then needs a new cut.
    #[crate::boxed]
    pub async fn state(&self) -> Result<Bytes, Refusal> {
        match &self.0.content {
            CutContent::Kept(claim) => fetch(claim, KeptPart::State, self.state_bytes()).await,
            CutContent::Vacant { state, .. } => Ok(state.clone()),
        }
    }

    /// Reads the live messages of these ranges, as `CutExport::read` does. From another node it
    /// may return less than `bytes_max`, but always makes progress.
    ///
    /// # Errors
    /// As `state`; also if the keeper's disk is damaged, or its replica was removed.
    #[crate::boxed]
    pub async fn read(&self, ranges: &[LogRange], bytes_max: u64) -> Result<CutRead, Refusal> {
        let CutContent::Kept(claim) = &self.0.content else {
            return Ok(CutRead {
                finished: ranges.len(),
                ..CutRead::default()
            });
        };
        let (backups, shard) = (&claim.backups, claim.shard);
        let ranges = ranges[..ranges.len().min(RANGES_MAX)].to_vec();
        if claim.keeper == backups.id() {
            let read = backups.read_kept(claim.cut, shard, ranges, bytes_max).await;
            return read.map_err(|refusal| of_node(claim.keeper, &refusal));
        }
        let read = CutCall::Read {
            shard,
            ranges,
            bytes_max: bytes_max.min(PIECE_BYTES_MAX as u64),
        };
        claim.insist::<SentRead>(read).await.map(CutRead::from)
    }

    pub(super) fn facts(&self) -> &StateFacts {
        &self.0.facts.state
    }
}

impl fmt::Debug for CutShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CutShard")
            .field("shard", &self.shard())
            .field("keeper", &self.keeper())
            .field("index", &self.outline().index)
            .finish_non_exhaustive()
    }
}

/// Gets a part of this size, piece by piece.
async fn fetch(claim: &Claim, part: KeptPart, bytes: u64) -> Result<Bytes, Refusal> {
    let (shard, mut whole) = (claim.shard, Vec::new());
    while (whole.len() as u64) < bytes {
        let from = whole.len() as u64;
        let piece: Bytes = claim.insist(CutCall::Fetch { shard, part, from }).await?;
        if piece.is_empty() || from + piece.len() as u64 > bytes {
            return Err(unsound(claim));
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole.into())
}

fn unsound(claim: &Claim) -> Refusal {
    let (keeper, shard) = (claim.keeper, claim.shard);
    let text = format!("what node {keeper} has sent of shard {shard} cannot be read");
    Refusal::new(ErrorCode::Internal, text)
}
