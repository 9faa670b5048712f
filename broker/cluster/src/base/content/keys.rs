//! Checks that the messages for a compacted topic have keys.

use std::fmt::Display;

use bytes::Bytes;
use millrace_proto::v1;
use millrace_types::Refusal;
use prost::Message as _;

use super::next_record;
use crate::base::argument::invalid;

/// The refusal of a message without a key. `field` is its name in the request.
pub(crate) fn missing_key(field: &dyn Display) -> Refusal {
    let text = "is missing; the topic is compacted, so each message needs a key";
    invalid(format_args!("{field}.key"), text)
}

/// Refuses the records of a checked batch if one of them has no key.
#[cold]
pub(crate) fn require_keys(field: &str, records: &Bytes) -> Result<(), Refusal> {
    let (mut rest, mut count) = (records.clone(), 0);
    while !rest.is_empty() {
        let message = v1::Message::decode(next_record(&field, &mut rest)?);
        if !message.is_ok_and(|message| message.key_bytes().is_some()) {
            return Err(missing_key(&format_args!("{field}.records[{count}]")));
        }
        count += 1;
    }
    Ok(())
}
