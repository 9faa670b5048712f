//! Makes a node without a cluster belong to one. It repeats three steps until its data directory
//! belongs to a cluster: ask the other nodes, decide (`plan`), act. See
//! `docs/internals/membership.md`.
//!
//! Promises: every step can be repeated, by this node or another one, after any node has crashed.

pub(crate) mod alone;
pub(crate) mod asking;
pub(crate) mod plan;
pub(crate) mod restoring;
pub(crate) mod seat;
pub(crate) mod service;
pub(crate) mod settings;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use millrace_node::{Broker, Registration};
use millrace_types::{Founder, Founding};
use tokio::time::sleep;
use tracing::{info, warn};

use self::asking::Asking;
use self::plan::{Answer, Next, Own, PeerState, Way};
use self::restoring::RestoreFailure;
use self::restoring::plan::FoundingStep;
use self::seat::Seat;
use crate::mesh::Mesh;
use crate::state::{State, StateCell};
use millrace_cluster::Stop;

/// Pause between two rounds. It is short enough that a new pod is found at once, and the questions
/// cost little.
const LOOK_EVERY: Duration = Duration::from_millis(300);

/// Pause between two rounds of a node that searches for members of its cluster.
const LOOK_AROUND_EVERY: Duration = Duration::from_secs(1);
/// After this number of rounds, the pause becomes longer: the missing node may be gone for good.
const LOOK_OFTEN: u32 = 30;
/// Longer pause between two rounds.
const LOOK_SELDOM_EVERY: Duration = Duration::from_secs(5);

/// Searches for the other members by their ids, as long as one of them is not connected. Asks at
/// the configured addresses and at those in the catalogue, which may be outdated if nodes have
/// moved.
pub(crate) async fn look_around(
    seat: Seat,
    broker: Broker,
    asking: Asking,
    mesh: Mesh,
    stop: Stop,
) -> Result<(), Infallible> {
    let ours = seat.cluster().map(|cluster| cluster.id);
    let is_ours = |state: &PeerState| match state {
        PeerState::Member { cluster_id, .. } => Some(cluster_id) == ours.as_ref(),
        PeerState::Empty { .. } | PeerState::Joining => false,
    };
    let mut rounds: u32 = 0;
    let mut strangers = BTreeSet::new();
    loop {
        let is_founded = broker.catalogue().borrow().roster().is_founded();
        if is_founded && !mesh.misses_some() {
            rounds = 0;
        } else {
            let places = places(&seat, &broker);
            let answers = tokio::select! {
                biased;
                () = stop.ended() => return Ok(()),
                answers = asking.identify(&places) => answers,
            };
            let mut found = Vec::new();
            for (address, answer) in answers {
                match answer {
                    Answer::Peer(peer) if is_ours(&peer.state) => {
                        found.push((peer.node, peer.address));
                    }
                    Answer::Peer(peer) => {
                        if strangers.insert((address.clone(), peer.node)) {
                            let node = peer.node;
                            warn!(address, %node, "the node at this address is not a member");
                        }
                    }
                    Answer::Silence(_) => {}
                }
            }
            mesh.reach(&found);
            rounds = rounds.saturating_add(1);
        }
        let pause = if rounds < LOOK_OFTEN {
            LOOK_AROUND_EVERY
        } else {
            LOOK_SELDOM_EVERY
        };
        tokio::select! {
            biased;
            () = stop.ended() => return Ok(()),
            () = sleep(pause) => {}
        }
    }
}

/// The configured addresses and those of the catalogue.
fn places(seat: &Seat, broker: &Broker) -> Way {
    let (Way::Found(listed) | Way::Join(listed)) = &seat.settings().way;
    let view = broker.catalogue().borrow().clone();
    let nodes = view.roster().nodes();
    let known = nodes.map(|(_, node)| node.facts.peer_address.clone());
    let known = known.filter(|address| !address.is_empty());
    Way::Join(listed.iter().cloned().chain(known).collect())
}

/// Works until the node belongs to a cluster.
///
/// # Errors
/// If this node restores a backup, and that has failed for good.
pub(crate) async fn settle(
    seat: &Seat,
    asking: &Asking,
    state: &StateCell,
) -> Result<(), RestoreFailure> {
    let own = Own {
        node: seat.node(),
        way: seat.settings().way.clone(),
        terms: seat.settings().terms.clone(),
    };
    let mut told = String::new();
    while seat.cluster().is_none() {
        let answers = asking.identify(&own.way).await;
        if seat.cluster().is_some() {
            // Another node has sent a founding record in the meantime.
            break;
        }
        let step = restoring::plan::next(&own, seat.own_restore().as_ref(), &answers);
        if let Some(restorer) = seat.restorer() {
            restorer.hinder(match &step {
                FoundingStep::Disagree(why) => why.clone(),
                _ => String::new(),
            });
        }
        let done = match step {
            FoundingStep::Restore(terms) => return seat.restore(&terms, state).await,
            FoundingStep::Wait(why) | FoundingStep::Disagree(why) => Err(why),
            FoundingStep::Usual(next, source) => match next {
                Next::Wait(reason) => Err(reason.to_string()),
                Next::Take(record) => take(seat, record).await,
                Next::Bootstrap(record) => bootstrap(seat, asking, record).await,
                Next::Join {
                    addresses,
                    founding,
                } => join(seat, asking, addresses, (&founding, source)).await,
            },
        };
        let Err(why) = done else {
            break;
        };
        if why != told {
            info!(node = %own.node, "{why}");
            told.clone_from(&why);
        }
        state.set(State::Waiting(why));
        tokio::select! {
            biased;
            () = seat.belongs() => {}
            () = sleep(LOOK_EVERY) => {}
        }
    }
    Ok(())
}

async fn take(seat: &Seat, record: Founding) -> Result<(), String> {
    let cluster = record.cluster_id().to_owned();
    if seat.restorer().is_some() {
        // Only an old copy of the disk that restored the backup is in such a record.
        return Err(format!(
            "this disk has founded cluster {cluster} and lost its data: empty the data directory"
        ));
    }
    let taken = seat.found(record).await;
    taken.map_err(|refusal| format!("waits to be founded: {}", refusal.message))?;
    info!(%cluster, "is one of the founders");
    Ok(())
}

/// Sends the record to all founders in turn, including this node. Every node that creates a record
/// starts with the same founder, so that this founder decides which record is used.
async fn bootstrap(seat: &Seat, asking: &Asking, record: Founding) -> Result<(), String> {
    let mut founders: Vec<&Founder> = record.founders().iter().collect();
    founders.sort_by(|one, other| one.peer.cmp(&other.peer));
    for founder in founders {
        let address = &founder.peer;
        if founder.node == seat.node() {
            take(seat, record.clone()).await?;
            continue;
        }
        let sent = asking.bootstrap(address, &record).await;
        sent.map_err(|why| format!("waits to be founded: {address}: {why}"))?;
    }
    Ok(())
}

async fn join(
    seat: &Seat,
    asking: &Asking,
    addresses: Vec<String>,
    (founding, source): (&Founding, Option<String>),
) -> Result<(), String> {
    let registration = Registration {
        node: seat.node(),
        facts: seat.settings().facts.clone(),
        lost: Vec::new(),
    };
    let id = founding.cluster_id();
    let mut whys = Vec::new();
    for address in addresses {
        let registered = asking.register(&address, registration.clone(), id).await;
        match registered {
            Ok((mut cluster, metadata)) => {
                cluster.founding.get_or_insert_with(|| founding.clone());
                let joined = seat.join(cluster, metadata, source).await;
                joined.map_err(|refusal| format!("waits to join: {}", refusal.message))?;
                info!(cluster = id, "has joined");
                return Ok(());
            }
            Err(why) => whys.push(format!("{address}: {why}")),
        }
    }
    Err(format!("waits to join cluster {id}: {}", whys.join("; ")))
}
