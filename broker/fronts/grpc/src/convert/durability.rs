//! Converts the acknowledgement that a publish asks for, and the durability that its answer
//! reports.

use millrace_cluster::argument::invalid;
use millrace_cluster::{Acknowledge, Guarantee, Taken};
use millrace_proto::v1;
use millrace_types::Refusal;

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wish_that_is_not_known_is_refused() {
        assert_eq!(acknowledge(0), Ok(Acknowledge::AsDeclared));
        assert_eq!(acknowledge(2), Ok(Acknowledge::OnSync));
        assert!(acknowledge(3).is_err());
    }
}
