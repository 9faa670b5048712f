//! Declares, deletes and binds queues and topics for clients, in namespaces where the cluster
//! allows it.

pub(crate) mod defaults;
mod overlay;
mod quotas;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use millrace_access::Verb;
use millrace_engine::catalogue::{Declared, DeclaredSpec, QueueBinding};
use millrace_node::{Deletion, MESSAGES_MAX, Wanted};
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, ErrorCode, Refusal};
use prost::Message as _;
use tokio::sync::oneshot;

use crate::argument::invalid;
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::read::READING;
use crate::tasks::Kind;
use crate::topology;

pub use quotas::{ClientQuotas, QuotasError};

/// A pattern that matches every subject.
const EVERYTHING: &str = "#";

impl Cluster {
    /// Creates queues and topics for a client, and compares those that exist with what it declares.
    /// Fields that the client has not set are not compared, and get defaults in new ones. Either
    /// all of them exist afterwards as declared, or nothing is created.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `DECLARED_DIFFERENTLY`, `INVALID_ARGUMENT`, `LIMIT_REACHED`, `ORPHANED`; a
    /// retryable refusal if the catalogue cannot be changed now.
    pub async fn declare(
        &self,
        caller: &Caller,
        objects: Vec<v1::TopologyObject>,
    ) -> Result<(), Refusal> {
        check_count("objects", objects.len())?;
        let (mut wanted, mut quotas) = (Vec::with_capacity(objects.len()), BTreeMap::new());
        for asked in objects {
            let object = topology::declared_by_client(&asked)?;
            self.admit_owner(caller, &object.address).await?;
            self.admit_dead_letters(caller, dead_letter_queue(&object))
                .await?;
            let namespace = object.address.namespace();
            quotas.insert(namespace.to_owned(), self.quota(namespace)?);
            let compare = move |existing: &Bytes| defaults::compare(&asked, existing);
            wanted.push(Wanted {
                object,
                compare: Arc::new(compare),
            });
        }
        self.broker().declare(&wanted, &quotas).await
    }

    /// Changes the settings of a queue that a client has declared. `change` may be called several
    /// times, because others can change the queue meanwhile.
    ///
    /// # Errors
    /// `NOT_ALLOWED` also if the queue belongs to a resource or file; `NO_SUCH_QUEUE`,
    /// `INVALID_ARGUMENT`; a retryable refusal as for `declare`.
    pub async fn redeclare(
        &self,
        caller: &Caller,
        address: &Address,
        change: impl Fn(&mut v1::QueueSpec) + Send + Sync,
    ) -> Result<(), Refusal> {
        let address = topology::declarable(&address.to_string())?;
        self.admit_owner(caller, &address).await?;
        self.quota(address.namespace())?;
        // Rights cannot be awaited inside of the change, so its target is found out before.
        let mut blank = v1::QueueSpec::default();
        change(&mut blank);
        let admitted = blank.dead_letter.and_then(|it| it.queue.parse().ok());
        self.admit_dead_letters(caller, admitted.as_ref()).await?;
        let changed = |existing: &Bytes| {
            let object = v1::TopologyObject::decode(existing.clone());
            let mut object = object.map_err(defaults::unreadable)?;
            let before = topology::declared_by_client(&object)?;
            if let Some(Spec::Queue(spec)) = &mut object.spec {
                change(spec);
            }
            let after = topology::declared_by_client(&object)?;
            let allowed = [None, admitted.as_ref(), dead_letter_queue(&before)];
            if !allowed.contains(&dead_letter_queue(&after)) {
                let text = "the right to the new dead-letter queue was not checked";
                return Err(Refusal::new(ErrorCode::Internal, text));
            }
            Ok(after)
        };
        self.broker().redeclare(&address, &changed).await
    }

    /// Deletes queues and topics that clients have declared: all of them, or none. Returns the
    /// addresses of those that existed. Continues even if the caller gives up, because a queue
    /// would otherwise stay frozen: it is frozen while the brokers check whether it is empty.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `NOT_EMPTY`, `INVALID_ARGUMENT`; a retryable refusal as for `declare`.
    pub async fn delete(
        &self,
        caller: &Caller,
        addresses: &[String],
        deletion: Deletion,
    ) -> Result<Vec<String>, Refusal> {
        check_count("addresses", addresses.len())?;
        let addresses = addresses.iter().map(|text| topology::declarable(text));
        let addresses: Vec<_> = addresses.collect::<Result<_, _>>()?;
        for address in &addresses {
            self.admit_owner(caller, address).await?;
            self.quota(address.namespace())?;
        }
        let (broker, (answer, deleted)) = (self.broker().clone(), oneshot::channel());
        self.tasks().spawn(Kind::Stream, "deletion", async move {
            // The receiver is gone if the caller has given up.
            answer.send(broker.delete(&addresses, deletion).await).ok();
            Ok::<(), Infallible>(())
        });
        let deleted = deleted.await.unwrap_or_else(|_| Err(interrupted()))?;
        Ok(deleted.iter().map(ToString::to_string).collect())
    }

    /// Makes and removes bindings for a client: all of them, or none. A binding that exists
    /// already, or does not exist any more, is left as it is.
    ///
    /// # Errors
    /// `NOT_ALLOWED`, `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`, `INVALID_ARGUMENT`, `LIMIT_REACHED`; a
    /// retryable refusal as for `declare`.
    pub async fn bind(
        &self,
        caller: &Caller,
        made: Vec<v1::QueueBinding>,
        removed: Vec<v1::QueueBinding>,
    ) -> Result<(), Refusal> {
        check_count("bindings", made.len() + removed.len())?;
        let decoded = |name: &str, bindings: Vec<v1::QueueBinding>| {
            let numbered = bindings.into_iter().enumerate();
            let decoded = numbered.map(|(n, one)| queue_binding(&format!("{name}[{n}]"), one));
            decoded.collect::<Result<Vec<_>, _>>()
        };
        let (made, removed) = (decoded("bindings", made)?, decoded("removed", removed)?);
        for one in made.iter().chain(&removed) {
            self.admit_owner(caller, &one.queue).await?;
            self.quota(one.queue.namespace())?;
        }
        for one in &made {
            // A binding copies the topic's messages to the queue, so the client needs the right to
            // read the topic.
            self.admit_by(caller, &READING, &one.binding.topic).await?;
        }
        self.broker().bind(made, removed).await
    }

    /// Checks that a client may put messages into the queue that it names for its dead letters.
    async fn admit_dead_letters(
        &self,
        caller: &Caller,
        target: Option<&Address>,
    ) -> Result<(), Refusal> {
        if let Some(target) = target {
            self.admit_by(caller, &[Verb::Publish, Verb::Manage], target)
                .await?;
        }
        Ok(())
    }

    /// How many queues and topics clients may have in a namespace.
    ///
    /// # Errors
    /// `NOT_ALLOWED` if they may have none.
    fn quota(&self, namespace: &str) -> Result<u32, Refusal> {
        match self.client_quotas().of(namespace) {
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

/// The dead-letter queue that a declaration names, if it is not the queue's own.
const fn dead_letter_queue(declared: &Declared) -> Option<&Address> {
    match &declared.spec {
        DeclaredSpec::Queue(queue) => queue.dead_letter.queue.as_ref(),
        DeclaredSpec::Topic(_) => None,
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
