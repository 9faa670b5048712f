//! Facts that were read from the API server and from the brokers. The pure part of the pipeline
//! decides by them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::jiff::Timestamp;
use millrace_crds::BrokerClusterStatus;
use serde_json::Value;

use super::certificates::{Certificate, Certificates};
use super::desired::{ClusterId, Desired};
use super::object::{Kind, Object};
use super::restore::{RestoreFacts, RestoreSecret};

pub use super::claim::{Claim, Volume};
pub use crate::access::TokenKeys;
pub use crate::brokers::facts::{
    Act, Answer, AppliedState, Blocker, Copying, Leader, Node, Question, Reply, Room, Said, Shard,
    View,
};
pub use crate::pods::{BrokerContainer, Pod, PodTrouble};
pub use crate::refusals::{Refusal, Rejection};
pub use crate::topology::declared::ReplicationWish;

/// Result of `dereference`: ids that are recorded outside the BrokerCluster, and defaults.
#[derive(Clone, Debug, PartialEq)]
pub struct References {
    /// Existing claims that the cluster's pods will use.
    pub claims: Vec<Claim>,
    /// Cluster id in the claim template of the existing StatefulSet.
    pub stateful_set_id: Option<String>,
    /// A newly minted id, used if the cluster has none yet.
    pub fresh_id: ClusterId,
    /// Image and resources of the cluster's pods; `None` if there are none.
    pub running: Option<Running>,
    /// The number of shards in the settings that the pods have; `None` if there are none yet.
    pub shards_setting: Option<u32>,
    /// Image for a cluster whose spec names none.
    pub default_image: String,
    /// Keys by which brokers verify tokens.
    pub keys: TokenKeys,
    /// Certificates of the authorities for clients, in the order of `spec.auth.certificates`.
    pub client_authorities: Vec<Vec<Certificate>>,
    /// The other namespaces that the cluster admits, if one of its settings lists them.
    pub tenants: BTreeSet<String>,
    /// The namespaces whose labels are not known; `None` if not even their names are.
    pub undecided: Option<BTreeSet<String>>,
    /// Habits of the Kubernetes cluster.
    pub platform: Platform,
    /// The Secret of `spec.restore`, while the cluster is not founded.
    pub restore_secret: RestoreSecret,
}

/// What differs between Kubernetes clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Platform {
    /// The domain of Services, such as `cluster.local`; `None` if it is not known.
    pub domain: Option<String>,
    /// True if the pods name no user and no group, because the platform assigns them.
    pub assigns_ids: bool,
}

/// The machine of a broker pod: a Node of Kubernetes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// Empty if it has none.
    pub zone: String,
    /// Its DNS name or IP address outside the Kubernetes cluster, if it has one.
    pub outside_host: Option<String>,
}

/// Where brokers and their volumes can go, as far as the plan needs to know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Names of machines that would take a broker. Read only while brokers share one.
    pub usable: BTreeSet<String>,
    /// Usable machines to which a volume can be attached, by uid of the claim. Read only while a
    /// broker is to move.
    pub reach: BTreeMap<String, BTreeSet<String>>,
    /// Volumes of silent brokers that are pinned to a deleted Node, by uid of the claim. Read only
    /// with `spec.replaceLostAfter`.
    pub stranded: BTreeMap<String, Absence>,
    /// True if the operator may not read Nodes or PersistentVolumes.
    pub is_forbidden: bool,
}

/// A Node that does not exist any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Absence {
    /// The Node, as the volume names it.
    pub machine: String,
    /// Since when this operator has seen it absent, without a gap.
    pub since: Timestamp,
}

/// Image and resources of the broker's container in existing pods.
#[derive(Clone, Debug, PartialEq)]
pub struct Running {
    /// The container's image.
    pub image: String,
    /// Requests and limits of processor and memory.
    pub resources: ResourceRequirements,
    /// Whether the pod tells the broker the id of its volume, by [`crate::labels::VOLUME_ID`].
    pub tells_volume: bool,
    /// Whether the pod tells the broker its zone, by [`crate::labels::MACHINE_ZONE`].
    pub tells_zone: bool,
    /// Whether the pod mounts the access file.
    pub mounts_access: bool,
}

/// Result of `observe`: the present state of everything that the cluster should have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observed {
    /// Time of the observation; the plan uses no other clock.
    pub now: Timestamp,
    /// Existing objects of the kinds and names that the cluster needs, whoever owns them.
    pub objects: BTreeMap<(Kind, String), Value>,
    /// State of the Secret with the control port's token.
    pub token: TokenState,
    /// Names of the cluster's own Secrets that lack one of the labels of the spec.
    pub unlabelled_secrets: Vec<String>,
    /// Broker pods, sorted by name.
    pub pods: Vec<Pod>,
    /// The machines of the pods by name, as far as the plan needs them and the operator may read.
    pub machines: BTreeMap<String, Machine>,
    /// Where brokers and their volumes can go.
    pub placement: Placement,
    /// Pods that should exist and do not, by name, with the reason if Kubernetes gives one.
    pub missing: BTreeMap<String, PodTrouble>,
    /// The claims of the cluster, including those of brokers that are to be removed.
    pub claims: Vec<Claim>,
    /// Expansions that the API server refused in the last minutes, by uid of the claim.
    pub refused: BTreeMap<String, Refusal>,
    /// Other writes that the API server refused in the last seconds, by id of the step.
    pub rejected: BTreeMap<String, Rejection>,
    /// [`Object::receipt`] of each object that was not stored as sent, by [`Object::title`].
    pub receipts: BTreeMap<String, String>,
    /// What each broker reports of itself, by pod name. A pod without an address has no entry.
    pub brokers: BTreeMap<String, Said>,
    /// Nodes and shards of the cluster as one broker reports them; `None` if none answers. A broker
    /// reports them without a majority, too.
    pub view: Option<View>,
    /// The question that the plan depends on, with the brokers' answer; `None` if there is no
    /// question or no answer.
    pub answer: Option<(Question, Answer)>,
    /// The queue or topic that requires the most replicas. Read only while the cluster is to
    /// shrink.
    pub asked: Option<ReplicationWish>,
    /// Certificates of the brokers and their authority. Empty if no broker can have one.
    pub certificates: Certificates,
    /// What the brokers report of a restore. Empty for a cluster without one.
    pub restore: RestoreFacts,
    /// Status as last written; `None` for a new cluster.
    pub status: Option<BrokerClusterStatus>,
}

impl Observed {
    /// The existing object of this kind and name.
    #[must_use]
    pub fn stored(&self, object: &Object) -> Option<&Value> {
        self.objects.get(&(object.kind, object.name.clone()))
    }

    /// True if an object exists as the operator sends it, or as the API server returned it then.
    #[must_use]
    pub fn has(&self, object: &Object) -> bool {
        let receipt = self.receipts.get(&object.title());
        self.stored(object).is_some_and(|there| {
            object.is_in(there) || receipt.is_some_and(|it| *it == object.receipt(there))
        })
    }

    /// True if the broker in a pod works, even if another container keeps the pod from being ready.
    #[must_use]
    pub fn is_up(&self, pod: &Pod) -> bool {
        let answers = matches!(self.brokers.get(&pod.name), Some(Said::Member { .. }));
        pod.ready || (pod.container == BrokerContainer::Ready && answers)
    }
}

// These depend on what the cluster should be, which `brokers` does not know.
impl View {
    /// Numbers of the shards that have fewer up-to-date replicas than they should, or whose
    /// replicas are changing. `size` must have the present number of brokers.
    #[must_use]
    pub fn thin(&self, size: &Desired) -> Vec<String> {
        let is_thin = |number: u32, shard: &Shard| {
            shard.is_changing || shard.copies < self.wanted(size, number, shard)
        };
        self.numbers(is_thin)
    }

    /// Numbers of the shards that should survive the loss of a broker and at present would not.
    #[must_use]
    pub fn fragile(&self, size: &Desired) -> Vec<String> {
        /// With fewer replicas the loss of one always interrupts the shard, as its replication
        /// implies.
        const COPIES_MIN: u32 = 3;
        let is_fragile = |number: u32, shard: &Shard| {
            let majority = shard.votes() / 2 + 1;
            self.wanted(size, number, shard) >= COPIES_MIN && shard.copies <= majority
        };
        self.numbers(is_fragile)
    }

    fn numbers(&self, of: impl Fn(u32, &Shard) -> bool) -> Vec<String> {
        let shards = self.shards.iter();
        let shards = shards.filter(|(number, shard)| of(**number, shard));
        shards.map(|(number, _)| number.to_string()).collect()
    }

    /// Number of voting replicas that a shard should have.
    fn wanted(&self, size: &Desired, number: u32, shard: &Shard) -> u32 {
        let is_ordinary = match self.ordinary_shards {
            Some(_) => !shard.has_own_replication,
            // Older brokers add shards only for queues and topics with a replication of their own.
            None => number <= size.shards,
        };
        match number {
            0 => odd(size.replicas.min(METADATA_COPIES_MAX)),
            _ if is_ordinary => size.replicas.min(size.replication),
            _ => shard.votes(),
        }
    }
}

/// Upper bound for voting replicas of the metadata shard. The brokers apply the same rule, and also
/// keep the number odd.
const METADATA_COPIES_MAX: u32 = 5;

/// Rounds down to an odd number; `number` must be at least 1.
const fn odd(number: u32) -> u32 {
    if number.is_multiple_of(2) {
        number.saturating_sub(1)
    } else {
        number
    }
}

/// State of the Secret that holds the control port's token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TokenState {
    /// The Secret does not exist.
    #[default]
    Missing,
    /// The Secret belongs to a deleted cluster of the same name, or is being deleted.
    Leaving,
    /// The Secret exists and holds no token.
    Empty,
    /// The Secret holds a token.
    Present,
}
