//! Decides what the answer of the server means for a batch.

use millrace_proto::v1::publish_result::Outcome;
use millrace_proto::v1::{self, Acknowledgement, OffsetRange, PublishResult};
use tonic::Code;

use super::batch::Batch;
use super::{Ack, Durability, PublisherOptions};
use crate::error::{Applied, Error};

/// Reason of a server that shuts down. It will be back.
const DRAINING: &str = "DRAINING";
/// Reason of a server that cannot take more messages at the moment.
const OVERLOADED: &str = "OVERLOADED";
/// Reason of a server if a quota is used up. It says when to try again if clients only publish too
/// fast.
const QUOTA_EXCEEDED: &str = "QUOTA_EXCEEDED";

/// What the answer of the server means for a batch.
pub(super) enum Verdict {
    /// Stored. The acknowledgement is that of the first message.
    Acknowledged(Ack),
    /// Refused temporarily: send the batch again later, on another stream.
    Later(Error),
    /// Refused because of one of its messages: send each message in a batch of its own.
    OneByOne,
    Refused(Error),
}

pub(super) fn judge(batch: &Batch, result: PublishResult, options: &PublisherOptions) -> Verdict {
    let error = match result.outcome {
        Some(Outcome::Acknowledged(ack)) => return acknowledged(batch, &ack),
        Some(Outcome::Refused(refused)) => Error::from(refused),
        None => return Verdict::Refused(Error::protocol("a result says nothing")),
    };
    match error.applied {
        Applied::No if is_temporary(&error) => Verdict::Later(error),
        Applied::No
            if error.code == Code::InvalidArgument && batch.items.len() > 1 && !batch.attempted =>
        {
            Verdict::OneByOne
        }
        // Send the batch again: the answer then tells whether it was stored.
        Applied::Unknown if options.retry_unknown && error.code == Code::Unavailable => {
            Verdict::Later(error)
        }
        _ => Verdict::Refused(error),
    }
}

fn acknowledged(batch: &Batch, ack: &Acknowledgement) -> Verdict {
    let count = u64::try_from(batch.items.len()).ok();
    let length = |offsets: OffsetRange| offsets.end.checked_sub(offsets.first);
    let durability = match ack.durability() {
        v1::Durability::MajoritySynced => Durability::MajoritySynced,
        v1::Durability::Replicated => Durability::Replicated,
        v1::Durability::Received => Durability::Received,
        v1::Durability::Unspecified => {
            let text = "an acknowledgement does not say what it guarantees";
            return Verdict::Refused(Error::protocol(text));
        }
    };
    match (ack.offsets, durability) {
        (Some(offsets), _) if length(offsets) == count => {}
        (None, Durability::Replicated | Durability::Received) => {}
        (None, _) if ack.routed.is_some() => {}
        _ => {
            let text = "an acknowledgement does not cover its batch";
            return Verdict::Refused(Error::protocol(text));
        }
    }
    Verdict::Acknowledged(Ack {
        partition: ack.partition,
        offset: ack.offsets.map(|offsets| offsets.first),
        durability,
        replicas: ack.replicas,
        duplicate: ack.duplicate,
    })
}

/// Whether a refusal ends without anybody's help: the server is shutting down or overloaded, or
/// says when to try again. A damaged shard does not say so. Refusals that need help, such as a full
/// queue or disk, are reported to the caller.
pub(super) fn is_temporary(error: &Error) -> bool {
    match error.reason.as_str() {
        DRAINING | OVERLOADED | Error::CREDENTIAL_EXPIRED => true,
        QUOTA_EXCEEDED => error.retry_after.is_some(),
        _ => error.code == Code::Unavailable && error.retry_after.is_some(),
    }
}
