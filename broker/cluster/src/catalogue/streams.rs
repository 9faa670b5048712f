//! Finds streams for the fronts. These lookups check no rights; each use of their result does.

use millrace_types::{Address, ErrorCode, Refusal};

use crate::base::caller::Caller;
use crate::catalogue::{CatalogueLayer, memory_queue};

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
        self.broker().catalogue().borrow().stream_topic(queue)
    }

    /// The topic that an exchange of RabbitMQ's clients has or would get, by its plain address.
    #[must_use]
    pub fn exchange_topic(&self, plain: Address) -> Address {
        self.broker().catalogue().borrow().exchange_topic(plain)
    }

    /// True if YAML declares the queue or topic, as far as this node knows.
    #[must_use]
    pub fn is_from_yaml(&self, address: &Address) -> bool {
        self.broker().catalogue().borrow().is_from_yaml(address)
    }

    /// True if this node knows the topic as a stream.
    #[must_use]
    pub fn knows_stream(&self, topic: &Address) -> bool {
        self.broker().catalogue().borrow().is_stream(topic)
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
