//! Asks the coordinator once for all transactional batches of a Produce request. No answer is kept
//! for the next request: in the old protocol, a batch does not tell which transaction it is of.

use millrace_cluster::{Layout, ProducerEpoch, Ticket};
use millrace_records::KafkaBatch;
use millrace_types::{ErrorCode, Refusal};

use super::TopicBatches;
use crate::call::Call;
use crate::transactions::{enlisting, participant, ticket};

/// The first version of Produce that adds its partitions to the transaction.
const ADDS_SINCE: i16 = 12;

/// The producer of a request with the coordinator's answer; `None` outside of a transaction.
#[derive(Default)]
pub(super) struct RequestTicket(Option<(ProducerEpoch, Result<Ticket, Refusal>)>);

impl RequestTicket {
    pub(super) async fn new(call: &Call, id: &str, topics: &[TopicBatches]) -> Self {
        let (mut first, mut participants) = (None, Vec::new());
        for topic in topics {
            for (index, batch) in &topic.batches {
                if let (Ok(layout), Ok(batch)) = (&topic.layout, batch)
                    && let Some(producer) = producer(batch)
                    && let Ok(participant) = participant(layout, *index)
                {
                    first.get_or_insert(producer);
                    participants.push(participant);
                }
            }
        }
        let Some(first) = first else {
            return Self::default();
        };
        let answer = ticket(call, id, first, participants, enlisting(call, ADDS_SINCE));
        Self(Some((first, answer.await)))
    }

    /// The ticket for a batch of the request; `None` if the batch is not transactional.
    pub(super) fn ticket(
        &self,
        batch: &KafkaBatch,
        layout: &Layout,
        index: i32,
    ) -> Result<Option<Ticket>, Refusal> {
        let Some(producer) = producer(batch) else {
            return Ok(None);
        };
        participant(layout, index)?;
        let text = match &self.0 {
            Some((first, answer)) if *first == producer => return answer.clone().map(Some),
            Some(_) => "the transactional batches of a request differ in producer id or epoch",
            None => "a batch is transactional, and its request has no transactional id",
        };
        Err(Refusal::new(ErrorCode::InvalidArgument, text))
    }
}

fn producer(batch: &KafkaBatch) -> Option<ProducerEpoch> {
    let first = batch.producer.filter(|_| batch.is_transactional())?;
    let (id, epoch) = (first.id, first.epoch);
    Some(ProducerEpoch { id, epoch })
}
