//! Converts the acknowledgement that a publish asks for, and the durability that its answer
//! reports.

use millrace_cluster::argument::invalid;
use millrace_cluster::{Acknowledge, Guarantee, Taken};
use millrace_proto::v1;
use millrace_proto::v1::publish_result::Outcome;
use millrace_types::Refusal;
use tonic::metadata::MetadataMap;

/// Decodes the acknowledgement that a request asks for.
///
/// # Errors
/// `INVALID_ARGUMENT` for an unknown value. The default could be weaker than what the client asked
/// for.
pub(crate) fn acknowledge(wish: i32) -> Result<Acknowledge, Refusal> {
    match v1::Acknowledge::try_from(wish) {
        Ok(v1::Acknowledge::Unspecified) => Ok(Acknowledge::AsDeclared),
        Ok(v1::Acknowledge::OnReceipt) => Ok(Acknowledge::OnReceipt),
        Ok(v1::Acknowledge::OnSync) => Ok(Acknowledge::OnSync),
        Err(_) => Err(invalid("acknowledge", format!("{wish} is not known"))),
    }
}

/// Durability that is reported for a batch.
pub(crate) const fn of_taken(taken: &Taken) -> v1::Durability {
    match taken {
        Taken::Stored(_) | Taken::Repeated(_) => v1::Durability::MajoritySynced,
        Taken::Replicated => v1::Durability::Replicated,
        Taken::Received => v1::Durability::Received,
        Taken::Routed(routed) => match routed.guarantee {
            Guarantee::Synced => v1::Durability::MajoritySynced,
            Guarantee::Replicated => v1::Durability::Replicated,
            Guarantee::Received => v1::Durability::Received,
        },
    }
}

/// Whether a call may come from the Rust client of 0.2.0 or before, which only names its library.
pub(crate) fn needs_offsets(metadata: &MetadataMap) -> bool {
    let agent = metadata.get("user-agent");
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"tonic/"))
}

/// Reports an exchange's acknowledgement as `REPLICATED` at most. A client that needs offsets takes
/// `MAJORITY_SYNCED` without them for an error, although its messages are stored.
pub(crate) fn understate(result: &mut v1::PublishResult) {
    if let Some(Outcome::Acknowledged(ack)) = &mut result.outcome
        && ack.routed.is_some()
        && ack.durability() == v1::Durability::MajoritySynced
    {
        ack.set_durability(v1::Durability::Replicated);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_without_a_name_needs_offsets() {
        for (agent, needs) in [
            ("tonic/0.14", true),
            ("millrace-rust/0.3.0 tonic/0.14", false),
        ] {
            let mut metadata = MetadataMap::new();
            metadata.insert("user-agent", agent.parse().unwrap());
            assert_eq!(needs_offsets(&metadata), needs, "{agent}");
        }
    }

    #[test]
    fn only_the_sync_of_an_exchange_is_understated() {
        use v1::Durability::{MajoritySynced, Received, Replicated};
        let result = |routed, durability: v1::Durability| v1::PublishResult {
            outcome: Some(Outcome::Acknowledged(v1::Acknowledgement {
                routed,
                durability: durability.into(),
                ..Default::default()
            })),
        };
        for (routed, actual, told) in [
            (Some(2), MajoritySynced, Replicated),
            (Some(2), Received, Received),
            (None, MajoritySynced, MajoritySynced),
        ] {
            let mut answer = result(routed, actual);
            understate(&mut answer);
            assert_eq!(answer, result(routed, told));
        }
    }

    #[test]
    fn a_wish_that_is_not_known_is_refused() {
        assert_eq!(acknowledge(0), Ok(Acknowledge::AsDeclared));
        assert_eq!(acknowledge(2), Ok(Acknowledge::OnSync));
        assert!(acknowledge(3).is_err());
    }
}
