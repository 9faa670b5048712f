//! One request for a page, after the guards have passed it.

use std::sync::atomic::AtomicBool;

use millrace_cluster::{Caller, Cluster, OriginEditor};

use crate::query::Query;
use crate::schemas::Schemas;

/// Everything that a page may know about its request.
pub(crate) struct Visit<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) editors: &'static [OriginEditor],
    /// `None` without a schema registry.
    pub(crate) schemas: Option<&'a Schemas>,
    pub(crate) caller: Caller,
    pub(crate) query: Query,
    /// The proven identity; `None` in mode `Open`.
    pub(crate) user: Option<String>,
    /// False if the listener hides the content of messages from all callers.
    pub(crate) shows_payloads: bool,
    /// False if the listener only reads.
    pub(crate) may_act: bool,
    /// True once an action has written an audit line.
    pub(crate) is_audited: AtomicBool,
}
