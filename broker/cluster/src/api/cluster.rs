//! The handle through which fronts call the cluster. Cheap to clone.

use std::sync::{Arc, Weak};

use millrace_access::Access;
use millrace_node::Broker;
use millrace_peers::Credential;
use tokio::sync::watch;

use crate::admin::autoscale::DemandPolls;
use crate::admin::health::SharedSamples;
use crate::admin::overview::Overviews;
use crate::admin::redrive::Redrives;
use crate::admin::search::SearchLimits;
use crate::auth::authorize::PendingAudits;
use crate::auth::browser::Browsers;
use crate::auth::connections::ConnectionTable;
use crate::auth::owner::Owners;
use crate::auth::quotas::Quotas;
use crate::base::caller::Recipient;
use crate::base::tasks::Tasks;
use crate::catalogue::declare::ClientQuotas;
use crate::forward::leader::CatalogueTurns;
use crate::forward::pool::Pool;
use crate::publish::live::LivePublishing;
use crate::publish::memory_queue::MemoryQueues;
use crate::publish::repeating::Gathering;
use crate::publish::replies::Mailboxes;

/// The whole cluster as one broker. It accepts every call and forwards it to another node if
/// necessary. Each method is in the file of its subject.
#[derive(Clone, Debug)]
pub struct Cluster(Arc<ClusterParts>);

#[derive(Debug)]
struct ClusterParts {
    broker: Broker,
    /// Recipient of the calls that are meant for this node.
    recipient: Recipient,
    pool: Pool,
    gathering: Gathering,
    live_publishing: LivePublishing,
    catalogue_turns: CatalogueTurns,
    demand_polls: DemandPolls,
    browsers: Browsers,
    overviews: Overviews,
    owners: Owners,
    memory_queues: MemoryQueues,
    connections: ConnectionTable,
    tasks: Tasks,
    client_quotas: watch::Sender<ClientQuotas>,
    mailboxes: Mailboxes,
    access: Access,
    quotas: Quotas,
    samples: SharedSamples,
    redrives: Redrives,
    search_limits: SearchLimits,
    pending_audits: PendingAudits,
}

/// A handle for the parts of the cluster itself, which must not keep it alive.
#[derive(Debug)]
pub(crate) struct WeakCluster(Weak<ClusterParts>);

impl WeakCluster {
    pub(crate) fn upgrade(&self) -> Option<Cluster> {
        self.0.upgrade().map(Cluster)
    }
}

impl Cluster {
    /// Creates the handle of a node. The node authenticates itself to other nodes by the token of
    /// `credential`. `access` decides what callers may do. `tasks` runs the tasks of clients, which
    /// end when the node stops.
    #[must_use]
    pub fn new(
        broker: Broker,
        credential: Arc<dyn Credential>,
        access: Access,
        tasks: Tasks,
    ) -> Self {
        let cluster_id = broker.map().cluster_id;
        let recipient = Recipient::new(&cluster_id, broker.node_id());
        let pool = Pool::new(credential, cluster_id);
        Self(Arc::new(ClusterParts {
            broker,
            recipient,
            pool,
            gathering: Gathering::default(),
            live_publishing: LivePublishing::default(),
            catalogue_turns: CatalogueTurns::default(),
            demand_polls: DemandPolls::default(),
            browsers: Browsers::default(),
            overviews: Overviews::default(),
            owners: Owners::default(),
            memory_queues: MemoryQueues::default(),
            connections: ConnectionTable::default(),
            tasks,
            client_quotas: watch::Sender::default(),
            mailboxes: Mailboxes::default(),
            access,
            quotas: Quotas::default(),
            samples: SharedSamples::default(),
            redrives: Redrives::default(),
            search_limits: SearchLimits::default(),
            pending_audits: PendingAudits::default(),
        }))
    }

    /// Sets how many queues and topics clients may declare at this node, and in which namespaces
    /// they may use any. Until then, they may declare none.
    pub fn allow_clients(&self, quotas: ClientQuotas) {
        self.access().admit_namespaces(quotas.admitted());
        self.0.client_quotas.send_replace(quotas);
    }

    pub(crate) fn client_quotas(&self) -> watch::Ref<'_, ClientQuotas> {
        self.0.client_quotas.borrow()
    }

    /// The tasks that serve calls and streams of clients, and the signal that stops them.
    #[must_use]
    pub fn tasks(&self) -> &Tasks {
        &self.0.tasks
    }

    /// Recipient of the calls that are meant for this node.
    #[must_use]
    pub fn recipient(&self) -> &Recipient {
        &self.0.recipient
    }

    /// Decides what callers may do. Fronts whose clients sign requests find the secrets here.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.0.access
    }

    /// True if the cluster has a feature level. Waits a moment if a new cluster has none yet.
    pub async fn has_level(&self, level: u32) -> bool {
        self.broker().has_level(level).await
    }

    /// What namespaces may use of the cluster, and what they use.
    pub(crate) fn quotas(&self) -> &Quotas {
        &self.0.quotas
    }

    pub(crate) fn pending_audits(&self) -> &PendingAudits {
        &self.0.pending_audits
    }

    pub(crate) fn samples(&self) -> &SharedSamples {
        &self.0.samples
    }

    pub(crate) fn connection_table(&self) -> &ConnectionTable {
        &self.0.connections
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.0.broker
    }

    pub(crate) fn gathering(&self) -> &Gathering {
        &self.0.gathering
    }

    pub(crate) fn live_publishing(&self) -> &LivePublishing {
        &self.0.live_publishing
    }

    pub(crate) fn downgrade(&self) -> WeakCluster {
        WeakCluster(Arc::downgrade(&self.0))
    }

    pub(crate) fn memory_queues(&self) -> &MemoryQueues {
        &self.0.memory_queues
    }

    pub(crate) fn demand_polls(&self) -> &DemandPolls {
        &self.0.demand_polls
    }

    pub(crate) fn browsers(&self) -> &Browsers {
        &self.0.browsers
    }

    pub(crate) fn overviews(&self) -> &Overviews {
        &self.0.overviews
    }

    pub(crate) fn owners(&self) -> &Owners {
        &self.0.owners
    }

    pub(crate) fn catalogue_turns(&self) -> &CatalogueTurns {
        &self.0.catalogue_turns
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.0.pool
    }

    pub(crate) fn search_limits(&self) -> &SearchLimits {
        &self.0.search_limits
    }

    /// The redrives that this node runs or remembers.
    pub(crate) fn own_redrives(&self) -> &Redrives {
        &self.0.redrives
    }

    /// Answers that wait on this node for clients.
    pub(crate) fn mailboxes(&self) -> &Mailboxes {
        &self.0.mailboxes
    }
}
