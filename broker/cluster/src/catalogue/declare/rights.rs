//! Decides what the verb `declare` is needed for, and what it is not enough for.
//!
//! Programs declare and bind everything at each start, so what exists already needs any right and
//! no quota. `declare` alone neither brings messages into another's queue nor out of any queue.

use std::collections::BTreeMap;

use millrace_engine::catalogue::{Origin, QueueBinding, Reference};
use millrace_node::{Wanted, Warning};
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, Refusal};
use prost::Message as _;

use crate::auth::authorize::{SENDING, TAKING, VERBS};
use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;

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
            self.name_creator(caller, &mut new);
            for one in &mut new {
                self.check_hides_no_stream(&one.object.address)?;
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

    /// Writes the caller's name into the declarations of new queues.
    fn name_creator(&self, caller: &Caller, new: &mut [Wanted]) {
        let has_level = self.broker().feature_level() >= CREATOR_LEVEL;
        let Some(user) = self.known_user(caller).filter(|_| has_level) else {
            return;
        };
        for wire in new.iter_mut().map(|one| &mut one.object.wire) {
            if let Ok(mut object) = v1::TopologyObject::decode(wire.clone())
                && let Some(Spec::Queue(spec)) = &mut object.spec
            {
                spec.creator.clone_from(&user);
                *wire = object.encode_to_vec().into();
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
