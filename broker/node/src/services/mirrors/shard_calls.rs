//! What the leader of a shard tells about its logs and groups for a link.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_engine::Shard;
use millrace_engine::catalogue::link_matches;
use millrace_engine::group::{GroupCursors, GroupName};
use millrace_engine::mirror::MirrorFacts;
use millrace_types::{LogId, Refusal, ShardId, Wall};
use prost::Message as _;
use serde::de::DeserializeOwned;

use super::flushing::waiting_text;
use super::wire::{
    FlushOrder, GroupPage, LogPosition, PAGE_BYTES, QueuePage, ShardCall, decode, encode,
    encoded_bytes,
};
use super::{Mirrors, NEEDS};
use crate::base::refusals::not_yet;
use crate::shards::calls::{at_leader, rpc};

const REPLY_WITHIN: Duration = Duration::from_secs(6);
/// Upper bound of the groups that one call examines.
const GROUPS_MAX: usize = 500;

rpc! {
    /// A call to the leader of a shard for a link between clusters. The reply stays encoded.
    31: MirrorRpc { shard: ShardId, call: ShardCall } -> Bytes, needs Some(NEEDS)
        => |mirrors: Mirrors| mirrors.answer_for_link(shard, call).await;
}

impl Mirrors {
    pub(super) async fn mirror_call<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        call: ShardCall,
    ) -> Result<T, Refusal> {
        decode(&self.encoded_mirror_call(shard, call).await?)
    }

    pub(super) async fn encoded_mirror_call(
        &self,
        shard: ShardId,
        call: ShardCall,
    ) -> Result<Bytes, Refusal> {
        let asked = self.awaiting_leader(|| {
            let call = call.clone();
            at_leader(MirrorRpc { shard, call }, self, shard)
        });
        let late = format!("shard {shard} has not answered");
        self.limited(REPLY_WITHIN, &late, asked).await
    }

    fn answer_for_link(
        &self,
        shard: ShardId,
        call: ShardCall,
    ) -> BoxFuture<'_, Result<Bytes, Refusal>> {
        Box::pin(async move {
            self.check_leads(shard)?;
            let now = self.time_of_day().wall;
            Ok(match call {
                ShardCall::Facts(logs) => {
                    let look = move |it: &Shard| facts(it, &logs, now);
                    encode(&self.ask_current(shard, look).await?)
                }
                ShardCall::Progress(logs) => {
                    let look = move |it: &Shard| pages(it, &logs, now);
                    encode(&self.ask_current(shard, look).await?)
                }
                ShardCall::Groups(patterns, after) => {
                    encode(&self.linked_groups(shard, &patterns, after).await?)
                }
                ShardCall::Flush(patterns, purpose, named) => {
                    let order = FlushOrder::new(purpose, named);
                    let (work, waiting) = self.flush_shard(shard, &patterns, &order).await?;
                    if let Some((target, messages)) = waiting.first_key_value() {
                        return Err(not_yet(waiting_text(target, *messages)));
                    }
                    encode(&work)
                }
                ShardCall::FlushAround(patterns, order) => {
                    encode(&self.flush_shard(shard, &patterns, &order).await?)
                }
                ShardCall::Survey(patterns) => encode(&self.survey_shard(shard, patterns).await?),
                ShardCall::Delayed(exchange, from) => {
                    encode(&self.read_delayed(shard, exchange, from).await?)
                }
                ShardCall::State(query) => self.answer_state_query(shard, query).await?,
                ShardCall::Checksums(log, from, to) => {
                    encode(&self.read_checksums(shard, log, from..to).await?)
                }
                ShardCall::Borrow(change, body) => {
                    encode(&self.store_in_reserve(shard, *change, &body).await?)
                }
                ShardCall::DelayedCopies => {
                    let copies = |it: &Shard| Vec::from_iter(it.delays().copies());
                    encode(&self.ask_current(shard, copies).await?)
                }
                ShardCall::Newest(logs) => encode(&self.read_newest(shard, logs).await?),
                ShardCall::NewestDelayed(exchange, below) => {
                    let look = move |it: &Shard| it.delays().newest_below(&exchange, below);
                    encode(&self.ask_current(shard, look).await?)
                }
                ShardCall::HasCopy(exchange, source, key) => {
                    let look = move |it: &Shard| it.delays().has_copy(&exchange, &source, key);
                    encode(&self.ask_current(shard, look).await?)
                }
                ShardCall::Read(logs, bytes) => encode(&self.read_news(shard, logs, bytes).await?),
                ShardCall::Status(name) => {
                    encode(&Bytes::from(self.links_here(&name)?.encode_to_vec()))
                }
            })
        })
    }

    async fn linked_groups(
        &self,
        shard: ShardId,
        patterns: &[String],
        after: Option<GroupName>,
    ) -> Result<GroupPage, Refusal> {
        let find = move |it: &Shard| {
            let groups = it.groups().after(None, after.as_ref()).take(GROUPS_MAX);
            Vec::from_iter(groups.map(|(name, group)| (name.clone(), Arc::clone(group))))
        };
        let found = self.ask_current(shard, find).await?;
        let (mut page, mut bytes) = (GroupPage::default(), 0);
        for (index, (name, group)) in found.into_iter().enumerate() {
            let group = self.view().carry_over(group);
            page.is_pending |= group.pending().any(|it| link_matches(patterns, it.0));
            let linked = group
                .cursors()
                .iter()
                .filter(|it| link_matches(patterns, it.0));
            let cursors: GroupCursors = linked.map(|it| (it.0.clone(), it.1.clone())).collect();
            if !cursors.is_empty() {
                bytes += encoded_bytes(&cursors);
                page.groups.push((name.clone(), cursors));
            }
            if bytes >= PAGE_BYTES || index + 1 == GROUPS_MAX {
                page.next = Some((shard, Some(name)));
                break;
            }
        }
        Ok(page)
    }
}

fn facts(shard: &Shard, logs: &[LogId], now: Wall) -> Vec<MirrorFacts> {
    Vec::from_iter(logs.iter().filter_map(|log| shard.mirror_facts(*log, now)))
}

fn pages(shard: &Shard, queues: &[LogPosition], now: Wall) -> Vec<QueuePage> {
    let (mut pages, mut bytes) = (Vec::new(), 0);
    for queue in queues {
        if bytes < PAGE_BYTES
            && let Some(MirrorFacts { end, .. }) = shard.mirror_facts(queue.log, now)
            && let Some(page) = shard.progress_page(queue.log, queue.from.min(end)..end)
        {
            bytes += encoded_bytes(&page);
            let has_more = page.offsets.end < end;
            pages.push(QueuePage { page, has_more });
        }
    }
    pages
}
