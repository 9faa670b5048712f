//! Finds streams: stored topics with a label, which clients of RabbitMQ name like queues. A queue
//! of the same name comes first.

use millrace_engine::OutboxTarget;
use millrace_engine::catalogue::{DeadRoute, Origin};
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::Address;
use millrace_types::rabbitmq::{EXCHANGE_SUFFIX, STREAM_LABEL, stream_topics};
use prost::Message as _;

use super::catalogue_view::CatalogueView;

/// True if the topic has the label of a stream.
#[must_use]
pub fn is_stream(spec: &v1::TopicSpec) -> bool {
    let mut labels = spec.labels.iter();
    labels.any(|it| (&*it.name, &*it.value) == STREAM_LABEL)
}

/// As `CatalogueView::may_route`, for a queue that was deleted.
pub(crate) fn may_route_deleted(queue: &OutboxTarget, route: &DeadRoute, stream: &Address) -> bool {
    let declaration = v1::TopologyObject::decode(queue.declaration.clone());
    !queue.is_from_client
        || declaration.is_ok_and(|it| !it.uid.is_empty() || allows(it, route, stream))
}

fn allows(queue: v1::TopologyObject, route: &DeadRoute, stream: &Address) -> bool {
    let Some(Spec::Queue(spec)) = queue.spec else {
        return false;
    };
    let own = spec.dead_letter.unwrap_or_default();
    let is_of_policy = !own.by_subject || own.subject != route.subject;
    let mut allowed = spec.dead_letter_streams.iter();
    is_of_policy || allowed.any(|it| it == "*" || it == stream.name())
}

impl CatalogueView {
    /// The topic that a stream with the name of this queue has, or would get.
    #[must_use]
    pub fn stream_topic(&self, queue: &Address) -> Address {
        let [plain, beside] = stream_topics(queue);
        let is_beside = self.is_stream(&beside) && !self.is_stream(&plain);
        match self.is_exchange(&plain) || is_beside {
            true => beside,
            false => plain,
        }
    }

    /// The topic that an exchange of RabbitMQ's clients has or would get, by its plain address.
    #[must_use]
    pub fn exchange_topic(&self, plain: Address) -> Address {
        let is_taken = match self.lookup(&plain) {
            Some(it) if it.is_exchange() => return plain,
            Some(_) => match self.declaration(&plain).and_then(|it| it.spec) {
                Some(Spec::Topic(spec)) if spec.takes_policies && is_stream(&spec) => true,
                _ => return plain,
            },
            None if plain.name().starts_with("amq.") => return plain,
            None => false,
        };
        let beside = Address::Topic {
            namespace: plain.namespace().to_owned(),
            name: [plain.name(), EXCHANGE_SUFFIX].concat(),
        };
        match is_taken || self.is_exchange(&beside) {
            true => beside,
            false => plain,
        }
    }

    /// True if the topic is a stream.
    #[must_use]
    pub fn is_stream(&self, topic: &Address) -> bool {
        let spec = self.declaration(topic).and_then(|it| it.spec);
        matches!(spec, Some(Spec::Topic(spec)) if is_stream(&spec))
    }

    /// The topic of the stream with the name of this queue, unless the queue exists.
    #[must_use]
    pub fn stream(&self, queue: &Address) -> Option<Address> {
        let topic = self
            .lookup(queue)
            .is_none()
            .then(|| self.stream_topic(queue));
        topic.filter(|it| self.is_stream(it))
    }

    /// True if YAML declares the object, here or in the cluster that a link has copied it from.
    #[must_use]
    pub fn is_from_yaml(&self, address: &Address) -> bool {
        self.lookup(address)
            .is_some_and(|it| *it.origin != Origin::Client)
            || self
                .declaration(address)
                .is_some_and(|it| !it.uid.is_empty())
    }

    /// True if whoever gave a queue its route by subject may publish to a stream. YAML may, and a
    /// client cannot set a policy without that right.
    pub(crate) fn may_route(&self, queue: &Address, route: &DeadRoute, stream: &Address) -> bool {
        let declaration = self.declaration(queue);
        declaration.is_some_and(|it| allows(it, route, stream)) || self.is_from_yaml(queue)
    }

    fn declaration(&self, address: &Address) -> Option<v1::TopologyObject> {
        v1::TopologyObject::decode(self.lookup(address)?.wire.clone()).ok()
    }
}
