//! Calls on a connection whose client has to log in, and has not yet.
//!
//! Such a call takes its memory from the share for unauthenticated clients, and its service decides
//! about it as usual. If it is large, or that share is full, its credentials are checked first. So
//! a client with a valid token is not shut out by those without one.

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use millrace_cluster::{Caller, Cluster, headers};
use millrace_front::{Budget, Charge, Link, Share};
use millrace_types::Refusal;

use crate::services::on_link;

/// Memory of a call apart from its request: headers, stream and task.
const CALL_BYTES: u64 = 16 << 10;
/// Upper bound for a request that is read before its credentials are checked.
const UNCHECKED_BYTES_MAX: u64 = 16 << 10;

/// One such call.
pub(super) struct BeforeLogin {
    cluster: Cluster,
    link: Link,
    caller: Caller,
    /// `None` if the share is full.
    memory: Option<Charge>,
}

/// The share that has the memory of a request.
#[derive(PartialEq, Eq)]
pub(super) enum Charged {
    Unauthenticated,
    /// The client has logged in, so the request has to take memory like any other.
    Nothing,
}

impl BeforeLogin {
    pub(super) fn new(cluster: &Cluster, budget: &Budget, link: &Link, call: &HeaderMap) -> Self {
        let has_credentials = call.contains_key(AUTHORIZATION) || link.certificate().is_some();
        // The body would not be read, so only a login lets the call go on.
        let is_stuck = has_credentials && budget.is_full(Share::Unauthenticated);
        let memory = link.charge_unauthenticated(CALL_BYTES + UNCHECKED_BYTES_MAX);
        Self {
            cluster: cluster.clone(),
            link: link.clone(),
            caller: on_link(headers::of_client(call), link),
            memory: memory.filter(|_| !is_stuck),
        }
    }

    /// Checks that the call has memory for a request of `bytes`, or else logs the client in.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    pub(super) async fn admit(&self, bytes: u64) -> Result<Charged, Refusal> {
        if self.link.is_unauthenticated() {
            if bytes <= UNCHECKED_BYTES_MAX && self.memory.is_some() {
                return Ok(Charged::Unauthenticated);
            }
            self.cluster.identity(&self.caller).await?;
        }
        Ok(Charged::Nothing)
    }
}
