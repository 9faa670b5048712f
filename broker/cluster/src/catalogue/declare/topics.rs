//! Changes the settings of a topic, and tries out a change or a creation without making it.

use bytes::Bytes;
use millrace_engine::catalogue::{Declared, Origin, of_resource};
use millrace_node::check_level;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, ErrorCode, Refusal};
use prost::Message as _;

use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::base::topology;
use crate::base::topology::defaults::unreadable;
use crate::catalogue::CatalogueLayer;

/// Changes the settings of a topic, or refuses to.
type TopicChange<'a> = dyn Fn(&mut v1::TopicSpec) -> Result<(), Refusal> + Send + Sync + 'a;

impl CatalogueLayer {
    /// Changes the settings of a topic that a client has declared. `change` may be called several
    /// times, because others can change the topic meanwhile. Bound queues and subscriptions get new
    /// partitions, too.
    ///
    /// # Errors
    /// The refusal of `change`; `NOT_ALLOWED` also if the topic belongs to a resource or file;
    /// `NO_SUCH_TOPIC`, `INVALID_ARGUMENT`; a retryable refusal as for `declare`.
    #[crate::boxed]
    pub async fn change_topic(
        &self,
        caller: &Caller,
        address: &Address,
        change: &TopicChange<'_>,
    ) -> Result<(), Refusal> {
        let caller = &caller.doing("change");
        self.admit_change(caller, address).await?;
        let changed = |existing: &Bytes| self.govern(changed(existing, change)?);
        let quota = Some(self.quota(address.namespace())?);
        let redeclare = || self.broker().redeclare_within(address, &changed, quota);
        self.awaiting_catalogue(caller, redeclare).await?;
        self.warn([address]);
        Ok(())
    }

    /// Checks what `change_topic` would do, as far as this node knows, and changes nothing.
    ///
    /// # Errors
    /// As `change_topic`, except for limits of the whole cluster.
    #[crate::boxed]
    pub async fn check_topic_change(
        &self,
        caller: &Caller,
        address: &Address,
        change: &TopicChange<'_>,
    ) -> Result<(), Refusal> {
        self.admit_change(&caller.doing("change"), address).await?;
        let view = self.broker().catalogue().borrow().clone();
        changed(view.require(address)?.wire, change).map(drop)
    }

    /// Checks that a client could create a topic with `declare`, and creates nothing.
    ///
    /// # Errors
    /// As `declare`, except for limits on the number of objects.
    #[crate::boxed]
    pub async fn check_creation(
        &self,
        caller: &Caller,
        object: &v1::TopologyObject,
    ) -> Result<(), Refusal> {
        let declared = topology::declared_by_client(object)?;
        let address = &declared.address;
        check_topic(address)?;
        self.admit_owner(&caller.doing("declare"), address).await?;
        self.quota(address.namespace())?;
        let level = self.broker().feature_level();
        declared.needs().map_or(Ok(()), |it| check_level(level, it))
    }

    /// Checks that the caller may change a topic, and that the topic belongs to clients.
    async fn admit_change(&self, caller: &Caller, address: &Address) -> Result<(), Refusal> {
        check_topic(address)?;
        self.admit_owner(caller, address).await?;
        self.check_streams_level("changing a topic")?;
        let find = || self.broker().find(address);
        self.awaiting_catalogue(caller, find).await?;
        let view = self.broker().catalogue().borrow().clone();
        let existing = view.require(address)?;
        if *existing.origin != Origin::Client {
            return Err(of_resource(address));
        }
        if existing.orphaned {
            let text = format!("{address} is being deleted");
            let refusal = Refusal::new(ErrorCode::Orphaned, text);
            return Err(refusal.with("address", address.to_string()));
        }
        self.quota(address.namespace()).map(drop)
    }
}

fn check_topic(address: &Address) -> Result<(), Refusal> {
    if !address.is_queue() {
        return Ok(());
    }
    let text = format!("{address} is not a topic; this call works on a topic");
    Err(Refusal::new(ErrorCode::WrongKind, text).with("address", address.to_string()))
}

/// The declaration of a topic after a change. `existing` is its encoded `TopologyObject`.
fn changed(
    existing: &Bytes,
    change: impl Fn(&mut v1::TopicSpec) -> Result<(), Refusal>,
) -> Result<Declared, Refusal> {
    let mut object = v1::TopologyObject::decode(existing.clone()).map_err(unreadable)?;
    if let Some(Spec::Topic(spec)) = &mut object.spec {
        let (before, mut fixed) = (spec.partitions, spec.clone());
        change(spec)?;
        // Of an exchange, only the data of its front can change.
        if let (Some(old), Some(new)) = (&mut fixed.exchange, &spec.exchange) {
            old.client_data = new.client_data.clone();
        }
        if (fixed.exchange.is_some() || spec.exchange.is_some()) && fixed != *spec {
            let text = "cannot be changed; delete the exchange and declare it again";
            return Err(invalid("topic.exchange", text).with("address", object.address));
        }
        if spec.partitions < before {
            let text = format!("cannot shrink from {before} to {}", spec.partitions);
            return Err(invalid("topic.partitions", text).with("address", object.address));
        }
        if spec.max_message_bytes == 0 {
            // The declaration would get the default in its place.
            return Err(invalid("topic.max_message_bytes", "is 0; want at least 1"));
        }
    }
    topology::declared_by_client(&object)
}
