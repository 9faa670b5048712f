//! What is known about a client after its CONNECT.

use std::sync::atomic::{AtomicBool, Ordering};

use millrace_cluster::{Caller, Cluster};
use millrace_front::Link;
use millrace_types::{Address, Refusal};

use crate::codec::PublishBody;
use crate::fault::Fault;
use crate::message::{Outbound, is_disallowed};

#[derive(Debug)]
pub(super) struct Client {
    pub(super) cluster: Cluster,
    pub(super) caller: Caller,
    pub(super) link: Link,
    /// The exchange whose subjects are the client's topics.
    pub(super) exchange: Address,
    pub(super) id: String,
    /// A bridge does not get its own messages back, and gets the retain flag as published.
    pub(super) is_bridge: bool,
    /// Set by a filter with a disallowed character, which a topic with a space would not match.
    pub(super) takes_any_topic: AtomicBool,
    /// True while one of its publishes waits for a quota.
    pub(super) waits_for_quota: AtomicBool,
}

impl Client {
    pub(super) fn note_filter(&self, filter: &str) {
        if filter.contains(is_disallowed) {
            self.takes_any_topic.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn body<'a>(&self, outbound: &'a Outbound) -> &'a PublishBody {
        match outbound.verbatim.as_deref() {
            Some(body) if self.takes_any_topic.load(Ordering::Relaxed) => body,
            _ => &outbound.body,
        }
    }

    /// Counts and translates a refusal.
    pub(super) fn refused(&self, refusal: Refusal) -> Fault {
        self.link.count_refusals(refusal.code, 1);
        Fault::from(refusal).uncounted()
    }
}
