//! Measures the work of many queues and groups in two steps, each with few calls to a shard's
//! leader: first the queues and cursors, then the partitions behind the cursors.

use std::collections::BTreeMap;

use futures::future::join_all;
use millrace_node::{CatalogueView, GroupProbe, PartitionProbe, WorkFound, WorkProbe, WorkSubject};
use millrace_types::{Address, ErrorCode, Offset, Refusal, ShardId, Wall};
use prost::Message;

use super::{AdmittedTrigger, GroupStart, ScaledWork};
use crate::admin::AdminLayer;
use crate::base::argument;
use crate::base::caller::Caller;
use crate::forward::operation::{Operation, Place, operate};

/// Upper bound of the probes in one call, which takes a shard's worker less than a millisecond.
const PROBES_MAX: usize = 256;

/// The probes of one queue or group, each with the shard that answers it.
type PlacedProbes = Vec<(ShardId, WorkSubject)>;

/// The work of a queue or group.
#[derive(Debug, Default)]
pub(super) struct MeasuredWork {
    pub(super) messages: u64,
    /// More consumers would get no messages.
    pub(super) consumers_max: u64,
    /// Of a queue: since when its oldest message is due.
    pub(super) waiting_since: Option<Wall>,
    /// Of a group: the partitions in which it is behind.
    pub(super) unread: Vec<UnreadPartition>,
}

/// A partition and the next message to read in it.
#[derive(Debug)]
pub(super) struct UnreadPartition {
    pub(super) topic: Address,
    pub(super) partition: u32,
    pub(super) from: Offset,
}

/// The result of the first step.
struct HalfMeasured<'a> {
    measured: MeasuredWork,
    /// How the messages count that each probe of the second step finds.
    uses: Vec<LagUse<'a>>,
}

enum LagUse<'a> {
    /// A binding will copy them.
    Uncopied,
    /// A group will read them, in a topic's partition from an offset on.
    Unread(&'a Address, u32, Offset),
    /// A group will skip them.
    Skipped,
}

/// Answers probes at the leader of a shard.
pub(crate) struct ProbeWork;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProbeWorkRequest {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(message, repeated, tag = "2")]
    probes: Vec<WorkProbe>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProbeWorkReply {
    /// In the order of the probes.
    #[prost(message, repeated, tag = "1")]
    found: Vec<WorkFound>,
}

impl Operation for ProbeWork {
    const NAME: &'static str = "ProbeWork";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = ProbeWorkRequest;
    type Reply = ProbeWorkReply;

    async fn run(
        cluster: &AdminLayer,
        _: &Caller,
        request: ProbeWorkRequest,
    ) -> Result<ProbeWorkReply, Refusal> {
        let shard = ShardId::new(request.shard);
        let found = cluster.broker().probe_work(shard, request.probes).await?;
        Ok(ProbeWorkReply { found })
    }
}

impl AdminLayer {
    pub(super) async fn measure_one(&self, one: &AdmittedTrigger) -> Result<MeasuredWork, Refusal> {
        let mut measured = self.measure_work(&one.caller, &[one]).await;
        measured.pop().expect("each trigger has a result")
    }

    /// One result for each trigger, in their order.
    pub(super) async fn measure_work(
        &self,
        caller: &Caller,
        triggers: &[&AdmittedTrigger],
    ) -> Vec<Result<MeasuredWork, Refusal>> {
        let view = self.broker().catalogue().borrow().clone();
        let mut probes = Vec::new();
        for trigger in triggers {
            probes.push(first_probe(trigger, &view));
        }
        let found = self.probe_all(caller, probes).await;
        let (mut halves, mut probes) = (Vec::new(), Vec::new());
        for (trigger, found) in triggers.iter().zip(found) {
            let mut half = HalfMeasured {
                measured: MeasuredWork::default(),
                uses: Vec::new(),
            };
            probes.push(found.and_then(|found| half.begin(&trigger.work, &found[0], &view)));
            halves.push(half);
        }
        let found = self.probe_all(caller, probes).await;
        let both = halves.into_iter().zip(found);
        both.map(|(half, found)| found.map(|found| half.finish(&found)))
            .collect()
    }

    /// The replies to each list of probes, in its order, or the reason why one of them is missing.
    async fn probe_all(
        &self,
        caller: &Caller,
        lists: Vec<Result<PlacedProbes, Refusal>>,
    ) -> Vec<Result<Vec<WorkFound>, Refusal>> {
        let mut results = Vec::new();
        let mut by_shard = BTreeMap::<ShardId, (Vec<WorkProbe>, Vec<(usize, usize)>)>::new();
        for (list, probes) in lists.into_iter().enumerate() {
            results.push(probes.map(|probes| {
                let count = probes.len();
                for (at, (shard, subject)) in probes.into_iter().enumerate() {
                    let (probes, places) = by_shard.entry(shard).or_default();
                    let subject = Some(subject);
                    probes.push(WorkProbe { subject });
                    places.push((list, at));
                }
                vec![WorkFound::default(); count]
            }));
        }
        let mut calls = Vec::new();
        for (shard, (probes, _)) in &by_shard {
            calls.push(self.probe_shard(caller, *shard, probes));
        }
        let replies = join_all(calls).await;
        for ((shard, (_, places)), reply) in by_shard.into_iter().zip(replies) {
            let mut reply = reply.map(Vec::into_iter);
            for (list, at) in places {
                let found = match &mut reply {
                    Ok(found) => found.next().filter(|it| it.is_known).ok_or_else(|| {
                        let text = format!("shard {shard} does not have the queue or topic yet");
                        Refusal::new(ErrorCode::ShardUnavailable, text)
                    }),
                    Err(refusal) => Err(refusal.clone()),
                };
                match (found, &mut results[list]) {
                    (Ok(found), Ok(all)) => all[at] = found,
                    (Err(refusal), result) => *result = Err(refusal),
                    (Ok(_), Err(_)) => {}
                }
            }
        }
        results
    }

    async fn probe_shard(
        &self,
        caller: &Caller,
        shard: ShardId,
        probes: &[WorkProbe],
    ) -> Result<Vec<WorkFound>, Refusal> {
        let mut found = Vec::new();
        for probes in probes.chunks(PROBES_MAX) {
            let request = ProbeWorkRequest {
                shard: shard.get(),
                probes: probes.to_vec(),
            };
            let reply = operate::<ProbeWork>(self, caller, Place::LeaderOf(shard), request);
            found.extend(Box::pin(reply).await?.found);
        }
        Ok(found)
    }
}

fn first_probe(trigger: &AdmittedTrigger, view: &CatalogueView) -> Result<PlacedProbes, Refusal> {
    Ok(vec![match &trigger.work {
        ScaledWork::Queue(address) => {
            let (shard, log) = view.require_queue(address)?;
            (shard, WorkSubject::Queue(log.get()))
        }
        ScaledWork::Group { name, topics, .. } => {
            let group = GroupProbe {
                namespace: name.namespace().to_owned(),
                name: name.name().to_owned(),
                topics: topics.iter().map(Address::to_string).collect(),
            };
            (trigger.shard, WorkSubject::Group(group))
        }
    }])
}

impl<'a> HalfMeasured<'a> {
    /// Takes the reply of the first step, and returns the probes of the second.
    fn begin(
        &mut self,
        work: &'a ScaledWork,
        found: &WorkFound,
        view: &CatalogueView,
    ) -> Result<PlacedProbes, Refusal> {
        let mut probes = Vec::new();
        let probe = |log, from| WorkSubject::Partition(PartitionProbe { log, from });
        let ScaledWork::Group { topics, start, .. } = work else {
            self.measured.messages = found.messages;
            self.measured.consumers_max = found.consumers_max.into();
            self.measured.waiting_since = found.waiting_since_ms.map(Wall::from_millis);
            for cursors in &found.cursors {
                let topic = argument::address(&cursors.topic)?;
                for (shard, log) in view.require_topic(&topic).unwrap_or_default() {
                    if let Some(from) = cursors.offsets.get(&log.get()) {
                        probes.push((*shard, probe(log.get(), *from)));
                        self.uses.push(LagUse::Uncopied);
                    }
                }
            }
            return Ok(probes);
        };
        for topic in topics {
            let address = topic.to_string();
            let cursors = found.cursors.iter().find(|it| it.topic == address);
            for ((shard, log), partition) in view.require_topic(topic)?.iter().zip(0_u32..) {
                let cursor = cursors.and_then(|it| it.offsets.get(&log.get()).copied());
                let from = cursor.unwrap_or(0);
                probes.push((*shard, probe(log.get(), from)));
                self.uses.push(match (cursor, *start) {
                    (None, GroupStart::Latest) => LagUse::Skipped,
                    _ => LagUse::Unread(topic, partition, Offset::new(from)),
                });
                self.measured.consumers_max += 1;
            }
        }
        Ok(probes)
    }

    fn finish(self, found: &[WorkFound]) -> MeasuredWork {
        let (mut measured, mut skips) = (self.measured, false);
        for (used, found) in self.uses.into_iter().zip(found) {
            match used {
                _ if found.messages == 0 => continue,
                LagUse::Skipped => {
                    skips = true;
                    continue;
                }
                LagUse::Uncopied => {}
                LagUse::Unread(topic, partition, from) => measured.unread.push(UnreadPartition {
                    topic: topic.clone(),
                    partition,
                    from,
                }),
            }
            measured.messages = measured.messages.saturating_add(found.messages);
        }
        measured.messages = measured.messages.max(u64::from(skips));
        measured
    }
}
