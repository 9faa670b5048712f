//! Counts refusals by reason, at the node that the client is connected to. Each refused message of
//! a batch counts. Calls that another node forwarded are counted there.

use axum::http::HeaderMap;
use millrace_cluster::{Entries, detail};
use millrace_front::Refusals;
use millrace_proto::v1;
use millrace_types::ErrorCode;
use smallvec::SmallVec;
use tonic::{Code, Status};

/// Reads refusals from the answers of gRPC. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct RefusalCounter(pub(crate) Refusals);

/// Number of messages in each entry of a publish.
#[derive(Debug)]
pub(crate) struct Weights(SmallVec<u32, 2>);

impl RefusalCounter {
    fn add(&self, reason: &str, count: u64) {
        let mut codes = ErrorCode::ALL.into_iter();
        if let Some(code) = codes.find(|code| code.reason() == reason) {
            self.0.add(code, count);
        }
    }

    /// Counts a call or stream if its headers or trailers say that it was refused.
    pub(crate) fn ended(&self, headers: &HeaderMap) {
        let status = headers.get("grpc-status");
        if status.is_none_or(|status| status == "0") {
            return;
        }
        let Some(status) = Status::from_header_map(headers) else {
            return;
        };
        match detail(&status) {
            Some(error) => self.add(&error.reason, 1),
            // The transport itself refuses messages that are too large. Such a refusal has no typed
            // error, so its reason is added here.
            None if status.code() == Code::OutOfRange => {
                self.add(ErrorCode::MessageTooLarge.reason(), 1);
            }
            None => {}
        }
    }

    /// Counts the messages that a publish did not store.
    pub(crate) fn published(&self, weights: &Weights, results: &[v1::PublishResult]) {
        for (n, result) in results.iter().enumerate() {
            if let Some(v1::publish_result::Outcome::Refused(error)) = &result.outcome {
                let messages = weights.0.get(n).copied().unwrap_or(1);
                self.add(&error.reason, messages.into());
            }
        }
    }
}

impl Weights {
    /// The number of messages in each batch. If the entries are single messages, the list is empty,
    /// and each entry counts as one.
    pub(crate) fn of(entries: &Entries) -> Self {
        Self(entries.batches().iter().map(|batch| batch.count).collect())
    }

    /// The number of messages in the entries that were not refused.
    pub(crate) fn acknowledged(&self, results: &[v1::PublishResult]) -> u64 {
        let weight = |(n, result): (usize, &v1::PublishResult)| match result.outcome {
            Some(v1::publish_result::Outcome::Refused(_)) => 0,
            _ => u64::from(self.0.get(n).copied().unwrap_or(1)),
        };
        results.iter().enumerate().map(weight).sum()
    }
}

#[cfg(test)]
mod tests {
    use millrace_types::Refusal;

    use super::*;
    use crate::convert;

    fn count(refusals: &RefusalCounter, code: ErrorCode) -> u64 {
        refusals.0.count(code)
    }

    #[test]
    fn a_refused_batch_counts_with_all_its_messages() {
        let refusals = RefusalCounter::default();
        let full = || convert::refused(Refusal::new(ErrorCode::QueueFull, "full"));
        let batch = |count| v1::RecordBatch {
            count,
            ..v1::RecordBatch::default()
        };
        let batches = Entries::new(Vec::new(), vec![batch(5), batch(2)]).unwrap();
        refusals.published(&Weights::of(&batches), &[full(), full()]);
        assert_eq!(count(&refusals, ErrorCode::QueueFull), 7);
        let singles = Entries::new(vec![v1::Message::default()], Vec::new()).unwrap();
        refusals.published(&Weights::of(&singles), &[full()]);
        assert_eq!(count(&refusals, ErrorCode::QueueFull), 8);
        assert_eq!(count(&refusals, ErrorCode::NoSuchQueue), 0);
    }

    #[test]
    fn a_call_that_ends_with_a_refusal_counts_once() {
        let refusals = RefusalCounter::default();
        let status = crate::status::status(Refusal::new(ErrorCode::NoSuchQueue, "unknown"));
        let (headers, ()) = status.into_http::<()>().into_parts();
        refusals.ended(&headers.headers);
        assert_eq!(count(&refusals, ErrorCode::NoSuchQueue), 1);
    }
}
