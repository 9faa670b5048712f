//! Finds streams: stored topics with a label, which clients of RabbitMQ name like queues. A queue
//! of the same name comes first. These lookups check no rights; each use of their result does.

use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::rabbitmq::{STREAM_LABEL, STREAM_SUFFIX};
use millrace_types::{Address, ErrorCode, Refusal};
use prost::Message as _;

use crate::base::caller::Caller;
use crate::catalogue::{CatalogueLayer, memory_queue};

/// True if the topic has the label of a stream.
#[must_use]
pub fn is_stream(spec: &v1::TopicSpec) -> bool {
    let mut labels = spec.labels.iter();
    labels.any(|it| (&*it.name, &*it.value) == STREAM_LABEL)
}

impl CatalogueLayer {
    /// True if this node knows the queue, or the name is one that only queues have.
    #[must_use]
    pub fn knows_queue(&self, queue: &Address) -> bool {
        queue.name().starts_with(memory_queue::PREFIX)
            || self.broker().catalogue().borrow().lookup(queue).is_some()
    }

    /// The topic that a stream with the name of this queue has, or would get.
    #[must_use]
    pub fn stream_topic(&self, queue: &Address) -> Address {
        let [plain, beside] = ["", STREAM_SUFFIX].map(|suffix| Address::Topic {
            namespace: queue.namespace().to_owned(),
            name: [queue.name(), suffix].concat(),
        });
        let view = self.broker().catalogue().borrow().clone();
        let is_beside = self.knows_stream(&beside) && !self.knows_stream(&plain);
        match view.is_exchange(&plain) || is_beside {
            true => beside,
            false => plain,
        }
    }

    /// True if this node knows the topic as a stream.
    #[must_use]
    pub fn knows_stream(&self, topic: &Address) -> bool {
        let view = self.broker().catalogue().borrow().clone();
        let wire = view.lookup(topic).map(|it| it.wire.clone());
        let spec = wire.and_then(|it| v1::TopologyObject::decode(it).ok()?.spec);
        matches!(spec, Some(Spec::Topic(spec)) if is_stream(&spec))
    }

    /// The topic of the stream with the name of this queue, as far as this node knows.
    #[must_use]
    pub fn known_stream(&self, queue: &Address) -> Option<Address> {
        let topic = (!self.knows_queue(queue)).then(|| self.stream_topic(queue));
        topic.filter(|it| self.knows_stream(it))
    }

    /// Refuses a new queue that would get the messages which are published to a stream.
    pub(super) fn check_hides_no_stream(&self, new: &Address) -> Result<(), Refusal> {
        if new.is_queue() && self.known_stream(new).is_some() {
            let text = format!("{new} is not created: a stream has this name");
            return Err(Refusal::new(ErrorCode::DeclaredDifferently, text));
        }
        Ok(())
    }

    /// As `known_stream`, but asks the catalogue's leader about an unknown name.
    ///
    /// # Errors
    /// A retryable refusal if the catalogue cannot be read now.
    #[crate::boxed]
    pub async fn find_stream(
        &self,
        caller: &Caller,
        queue: &Address,
    ) -> Result<Option<Address>, Refusal> {
        let known = self.known_stream(queue);
        if known.is_some() || self.knows_queue(queue) {
            return Ok(known);
        }
        let current = || self.broker().current_catalogue();
        self.awaiting_catalogue(caller, current).await?;
        Ok(self.known_stream(queue))
    }
}
