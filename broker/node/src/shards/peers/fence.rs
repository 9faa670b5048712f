//! Keeps a node from confirming messages for replicas that a person has declared lost while the
//! node was down, frozen or cut off. Raft cannot: a sole voter has no peer, and the replicas that a
//! recovery has removed may be a majority of their old shard.
//!
//! - A sole voter needs a lease, which is the roster of the catalogue's confirmed leader.
//! - After a start, a freeze or a time without peers, a node first asks all others for their
//!   rosters. It does not wait long for them, so a removed majority that reaches none of the
//!   remaining nodes goes on until it does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::join_all;
use millrace_engine::catalogue::{Assigned, Role, Roster};
use millrace_types::{NodeId, Refusal, ReplicaId, ShardId};
use parking_lot::{Mutex, MutexGuard};

use crate::base::refusals::not_leader;
use crate::shards::core::Core;
use crate::shards::placement::learning::{others, take};
use crate::view::leaders::Led;

/// How long an answer counts, from its question on. It outlasts an election of the catalogue.
const LEASE: Duration = Duration::from_secs(5);
/// How long others wait for the end of a lease. The rest allows for clocks of different speed.
pub(crate) const LEASE_AWAITED: Duration = Duration::from_millis(5_200);
/// A node without a round for this time was away. Two rounds with all their waits are shorter.
const AWAY_AFTER: Duration = Duration::from_secs(7);
const RENEW_EVERY: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// How long a silent node is waited for. It is shorter than an election.
const SILENCE_MAX: Duration = Duration::from_millis(400);

/// The times until which this node may confirm messages.
#[derive(Debug, Default)]
pub(crate) struct Fence(Mutex<Limits>);

#[derive(Debug, Default)]
struct Limits {
    /// True while it is unknown whether the disk is an old copy.
    awaits_disk_check: bool,
    /// For all shards; `None` on a node without others.
    all: Option<Instant>,
    /// For sole voters and for removed replicas.
    by_shard: BTreeMap<ShardId, (ReplicaId, Instant)>,
}

impl Fence {
    pub(crate) fn set_awaits_disk_check(&self, awaits: bool) {
        self.lock().awaits_disk_check = awaits;
    }

    /// True if no shard may confirm messages.
    pub(crate) fn is_closed(&self, now: Instant) -> bool {
        self.lock().is_closed(now)
    }

    fn set(&self, all: Option<Instant>, by_shard: BTreeMap<ShardId, (ReplicaId, Instant)>) {
        let mut limits = self.lock();
        (limits.all, limits.by_shard) = (all, by_shard);
    }

    fn lock(&self) -> MutexGuard<'_, Limits> {
        self.0.lock()
    }
}

impl Limits {
    fn is_closed(&self, now: Instant) -> bool {
        self.awaits_disk_check || self.all.is_some_and(|until| until <= now)
    }
}

impl Core {
    /// Refuses with `NOT_LEADER` if this node leads a shard by a replica that may be removed.
    pub(crate) fn check_fence(&self, shard: ShardId, now: Instant) -> Result<(), Refusal> {
        let (is_closed, limit) = {
            let limits = self.peers.fence.lock();
            (limits.is_closed(now), limits.by_shard.get(&shard).copied())
        };
        let dir = &self.disk.data_dir;
        let is_over = |(replica, until)| until <= now && dir.replica(shard) == Some(replica);
        if !(is_closed || limit.is_some_and(is_over)) || self.led(shard) != Led::Here {
            return Ok(());
        }
        let node = dir.node();
        Err(Refusal {
            message: format!(
                "node {node} confirms no messages until it knows that its replica of shard {shard} \
                 is current, which takes a majority of the nodes"
            ),
            ..not_leader(shard, None)
        })
    }
}

/// Closes the fence of a node that has peers, and starts the task that opens it.
pub(crate) fn start(core: &Arc<Core>) {
    let now = core.host.now();
    if has_peers(core) {
        core.peers.fence.set(Some(now), BTreeMap::new());
    }
    core.spawn(keep(Arc::downgrade(core), now));
}

fn has_peers(core: &Core) -> bool {
    match core.roster().nodes().count() {
        0 => !others(core).is_empty(),
        count => count > 1,
    }
}

/// Renews the limits until the node ends. Does not keep the node alive between two rounds.
async fn keep(weak: Weak<Core>, started: Instant) {
    let mut leased_until = started;
    while let Some(core) = weak.upgrade() {
        let mut views = core.catalogue.view.subscribe();
        if has_peers(&core) {
            let pause = renew(&core, &mut leased_until).await;
            let pause = core.host.sleep(pause);
            drop(core);
            pause.await;
            continue;
        }
        core.peers.fence.set(None, BTreeMap::new());
        drop(core);
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Asks what the limits need, and sets them. Returns the time until the next round.
async fn renew(core: &Core, leased_until: &mut Instant) -> Duration {
    let (fence, began) = (&core.peers.fence, core.host.now());
    let was_away = fence.lock().all.is_some_and(|until| until <= began);
    let led = core.peers.leaders.get(ShardId::METADATA);
    // A follower relies on its leader, which asks all nodes in each round.
    if was_away || !matches!(led, Led::There(_)) {
        let mut silent = others(core);
        if !ask_all(core, &mut silent).await && led == Led::Nobody {
            return RETRY_AFTER;
        }
        // The connections to the other nodes do not come up at the same moment.
        while was_away && !silent.is_empty() && core.host.now() < began + SILENCE_MAX {
            core.host.sleep(RETRY_AFTER).await;
            ask_all(core, &mut silent).await;
        }
    }
    let (roster, asked, mut pause) = (core.roster(), core.host.now(), RENEW_EVERY);
    let is_sole = |(shard, replica)| is_sole_voter(&roster, shard, replica);
    let sole = BTreeSet::from_iter(held(core, &roster).filter(|it| is_sole(*it)));
    if !sole.is_empty() {
        let renewed = core.host.within(LEASE / 2, ask_leader(core)).await;
        match renewed.flatten() {
            Some(()) => *leased_until = asked + LEASE,
            None => pause = RETRY_AFTER,
        }
    }
    let roster = core.roster();
    let own = roster.node(core.id());
    let limits = held(core, &roster).filter_map(|(shard, replica)| {
        let is_lost = own.is_some_and(|it| it.lost.get(&shard) == Some(&replica));
        let removed = (is_lost || roster.is_gone(shard, replica)).then_some(began);
        let leased = sole.contains(&(shard, replica)).then_some(*leased_until);
        Some((shard, (replica, removed.or(leased)?)))
    });
    fence.set(Some(began + AWAY_AFTER), limits.collect());
    pause
}

/// This node's replicas of data shards.
fn held(core: &Core, roster: &Roster) -> impl Iterator<Item = (ShardId, ReplicaId)> {
    let shards = roster.shards().map(|(shard, _)| shard);
    let data = shards.filter(|shard| *shard != ShardId::METADATA);
    data.filter_map(|shard| Some((shard, core.disk.data_dir.replica(shard)?)))
}

/// The target counts, too, because this node may miss the report that it was reached.
fn is_sole_voter(roster: &Roster, shard: ShardId, replica: ReplicaId) -> bool {
    let is_sole = |all: &[Assigned]| {
        let voters = all.iter().filter(|it| it.role == Role::Voter);
        voters.map(|it| it.replica).eq([replica])
    };
    let replicas = roster.shard(shard);
    replicas.is_some_and(|it| is_sole(it.actual().members()) || is_sole(it.target().replicas()))
}

/// Takes the rosters of these nodes, and removes those that answer. True if any does.
async fn ask_all(core: &Core, silent: &mut BTreeSet<NodeId>) -> bool {
    let known = core.roster().revision();
    let asked = silent.iter().copied().map(|other| async move {
        let probe = core.probe_roster(other, known);
        let answer = core.host.within(SILENCE_MAX, probe).await??;
        answer.into_iter().flatten().for_each(|it| take(core, it));
        Some(other)
    });
    let answered = Vec::from_iter(join_all(asked).await.into_iter().flatten());
    silent.retain(|other| !answered.contains(other));
    !answered.is_empty()
}

/// Makes this node's roster include all that is committed now.
async fn ask_leader(core: &Core) -> Option<()> {
    let Led::There(leader) = core.led(ShardId::METADATA) else {
        return core.revision_here().await.ok().map(drop);
    };
    core.revision_of(leader).await.ok()?;
    let known = core.roster().revision();
    if let Some(later) = core.roster_of(leader, known).await.ok()? {
        take(core, later);
    }
    Some(())
}
