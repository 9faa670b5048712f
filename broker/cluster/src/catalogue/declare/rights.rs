//! Decides what the verb `declare` is needed for, and what it is not enough for.
//!
//! Programs declare and bind everything at each start, so what exists already needs any right and
//! no quota. `declare` alone neither brings messages into another's queue nor out of any queue.

use std::collections::BTreeMap;

use millrace_access::{Mode, Verb};
use millrace_engine::catalogue::{DeclaredSpec, Origin, QueueBinding, Reference};
use millrace_node::{Wanted, Warning};
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::rabbitmq::stream_topics;
use millrace_types::{Address, Refusal};
use prost::Message as _;

use crate::auth::authorize::{SENDING, TAKING, VERBS};
use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;
use crate::catalogue::hiding::check_sqs_name;

/// Feature level from which a queue names its creator.
const CREATOR_LEVEL: u32 = 5;

impl CatalogueLayer {
    /// Compares the objects that exist, and creates the others. Returns warnings about rights.
    pub(super) async fn create_missing(
        &self,
        caller: &Caller,
        wanted: &[Wanted],
    ) -> Result<Vec<Warning>, Refusal> {
        let (mut existing, mut new, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
        for one in wanted {
            let address = &one.object.address;
            if self.origin(address).is_some() {
                self.admit_declaring(caller, &VERBS, address).await?;
                existing.push(one.clone());
            } else {
                self.admit_owner(caller, address).await?;
                // The name may be that of another connection's queue in memory.
                self.list_memory_queue(address).await?;
                new.push(one.clone());
            }
            warnings.extend(self.admit_references(caller, &one.object).await?);
        }
        if !existing.is_empty() {
            let compare = || self.broker().compare(&existing);
            let gone = self.awaiting_catalogue(caller, compare).await?;
            // A reference that was let through as stored needs its right in a new object.
            for one in existing
                .iter()
                .filter(|it| gone.contains(&it.object.address))
            {
                let address = &one.object.address;
                self.admit_owner(caller, address).await?;
                for reference in one.object.spec.references(&[]) {
                    self.admit_dead_letters(caller, address, reference).await?;
                    self.admit_reference(caller, reference).await?;
                }
                new.push(one.clone());
            }
        }
        let mut quotas = BTreeMap::new();
        for namespace in new.iter().map(|one| one.object.address.namespace()) {
            quotas.insert(namespace.to_owned(), self.quota(namespace)?);
        }
        if !new.is_empty() {
            self.name_creator(caller, &mut new).await?;
            for one in &mut new {
                self.check_hides_no_stream(&one.object.address)?;
                check_sqs_name(&self.broker().catalogue().borrow(), &one.object, wanted)?;
                one.object = self.govern(one.object.clone())?;
            }
            let declare = || self.broker().declare(&new, &quotas);
            self.awaiting_catalogue(caller, declare).await?;
        }
        Ok(warnings)
    }

    /// True if all of these bindings exist, and the caller has any right to their queues.
    pub(super) async fn are_bound(
        &self,
        caller: &Caller,
        bindings: &[QueueBinding],
    ) -> Result<bool, Refusal> {
        let view = self.broker().catalogue().borrow().clone();
        let is_known = |one| view.topology().is_ok_and(|it| it.has_binding(one));
        if !bindings.iter().all(is_known) {
            return Ok(false);
        }
        for one in bindings {
            self.admit_declaring(caller, &VERBS, &one.queue).await?;
            self.check_owner(caller, &one.queue)?;
        }
        let confirm = || self.broker().has_bindings(bindings);
        self.awaiting_catalogue(caller, confirm).await
    }

    /// Checks that a caller which binds a queue has created it, or may add messages.
    pub(crate) async fn admit_filling(
        &self,
        caller: &Caller,
        queue: &Address,
    ) -> Result<(), Refusal> {
        if self.origin(queue).is_none() {
            // This node may not have heard of the queue yet.
            self.awaiting_catalogue(caller, || self.broker().find(queue))
                .await?;
        }
        self.check_owner(caller, queue)?;
        if !self.may_be_creator(caller, queue) {
            self.admit_by(&caller.doing("bind"), &SENDING, queue)
                .await?;
        }
        Ok(())
    }

    /// Writes the caller's name into the declarations of new queues, and the streams that it may
    /// send dead letters to. A stream can be declared after the queue.
    async fn name_creator(&self, caller: &Caller, new: &mut [Wanted]) -> Result<(), Refusal> {
        if self.broker().feature_level() < CREATOR_LEVEL {
            return Ok(());
        }
        for one in new.iter_mut().map(|one| &mut one.object) {
            let Ok(mut object) = v1::TopologyObject::decode(one.wire.clone()) else {
                continue;
            };
            let Some(Spec::Queue(spec)) = &mut object.spec else {
                continue;
            };
            spec.creator = self.known_user(caller).unwrap_or_default();
            spec.dead_letter_streams.clear();
            for topic in possible_streams(&one.spec) {
                if self.may_use(caller, &SENDING, &topic).await? {
                    spec.dead_letter_streams.push(topic.name().to_owned());
                }
            }
            one.wire = object.encode_to_vec().into();
        }
        Ok(())
    }

    /// Decides without recording a refusal, because the caller has not asked for this.
    pub(crate) async fn may_use(
        &self,
        caller: &Caller,
        verbs: &[Verb; 2],
        topic: &Address,
    ) -> Result<bool, Refusal> {
        if self.access().mode() != Mode::Enforce || caller.was_decided(Mode::Enforce) {
            return Ok(true);
        }
        let principal = self.identity(caller).await?;
        match self.decide(caller, &principal, verbs, topic).await {
            Err(unknown) if unknown.code.is_retryable() => Err(unknown),
            Err(_) => Ok(false),
            allowed => {
                self.record(caller, &principal, verbs, topic, &allowed);
                Ok(true)
            }
        }
    }

    /// True for the queue of a client, unless it names another creator.
    fn may_be_creator(&self, caller: &Caller, queue: &Address) -> bool {
        let view = self.broker().catalogue().borrow().clone();
        let object = view.lookup(queue);
        let object = object.filter(|it| !it.orphaned && *it.origin == Origin::Client);
        match object.and_then(|it| v1::TopologyObject::decode(it.wire.clone()).ok()?.spec) {
            Some(Spec::Queue(spec)) => {
                spec.creator.is_empty() || Some(spec.creator) == self.known_user(caller)
            }
            _ => false,
        }
    }

    /// Checks that a caller which says where a queue's dead letters go may take its messages.
    pub(super) async fn admit_dead_letters(
        &self,
        caller: &Caller,
        queue: &Address,
        reference: Reference<'_>,
    ) -> Result<(), Refusal> {
        if queue.is_queue() && !matches!(reference, Reference::Source(_)) {
            self.admit_by(caller, &TAKING, queue).await?;
        }
        Ok(())
    }

    /// The origin of a queue or topic that is in use, as far as this node knows.
    pub(crate) fn origin(&self, address: &Address) -> Option<Origin> {
        let view = self.broker().catalogue().borrow().clone();
        let object = view.lookup(address).filter(|object| !object.orphaned)?;
        Some(object.origin.clone())
    }
}

/// The topics that get a queue's dead letters if they are streams. The name `*` stands for all.
pub(crate) fn possible_streams(spec: &DeclaredSpec) -> Vec<Address> {
    let mut topics = Vec::new();
    for reference in spec.references(&[]) {
        if let Reference::DeadRoute(named @ Address::Queue { .. }) = reference {
            topics.extend(stream_topics(named));
            topics.truncate(if named.name() == "*" { 1 } else { 2 });
        }
    }
    topics
}
