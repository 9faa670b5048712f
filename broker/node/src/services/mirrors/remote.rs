//! A link's source, as the receiver calls it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use millrace_engine::catalogue::ClusterLink;
use millrace_engine::mirror::MirrorFacts;
use millrace_types::{
    Address, CLUSTER_ID_BYTES_MAX, ErrorCode, LogId, OBJECTS_MAX, Refusal, ShardId,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::book::LogPair;
use super::kafka::KafkaState;
use super::wire::{
    FlushOrder, FlushReply, LogPosition, NAMES_MAX, NamedLogs, ObjectPage, ShardCall, SourceCall,
    SourceRequest, UNREADABLE, WaitingCounts, decode, encode, encoded_bytes,
};
use super::{LinkEndpoint, LinkFrames, LinkTransport, Mirrors, invalid};
use crate::base::refusals::not_yet;

const CALL_WITHIN: Duration = Duration::from_secs(10);
const SILENT: &str = "it has not answered";
/// Upper bound of the declarations of a link, and of the progress in one round.
pub(super) const GATHERED_BYTES_MAX: usize = 128 << 20;
/// Upper bound of a source's text in the status.
const TEXT_CHARS_MAX: usize = 1_000;

/// Facts by log id.
pub(super) type FactsByLog = BTreeMap<LogId, MirrorFacts>;

pub(super) struct RemoteSource {
    pub(super) mirrors: Arc<Mirrors>,
    pub(super) link: ClusterLink,
    pub(super) kafka: KafkaState,
}

impl RemoteSource {
    pub(super) fn new(mirrors: &Arc<Mirrors>, link: ClusterLink) -> Self {
        Self {
            mirrors: Arc::clone(mirrors),
            link,
            kafka: KafkaState::default(),
        }
    }

    pub(super) fn transport(&self) -> Result<&Arc<dyn LinkTransport>, Refusal> {
        let transport = self.mirrors.transport.get();
        transport.ok_or_else(|| not_yet("the broker is still starting"))
    }

    pub(super) async fn call<T: DeserializeOwned>(&self, call: SourceCall) -> Result<T, Refusal> {
        let called = self.transport()?.call(self.endpoint(), self.request(call));
        let reply = self.mirrors.limited(CALL_WITHIN, SILENT, called).await;
        reply
            .and_then(|it| decode(&it))
            .map_err(|it| self.blame(&it))
    }

    /// As `call`; `None` if the source does not know the call, or is below its feature level.
    pub(super) async fn call_if_known<T: DeserializeOwned>(
        &self,
        call: SourceCall,
    ) -> Result<Option<T>, Refusal> {
        let called = self.transport()?.call(self.endpoint(), self.request(call));
        match self.mirrors.limited(CALL_WITHIN, SILENT, called).await {
            Err(refusal) if refusal.message.contains(UNREADABLE) => Ok(None),
            reply => reply
                .and_then(|it| decode(&it).map(Some))
                .map_err(|it| self.blame(&it)),
        }
    }

    /// A source below feature level 6 names no late targets, but refuses.
    pub(super) async fn flush_around(
        &self,
        order: FlushOrder,
    ) -> Result<(FlushReply, WaitingCounts), Refusal> {
        let older = SourceCall::Flush(order.purpose, order.named.clone());
        match self.call_if_known(SourceCall::FlushAround(order)).await? {
            Some(reply) => Ok(reply),
            None => Ok((self.call(older).await?, WaitingCounts::new())),
        }
    }

    pub(super) async fn pull(&self, logs: NamedLogs) -> Result<LinkFrames, Refusal> {
        let opened = self.transport()?.pull(self.endpoint(), self.request(logs));
        let frames = self.mirrors.limited(CALL_WITHIN, SILENT, opened).await;
        frames.map_err(|it| self.blame(&it))
    }

    /// Rewords a refusal, so that no caller takes it for one of this cluster.
    pub(super) fn blame(&self, refusal: &Refusal) -> Refusal {
        let printable = refusal.message.chars().filter(|it| !it.is_control());
        let why: String = printable.take(TEXT_CHARS_MAX).collect();
        let text = match why.contains(&self.link.address) {
            true => why,
            false => format!("source {}: {why}", self.link.address),
        };
        match refusal.code {
            ErrorCode::WrongCluster => Refusal::new(refusal.code, text),
            code if code.is_retryable() => not_yet(text),
            _ => invalid(text),
        }
    }

    /// All objects, with the revision of the first page.
    pub(super) async fn describe(&self) -> Result<ObjectPage, Refusal> {
        if self.is_kafka() {
            return Box::pin(self.describe_kafka()).await;
        }
        let mut all: ObjectPage = self.call(SourceCall::Describe(None)).await?;
        let mut bytes = 0;
        while all.has_more && all.objects.len() <= OBJECTS_MAX && bytes <= GATHERED_BYTES_MAX {
            let after = all
                .objects
                .last()
                .map(|it| it.object.declared.address.clone());
            let page: ObjectPage = self.call(SourceCall::Describe(after)).await?;
            bytes += encoded_bytes(&page);
            all.has_more = page.has_more && !page.objects.is_empty();
            all.objects.extend(page.objects);
        }
        let are_sound = all.objects.iter().map(|it| &it.object.declared).all(|it| {
            it.address
                .to_string()
                .parse::<Address>()
                .is_ok_and(|parsed| parsed == it.address)
                && self.link.matches(&it.address)
                && self
                    .transport()
                    .is_ok_and(|transport| transport.accepts(it))
        });
        let has_id = (1..=CLUSTER_ID_BYTES_MAX).contains(&all.cluster.len())
            && !all.cluster.contains(char::is_control);
        if !are_sound || !has_id || all.has_more {
            return Err(self.blame(&invalid("its declarations are malformed, or too many")));
        }
        let (view, own) = (self.mirrors.view(), self.mirrors.cluster_id());
        let objects = all.objects.iter_mut().map(|it| &mut it.object);
        view.topology()?.drop_taken_ancestors(objects, &own);
        Ok(all)
    }

    /// The present state of the source's logs, by their ids there. Some may be deleted.
    pub(super) async fn facts(&self, pairs: &[LogPair]) -> Result<FactsByLog, Refusal> {
        let mut calls = Vec::new();
        for (shard, pairs) in sliced(pairs, |it| it.there.0) {
            calls.push(self.call::<Vec<MirrorFacts>>(SourceCall::Facts(named(shard, &pairs))));
        }
        Ok(by_log(try_join_all(calls).await?))
    }

    pub(super) fn endpoint(&self) -> LinkEndpoint {
        let (link, address) = (self.link.name.clone(), self.link.address.clone());
        LinkEndpoint { link, address }
    }

    fn request<T: Serialize>(&self, call: T) -> Bytes {
        encode(&SourceRequest {
            source: self.link.source_cluster.clone(),
            receiver: self.mirrors.cluster_id(),
            patterns: self.link.patterns.clone(),
            call,
        })
    }
}

impl Mirrors {
    /// The present state of this cluster's logs. A log is missing if its shard does not answer.
    pub(super) async fn own_facts(&self, pairs: &[LogPair]) -> FactsByLog {
        let mut calls = Vec::new();
        for (shard, pairs) in sliced(pairs, |it| it.here.0) {
            let logs = pairs.iter().map(|it| it.here.1).collect();
            calls.push(self.mirror_call::<Vec<MirrorFacts>>(shard, ShardCall::Facts(logs)));
        }
        let replies = futures::future::join_all(calls).await;
        by_log(replies.into_iter().filter_map(Result::ok).collect())
    }
}

/// Divides logs into those for one call each.
pub(super) fn sliced(
    pairs: &[LogPair],
    shard_of: fn(&LogPair) -> ShardId,
) -> Vec<(ShardId, Vec<LogPair>)> {
    let mut pairs = pairs.to_vec();
    pairs.sort_by_key(shard_of);
    let shards = pairs.chunk_by(|a, b| shard_of(a) == shard_of(b));
    let slices = shards.flat_map(|it| it.chunks(NAMES_MAX));
    slices.map(|it| (shard_of(&it[0]), it.to_vec())).collect()
}

pub(super) fn named(shard: ShardId, pairs: &[LogPair]) -> NamedLogs {
    let name = |it: &LogPair| (Address::clone(&it.address), LogPosition::start(it.there.1));
    NamedLogs {
        shard,
        logs: pairs.iter().map(name).collect(),
    }
}

fn by_log(replies: Vec<Vec<MirrorFacts>>) -> FactsByLog {
    replies
        .into_iter()
        .flatten()
        .map(|it| (it.mark.log, it))
        .collect()
}
