//! Names the node that a call to a client port is meant for. Meanwhile, the address of a node may
//! belong to another node, even to one of another cluster. Without this check, that node would
//! accept messages that never reach their queue.

use std::fmt;

use millrace_types::{ErrorCode, NodeId, Refusal};
use tonic::Request;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::{Ascii, MetadataValue};

/// Header with the recipient of a call. Each node accepts calls without it.
const HEADER: &str = "millrace-to";
/// Approximate time until the caller knows the current address of the leader.
const RETRY_AFTER_MS: u64 = 100;

/// A node and its cluster, in the form of the header: `NODE@CLUSTER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient(MetadataValue<Ascii>);

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.0.as_encoded_bytes()))
    }
}

impl Recipient {
    pub(crate) fn new(cluster_id: &str, node: NodeId) -> Self {
        // The id of a cluster may have characters that a header cannot have.
        let name = format!("{node}@{}", cluster_id.escape_default());
        Self(name.parse().expect("printable ASCII is a header's value"))
    }

    /// Adds the recipient's header to a call.
    pub(crate) fn name_in<T>(&self, request: &mut Request<T>) {
        request.metadata_mut().insert(HEADER, self.0.clone());
    }

    /// Checks that a call with these headers is not meant for another node.
    ///
    /// # Errors
    /// `NOT_LEADER`: the call has no effect, and the caller asks for the leader again.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let Some(meant) = headers.get(HEADER) else {
            return Ok(());
        };
        if meant.as_bytes() == self.0.as_encoded_bytes() {
            return Ok(());
        }
        let meant = String::from_utf8_lossy(meant.as_bytes());
        let text = format!("this is node {self}, and the call is meant for node {meant}");
        Err(Refusal::new(ErrorCode::NotLeader, text).retry_after_millis(RETRY_AFTER_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_taken_by_the_node_that_it_names_and_by_no_other() {
        let here = Recipient::new("örtlich", NodeId::new(7));
        let headers = |to: Recipient| {
            let mut request = Request::new(());
            to.name_in(&mut request);
            request.metadata().clone().into_headers()
        };
        here.check(&HeaderMap::new()).unwrap();
        here.check(&headers(here.clone())).unwrap();
        for other in [
            Recipient::new("örtlich", NodeId::new(8)),
            Recipient::new("elsewhere", NodeId::new(7)),
        ] {
            let refusal = here.check(&headers(other)).unwrap_err();
            assert_eq!(refusal.code, ErrorCode::NotLeader);
            assert_eq!(refusal.applied, millrace_types::Applied::No);
        }
    }
}
