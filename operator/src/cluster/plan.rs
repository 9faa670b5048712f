//! Decides which steps bring a cluster to its declared state, and in which order. Pure: carrying
//! out a plan takes no further decision.
//!
//! Promises: the plan of a converged cluster is empty; a plan has at most one disruptive step, and
//! records it in status first; a pod is restarted only when the StatefulSet that will replace it is
//! as wanted and its controller has seen the change.

use millrace_crds::{BrokerClusterStatus, FoundingStatus};
use serde_json::Value;

use super::build;
use super::certificates::Certificate;
use super::desired::{ClusterId, Desired};
use super::disks::first;
use super::facts::{Act, Claim, Observed, Question, Rejection, Said, TokenState};
use super::object::{Holder, Kind, Object, holder};
use super::size::size;
use crate::reasons;

mod amendments;
mod certificates;
mod encryption;
mod evictions;
mod founding;
mod growth;
mod hold;
mod network;
mod objects;
mod only_copies;
mod pending;
mod record;
mod recover;
mod refresh;
mod repair;
mod replace;
mod restore;
mod roll;
mod shards;
mod shrink;
mod spread;
mod storage_class;
mod stranded;
mod volumes;
mod whereabouts;
mod words;

pub use certificates::AuthorityStep;
pub(in crate::cluster) use certificates::{endings, obstacle as authority_obstacle, waits_for};
pub(in crate::cluster) use encryption::{
    is_in_force, recorded as encryption_required, requires_token_tls,
};
pub(in crate::cluster) use founding::{adoption, is_founded};
use objects::Prerequisites;
pub use record::Record;
pub(in crate::cluster) use recover::objection;
pub use recover::{RECOVER, replied, state as recovery_state};
pub(in crate::cluster) use refresh::access_hash;
pub use replace::REPLACE_NODE;
pub(in crate::cluster) use shards::obstacle as shards_obstacle;
pub(in crate::cluster) use shrink::leaving as leaving_broker;
pub use shrink::{EMPTY_NODE, REMOVE_POD};
pub(in crate::cluster) use spread::moving;
pub use storage_class::MOVE_VOLUME;
pub(in crate::cluster) use storage_class::{last_class, size_while_moving};

/// The next steps for a cluster, and what the remaining work waits for.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Carried out in this order; a step that fails ends the plan.
    pub steps: Vec<Step>,
    /// Why `steps` does not contain all the work; `None` if it does.
    pub waiting: Option<Waiting>,
    /// What the operator would do if `spec.reconcile` were not `DryRun`, one line each.
    pub pending: Vec<String>,
    /// Writes that are due, and left out because the API server has just refused them.
    pub rejected: Vec<Rejection>,
}

/// One write to the API server or to a broker.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Writes to status what a later operator must know if this one stops after the next step.
    Record(Record),
    /// Creates the control Secret with a new token.
    CreateToken,
    /// Applies an object with server-side apply.
    Apply(Object),
    /// Annotates a claim with the cluster and node whose data it holds. Needed for claims that are
    /// older than the cluster, and for nodes that have just joined it.
    Adopt {
        /// Name of the claim.
        claim: String,
        /// Id of the cluster.
        id: ClusterId,
        /// The node whose disk it is; `None` while the broker has not joined.
        node_id: Option<String>,
        /// Value of `labels::DELETE_WITH`; `None` if the claim is to be retained.
        heir: Option<String>,
    },
    /// Sends a merge patch to the claim with this name.
    AmendClaim(String, Value),
    /// Sends a merge patch to the Secret with this name.
    AmendSecret(String, Value),
    /// Requests a larger volume, or takes such a request back.
    Resize {
        /// Reason of the event.
        reason: &'static str,
        /// Name of the claim.
        claim: String,
        /// Uid of the claim.
        uid: String,
        /// Resource version of the claim that the decision is based on.
        version: String,
        /// Size to request, in bytes.
        bytes: u64,
        /// Old and new size, and the cause of the change.
        message: String,
    },
    /// Deletes an object that cannot be changed into the wanted one, but not its dependents, if the
    /// wanted one passes a dry run. A later reconciliation creates the object again.
    Remake {
        /// The wanted object.
        object: Object,
        /// Uid of the existing object: no other object of that name is deleted.
        uid: String,
    },
    /// Removes the node id from a claim whose node has left the cluster.
    Release {
        /// Name of the claim.
        claim: String,
        /// Id of the cluster, which stays on the claim.
        id: ClusterId,
    },
    /// Deletes a claim and all data on its volume.
    DeleteClaim {
        /// Name of the claim.
        claim: String,
        /// Uid of the claim: no other claim of that name is deleted.
        uid: String,
    },
    /// Sends the founding record to a founder.
    Bootstrap {
        /// Name of the founder's pod.
        pod: String,
        /// The founding record, exactly as in status.
        founding: FoundingStatus,
    },
    /// Asks the brokers to carry out an action on a node. Disruptive if it takes leadership or
    /// replicas from the node.
    Steer {
        /// The action.
        act: Act,
        /// Id of the node.
        node_id: String,
    },
    /// Annotates a pod with the uid of the claim whose volume it has, so that its broker learns it.
    TellVolume {
        /// Name of the pod.
        pod: String,
        /// Uid of the pod: no other pod of that name is annotated.
        uid: String,
        /// Uid of the claim.
        volume_id: String,
    },
    /// Annotates a pod with the content of one of its broker's settings files.
    Annotate {
        /// Name of the pod.
        pod: String,
        /// Uid of the pod: no other pod of that name is annotated.
        uid: String,
        /// Key of the annotation.
        key: String,
        /// Content of the file.
        value: String,
    },
    /// Annotates a pod, so that the kubelet updates its access file at once.
    Refresh {
        /// Name of the pod.
        pod: String,
        /// Uid of the pod: no other pod of that name is annotated.
        uid: String,
        /// Hash of the access file.
        access_hash: String,
    },
    /// Orders shards to continue without a majority: from this broker alone or, with `None`, each
    /// from its latest copy.
    Recover(Option<Source>),
    /// Orders this broker to begin these shards empty, because their only replica is lost.
    BeginEmpty(Source, Vec<u32>),
    /// Ends the hold of a restored cluster.
    Resume,
    /// Raises the number of data shards to this one.
    SetShards(u32),
    /// Raises the number of replicas of each data shard to this one.
    SetReplication(u32),
    /// Deletes an object that the cluster should not have any more.
    Delete {
        /// Kind of the object.
        kind: Kind,
        /// Name of the object.
        name: String,
        /// Uid of the object: no other object of that name is deleted.
        uid: String,
    },
    /// Creates the Secret with a new authority for the cluster, unless there is one.
    CreateAuthority,
    /// Deletes the Secret with the authority, which is replaced.
    DeleteAuthority {
        /// Uid of the Secret: no other Secret of that name is deleted.
        uid: String,
    },
    /// Gives a broker the authorities that it has to trust, and perhaps a certificate.
    Certify {
        /// Name of the broker's pod.
        pod: String,
        /// Id of the node that the certificate is for; `None` leaves the certificate as it is.
        node_id: Option<String>,
        /// The authorities, the signing one first.
        authorities: Vec<Certificate>,
    },
    /// Tells a broker whether it refuses other brokers that do not encrypt their connections.
    RequireEncryption {
        /// Name of the broker's pod.
        pod: String,
        /// Whether it refuses them.
        is_required: bool,
    },
    /// Deletes a pod for the StatefulSet to create it again. Disruptive.
    RestartPod {
        /// Name of the pod.
        name: String,
        /// Uid of the pod: no other pod of that name is deleted.
        uid: String,
        /// Cause of the restart, for the event.
        message: String,
    },
}

/// The broker from whose replicas shards continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Name of its pod.
    pub pod: String,
    /// Id of the node in the pod. Any other node refuses the order.
    pub node_id: String,
}

/// Why a plan cannot continue yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// One of the constants in `reasons`.
    pub reason: &'static str,
    /// Text for conditions; names the object that the plan waits for.
    pub message: String,
}

impl Plan {
    /// A plan with these steps, which contain all the work.
    fn of(steps: Vec<Step>) -> Self {
        Self {
            steps,
            ..Self::default()
        }
    }

    /// Adds steps that do not depend on each other, without those that were refused.
    fn add_each(&mut self, observed: &Observed, steps: impl IntoIterator<Item = Step>) {
        for step in steps {
            self.add_sequence(observed, [step]);
        }
    }

    /// Adds steps of which each needs the one before, up to the first that was refused.
    fn add_sequence(&mut self, observed: &Observed, steps: impl IntoIterator<Item = Step>) {
        for step in steps {
            if let Some(rejection) = observed.rejected.get(&step.id()) {
                return self.rejected.push(rejection.clone());
            }
            self.steps.push(step);
        }
    }

    /// A plan without steps.
    fn waiting(waiting: Waiting) -> Self {
        Self {
            waiting: Some(waiting),
            ..Self::default()
        }
    }
}

/// Value of `status.operation.type` while the operator restarts a pod.
pub const RESTART_POD: &str = "RestartPod";

/// From this number of nodes on, the others are a majority without one of them, and the operator
/// asks the brokers before it stops a node. With fewer nodes every restart interrupts the service,
/// so that there is nothing to ask.
const NODES_ASKED_MIN: usize = 3;

/// The question that the brokers have to answer before [`plan`] can decide, if there is one.
#[must_use]
pub fn question(desired: &Desired, observed: &Observed) -> Option<Question> {
    let sized = desired.with_replicas(size(desired, observed));
    replace::question(&sized, observed)
        .or_else(|| roll::question(&sized, observed))
        .or_else(|| shrink::question(observed))
        .or_else(|| only_copies::question(&sized, observed))
}

/// Decides the next steps for a cluster.
#[must_use]
pub fn plan(desired: &Desired, observed: &Observed) -> Plan {
    let brokers = size(desired, observed);
    let present = desired.with_replicas(brokers);
    let mut plan = sized(&present, observed);
    if plan.waiting.is_none()
        && plan
            .steps
            .iter()
            .all(|it| objects::is_beside(desired, observed, it))
    {
        let next = storage_class::next(&present, observed)
            .or_else(|| spread::next(&present, observed))
            .unwrap_or_else(|| shrink::shrink(desired, observed, brokers));
        plan.steps.extend(next.steps);
        plan.waiting = next.waiting;
    }
    repair::beside(&present, observed, &mut plan);
    let operation = std::mem::take(&mut plan.steps);
    plan.add_sequence(observed, operation);
    plan.add_sequence(observed, certificates::certificates(desired, observed));
    plan.steps.extend(restore::resume(desired, observed));
    plan.steps.extend(shards::raise(desired, observed));
    plan.steps.extend(shards::replicate(desired, observed));
    let mut plan = hold::consent(desired, observed, plan);
    // These steps change nothing of the cluster, so they are also done while the cluster is paused.
    // A starting broker waits for the id of its volume.
    let others = std::mem::take(&mut plan.steps);
    plan.add_each(observed, volumes::volumes(desired, observed));
    plan.steps.extend(others);
    plan.add_each(observed, refresh::refresh(desired, observed));
    plan.add_each(observed, whereabouts::whereabouts(desired, observed));
    let amendments = amendments::amendments(desired, observed, &plan);
    plan.add_each(observed, amendments);
    plan
}

fn sized(desired: &Desired, observed: &Observed) -> Plan {
    let mut disks = desired.with_disks(first(desired, observed));
    disks.requires_token_tls = requires_token_tls(desired, observed);
    disks.helpers = storage_class::helpers(desired, observed);
    let objects = build::objects_while(&disks, evictions::evictions(desired, observed));
    let obstacle = obstacle(desired, observed, &objects);
    if let Some(waiting) = obstacle.or_else(|| restore::obstacle(desired, observed)) {
        return Plan::waiting(waiting);
    }
    let mut plan = Plan::of(pin(desired, observed.status.as_ref()).into_iter().collect());
    plan.steps.extend(storage_class::begin(desired, observed));
    let is_recorded = plan.steps.is_empty();
    let next = match objects::write(desired, observed, objects, &mut plan) {
        Prerequisites::Met if is_recorded => hibernation(desired, observed)
            .or_else(|| storage_class::unbound(desired, observed))
            .unwrap_or_else(|| found_or_maintain(desired, observed)),
        Prerequisites::Refused if is_recorded => repair::without_changes(desired, observed),
        // Founding and restarts are decided only when everything that the pods need to start is in
        // place.
        _ => return plan,
    };
    plan.steps.extend(next.steps);
    plan.waiting = next.waiting;
    plan
}

/// An operation that is in progress stays in status, and continues when the cluster wakes.
fn hibernation(desired: &Desired, observed: &Observed) -> Option<Plan> {
    let message = match observed.pods.first() {
        Some(pod) => format!("spec.hibernate is set, and pod {} is stopping", pod.name),
        None => "the brokers are stopped until spec.hibernate is removed".to_owned(),
    };
    let reason = reasons::HIBERNATED;
    desired
        .hibernates
        .then(|| Plan::waiting(Waiting { reason, message }))
}

fn found_or_maintain(desired: &Desired, observed: &Observed) -> Plan {
    match founding::stage(desired, observed) {
        founding::FoundingStage::Founded => repair::or_roll(desired, observed),
        founding::FoundingStage::Due(steps) => Plan::of(steps),
        founding::FoundingStage::Restoring(plan) => plan,
        // The brokers may be waiting for a change of the pod template.
        founding::FoundingStage::Waiting(waiting) => {
            let mut plan = roll::roll(desired, observed);
            plan.waiting = Some(waiting);
            plan
        }
    }
}

/// Why the operator must not change anything now; `None` if it may.
fn obstacle(desired: &Desired, observed: &Observed, objects: &[Object]) -> Option<Waiting> {
    let uid = desired.owner.uid.as_str();
    for object in objects {
        let Some(there) = observed.objects.get(&(object.kind, object.name.clone())) else {
            continue;
        };
        let what = format!("{} {}", object.kind.name(), object.name);
        match holder(there, &desired.key.name, uid) {
            Holder::Us => {}
            Holder::Leaving if is_remade(there, uid) => {
                return Some(Waiting {
                    reason: reasons::APPLYING,
                    message: format!("{what} is deleted and created again; its dependents stay"),
                });
            }
            Holder::Leaving => return Some(leaving(&what)),
            Holder::Other => {
                return Some(Waiting {
                    reason: reasons::NAME_TAKEN,
                    message: format!(
                        "{what} belongs to another owner; the cluster needs that name"
                    ),
                });
            }
        }
    }
    let secret = format!("Secret {}", desired.key.control_secret());
    match observed.token {
        TokenState::Leaving => return Some(leaving(&secret)),
        TokenState::Empty => {
            return Some(Waiting {
                reason: reasons::CONTROL_TOKEN_MISSING,
                message: format!("{secret} has no token; delete it to get a new one"),
            });
        }
        TokenState::Missing | TokenState::Present => {}
    }
    let wanted = observed.claims.iter();
    let mut wanted = wanted.filter(|claim| claim.ordinal < desired.replicas);
    let leaving_claim = wanted.find(|claim| claim.leaving)?;
    // Kubernetes keeps a deleted claim as long as its pod exists. Without pods the operator waits,
    // because a new pod would use the claim and block its deletion.
    let in_use = !observed.pods.is_empty();
    (!in_use).then(|| leaving(&format!("PVC {}", leaving_claim.name)))
}

fn leaving(what: &str) -> Waiting {
    Waiting {
        reason: reasons::PREDECESSOR_LEAVING,
        message: format!("{what} is being deleted; waiting until it is gone"),
    }
}

/// Whether an object of this cluster is being deleted without its dependents, by the operator or by
/// a user with `--cascade=orphan`.
fn is_remade(there: &Value, uid: &str) -> bool {
    let meta = &there["metadata"];
    let has = |list: &Value, is_it: &dyn Fn(&Value) -> bool| {
        let items = list.as_array();
        items.into_iter().flatten().any(is_it)
    };
    has(&meta["finalizers"], &|it| it == "orphan")
        && has(&meta["ownerReferences"], &|it| it["uid"] == uid)
}

/// Records the cluster id, the image and the mode in status, before any object is created with
/// them.
fn pin(desired: &Desired, status: Option<&BrokerClusterStatus>) -> Option<Step> {
    let id = status.and_then(|status| status.cluster_id.as_deref());
    let image = status.and_then(|status| status.image.as_deref());
    let pinned = id == Some(desired.cluster_id.as_str()) && image == Some(&desired.image.name);
    (!pinned).then(|| {
        Step::Record(Record::Pin {
            id: desired.cluster_id.clone(),
            image: desired.image.name.clone(),
            auth_mode: desired.admission.mode,
        })
    })
}

/// Annotates claims on which the cluster id, the node id or `labels::DELETE_WITH` is missing or
/// outdated.
fn adoptions<'a>(desired: &'a Desired, observed: &'a Observed) -> impl Iterator<Item = Step> + 'a {
    let wanted = observed.claims.iter();
    let wanted = wanted.filter(|claim| claim.ordinal < desired.replicas);
    wanted.filter_map(|claim| {
        let node_id = node_on(desired, observed, claim);
        let is_named = node_id.is_none() || node_id == claim.node_id;
        let is_ours = claim.cluster_id.is_some();
        let heir = growth::heir(desired, observed, claim);
        (!is_named || !is_ours || heir != claim.heir).then(|| Step::Adopt {
            claim: claim.name.clone(),
            id: desired.cluster_id.clone(),
            node_id: node_id.or_else(|| claim.node_id.clone()),
            heir,
        })
    })
}

/// Id of the node on a claim's disk if it belongs to the cluster, or all data is lost.
fn node_on(desired: &Desired, observed: &Observed, claim: &Claim) -> Option<String> {
    let said = observed.brokers.get(&desired.key.pod(claim.ordinal))?;
    match said {
        Said::Member {
            node_id,
            cluster_id,
            ..
        } if cluster_id == desired.cluster_id.as_str() => Some(node_id.clone()),
        // Otherwise a new BrokerCluster would take the cluster id from these claims and begin
        // empty under it, and its backups would prune those with the data.
        Said::Empty { node_id } => repair::total_loss(desired, observed).map(|_| node_id.clone()),
        _ => None,
    }
}

/// Whether the StatefulSet controller has seen the latest change. Until then it would create a pod
/// from the old template.
pub(super) fn is_seen_by_its_controller(observed: &Observed, name: &str) -> bool {
    let key = (Kind::StatefulSet, name.to_owned());
    observed.objects.get(&key).is_some_and(|set| {
        let seen = &set["status"]["observedGeneration"];
        seen != &Value::Null && seen == &set["metadata"]["generation"]
    })
}
