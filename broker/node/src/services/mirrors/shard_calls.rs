//! What the leader of a shard tells about its logs, groups and outbox for a link.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_engine::Shard;
use millrace_engine::catalogue::link_matches;
use millrace_engine::group::{GroupCursors, GroupName};
use millrace_engine::mirror::{DelayFacts, DelaySource, Demotion, MirrorFacts};
use millrace_engine::transaction::Ticket;
use millrace_types::{Address, LogId, Refusal, ShardId, Wall, mutant};
use prost::Message as _;
use serde::de::DeserializeOwned;

use super::wire::{
    FlushFor, GroupPage, LogPosition, PAGE_BYTES, QueuePage, ShardCall, UnfinishedWork, decode,
    encode, encoded_bytes,
};
use super::{Mirrors, NEEDS};
use crate::shards::calls::{at_leader, rpc};

const REPLY_WITHIN: Duration = Duration::from_secs(6);
const FLUSH_WITHIN: Duration = Duration::from_secs(3);
const FLUSH_LOOK: Duration = Duration::from_millis(10);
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
                    let late = format!(
                        "messages in the outbox of shard {shard} have not reached their queue, \
                         which may be full,"
                    );
                    let flushed = self.flush_shard(shard, &patterns, named);
                    let delays = self.limited(FLUSH_WITHIN, &late, flushed).await?;
                    let open = match purpose {
                        FlushFor::Pass => Vec::new(),
                        FlushFor::Promotion => self.ask(shard, move |it| open(it, now)).await?,
                    };
                    encode(&UnfinishedWork { delays, open })
                }
                ShardCall::Delayed(exchange, from) => {
                    encode(&self.read_delayed(shard, exchange, from).await?)
                }
                ShardCall::DelayedCopies => {
                    let copies = |it: &Shard| Vec::from_iter(it.delays().copies());
                    encode(&self.ask_current(shard, copies).await?)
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

    /// Waits until all that is in the shard's outbox now is in linked logs, or in the delayed
    /// exchanges that the result describes.
    async fn flush_shard(
        &self,
        shard: ShardId,
        patterns: &[String],
        named: BTreeSet<Address>,
    ) -> Result<Vec<DelayFacts>, Refusal> {
        if mutant!(LanesNotAwaited) {
            return Ok(Vec::new());
        }
        self.flush_deleted(shard, patterns).await?;
        let last = self.ask_current(shard, |it| it.outbox().last_unrouted());
        self.await_outbox_routed(shard, last.await?).await?;
        let linked = patterns.to_vec();
        let look = move |it: &Shard| (delays(it, &linked, named), it.outbox().last_unrouted());
        let (delays, last) = self.ask(shard, look).await?;
        self.await_outbox_routed(shard, last).await?;
        self.flush_lanes(shard, patterns).await.map(|()| delays)
    }

    /// Waits for the dead letters that the queues deleted so far have for linked targets.
    async fn flush_deleted(&self, shard: ShardId, patterns: &[String]) -> Result<(), Refusal> {
        let targets = |it: &Shard| {
            let deleted = it.deleted_queues(None);
            Vec::from_iter(deleted.map(|(log, it)| (log, Arc::clone(it.target()))))
        };
        let (deleted, view) = (self.ask_current(shard, targets).await?, self.view());
        for (log, target) in deleted {
            if link_matches(patterns, &target.address) && view.outbox_log(&target).is_some() {
                let is_left = move |it: &Shard| it.deleted_queue(log).is_some();
                while self.ask(shard, is_left).await? {
                    self.host.sleep(FLUSH_LOOK).await;
                }
            }
        }
        Ok(())
    }

    async fn await_outbox_routed(&self, shard: ShardId, last: Option<u64>) -> Result<(), Refusal> {
        while let Some(last) = last
            && self.ask(shard, |it| it.outbox().routed_end()).await? <= last
        {
            self.host.sleep(FLUSH_LOOK).await;
        }
        Ok(())
    }

    async fn flush_lanes(&self, shard: ShardId, patterns: &[String]) -> Result<(), Refusal> {
        let mut lanes = self.ask(shard, lanes).await?;
        if lanes.is_empty() {
            return Ok(());
        }
        let view = self.current_view().await?;
        let (topology, mut linked) = (view.topology()?, BTreeSet::new());
        for (address, _) in topology.iter().filter(|it| link_matches(patterns, it.0)) {
            linked.extend(topology.logs(address).into_iter().map(|(_, log)| log));
        }
        lanes.retain(|it| linked.contains(&it.target));
        while !lanes.is_empty() {
            self.host.sleep(FLUSH_LOOK).await;
            let mut left = lanes;
            let look = move |shard: &Shard| {
                left.retain(|it| !shard.outbox().has_arrived(it.lane, it.end));
                left
            };
            lanes = self.ask(shard, look).await?;
        }
        Ok(())
    }
}

struct AwaitedLane {
    lane: LogId,
    target: LogId,
    end: u64,
}

fn lanes(shard: &Shard) -> Vec<AwaitedLane> {
    let awaited = |(lane, end)| {
        let target = shard.outbox().lane(lane, 0)?.0.log;
        Some(AwaitedLane { lane, target, end })
    };
    shard.outbox().lane_ends().filter_map(awaited).collect()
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

fn delays(shard: &Shard, patterns: &[String], mut named: BTreeSet<Address>) -> Vec<DelayFacts> {
    let waiting = shard.delays().exchanges().map(|it| it.0);
    named.extend(waiting.filter(|it| link_matches(patterns, it)).cloned());
    let describe = |exchange| {
        let (first, last) = shard.delays().span(&exchange).unzip();
        let source = DelaySource {
            cluster: String::new(),
            shard: shard.id(),
            life: shard.life(),
        };
        DelayFacts {
            exchange,
            source,
            first,
            last,
            end: shard.held().end(),
        }
    };
    named.into_iter().map(describe).collect()
}

fn open(shard: &Shard, now: Wall) -> Vec<(LogId, Vec<Ticket>)> {
    let open = shard.partitions().filter(|it| it.stable_end() < it.end());
    let is_sealed = |it: MirrorFacts| it.role.has_reached(Demotion::Sealed);
    let sealed = open.filter(|it| shard.mirror_facts(it.log(), now).is_some_and(is_sealed));
    let open = sealed.map(|it| (it.log(), it.open_transactions().into_keys().collect()));
    open.collect()
}
