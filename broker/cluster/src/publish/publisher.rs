//! An ordered stream of publishes. Batches are sent to the leaders of their partitions in the order
//! of the stream, without waiting for earlier results.
//!
//! Promises: a batch never overtakes an earlier one of the same shard. After a change of leader,
//! the stream sends nothing to the new leader until all earlier batches have results. If a batch
//! was not stored because the leader changed, or its outcome is unknown, the stream sends nothing
//! to that shard any more.

mod answering;
mod link;
mod routing;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::{BoxFuture, join_all};
use millrace_node::{Batch, Pipeline};
use millrace_proto::v1;
use millrace_types::{ErrorCode, NodeId, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::auth::authorize::Lapse;
use crate::auth::quotas::Payment;
use crate::base::caller::Caller;
use crate::base::retry::RetryPolicy;
use crate::forward::leader::{Attempts, Executor};
use crate::forward::remote::Remote;
use crate::publish::prepare::{Entrance, Prepared, PublishRights};
use crate::publish::request::{Planned, RequestPlan};
use crate::publish::{
    Answers, BatchIndices, OutgoingBatch, Publish, PublishLayer, Published, Target, aim, set,
    unanswered, wire_batch,
};
use answering::Turns;
use link::Link;

/// An ordered stream of publishes. Cheap to clone.
#[derive(Clone)]
pub struct Publisher(Arc<StreamState>);

/// Upper bound of the addresses whose rights a stream remembers. As many publishers of the Rust
/// client share a stream.
const ADDRESSES_MAX: usize = 64;

/// Approximate time that a client needs to open its stream again.
const RETRY_AFTER_MS: u64 = 50;

struct StreamState {
    cluster: PublishLayer,
    rights: PublishRights,
    /// The client after the first check, as this node presents it to other nodes.
    caller: Caller,
    /// Whether a publish was refused that the client will send again. Later ones must not overtake
    /// it.
    is_broken: AtomicBool,
    shards: Mutex<BTreeMap<ShardId, Lane>>,
    /// Notifies waiting frames that another frame of their shard has its results.
    left: Notify,
    links: Mutex<BTreeMap<NodeId, Link>>,
    /// Order of the answers to requests.
    turns: Turns,
}

/// The lane of a shard: the frames of this stream for that shard which have no results yet. They
/// are sent to one node at a time.
#[derive(Debug, Default)]
struct Lane {
    /// Node that received the last frame; `None` for this node.
    node: Option<NodeId>,
    /// Number of frames without a result.
    undecided: usize,
    /// Records whether a batch was not stored, or has an unknown outcome, so that no later batch
    /// may follow.
    pipeline: Pipeline,
}

/// The way by which a frame reaches the leader of a shard.
enum FrameRoute {
    Here(Pipeline),
    There(Link),
    /// The frame cannot be sent, for this reason.
    Nowhere(Refusal),
}

/// Result of one publish of the stream.
#[derive(Clone, Debug)]
pub struct Decided {
    /// One result for each entry, in the same order.
    pub results: Vec<Published>,
    /// Set if the stream cannot continue, because later messages could overtake some of this
    /// publish.
    pub broken: Option<Refusal>,
}

/// Resolves to the result of one publish.
pub type Decision = Pin<Box<dyn Future<Output = Decided> + Send>>;

impl PublishLayer {
    /// Opens an ordered stream of publishes. The right to publish is checked for each publish.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    #[crate::boxed]
    pub async fn publisher(&self, caller: &Caller) -> Result<Publisher, Refusal> {
        Ok(Publisher(Arc::new(StreamState {
            cluster: self.clone(),
            caller: self.admit_known(caller).await?.into_owned(),
            rights: PublishRights::new(caller.clone(), ADDRESSES_MAX),
            is_broken: AtomicBool::new(false),
            shards: Mutex::default(),
            left: Notify::new(),
            links: Mutex::default(),
            turns: Turns::default(),
        })))
    }
}

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publisher")
            .field("caller", &self.0.caller)
            .finish_non_exhaustive()
    }
}

/// Resolves to the results of batches that were sent to another node.
type Found = Pin<Box<dyn Future<Output = Vec<Published>> + Send>>;

/// Batches that were sent and have no results yet.
struct Sent {
    /// Indices of the batches that this node publishes, and their future results.
    here: Option<(BatchIndices, millrace_node::PublishFuture)>,
    /// Indices of the batches that other nodes publish, and their future results.
    there: Vec<(BatchIndices, Found)>,
    /// Keeps the places of the sent batches in their lanes.
    entered: SmallVec<Entered, 1>,
}

/// The place of a frame in the lane of a shard. The frame leaves the lane when this is dropped.
struct Entered {
    publisher: Publisher,
    shard: ShardId,
    /// Reason why no frame may follow in this lane. It is set until the results are known, so that
    /// dropping the future breaks the lane.
    broken: Option<Refusal>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        self.publisher.leave(self.shard, self.broken.as_ref());
    }
}

impl Publisher {
    /// Sends a publish as soon as the order of the stream allows it, and returns its future result.
    /// Consecutive publishes keep their order without waiting for each other's results. Each result
    /// has to be awaited: if one is dropped, the stream sends nothing to the shards of that publish
    /// any more.
    pub fn send(&self, publish: Publish) -> BoxFuture<'_, Decision> {
        self.send_until(publish, None)
    }

    /// As `send`, for a client that gives up on a late result. A publish with more messages than a
    /// second of its quota allows is stored first and paid afterwards. It is refused if an earlier
    /// one is still unpaid at `until`. With `None`, it waits until it has paid for itself.
    #[crate::boxed]
    pub async fn send_until(&self, mut publish: Publish, until: Option<Instant>) -> Decision {
        publish.note_sender(&self.0.caller);
        let (count, address) = (publish.entries.len(), publish.address.clone());
        if self.0.is_broken.load(Ordering::Relaxed) {
            let text = "a message before this one of the stream was refused for now; send this \
                        one after it";
            let refusal = Refusal::new(ErrorCode::NotLeader, text);
            return self.refuse(refusal.retry_after_millis(RETRY_AFTER_MS), count);
        }
        let (cluster, entrance) = (&self.0.cluster, &mut Entrance::Stream(&self.0.rights));
        let payment = until.map_or(Payment::InParts, Payment::Afterwards);
        let prepared = cluster.prepare(entrance, &address, publish, payment);
        match prepared.await.map(Prepared::into_parts) {
            Ok((RequestPlan::Stored(planned), _)) => self.send_planned(planned).await,
            Ok((RequestPlan::Routed(fanout, tally), view)) => {
                let sending = Box::pin(self.send_routed(&view, &fanout, tally));
                cluster.broker().bundled(sending).await
            }
            Err(refusal) => self.refuse(refusal, count),
        }
    }

    /// Sends the batches for one queue or topic, and returns their future result.
    async fn send_planned(&self, mut planned: Planned) -> Decision {
        let mut answers: Answers = vec![None; planned.batches.len()];
        let sent = self.dispatch(&planned.target, &mut planned.batches, &mut answers);
        let (sent, plan) = (sent.await, planned.plan);
        let publisher = self.clone();
        Box::pin(async move {
            let broken = collect(sent, &mut answers).await;
            let cluster = &publisher.0.cluster;
            Decided {
                results: cluster.results(plan, answers),
                broken: broken.map(|refusal| cluster.hinted(refusal)),
            }
        })
    }

    /// Watches the client's credential. The stream has to end when it expires.
    #[must_use]
    pub fn lapse(&self) -> Lapse {
        self.0.cluster.lapse(&self.0.caller, None)
    }

    /// Refuses all `count` entries of a publish, of which nothing was sent.
    fn refuse(&self, refusal: Refusal, count: usize) -> Decision {
        // The client will send this publish again, if the refusal is temporary. No later
        // message may overtake it, so the stream ends.
        let is_brief = RetryPolicy::PATIENT.covers(&refusal);
        let broken = is_brief.then(|| refusal.clone());
        self.0.is_broken.fetch_or(is_brief, Ordering::Relaxed);
        let results = vec![Err(refusal); count];
        Box::pin(std::future::ready(Decided { results, broken }))
    }

    /// Sends the batches, and refuses those that cannot be sent.
    async fn dispatch(
        &self,
        target: &Target,
        entries: &mut [OutgoingBatch],
        answers: &mut Answers,
    ) -> Sent {
        let broker = self.0.cluster.broker();
        let groups = aim(broker, target, entries, answers);
        let (mut here, mut there) = (SmallVec::<(usize, Pipeline), 1>::new(), Vec::new());
        let (mut last, mut entered) = (None, SmallVec::<Entered, 1>::new());
        for ((shard, partition), places) in groups {
            let way = match last.take() {
                Some((known, way)) if known == shard => way,
                _ => {
                    let (way, lane) = self.enter(shard).await;
                    entered.extend(lane);
                    way
                }
            };
            let (_, way) = last.insert((shard, way));
            match way {
                FrameRoute::There(link) => {
                    let batches = places.iter().filter_map(|at| entries.get(*at));
                    let frame = frame(target, partition, batches.map(wire_batch).collect());
                    let found: Found = Box::pin(link.send(shard, frame).await);
                    there.push((places, found));
                }
                FrameRoute::Nowhere(refusal) => {
                    for at in places {
                        answers[at] = Some(Err(refusal.clone()));
                    }
                }
                FrameRoute::Here(pipeline) => {
                    here.extend(places.into_iter().map(|at| (at, pipeline.clone())));
                }
            }
        }
        let (places, batches) = in_order(here, entries);
        let here = match batches.is_empty() {
            true => None,
            false => {
                let sent = broker.publish_paced(&target.address, batches, target.options);
                Some((places, sent.await))
            }
        };
        Sent {
            here,
            there,
            entered,
        }
    }

    /// Waits until a frame may be sent to a shard. Returns the way to the leader and, if there is
    /// one, the place of the frame in the lane.
    async fn enter(&self, shard: ShardId) -> (FrameRoute, Option<Entered>) {
        let StreamState {
            cluster, caller, ..
        } = &*self.0;
        loop {
            let left = self.0.left.notified();
            let place = match Attempts::new(cluster, caller, shard).place().await {
                Ok(place) => place,
                Err(refusal) => {
                    // The lane is broken, because the next frame might find a leader and overtake
                    // this one.
                    self.lane(shard, |lane| lane.pipeline.refused(&refusal));
                    return (FrameRoute::Nowhere(refusal), None);
                }
            };
            let node = match &place {
                Executor::Here => None,
                Executor::There(remote) => Some(remote.node()),
            };
            let pipeline = match self.take(shard, node) {
                Some(Ok(pipeline)) => pipeline,
                Some(Err(refusal)) => return (FrameRoute::Nowhere(refusal), None),
                None => {
                    left.await;
                    continue;
                }
            };
            let mut entered = Entered {
                publisher: self.clone(),
                shard,
                broken: Some(unanswered()),
            };
            let way = match place {
                Executor::Here => FrameRoute::Here(pipeline),
                Executor::There(remote) => match self.link(shard, remote) {
                    Some(link) => FrameRoute::There(link),
                    None => {
                        let refusal = Pipeline::overtaking(shard);
                        entered.broken = Some(refusal.clone());
                        return (FrameRoute::Nowhere(refusal), None);
                    }
                },
            };
            return (way, Some(entered));
        }
    }

    /// Enters the lane of a shard. Returns `None` while earlier frames are undecided at another
    /// node.
    fn take(&self, shard: ShardId, node: Option<NodeId>) -> Option<Result<Pipeline, Refusal>> {
        let mut shards = self.shards();
        let lane = shards.entry(shard).or_default();
        if lane.pipeline.is_broken() {
            return Some(Err(Pipeline::overtaking(shard)));
        }
        if lane.undecided > 0 && lane.node != node {
            return None;
        }
        lane.node = node;
        lane.undecided += 1;
        Some(Ok(lane.pipeline.clone()))
    }

    fn leave(&self, shard: ShardId, broken: Option<&Refusal>) {
        self.lane(shard, |lane| {
            debug_assert!(lane.undecided > 0, "a frame leaves a lane twice");
            lane.undecided = lane.undecided.saturating_sub(1);
            if let Some(refusal) = broken {
                lane.pipeline.refused(refusal);
            }
        });
        self.0.left.notify_waiters();
    }

    fn lane(&self, shard: ShardId, change: impl FnOnce(&mut Lane)) {
        change(self.shards().entry(shard).or_default());
    }

    /// Returns the stream to a node. A broken stream is replaced, but not while earlier frames of
    /// the shard are undecided, because the new stream could overtake them.
    fn link(&self, shard: ShardId, remote: Remote) -> Option<Link> {
        let alone = self
            .shards()
            .get(&shard)
            .is_none_or(|lane| lane.undecided <= 1);
        let links = &self.0.links;
        let mut links = links.lock();
        let node = remote.node();
        if let Some(link) = links.get(&node).filter(|link| link.is_open()) {
            return Some(link.clone());
        }
        if !alone {
            return None;
        }
        let link = Link::open(&self.0.cluster, &self.0.caller, remote);
        links.insert(node, link.clone());
        Some(link)
    }

    fn shards(&self) -> MutexGuard<'_, BTreeMap<ShardId, Lane>> {
        self.0.shards.lock()
    }
}

/// Builds the frame that publishes batches of one partition at another node.
fn frame(target: &Target, partition: u32, batches: Vec<v1::RecordBatch>) -> v1::PublishFrame {
    v1::PublishFrame {
        address: target.address.to_string(),
        batches,
        acknowledge: target.acknowledge,
        partition: Some(partition),
        ignore_keys: target.is_fixed(partition),
        ..v1::PublishFrame::default()
    }
}

/// The batches for this node in their original order, with their indices.
fn in_order(
    mut here: SmallVec<(usize, Pipeline), 1>,
    entries: &[OutgoingBatch],
) -> (BatchIndices, Vec<Batch>) {
    here.sort_unstable_by_key(|(at, _)| *at);
    let batches = here.into_iter().filter_map(|(at, pipeline)| {
        let batch = entries.get(at)?.batch.clone();
        let pipeline = Some(pipeline);
        Some((at, Batch { pipeline, ..batch }))
    });
    batches.unzip()
}

/// Waits for all results and leaves the lanes. Returns the reason if the stream cannot continue.
async fn collect(sent: Sent, answers: &mut Answers) -> Option<Refusal> {
    if let Some((places, found)) = sent.here {
        set(answers, &places, found.await);
    }
    if !sent.there.is_empty() {
        let there = sent.there.into_iter();
        let there = there.map(|(places, found)| async { (places, found.await) });
        for (places, found) in join_all(there).await {
            set(answers, &places, found);
        }
    }
    let mut refused = answers.iter().flatten().filter_map(|it| it.as_ref().err());
    let broken = refused.find(|it| Pipeline::is_broken_by(it)).cloned();
    for mut entered in sent.entered {
        entered.broken.clone_from(&broken);
    }
    broken
}
