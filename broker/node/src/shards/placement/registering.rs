//! Registers this node with the catalogue, and describes how the cluster was founded.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use millrace_engine::catalogue::{
    Founded, Hosting, NodeAddress, NodeFacts, Registration, Roster, RosterCommand,
};
use millrace_storage::DataDir;
use millrace_types::{DIRECTORY_LEVEL, FEATURE_LEVEL, NodeId, ReplicaId, ShardId};

use crate::shards::core::Core;

/// Time after which a registration that is not in the catalogue yet is repeated.
const AGAIN: Duration = Duration::from_secs(1);
/// Number of voters of a data shard in a cluster that one node founded, once there are enough
/// nodes.
const REPLICATION_DEFAULT: u32 = 3;

/// Which registrations are worth sending.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RegistrationScope {
    /// Registrations that differ from the catalogue.
    AsItIs,
    /// All registrations, even if the catalogue has them already.
    Again,
}

/// Starts the task that keeps the registration and the addresses of this node current.
pub(crate) fn start(core: &Arc<Core>) {
    core.spawn(register(Arc::downgrade(core)));
}

/// Registers this node whenever the catalogue is out of date. Does not keep the node alive while it
/// waits.
async fn register(weak: Weak<Core>) {
    let Some(core) = weak.upgrade() else {
        return;
    };
    let (mut view, has_news) = (
        core.catalogue.view.subscribe(),
        Arc::clone(&core.catalogue.has_news),
    );
    drop(core);
    // A node that was replaced and has returned registers even if the catalogue has its data, but
    // only once after each start. Otherwise two nodes at one address would replace each other
    // without end.
    let mut is_back = false;
    while let Some(core) = weak.upgrade() {
        let news = has_news.notified();
        let roster = Arc::clone(view.borrow_and_update().roster());
        let told = match !is_back && is_replaced(&core, &roster) {
            true => RegistrationScope::Again,
            false => RegistrationScope::AsItIs,
        };
        let Some(command) = announcement(&core, &roster, told) else {
            drop(core);
            tokio::select! {
                biased;
                changed = view.changed() => if changed.is_err() { return },
                () = news => {}
            }
            continue;
        };
        match core.order_catalogue(command.into()).await {
            Ok(_) => is_back = true,
            Err(refusal) => tracing::debug!(%refusal, "this node is not registered yet"),
        }
        if is_known(&core, view.borrow().roster()) {
            continue;
        }
        let changed = core.host.within(AGAIN, view.changed());
        drop(core);
        if let Some(Err(_)) = changed.await {
            return;
        }
    }
}

fn is_known(core: &Core, roster: &Roster) -> bool {
    announcement(core, roster, RegistrationScope::AsItIs).is_none()
}

/// The next command by which this node corrects its entry in the catalogue; `None` if the entry is
/// correct. The registration comes first, then the addresses for clients of other protocols and
/// networks.
fn announcement(core: &Core, roster: &Roster, told: RegistrationScope) -> Option<RosterCommand> {
    if let Some(registration) = registration(core, roster, told) {
        return Some(RosterCommand::RegisterNode(registration));
    }
    let own = core.id();
    let addresses = addresses(core, roster.addresses(own));
    let is_news = roster.feature_level() >= DIRECTORY_LEVEL && roster.addresses(own) != addresses;
    is_news.then_some(RosterCommand::ListAddresses {
        node: own,
        addresses,
    })
}

/// The addresses for clients of other protocols and networks. One that is not known yet stays as
/// it is `listed` in the catalogue, or is left out.
fn addresses(core: &Core, listed: &[NodeAddress]) -> Vec<NodeAddress> {
    let late = core.catalogue.late_facts.borrow();
    let current = |entry: &NodeAddress| {
        let configured = Some(&entry.address).filter(|address| !address.is_empty());
        let is_same =
            |it: &&NodeAddress| (&it.protocol, &it.network) == (&entry.protocol, &entry.network);
        let listed = listed.iter().find(is_same).map(|it| &it.address);
        let told = late
            .addresses
            .get(&entry.network)
            .filter(|_| entry.protocol != "grpc");
        Some(NodeAddress {
            address: told.or(configured).or(listed)?.clone(),
            ..entry.clone()
        })
    };
    let configured = core.options.advertised.addresses.iter();
    configured.filter_map(current).collect()
}

/// Whether the catalogue says that another node has replaced this one at its address.
fn is_replaced(core: &Core, roster: &Roster) -> bool {
    let known = roster.node(core.id());
    known.is_some_and(|known| matches!(known.hosting, Hosting::Replaced { .. }))
}

/// The registration that has to be sent; `None` if there is none.
fn registration(core: &Core, roster: &Roster, told: RegistrationScope) -> Option<Registration> {
    if !roster.is_founded() {
        return None;
    }
    let own = core.id();
    let facts = facts(core, roster);
    let lost = lost(core, roster);
    let known = roster.node(own).is_some_and(|known| {
        let is_told = |(shard, id): &(ShardId, ReplicaId)| known.lost.get(shard) == Some(id);
        known.facts == facts && lost.iter().all(is_told)
    });
    (!known || told == RegistrationScope::Again).then_some(Registration {
        node: own,
        facts,
        lost,
    })
}

/// What this node reports about itself. Addresses and a zone that are not configured stay as the
/// catalogue has them.
fn facts(core: &Core, roster: &Roster) -> NodeFacts {
    let advertised = &core.options.advertised;
    let known = roster.node(core.id());
    let known = known.map(|known| known.facts.clone()).unwrap_or_default();
    let or = |given: &str, known: String| match given {
        "" => known,
        given => given.into(),
    };
    let zone = or(&core.catalogue.late_facts.borrow().zone, known.zone);
    NodeFacts {
        peer_address: or(&advertised.peer_address, known.peer_address),
        client_address: or(&advertised.client_address, known.client_address),
        zone: or(&advertised.zone, zone),
        version: env!("CARGO_PKG_VERSION").into(),
        feature_level: offered(
            core.catalogue.feature_level_max.load(Ordering::Relaxed),
            roster.feature_level(),
        ),
    }
}

/// The feature level that a node offers: the highest one that it supports, up to `max`, but at
/// least the level that the cluster has reached.
fn offered(max: u32, reached: u32) -> u32 {
    FEATURE_LEVEL.min(max.max(reached).max(1))
}

/// Replicas that the catalogue expects on this node and that are damaged or were given up: at most
/// one for each shard.
fn lost(core: &Core, roster: &Roster) -> Vec<(ShardId, ReplicaId)> {
    let dir = &core.disk.data_dir;
    let is_lost = |shard, id| match dir.replica(shard) {
        Some(held) if held == id => core.slots.owned(shard).damage().is_some(),
        _ => !dir.may_hold(shard, id),
    };
    let lost = |shard| {
        let replicas = roster.shard(shard)?;
        let (target, actual) = (replicas.target().replicas(), replicas.actual().members());
        let mut here = target
            .iter()
            .chain(actual)
            .filter(|it| it.node == dir.node());
        let lost = here.find(|it| is_lost(shard, it.replica))?;
        Some((shard, lost.replica))
    };
    DataDir::shards().filter_map(lost).collect()
}

/// How the cluster was founded; `None` if this node does not have the founding record.
pub(crate) fn founded(dir: &DataDir) -> Option<Founded> {
    let founding = dir.cluster()?.founding?;
    let founders = founding.founders();
    let members = |shard| -> Vec<(ReplicaId, NodeId)> {
        // A node that founded its cluster alone, without a founding record, has chosen other
        // replica ids.
        let here = dir.founding_members(shard);
        here.unwrap_or_else(|| founding.members(shard))
    };
    Some(Founded {
        replication: match founders {
            [_] => REPLICATION_DEFAULT,
            _ => founding.replication(),
        },
        nodes: founders
            .iter()
            .map(|it| (it.node, it.peer.clone()))
            .collect(),
        shards: (0..=dir.data_shards())
            .map(|shard| members(ShardId::new(shard)))
            .collect(),
    })
}
