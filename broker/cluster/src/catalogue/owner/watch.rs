//! Deletes the queues of connections that have ended without deleting them. The catalogue's leader
//! asks the node of each owner once a second. A node that has started again, or was removed from
//! the cluster, has no earlier connection, and a silent one is taken to have none after a while.
//! While a restored cluster is held, all these queues stay.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures::future::join_all;
use millrace_engine::spec::ConnectionId;
use millrace_node::{CatalogueView, Route};
use millrace_types::{Address, ErrorCode, NodeId, Refusal, ShardId};
use prost::Message;
use tokio::time::sleep;

use super::{delete, owner_of, with_log};
use crate::base::caller::Caller;
use crate::base::tasks::{Kind, draining};
use crate::catalogue::CatalogueLayer;
use crate::forward::operation::{Operation, Place, operate};

const ASK_EVERY: Duration = Duration::from_secs(1);
/// Time that a node has for its reply.
const REPLY_WITHIN: Duration = Duration::from_secs(2);
/// The connections of a node count as ended when it has been silent for this long, and for
/// `UNANSWERED_MIN` questions in a row, so that a pause of the leader itself ends none.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const UNANSWERED_MIN: u32 = 4;
/// How long a new claim waits for the fate of a silent owner: an election, and then the above.
const VERDICT_WITHIN: Duration = Duration::from_secs(30);

/// What the leader of the catalogue remembers between its questions.
#[derive(Default)]
struct OwnerWatch {
    /// The revision of the topology that `owners` is from.
    revision: u64,
    owners: BTreeMap<NodeId, BTreeSet<ConnectionId>>,
    /// Since when each silent node has not replied, and to how many questions.
    silent: BTreeMap<NodeId, (Instant, u32)>,
}

impl CatalogueLayer {
    /// Starts the task that deletes the queues of ended connections while this node leads the
    /// catalogue.
    pub fn watch_owners(&self) {
        let cluster = self.clone();
        self.tasks().spawn(Kind::Vital, "queue owners", async move {
            let mut watch = OwnerWatch::default();
            loop {
                let look = async {
                    sleep(ASK_EVERY).await;
                    watch.look(&cluster).await;
                };
                tokio::select! {
                    biased;
                    () = cluster.tasks().stop().draining() => return Ok::<(), Infallible>(()),
                    () = look => {}
                }
            }
        });
    }

    /// Deletes a queue if its owner's node says that the connection has ended. While that node is
    /// silent, this waits until it answers or the catalogue's leader has deleted the queue.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` if neither happens in time; `DRAINING`.
    pub(crate) async fn delete_if_ended(&self, queue: &Address) -> Result<(), Refusal> {
        let (mut views, until) = (self.broker().catalogue(), Instant::now() + VERDICT_WITHIN);
        let view = views.borrow().clone();
        let Some(owner) = owner_of(&view, queue).filter(|_| !view.is_held()) else {
            return Ok(());
        };
        let asking = async {
            while Instant::now() < until {
                match self.ended(owner.node, vec![owner]).await {
                    Ok(ended) => return Ok(!ended.is_empty()),
                    Err(_) => sleep(ASK_EVERY).await,
                }
            }
            let text = format!(
                "{queue} belongs to a connection of node {}, which has not answered for \
                 {VERDICT_WITHIN:?}; nothing was declared",
                owner.node
            );
            Err(Refusal::new(ErrorCode::ShardUnavailable, text).with("address", queue.to_string()))
        };
        let has_ended = tokio::select! {
            biased;
            has_ended = asking => has_ended?,
            _ = views.wait_for(|view| owner_of(view, queue) != Some(owner)) => false,
            () = self.tasks().stop().draining() => return Err(draining()),
        };
        if has_ended {
            delete(self, with_log(&view, queue).as_slice()).await;
        }
        Ok(())
    }

    /// Asks a node which of its connections have ended.
    async fn ended(
        &self,
        node: NodeId,
        owners: Vec<ConnectionId>,
    ) -> Result<Vec<ConnectionId>, Refusal> {
        let asked = AskedOwners {
            starts: owners.iter().map(|owner| owner.start).collect(),
            numbers: owners.iter().map(|owner| owner.number).collect(),
        };
        let caller = Caller::anyone().within(REPLY_WITHIN);
        match operate::<FindEnded>(self, &caller, Place::Node(node), asked).await {
            Ok(reply) => {
                let replies = owners.into_iter().zip(reply.has_ended);
                Ok(replies.filter(|it| it.1).map(|it| it.0).collect())
            }
            Err(refusal) if refusal.code == ErrorCode::NoSuchNode => Ok(owners),
            Err(refusal) => Err(refusal),
        }
    }

    fn leads_catalogue(&self) -> bool {
        self.broker().route_of_shard(ShardId::METADATA) == Route::Here
    }
}

impl OwnerWatch {
    async fn look(&mut self, cluster: &CatalogueLayer) {
        if !cluster.leads_catalogue() || cluster.broker().is_held() {
            *self = Self::default();
            return;
        }
        let view = cluster.broker().catalogue().borrow().clone();
        self.read(&view);
        let mut questions = Vec::new();
        for (node, owners) in &self.owners {
            questions.push(cluster.ended(*node, owners.iter().copied().collect()));
        }
        let (replies, mut ended) = (join_all(questions).await, BTreeSet::new());
        let mut silent = BTreeMap::new();
        for ((node, owners), reply) in self.owners.iter().zip(replies) {
            match reply {
                Ok(owners) => ended.extend(owners),
                // This node has too many calls under way, which says nothing about the other one.
                Err(refusal) if refusal.code == ErrorCode::Overloaded => {}
                Err(_) => {
                    let before = self.silent.get(node).copied();
                    let (since, unanswered) = before.unwrap_or((Instant::now(), 0));
                    silent.insert(*node, (since, unanswered + 1));
                    if unanswered >= UNANSWERED_MIN && since.elapsed() >= SILENCE_MAX {
                        ended.extend(owners.iter().copied());
                    }
                }
            }
        }
        self.silent = silent;
        if !ended.is_empty() && cluster.leads_catalogue() {
            let queues = queues_of(&view, &ended);
            tracing::info!(
                queues = queues.len(),
                "queues of ended connections are deleted"
            );
            delete(cluster, &queues).await;
        }
    }

    fn read(&mut self, view: &CatalogueView) {
        if std::mem::replace(&mut self.revision, view.revision()) == view.revision() {
            return;
        }
        self.owners.clear();
        for (_, owner) in view.topology().into_iter().flat_map(|it| it.owned()) {
            self.owners.entry(owner.node).or_default().insert(owner);
        }
    }
}

fn queues_of(
    view: &CatalogueView,
    owners: &BTreeSet<ConnectionId>,
) -> Vec<(Address, millrace_types::LogId)> {
    let owned = view.topology().into_iter().flat_map(|it| it.owned());
    let owned = owned.filter(|(_, owner)| owners.contains(owner));
    owned
        .filter_map(|(queue, _)| with_log(view, queue))
        .collect()
}

/// The operation that tells which connections of a node have ended.
pub(crate) struct FindEnded;

/// Connections of one node; both lists have an item for each.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AskedOwners {
    #[prost(fixed64, repeated, tag = "1")]
    starts: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    numbers: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EndedOwners {
    /// An item for each connection of the request.
    #[prost(bool, repeated, tag = "1")]
    has_ended: Vec<bool>,
}

impl Operation for FindEnded {
    const NAME: &'static str = "FindEnded";
    const IS_READ_ONLY: bool = true;
    type Layer = CatalogueLayer;
    type Request = AskedOwners;
    type Reply = EndedOwners;

    async fn run(
        cluster: &CatalogueLayer,
        _: &Caller,
        asked: AskedOwners,
    ) -> Result<EndedOwners, Refusal> {
        let (own_start, open) = (cluster.owners().start, cluster.owners().open.lock());
        let connections = asked.starts.into_iter().zip(asked.numbers);
        let has_ended = |(start, number)| start != own_start || !open.contains_key(&number);
        Ok(EndedOwners {
            has_ended: connections.map(has_ended).collect(),
        })
    }
}
