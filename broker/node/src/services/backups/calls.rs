//! The calls from the coordinator of a cut to leaders and keepers, and their encoding. A call to
//! this node itself takes the same way, without the network.
//!
//! Promises: no call that is repeated, delayed or overtaken can make a cut wrong. At worst it makes
//! it void.

use std::sync::Arc;

use bytes::Bytes;
use millrace_storage::{CutRead, FrameChunk, LogRange};
use millrace_types::{LogId, NodeId, Offset, Refusal, ShardId, Term};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Backups;
use crate::base::refusals::not_yet;
use crate::model::cuts::{LogEnd, StateFacts};
use crate::shards::calls::sending::not_understood;
use crate::shards::calls::{decode_answer, encode, encode_answer, rpc};

/// A call about one cut. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CutCall {
    /// Freeze these shards when the cut's entry is applied, unless these terms end before. Answer:
    /// `()`.
    Keep(Vec<(ShardId, Term)>),
    /// Take no commands for these shards, which the node leads in these terms. Answer: a `LogEnd`
    /// for each.
    Pause(Vec<(ShardId, Term)>),
    /// Append the cut to each log that still ends there, and take commands again. Answer: the
    /// longest pause as a `Duration`, when all entries are committed.
    Append(Vec<LogEnd>),
    /// Take commands again, because the cut is void. Answer: `()`.
    Resume(Vec<ShardId>),
    /// Wait until a shard can be read, but not for long. Answer: `Option<KeptFacts>`.
    Await(ShardId),
    /// A piece of a shard's state or outline. Answer: `Bytes`.
    Fetch {
        shard: ShardId,
        part: KeptPart,
        /// Offset of the piece in bytes.
        from: u64,
    },
    /// Frames of a shard's messages. Answer: `SentRead`.
    Read {
        shard: ShardId,
        ranges: Vec<LogRange>,
        bytes_max: u64,
    },
    /// These shards are still needed. Answer: `()`.
    Renew(Vec<ShardId>),
    /// These shards are not needed any more. Answer: `()`.
    LetGo(Vec<ShardId>),
    /// As `Keep`, also on a disk near or within its reserve. Needs feature level 5.
    KeepOnShortDisk(Vec<(ShardId, Term)>),
}

/// What a keeper sends in pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum KeptPart {
    /// The engine's snapshot.
    State,
    /// The `ShardOutline` in postcard.
    Outline,
}

/// Answer to `Await`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptFacts {
    pub(crate) state: StateFacts,
    pub(crate) state_bytes: u64,
    pub(crate) outline_bytes: u64,
}

/// Answer to `Read`: a `CutRead`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentRead {
    chunks: Vec<SentChunk>,
    finished: usize,
    resume: Option<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SentChunk {
    log: LogId,
    first: Offset,
    end: Offset,
    messages: u64,
    bytes: Bytes,
}

impl From<CutRead> for SentRead {
    fn from(read: CutRead) -> Self {
        let chunks = read.chunks.into_iter().map(|chunk| SentChunk {
            log: chunk.log,
            first: chunk.first,
            end: chunk.end,
            messages: chunk.messages,
            bytes: chunk.bytes,
        });
        Self {
            chunks: chunks.collect(),
            finished: read.finished,
            resume: read.resume,
        }
    }
}

impl From<SentRead> for CutRead {
    fn from(read: SentRead) -> Self {
        let chunks = read.chunks.into_iter().map(|chunk| FrameChunk {
            log: chunk.log,
            first: chunk.first,
            end: chunk.end,
            messages: chunk.messages,
            bytes: chunk.bytes,
        });
        Self {
            chunks: chunks.collect(),
            finished: read.finished,
            resume: read.resume,
        }
    }
}

rpc! {
    /// A call about a cut. Each kind has its own answer, which is passed on encoded. From
    /// `BACKUP_LEVEL` on.
    27: CutRpc { cut: u64, call: CutCall } -> Bytes,
        codec(Result::unwrap_or_default, |it: &Bytes| Some(Ok(it.clone())))
        => |backups: Arc<Backups>| Ok(backups.answer_for_cut(cut, call).await);
}

impl Backups {
    /// Makes a call about a cut, of another node or of this one.
    ///
    /// # Errors
    /// The refusal of that node, with its id in front. It has a time for a retry if the node could
    /// not be reached.
    pub(crate) async fn call_for_cut<T: DeserializeOwned>(
        self: &Arc<Self>,
        node: NodeId,
        cut: u64,
        call: CutCall,
    ) -> Result<T, Refusal> {
        let answer = if node == self.id() {
            self.answer_for_cut(cut, call).await
        } else {
            let request = encode(&CutRpc { cut, call }, &[]);
            let answer = self.peers.network.call(node, request).await;
            answer.map_err(|error| not_yet(error.to_string()))?
        };
        let (answer, _) = decode_answer(&answer).ok_or_else(|| not_understood(node))?;
        answer.map_err(|refusal| of_node(node, &refusal))
    }

    async fn answer_for_cut(self: &Arc<Self>, cut: u64, call: CutCall) -> Bytes {
        let keeper = &self.keeper;
        let done = || encode_answer(&Ok(()));
        match call {
            CutCall::Keep(shards) => {
                encode_answer(&self.keep(cut, shards, self.usual_floor()).await)
            }
            CutCall::KeepOnShortDisk(shards) => {
                encode_answer(&self.keep(cut, shards, self.short_floor()).await)
            }
            CutCall::Pause(shards) => encode_answer(&self.pause(cut, shards).await),
            CutCall::Append(ends) => encode_answer(&self.append_cut(cut, ends).await),
            CutCall::Resume(shards) => {
                self.resume(cut, shards);
                done()
            }
            CutCall::Await(shard) => encode_answer(&self.await_kept(cut, shard).await),
            CutCall::Fetch { shard, part, from } => {
                encode_answer(&self.piece_of_kept(cut, shard, part, from))
            }
            CutCall::Read {
                shard,
                ranges,
                bytes_max,
            } => {
                let read = self.read_kept(cut, shard, ranges, bytes_max).await;
                encode_answer(&read.map(SentRead::from))
            }
            CutCall::Renew(shards) => {
                keeper.renew(cut, &shards, self.host.now());
                done()
            }
            CutCall::LetGo(shards) => {
                keeper.let_go(cut, &shards);
                done()
            }
        }
    }
}

/// A node's refusal as the coordinator reports it.
pub(crate) fn of_node(node: NodeId, refusal: &Refusal) -> Refusal {
    Refusal::new(refusal.code, format!("node {node}: {}", refusal.message))
}
