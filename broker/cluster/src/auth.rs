//! Authenticates and authorizes callers, and keeps their connections and quotas.

pub(crate) mod authorize;
pub(crate) mod browser;
pub(crate) mod connections;
pub(crate) mod login;
pub(crate) mod quotas;

use crate::forward::ForwardLayer;
use crate::forward::layer::layer;

layer! {
    /// The layer of the cluster that checks identities, rights and quotas.
    AuthLayer(AuthParts) on ForwardLayer {
        browsers: browser::Browsers,
        pub(crate) connection_table: connections::ConnectionTable,
        pending_audits: authorize::PendingAudits,
        quotas: quotas::Quotas,
    } given {
        /// Decides what callers may do. Fronts whose clients sign requests find the secrets here.
        pub access: millrace_access::Access,
    }
}
