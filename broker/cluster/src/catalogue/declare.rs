//! Declares, deletes and binds queues and topics for clients, in namespaces where the cluster
//! allows it.

pub(crate) mod queue;
mod quotas;
mod rights;
mod topics;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use millrace_access::Verb;
use millrace_engine::catalogue::{Declared, Object, Origin, QueueBinding, Reference};
use millrace_node::{Deletion, MESSAGES_MAX, Replay, Wanted, Warning};
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, ErrorCode, Refusal};
use prost::Message as _;
use tokio::sync::oneshot;

use crate::auth::authorize::READING;
use crate::auth::authorize::subjects::ALL_SUBJECTS;
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::base::tasks::Kind;
use crate::base::topology;
use crate::base::topology::defaults;
use crate::catalogue::CatalogueLayer;

use queue::Layered;
pub use quotas::{ClientQuotas, QuotasError};
pub(crate) use rights::possible_streams;

/// A pattern that matches every subject.
const EVERYTHING: &str = "#";

/// What a client should know about the bindings that it has made.
#[derive(Clone, Debug, Default)]
pub struct BindReport {
    /// About the queues that were bound.
    pub warnings: Vec<Warning>,
    /// The queues that begin to read a topic from its earliest message.
    pub replays: Vec<Replay>,
}

/// Changes the settings of a queue.
type QueueChange<'a> = dyn Fn(&mut v1::QueueSpec) + Send + Sync + 'a;

impl CatalogueLayer {
    /// Sets how many queues and topics clients may declare at this node, and in which namespaces
    /// they may use any. Until then, they may declare none.
    pub fn allow_clients(&self, quotas: ClientQuotas) {
        self.access().admit_namespaces(quotas.admitted());
        self.client_quotas().send_replace(quotas);
    }

    /// Creates queues and topics for a client, and compares those that exist with what it declares.
    /// Fields that the client has not set are not compared, and get defaults in new ones. Either
    /// all of them exist afterwards as declared, or nothing is created. Returns their warnings.
    /// One that exists needs any right, and no quota.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `DECLARED_DIFFERENTLY`, `INVALID_ARGUMENT`, `LIMIT_REACHED`, `ORPHANED`; a
    /// retryable refusal if the catalogue cannot be changed now.
    #[crate::boxed]
    pub async fn declare(
        &self,
        caller: &Caller,
        objects: Vec<v1::TopologyObject>,
    ) -> Result<Vec<Warning>, Refusal> {
        check_count("objects", objects.len())?;
        let objects = objects.into_iter().map(Layered::plain);
        let mut objects: Vec<Layered> = objects.collect::<Result<_, _>>()?;
        for layered in &mut objects {
            self.note_explicit(layered).await;
        }
        self.declare_layered(caller, objects).await
    }

    async fn declare_layered(
        &self,
        caller: &Caller,
        objects: Vec<Layered>,
    ) -> Result<Vec<Warning>, Refusal> {
        let caller = &caller.doing("declare");
        let mut wanted = Vec::with_capacity(objects.len());
        for mut layered in objects {
            let object = topology::declared_by_client(&layered.whole)?;
            self.waive_limits(&object, &mut layered.asked);
            let address = object.address.clone();
            let compare = move |existing: &Bytes| layered.compare(&address, existing);
            wanted.push(Wanted {
                object,
                compare: Arc::new(compare),
            });
        }
        let mut warnings = self.create_missing(caller, &wanted).await?;
        warnings.iter().for_each(Warning::log);
        warnings.extend(self.warn(wanted.iter().map(|one| &one.object.address)));
        Ok(warnings)
    }

    /// Changes the settings of a queue that a client has declared. `change` may be called several
    /// times, because others can change the queue meanwhile.
    ///
    /// # Errors
    /// `NOT_ALLOWED` also if the queue belongs to a resource or file; `NO_SUCH_QUEUE`,
    /// `INVALID_ARGUMENT`; a retryable refusal as for `declare`.
    #[crate::boxed]
    pub async fn redeclare(
        &self,
        caller: &Caller,
        address: &Address,
        change: &QueueChange<'_>,
    ) -> Result<(), Refusal> {
        let caller = &caller.doing("change");
        let address = topology::declarable(&address.to_string())?;
        self.admit_owner(caller, &address).await?;
        self.check_owner(caller, &address)?;
        self.quota(address.namespace())?;
        // Rights cannot be awaited inside of the change, so its target is found out before.
        let mut blank = v1::QueueSpec::default();
        change(&mut blank);
        let admitted = blank.dead_letter.and_then(|it| it.queue.parse().ok());
        let admitted = admitted.as_ref().map(Reference::DeadLetters);
        if let Some(reference) = admitted {
            self.admit_dead_letters(caller, &address, reference).await?;
            self.admit_reference(caller, reference).await?;
        }
        let changed = |existing: &Bytes| {
            let object = v1::TopologyObject::decode(existing.clone());
            let mut object = object.map_err(defaults::unreadable)?;
            let before = topology::declared_by_client(&object)?;
            if let Some(Spec::Queue(spec)) = &mut object.spec {
                change(spec);
            }
            let after = topology::declared_by_client(&object)?;
            let mut allowed = before.spec.references(&[]);
            allowed.extend(admitted);
            let references = after.spec.references(&[]);
            if let Some(new) = references.iter().find(|it| !allowed.contains(it)) {
                let text = format!("the permission to {} was not checked", new.address());
                return Err(Refusal::new(ErrorCode::Internal, text));
            }
            self.govern(after)
        };
        let redeclare = || self.broker().redeclare(&address, &changed);
        self.awaiting_catalogue(caller, redeclare).await?;
        self.warn([&address]);
        Ok(())
    }

    /// Deletes queues and topics that clients have declared, that wait for their resources since a
    /// restore, or that are orphans: all of them, or none. Returns the addresses of those that
    /// existed. Continues even if the caller gives up, because a queue would otherwise stay frozen:
    /// it is frozen while the brokers check whether it is empty.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `NOT_EMPTY`, `INVALID_ARGUMENT`; a retryable refusal as for `declare`.
    #[crate::boxed]
    pub async fn delete(
        &self,
        caller: &Caller,
        addresses: &[String],
        deletion: Deletion,
    ) -> Result<Vec<String>, Refusal> {
        let caller = &caller.doing("delete");
        check_count("addresses", addresses.len())?;
        let addresses = addresses.iter().map(|text| topology::declarable(text));
        let addresses: Vec<_> = addresses.collect::<Result<_, _>>()?;
        for address in &addresses {
            if deletion == Deletion::Orphans {
                // Like a purge, this removes messages of YAML, which `declare` does not allow.
                self.admit(caller, Verb::Manage, address).await?;
                continue;
            }
            self.admit_owner(caller, address).await?;
            self.check_owner(caller, address)?;
            // Managers remove what a namespace has left behind, and what a restore has. The
            // refusal for an orphan says how to delete it, which a quota would not allow either.
            let view = self.broker().catalogue().borrow().clone();
            let is_kept = |it: Object<'_>| it.orphaned && *it.origin != Origin::Client;
            if !view.lookup(address).is_some_and(is_kept) && !self.access().is_closed(address) {
                self.quota(address.namespace())?;
            }
        }
        if let [queue] = &addresses[..]
            && deletion != Deletion::Orphans
            && self.delete_in_memory(caller, queue, deletion)?
        {
            return Ok(vec![queue.to_string()]);
        }
        let (cluster, caller) = (self.clone(), caller.clone());
        let (answer, deleted) = oneshot::channel();
        self.tasks().spawn(Kind::Stream, "deletion", async move {
            let delete = || cluster.broker().delete(&addresses, deletion);
            let deleted = cluster.awaiting_catalogue(&caller, delete).await;
            // The receiver is gone if the caller has given up.
            answer.send(deleted).ok();
            Ok::<(), Infallible>(())
        });
        let deleted = deleted.await.unwrap_or_else(|_| Err(interrupted()))?;
        Ok(deleted.iter().map(ToString::to_string).collect())
    }

    /// Makes and removes bindings for a client: all of them, or none. A binding that exists
    /// already, or does not exist any more, is left as it is. A client's binding can be removed
    /// also where clients may no longer make any.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`, `INVALID_ARGUMENT`, `LIMIT_REACHED`,
    /// `QUOTA_EXCEEDED`; a retryable refusal as for `declare`.
    #[crate::boxed]
    pub async fn bind(
        &self,
        caller: &Caller,
        made: Vec<v1::QueueBinding>,
        removed: Vec<v1::QueueBinding>,
    ) -> Result<BindReport, Refusal> {
        check_count("bindings", made.len() + removed.len())?;
        if self.are_to_exchanges(caller, &made, &removed).await? {
            let bound = self.bind_encoded(caller, made, removed).await;
            return bound.map(|()| BindReport::default());
        }
        let decoded = |name: &str, bindings: Vec<v1::QueueBinding>| {
            let numbered = bindings.into_iter().enumerate();
            let decoded = numbered.map(|(n, one)| queue_binding(&format!("{name}[{n}]"), one));
            decoded.collect::<Result<Vec<_>, _>>()
        };
        let (made, removed) = (decoded("bindings", made)?, decoded("removed", removed)?);
        let queues: BTreeSet<Address> = made.iter().map(|one| one.queue.clone()).collect();
        if removed.is_empty() && self.are_bound(caller, &made).await? {
            let (warnings, replays) = (self.warn(&queues), Vec::new());
            return Ok(BindReport { warnings, replays });
        }
        for (action, bindings) in [("bind", &made), ("unbind", &removed)] {
            for one in bindings {
                self.admit_owner(&caller.doing(action), &one.queue).await?;
                self.check_owner(caller, &one.queue)?;
            }
        }
        for one in &made {
            self.quota(one.queue.namespace())?;
            self.check_binding_quota(caller, one).await?;
            if !self.is_subscription(one) {
                self.admit_reference(caller, one.binding.reference())
                    .await?;
            }
            self.admit_filling(caller, &one.queue).await?;
        }
        self.charge_replays(&made).await?;
        let replays = self.broker().replays(&made).await;
        let bind = || self.broker().bind(made.clone(), removed.clone());
        self.awaiting_catalogue(caller, bind).await?;
        let warnings = self.warn(&queues);
        Ok(BindReport { warnings, replays })
    }

    /// True for a binding to a topic of another namespace that allows it. The permission stands in
    /// for the caller's right to read the topic, and the catalogue checks it again.
    fn is_subscription(&self, one: &QueueBinding) -> bool {
        let (topic, namespace) = (&one.binding.topic, one.queue.namespace());
        let view = self.broker().catalogue().borrow().clone();
        topic.namespace() != namespace
            && (view.topology()).is_ok_and(|it| it.is_shared_with(topic, namespace))
    }

    /// Logs and returns the warnings of queues and topics that a client has declared or bound.
    fn warn<'a>(&self, addresses: impl IntoIterator<Item = &'a Address>) -> Vec<Warning> {
        let view = self.broker().catalogue().borrow().clone();
        let warnings = view.warnings(addresses);
        warnings.iter().for_each(Warning::log);
        warnings
    }

    /// Checks the rights to everything that a declaration refers to. A reference that the stored
    /// declaration has already stays without the right, and gets a warning: declaring it again
    /// changes nothing, and programs do that at each start.
    async fn admit_references(
        &self,
        caller: &Caller,
        object: &Declared,
    ) -> Result<Vec<Warning>, Refusal> {
        let mut warnings = Vec::new();
        for reference in object.spec.references(&[]) {
            let admitted = async {
                self.admit_dead_letters(caller, &object.address, reference)
                    .await?;
                self.admit_reference(caller, reference).await
            };
            let Err(refusal) = admitted.await else {
                continue;
            };
            let view = self.broker().catalogue().borrow().clone();
            let is_stored = view.topology()?.refers(&object.address, reference);
            // A caller that may not know of the object is told that there is none.
            let is_denied = matches!(
                refusal.code,
                ErrorCode::Forbidden | ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic
            );
            if !is_stored || !is_denied {
                return Err(refusal);
            }
            warnings.push(Warning {
                address: object.address.clone(),
                reason: "RightMissing".into(),
                message: format!(
                    "the stored declaration stays, but this client could not make it: {}",
                    refusal.message
                ),
            });
        }
        Ok(warnings)
    }

    /// Checks that a client may do by itself what the broker does for a reference.
    pub(super) async fn admit_reference(
        &self,
        caller: &Caller,
        reference: Reference<'_>,
    ) -> Result<(), Refusal> {
        let verbs: &[Verb] = match reference {
            Reference::Source(_) => &READING,
            Reference::DeadLetters(_) | Reference::DeadRoute(_) | Reference::Alternate(_) => {
                &[Verb::Publish, Verb::Manage]
            }
        };
        self.admit_by(caller, verbs, reference.address()).await?;
        if let Reference::DeadRoute(named @ Address::Queue { .. }) = reference
            && let Some(stream) = self.known_stream(named)
        {
            self.admit_by(caller, verbs, &stream).await?;
        }
        self.admit_pattern(caller, verbs[0], reference.address(), ALL_SUBJECTS)
            .await?;
        self.list_memory_queue(reference.address()).await?;
        Ok(())
    }

    /// How many queues and topics clients may have in a namespace.
    ///
    /// # Errors
    /// `NOT_ALLOWED` if they may have none.
    pub(crate) fn quota(&self, namespace: &str) -> Result<u32, Refusal> {
        match self.client_quotas().borrow().of(namespace) {
            0 => {
                let text = format!(
                    "clients may not declare, delete or bind queues and topics in namespace \
                     {namespace}: to allow it, set spec.tenancy.clientObjects of the \
                     BrokerCluster, or start the broker with --client-objects {namespace}=1000"
                );
                Err(Refusal::new(ErrorCode::NotAllowed, text).with("namespace", namespace))
            }
            quota => Ok(quota),
        }
    }
}

/// The refusal of a deletion whose task has ended without a result.
fn interrupted() -> Refusal {
    Refusal::new(ErrorCode::Internal, "the deletion was interrupted").unknown()
}

fn check_count(field: &str, count: usize) -> Result<(), Refusal> {
    let max = usize::try_from(MESSAGES_MAX).unwrap_or(usize::MAX);
    if (1..=max).contains(&count) {
        return Ok(());
    }
    Err(invalid(field, format!("are {count}; want 1 to {max}"))
        .with("limit", max.to_string())
        .with("actual", count.to_string()))
}

fn queue_binding(field: &str, wire: v1::QueueBinding) -> Result<QueueBinding, Refusal> {
    let mut binding = wire.binding.unwrap_or_default();
    if binding.pattern.is_empty() {
        EVERYTHING.clone_into(&mut binding.pattern);
    }
    Ok(QueueBinding {
        queue: topology::declarable(&wire.queue)?,
        binding: topology::binding(&format!("{field}.binding"), &binding)?,
    })
}
