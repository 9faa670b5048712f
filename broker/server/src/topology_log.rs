//! Applies changes by resources and topology files, and logs what their owner should know: each
//! removal with the messages that it affects, and the warnings of what is declared.

use std::time::Duration;

use futures::future::join_all;
use millrace_engine::catalogue::Origin;
use millrace_node::{Broker, CatalogueView, TopologyDelta, Warning};
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{DeletionPolicy, TopologyObject};
use millrace_types::{Address, Refusal};
use prost::Message as _;
use tokio::time::timeout;
use tracing::warn;

/// Time that a change may wait for the facts in its log lines. Those that are late are left out.
const FACTS_WITHIN: Duration = Duration::from_secs(1);

/// A queue or topic as it was before its removal.
struct Removal {
    address: Address,
    policy: DeletionPolicy,
    messages: Option<u64>,
    dead_letters: Option<u64>,
}

/// Applies a delta and logs its removals. Returns the new revision.
///
/// # Errors
/// As `Broker::apply_topology` and `check_hides_nothing`.
pub(crate) async fn apply(broker: &Broker, mut delta: TopologyDelta) -> Result<u64, Refusal> {
    millrace_cluster::check_hides_nothing(broker, &delta).await?;
    let view = broker.catalogue().borrow().clone();
    if let Ok(topology) = view.topology() {
        millrace_cluster::govern_upserts(topology, &mut delta.upserts)?;
    }
    let removed = delta.removals.iter();
    let removals = join_all(removed.map(|one| removal(broker, &view, &one.address))).await;
    let revision = broker.apply_topology(delta).await?;
    for removal in removals.into_iter().flatten() {
        warn!(
            address = %removal.address,
            deletion_policy = ?removal.policy,
            messages = removal.messages,
            dead_letters = removal.dead_letters,
            "removed, because no resource or topology file declares it any longer"
        );
    }
    Ok(revision)
}

/// Logs the warnings of these queues and topics, as they are declared at a revision or later.
pub(crate) async fn warn_about(broker: &Broker, revision: u64, addresses: &[Address]) {
    let mut views = broker.catalogue();
    let known = views.wait_for(|view| view.revision() >= revision);
    let view = match timeout(FACTS_WITHIN, known).await {
        Ok(Ok(view)) => view.clone(),
        Ok(Err(_)) | Err(_) => return,
    };
    view.warnings(addresses).iter().for_each(Warning::log);
}

/// `None` if the removal has no effect.
async fn removal(broker: &Broker, view: &CatalogueView, address: &Address) -> Option<Removal> {
    let known = view.lookup(address)?;
    if known.orphaned || *known.origin == Origin::Client {
        return None;
    }
    let count = |address: Option<Address>| async move {
        let counted = timeout(FACTS_WITHIN, broker.messages_in(&address?)).await;
        counted.ok()?.ok()
    };
    let (messages, dead_letters) =
        tokio::join!(count(Some(address.clone())), count(address.dead_letter()));
    let policy = match TopologyObject::decode(&known.wire[..]).ok()?.spec? {
        Spec::Queue(queue) => queue.deletion_policy(),
        Spec::Topic(topic) => topic.deletion_policy(),
    };
    Some(Removal {
        address: address.clone(),
        policy,
        messages,
        dead_letters,
    })
}
