//! Counts the copies that bound queues will make of the messages of a stored topic. They are never
//! refused, so the publish or the binding that causes them is.
//!
//! A publish does not count the copies for other namespaces: a subscriber must not stop it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use millrace_engine::catalogue::{BindingStart, QueueBinding};
use millrace_node::CatalogueView;
use millrace_proto::v1;
use millrace_types::{Address, Refusal};
use prost::Message as _;

use crate::auth::AuthLayer;
use crate::base::amount::{Amount, OutgoingBatch};

impl AuthLayer {
    /// The catalogue, if the copies of a message for this address count against a limit.
    fn counting_copies(&self, address: &Address) -> Option<Arc<CatalogueView>> {
        let quotas = self.quotas();
        if address.is_queue()
            || !quotas.are_enforced()
            || !quotas.book().limits_bytes(address.namespace())
        {
            return None;
        }
        let view = self.broker().catalogue().borrow().clone();
        view.has_subscribers(address).then_some(view)
    }

    /// Size of the copies that bound queues will make of these messages; 0 without a limit.
    pub(crate) fn copied_bytes<'a>(
        &self,
        address: &Address,
        messages: impl IntoIterator<Item = &'a v1::Message>,
    ) -> u64 {
        self.counting_copies(address).map_or(0, |view| {
            let copied = |it: &v1::Message| it.encoded_len() * view.subscribers_of(address, it);
            messages.into_iter().map(copied).sum::<usize>() as u64
        })
    }

    /// What checked batches count as, with the bytes of their copies.
    pub(crate) fn amount_with_copies(
        &self,
        address: &Address,
        batches: &[OutgoingBatch],
    ) -> Amount {
        let mut amount = Amount::of_checked(batches);
        let Some(view) = self.counting_copies(address) else {
            return amount;
        };
        for one in batches {
            let mut records = one.batch.records.clone();
            let copies = |message: &v1::Message| view.subscribers_of(address, message);
            let copied = (0..one.batch.count).map(|_| {
                let message = v1::Message::decode_length_delimited(&mut records).ok()?;
                Some(message.encoded_len() * copies(&message))
            });
            // Compressed records count as messages without subject and headers.
            let compressed = || one.batch.records.len() * copies(&v1::Message::default());
            amount.bytes += copied.sum::<Option<usize>>().unwrap_or_else(compressed) as u64;
        }
        amount
    }

    /// Counts what new bindings may copy of the messages that their topics keep already.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`.
    pub(crate) async fn charge_replays(&self, made: &[QueueBinding]) -> Result<(), Refusal> {
        if !self.quotas().are_enforced() {
            return Ok(());
        }
        let view = self.broker().catalogue().borrow().clone();
        let topology = view.topology()?;
        let replays = made.iter().filter(|one| {
            one.binding.start != BindingStart::Now
                && !topology.refers(&one.queue, one.binding.reference())
                && self.quotas().book().limits_bytes(one.queue.namespace())
        });
        let pairs: BTreeSet<_> = replays.map(|it| (&it.queue, &it.binding.topic)).collect();
        let mut kept: BTreeMap<&Address, u64> = BTreeMap::new();
        let mut sizes: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (queue, topic) in pairs {
            let bytes = match kept.get(topic) {
                Some(bytes) => *bytes,
                None => self.broker().topic_bytes(topic).await,
            };
            kept.insert(topic, bytes);
            sizes.entry(queue.namespace()).or_default().push(bytes);
        }
        let mut book = self.quotas().book();
        let mut sizes = sizes.iter();
        sizes.try_for_each(|(namespace, sizes)| book.expect(namespace, sizes, Instant::now()))
    }
}
