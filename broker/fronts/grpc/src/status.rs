//! Converts refusals to gRPC statuses. `ErrorCode::grpc_code` gives the code, and the detail is a
//! `millrace.v1.Error`. Clients should use its reason, never the text. This is the only place that
//! does this conversion.

use millrace_cluster::DETAIL_TYPE_URL;
use millrace_types::Refusal;
use prost::Message as _;
use tonic::{Code, Status};

use crate::convert;

/// Returns the status that ends a call with this refusal.
#[must_use]
pub fn status(refusal: Refusal) -> Status {
    let code = refusal.code.grpc_code();
    let error = convert::error(refusal);
    let text = error.message.clone();
    let detail = prost_types::Any {
        type_url: DETAIL_TYPE_URL.to_owned(),
        value: error.encode_to_vec(),
    };
    let rich = tonic_types::pb::Status {
        code,
        message: text.clone(),
        details: vec![detail],
    };
    Status::with_details(Code::from_i32(code), text, rich.encode_to_vec().into())
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1;
    use millrace_types::ErrorCode;

    use super::*;

    #[test]
    fn a_status_fits_the_trailers_that_common_clients_take() {
        for letter in ["a", "é", "%", "\u{1f600}"] {
            let long = letter.repeat(20_000);
            let mut refusal = Refusal::new(ErrorCode::InvalidArgument, long.clone());
            for fact in ["address", "field", "limit", "actual", "leader_address"] {
                refusal = refusal.with(fact, long.clone());
            }
            let mut headers = axum::http::HeaderMap::new();
            status(refusal).add_header(&mut headers).unwrap();
            // Size of the headers as HTTP/2 defines it (RFC 9113 §6.5.2).
            let entries = headers
                .iter()
                .map(|(name, value)| name.as_str().len() + value.len() + 32);
            let bytes: usize = entries.sum();
            assert!(bytes < 8 << 10, "{bytes} bytes of {letter:?}");
        }
    }

    #[test]
    fn a_refusal_travels_as_the_one_detail_of_its_status() {
        let refusal = Refusal::new(ErrorCode::QueueFull, "queue/a/b is full")
            .with("limit", "10")
            .retry_after_millis(1500);
        let status = status(refusal);
        assert_eq!(status.code(), Code::ResourceExhausted);

        let rich = tonic_types::pb::Status::decode(status.details()).unwrap();
        assert_eq!(rich.details.len(), 1);
        assert_eq!(rich.details[0].type_url, DETAIL_TYPE_URL);
        let error = v1::Error::decode(rich.details[0].value.as_slice()).unwrap();
        assert_eq!(error.reason, "QUEUE_FULL");
        assert_eq!(error.applied(), v1::Applied::NotApplied);
        assert_eq!(error.metadata["limit"], "10");
        let retry_after = error.retry_after.unwrap();
        assert_eq!((retry_after.seconds, retry_after.nanos), (1, 500_000_000));
    }
}
