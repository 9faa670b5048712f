//! Sends the messages of a call or stream to the shard in which they wait for a delayed exchange.

use millrace_node::{Batch, Taken};
use millrace_proto::v1;
use millrace_proto::v1::publish_result::Outcome;
use millrace_types::Refusal;
use prost::Message as _;

use super::{Publish, PublishLayer, Published, dedup};
use crate::base::caller::Caller;
use crate::base::{argument, failed, wire};
use crate::forward::operation::{Operation, Place, operate};

pub(crate) struct PublishDelayed;

impl Operation for PublishDelayed {
    const NAME: &'static str = "PublishDelayed";
    const IS_READ_ONLY: bool = false;
    type Layer = PublishLayer;
    type Request = v1::PublishRequest;
    type Reply = v1::PublishResponse;

    async fn run(
        cluster: &PublishLayer,
        _: &Caller,
        request: v1::PublishRequest,
    ) -> Result<v1::PublishResponse, Refusal> {
        let exchange = argument::address(&request.address)?;
        let batches = request
            .batches
            .into_iter()
            .map(batch)
            .collect::<Result<_, _>>()?;
        let results = cluster.broker().publish_delayed(&exchange, batches).await;
        // Only the refusal of a whole operation is repeated at the next leader.
        if let Some(first @ Err(refusal)) = results.first()
            && results.iter().all(|it| it == first)
        {
            return Err(refusal.clone());
        }
        let results = results.into_iter().map(encode).collect();
        Ok(v1::PublishResponse { results })
    }
}

impl PublishLayer {
    /// Returns one result for each batch of the copies.
    pub(super) async fn delay(&self, caller: &Caller, copies: Publish) -> Vec<Published> {
        let request = v1::PublishRequest {
            address: copies.address.to_string(),
            batches: copies.entries.batches().to_vec(),
            ..v1::PublishRequest::default()
        };
        let sending = async {
            let place = Place::LeaderOf(self.broker().delay_shard(&copies.address)?);
            operate::<PublishDelayed>(self, caller, place, request).await
        };
        match sending.await {
            Ok(reply) => reply.results.into_iter().map(wire::published).collect(),
            Err(refusal) => vec![Err(refusal); copies.entries.len()],
        }
    }
}

/// A message with a dedup id is alone in its batch.
fn batch(wire: v1::RecordBatch) -> Result<Batch, Refusal> {
    let first = v1::Message::decode_length_delimited(wire.records.clone()).ok();
    let id = first.map(|it| it.dedup_id).filter(|id| !id.is_empty());
    Ok(Batch {
        dedup: dedup::of_batch("batches", &wire, id.as_deref())?,
        partition: None,
        count: wire.count,
        records: wire.records,
        pipeline: None,
        produced: None,
        is_packed: false,
    })
}

/// The offsets only say that the batch is synced: no client can use them.
fn encode(result: Published) -> v1::PublishResult {
    let outcome = Some(match result {
        Ok(stored) => Outcome::Acknowledged(v1::Acknowledgement {
            offsets: Some(Default::default()),
            duplicate: matches!(stored.taken, Taken::Repeated(_)),
            replicas: stored.replicas,
            ..v1::Acknowledgement::default()
        }),
        Err(refusal) => Outcome::Refused(failed::error(refusal)),
    });
    v1::PublishResult { outcome }
}
