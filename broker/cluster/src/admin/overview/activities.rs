//! Collects the activity of named queues and topics from the nodes that have its parts, and decides
//! what stands in its place if a part is missing or hidden.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use millrace_node::{Object, Route, Summary};
use millrace_proto::v1;
use millrace_proto::v1::verdict::Kind;
use millrace_types::{Address, NodeId, Refusal, ShardId};
use prost::Message;

use super::reporters::Reporters;
use crate::admin::AdminLayer;
use crate::admin::health::{ActivityDetail, WatchedName, add_activity, declared_inflows};
use crate::base::argument;
use crate::base::caller::Caller;
use crate::forward::operation::Operation;

/// Size of the activities in one reply from which on further ones are shortened.
const REPLY_BYTES: usize = 1 << 20;

/// Returns this node's part of the activity of each object, in the order of the request.
pub(crate) struct FindActivities;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ActivityRequest {
    #[prost(message, repeated, tag = "1")]
    parts: Vec<AskedPart>,
    #[prost(bool, tag = "2")]
    is_full: bool,
}

#[derive(Clone, PartialEq, Message)]
struct AskedPart {
    #[prost(string, tag = "1")]
    address: String,
    /// Unset for an exchange, of which each node has a part.
    #[prost(uint32, optional, tag = "2")]
    shard: Option<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ActivityReply {
    #[prost(message, repeated, tag = "1")]
    parts: Vec<FoundPart>,
}

#[derive(Clone, PartialEq, Message)]
struct FoundPart {
    /// Unset if the node does not lead the shard, or has no sample of it yet.
    #[prost(message, optional, tag = "1")]
    activity: Option<v1::Activity>,
}

/// Keeps a reply with many activities small.
#[derive(Debug, Default)]
pub(crate) struct ReplyBudget {
    used_bytes: usize,
}

impl ReplyBudget {
    /// Once the budget is used up, leaves out the consumers and the texts of inflows.
    pub(crate) fn fit(&mut self, mut activity: v1::Activity) -> v1::Activity {
        if self.used_bytes > REPLY_BYTES {
            (activity.consumers, activity.last_departure) = (Vec::new(), None);
            for inflow in &mut activity.inflows {
                inflow.patterns.clear();
            }
        }
        self.used_bytes += activity.encoded_len();
        activity
    }
}

impl Operation for FindActivities {
    const NAME: &'static str = "FindActivities";
    const IS_READ_ONLY: bool = true;
    type Layer = AdminLayer;
    type Request = ActivityRequest;
    type Reply = ActivityReply;

    async fn run(
        cluster: &AdminLayer,
        _: &Caller,
        request: ActivityRequest,
    ) -> Result<ActivityReply, Refusal> {
        let detail = match request.is_full {
            true => ActivityDetail::Full,
            false => ActivityDetail::List,
        };
        let (watched, mut budget) = (cluster.watched(), ReplyBudget::default());
        let mut parts = Vec::new();
        for asked in request.parts {
            let address = argument::address(&asked.address)?;
            let activity = match asked.shard.map(ShardId::new) {
                None => Some(watched.exchange_activity(&address, detail)),
                Some(shard) if !cluster.leads_shard(shard) => None,
                Some(shard) => watched.activity(shard, &WatchedName::Address(address), detail),
            };
            let activity = activity.map(|it| budget.fit(it));
            parts.push(FoundPart { activity });
        }
        Ok(ActivityReply { parts })
    }
}

impl Reporters<'_> {
    /// The activity of those objects whose shards have all reported. That of an exchange is the sum
    /// over the nodes that answer, since the others route nothing.
    pub(crate) async fn activities(
        &self,
        addresses: &[Address],
        detail: ActivityDetail,
    ) -> BTreeMap<Address, v1::Activity> {
        let (plan, mut asked) = (self.plan(addresses), Vec::new());
        for (node, parts) in &plan {
            let mut request = ActivityRequest {
                parts: Vec::new(),
                is_full: matches!(detail, ActivityDetail::Full),
            };
            for (address, shard) in parts {
                let (address, shard) = (address.to_string(), shard.map(ShardId::get));
                request.parts.push(AskedPart { address, shard });
            }
            asked.push(self.ask::<FindActivities>(*node, request));
        }
        let replies = join_all(asked).await;
        let (mut sums, mut incomplete) = (BTreeMap::new(), BTreeSet::new());
        for (parts, reply) in plan.values().zip(replies) {
            let mut found = reply.unwrap_or_default().parts.into_iter();
            for (address, shard) in parts {
                let part = found.next().and_then(|it| it.activity);
                match (part, sums.get_mut(*address)) {
                    (Some(part), Some(sum)) => add_activity(sum, &part),
                    (Some(part), None) => drop(sums.insert(Address::clone(address), part)),
                    (None, _) => incomplete.extend(shard.map(|_| *address)),
                }
            }
        }
        sums.retain(|address, _| !incomplete.contains(address));
        for (address, sum) in &mut sums {
            note_silent_homes(sum, &self.silent_homes(address));
        }
        sums
    }

    /// The shards that an exchange needs for its lasting sessions, and that no leader answers for.
    pub(super) fn silent_homes(&self, address: &Address) -> Vec<ShardId> {
        let mut homes = self.cluster.broker().inbox_shards(address);
        homes.retain(|shard| !self.is_led(*shard));
        homes
    }

    /// The parts that each node has. An object with a shard without leader is asked of none.
    fn plan<'a>(
        &self,
        addresses: &'a [Address],
    ) -> BTreeMap<NodeId, Vec<(&'a Address, Option<ShardId>)>> {
        let view = self.cluster.broker().catalogue().borrow().clone();
        let mut plan = BTreeMap::<NodeId, Vec<_>>::new();
        for address in addresses {
            let Ok(object) = view.require(address) else {
                continue;
            };
            let led = |shard| Some((*self.leaders.get(&shard)?, Some(shard)));
            let parts: Option<Vec<_>> = match object.is_exchange() {
                true => Some(self.nodes.iter().map(|node| (*node, None)).collect()),
                false => shards_of(&object).into_iter().map(led).collect(),
            };
            for (node, shard) in parts.unwrap_or_default() {
                plan.entry(node).or_default().push((address, shard));
            }
        }
        plan
    }
}

impl AdminLayer {
    /// Like `shown_activity`, with the sources of a queue that is idle or has no leader.
    pub(crate) fn full_activity(
        &self,
        summary: &Summary,
        reported: Option<v1::Activity>,
    ) -> v1::Activity {
        let mut activity = self.shown_activity(summary, reported);
        let view = self.broker().catalogue().borrow().clone();
        if let (Address::Queue { .. }, Ok(topology)) = (&summary.address, view.topology())
            && activity.inflows.is_empty()
        {
            activity.inflows = declared_inflows(&summary.address, topology);
            let rate = activity.rates.map(|it| it.received).filter(|it| *it == 0.0);
            activity.inflows.iter_mut().for_each(|it| it.rate = rate);
        }
        activity
    }

    /// The activity that goes with the figures of a queue or topic: what its leaders have reported,
    /// or else why that is missing.
    pub(super) fn shown_activity(
        &self,
        summary: &Summary,
        reported: Option<v1::Activity>,
    ) -> v1::Activity {
        if summary.kind.is_some() {
            return reported.unwrap_or_else(unreported);
        }
        let view = self.broker().catalogue().borrow().clone();
        let object = view.lookup(&summary.address);
        let shards = object.as_ref().map(shards_of).unwrap_or_default();
        let mut leaderless = shards.clone();
        leaderless.retain(|shard| self.broker().route_of_shard(*shard) == Route::Nobody);
        let is_new = (view.topology()).is_ok_and(|it| !it.is_applied(&summary.address));
        match leaderless.is_empty() {
            true if is_new => judged(Kind::Unspecified, "Its shard does not have it yet.".into()),
            true => without_leader(&shards),
            false => without_leader(&leaderless),
        }
    }
}

/// The shard of a queue, or those of a topic's partitions.
pub(super) fn shards_of(object: &Object<'_>) -> BTreeSet<ShardId> {
    let partitions = object.partitions().iter().copied();
    let logs = object.queue().into_iter().chain(partitions);
    logs.map(|(shard, _)| shard).collect()
}

/// The activity of an object of which at least one of these shards is silent.
pub(super) fn without_leader(shards: &BTreeSet<ShardId>) -> v1::Activity {
    let evidence = match Vec::from_iter(shards)[..] {
        [shard] => format!("Shard {shard} has no leader that answers, so there are no figures."),
        _ => "Not all of its shards have a leader that answers, so there are no figures.".into(),
    };
    judged(Kind::NoLeader, evidence)
}

/// Replaces the verdict of an exchange that waits for these shards. Its figures are still known.
fn note_silent_homes(activity: &mut v1::Activity, homes: &[ShardId]) {
    let shards = match homes {
        [] => return,
        [shard] => format!("Shard {shard} has"),
        _ => {
            let numbers: Vec<String> = homes.iter().map(ToString::to_string).collect();
            format!("Shards {} have", numbers.join(", "))
        }
    };
    let evidence = format!(
        "{shards} no leader that answers. The exchange has persistent MQTT sessions there, so \
         messages with QoS 1 or 2 wait."
    );
    activity.verdict = judged(Kind::NoLeader, evidence).verdict;
}

/// The activity of an object whose leader is new, or slow.
pub(crate) fn unreported() -> v1::Activity {
    judged(Kind::Unspecified, "Its leader has not reported yet.".into())
}

/// Removes the inflows from hidden topics. Returns true if there were any.
pub(crate) fn keep_inflows(activity: &mut v1::Activity, is_visible: impl Fn(&str) -> bool) -> bool {
    let inflows = std::mem::take(&mut activity.inflows).into_iter();
    let (visible, hidden): (Vec<_>, Vec<_>) = inflows.partition(|it| is_visible(&it.topic));
    activity.inflows = visible;
    if let Some(verdict) = &mut activity.verdict {
        for inflow in &hidden {
            verdict.evidence = verdict.evidence.replace(&inflow.topic, "a topic");
        }
    }
    !hidden.is_empty()
}

/// Removes the figures of a group that reads a hidden topic. Its rates and lag are those of its
/// topics.
pub(crate) fn conceal_figures(activity: &mut v1::Activity) {
    (activity.rates, activity.counters) = (None, None);
    (activity.history, activity.late_by) = (None, None);
    if let Some(verdict) = &mut activity.verdict {
        verdict.evidence = "It reads a topic that you may not browse, so it has no figures.".into();
    }
}

fn judged(kind: Kind, evidence: String) -> v1::Activity {
    let verdict = v1::Verdict {
        kind: kind.into(),
        severity: kind.severity().into(),
        evidence,
        since: None,
    };
    v1::Activity {
        verdict: Some(verdict),
        ..v1::Activity::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exchange_names_the_silent_shards_of_its_sessions_and_keeps_its_figures() {
        let homes = [1, 4].map(ShardId::new);
        for (silent, kind, said) in [
            (0, Kind::KeepsUp, "Messages arrive."),
            (1, Kind::NoLeader, "Shard 1 has no leader"),
            (2, Kind::NoLeader, "Shards 1, 4 have no leader"),
        ] {
            let mut activity = judged(Kind::KeepsUp, "Messages arrive.".into());
            activity.rates = Some(v1::Rates::default());
            note_silent_homes(&mut activity, &homes[..silent]);
            assert!(activity.rates.is_some());
            let verdict = activity.verdict.unwrap();
            assert_eq!(verdict.kind(), kind);
            assert!(verdict.evidence.starts_with(said), "{verdict:?}");
        }
    }
}
