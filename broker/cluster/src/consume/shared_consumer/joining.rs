//! Opens the session of a member, and makes the queue and the binding of its group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::catalogue::{DeclaredSpec, ExchangeCommand};
use millrace_engine::command::Window;
use millrace_engine::exchange::{ExchangeBinding, Matching, Selector};
use millrace_engine::shared_subscription::{GROUP_QUEUE_PREFIX, GROUP_UNUSED_MS, SharedTarget};
use millrace_node::{CatalogueView, ConsumerOptions, Credit, FailurePolicy, OpenConsumer, Wanted};
use millrace_proto::v1::{self, queue_spec};
use millrace_types::{
    Address, ErrorCode, IN_FLIGHT_MAX, JMS_LEVEL, MESSAGE_BYTES_MAX, Refusal, SubjectFilter,
};

use crate::auth::authorize::subjects::SubjectRights;
use crate::base::caller::Caller;
use crate::base::retry::RetryPolicy;
use crate::base::topology;
use crate::consume::ConsumeLayer;
use crate::consume::consumer::{Consumer, LeaderChange};

/// Upper bound of the messages in a group's queue. Then the oldest are dropped, because absent
/// members must not stop publishers.
const BACKLOG_MESSAGES_MAX: u64 = 1_000_000;
/// The same for their size.
const BACKLOG_BYTES_MAX: u64 = 1 << 30;
/// Upper bound of the size of a member's unacknowledged messages; a single one may exceed it.
const WINDOW_BYTES_MAX: u64 = 4 << 20;
/// The messages of a member whose node is lost go to the others after about twice this time.
pub(super) const SESSION_TTL: Duration = Duration::from_secs(5);
/// How long a call waits for a leader: several elections.
const LEADER_WAIT: RetryPolicy = RetryPolicy::up_to(Duration::from_secs(10));
/// How often a queue is made that is deleted before the member has joined it.
const ATTEMPTS_MAX: usize = 4;

/// Everything that is necessary to join a subscription, also again.
pub(super) struct Joining {
    pub(super) cluster: ConsumeLayer,
    caller: Caller,
    exchange: Address,
    pub(super) queue: Address,
    /// `None` for a declared queue.
    pub(super) group: Option<SharedGroup>,
    window: u16,
}

pub(super) struct SharedGroup {
    pub(super) filter: SubjectFilter,
    pub(super) rights: SubjectRights,
}

impl Joining {
    pub(super) fn new(
        cluster: &ConsumeLayer,
        caller: &Caller,
        exchange: &Address,
        target: SharedTarget,
        window: u16,
    ) -> Self {
        let queue = target.queue(exchange);
        let group = match target {
            SharedTarget::Group { filter, .. } => {
                let rights = cluster.subject_rights(caller, exchange);
                Some(SharedGroup { filter, rights })
            }
            SharedTarget::Queue(_) => None,
        };
        Self {
            cluster: cluster.clone(),
            caller: caller.clone().undecided().awaiting_leader(LEADER_WAIT),
            exchange: exchange.clone(),
            queue,
            group,
            window,
        }
    }

    pub(super) async fn join(&mut self) -> Result<Consumer, Refusal> {
        let Some(SharedGroup { filter, rights }) = &mut self.group else {
            if self.queue.name().starts_with(GROUP_QUEUE_PREFIX) {
                let text = "the queue of a group is only joined with $share";
                return Err(Refusal::new(ErrorCode::Forbidden, text));
            }
            return self.consume(&self.queue).await;
        };
        rights.check_filter(filter).await?;
        let binding = Arc::new(ExchangeBinding {
            destination: self.queue.clone(),
            source: self.exchange.clone(),
            selector: Selector::new(filter.to_string(), Vec::new(), Matching::All),
        });
        let (cluster, caller) = (&self.cluster, &self.caller);
        cluster.find_live_exchange(caller, &self.exchange).await?;
        // A queue with a consumer stays, so the binding is made last.
        let consumer = self.consume_group().await?;
        if let Err(refusal) = self.bind(binding).await {
            // A session that cannot be closed ends after its time to live.
            drop(consumer.close().await);
            return Err(refusal);
        }
        Ok(consumer)
    }

    async fn consume_group(&self) -> Result<Consumer, Refusal> {
        let mut attempts = 1;
        loop {
            self.declare().await?;
            match self.consume(&self.exchange).await {
                Err(it) if it.code == ErrorCode::NoSuchQueue && attempts < ATTEMPTS_MAX => {}
                consumed => return consumed,
            }
            // This call deletes a queue that was abandoned, and then refuses.
            drop(self.cluster.use_queue(&self.caller, &self.queue).await);
            attempts += 1;
        }
    }

    /// Opens a session of the queue for a caller that may consume `object`.
    async fn consume(&self, object: &Address) -> Result<Consumer, Refusal> {
        // A declared queue has a limit of deliveries, which one poison message must not use up for
        // all that a client holds.
        let prefetches = *object == self.queue && self.cluster.has_level(JMS_LEVEL).await;
        let open = OpenConsumer {
            address: self.queue.clone(),
            consumer: String::new(),
            resume: None,
            in_flight: Window {
                messages: self.window.into(),
                bytes: WINDOW_BYTES_MAX,
            },
            credit: Credit {
                messages: self.window.into(),
                bytes: 0,
            },
            lease: Some(Duration::MAX),
            policy: match prefetches {
                true => FailurePolicy::Suspect,
                false => FailurePolicy::Requeue,
            },
            options: ConsumerOptions {
                session_ttl: Some(SESSION_TTL),
                prefetches,
                ..ConsumerOptions::default()
            },
        };
        let (cluster, change) = (&self.cluster, LeaderChange::GoesOn);
        (cluster.consume_by_right(&self.caller, object, open, change)).await
    }

    async fn declare(&self) -> Result<(), Refusal> {
        let mut view = self.current_view().await?;
        if view.lookup(&self.queue).is_none_or(|it| it.orphaned) {
            let mut queue = group_queue(&self.queue)?;
            queue.object = self.cluster.govern(queue.object)?;
            let (wanted, quotas) = ([queue], BTreeMap::new());
            let declare = || self.cluster.broker().declare(&wanted, &quotas);
            (self.cluster.awaiting_catalogue(&self.caller, declare)).await?;
            view = self.cluster.broker().catalogue().borrow().clone();
        }
        // Members have no right to any other queue.
        let rules = view.topology()?.rules(&self.queue);
        if rules.is_some_and(|rules| !rules.is_of_group()) {
            let text = format!("{} is declared, and belongs to no group", self.queue);
            let refusal = Refusal::new(ErrorCode::DeclaredDifferently, text);
            return Err(refusal.with("address", self.queue.to_string()));
        }
        Ok(())
    }

    async fn bind(&self, binding: Arc<ExchangeBinding>) -> Result<(), Refusal> {
        let (view, broker) = (self.current_view().await?, self.cluster.broker());
        if view.topology()?.exchange_bindings().contains(&binding) {
            // The member that made the binding may still wait for other nodes.
            let known = || broker.routed_everywhere(view.revision());
            return self.cluster.awaiting_catalogue(&self.caller, known).await;
        }
        let (made, removed) = (vec![binding], Vec::new());
        let command = ExchangeCommand::Bind { made, removed };
        let bind = || broker.change_exchanges(command.clone());
        self.cluster.awaiting_catalogue(&self.caller, bind).await
    }

    async fn current_view(&self) -> Result<Arc<CatalogueView>, Refusal> {
        let current = || self.cluster.broker().current_catalogue();
        self.cluster.awaiting_catalogue(&self.caller, current).await
    }
}

/// The declaration of a group's queue, which never refuses a message and makes no dead letters.
fn group_queue(address: &Address) -> Result<Wanted, Refusal> {
    let spec = v1::QueueSpec {
        delivery: Some(queue_spec::Delivery {
            max_in_flight: IN_FLIGHT_MAX,
            max_deliveries: u32::MAX,
            ..queue_spec::Delivery::default()
        }),
        limits: Some(v1::QueueLimits {
            max_messages: BACKLOG_MESSAGES_MAX,
            max_bytes: BACKLOG_BYTES_MAX,
            max_message_bytes: MESSAGE_BYTES_MAX.into(),
        }),
        dead_letter: Some(queue_spec::DeadLetter {
            drop: true,
            ..queue_spec::DeadLetter::default()
        }),
        rules: Some(v1::QueueRules {
            overflow: v1::queue_rules::Overflow::DropOldest.into(),
            priorities: Some(0),
            exclude_in_flight: true,
            ..v1::QueueRules::default()
        }),
        ..v1::QueueSpec::default()
    };
    let mut object = topology::declared_by_client(&v1::TopologyObject {
        address: address.to_string(),
        spec: Some(v1::topology_object::Spec::Queue(spec)),
        ..v1::TopologyObject::default()
    })?;
    if let DeclaredSpec::Queue(queue) = &mut object.spec {
        queue.rules.unused_ttl_ms = Some(GROUP_UNUSED_MS);
    }
    let compare = Arc::new(|_: &Bytes| Ok(()));
    Ok(Wanted { object, compare })
}
