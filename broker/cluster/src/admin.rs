//! What operators see and do: health, search, redrives, backups and autoscaling.

pub(crate) mod autoscale;
pub(crate) mod backups;
pub(crate) mod describe;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod link_source;
mod links;
pub(crate) mod manage;
mod outboxes;
pub(crate) mod overview;
pub(crate) mod redrive;
pub(crate) mod refused_topics;
pub(crate) mod route_test;
pub(crate) mod search;
mod transactions;

use crate::consume::ConsumeLayer;
use crate::forward::layer::layer;

layer! {
    /// The layer of the cluster that observes and manages objects.
    AdminLayer(AdminParts) on ConsumeLayer {
        demand_polls: autoscale::DemandPolls,
        overviews: overview::Overviews,
        own_redrives: redrive::Redrives,
        refused_topics: refused_topics::RefusedTopics,
        samples: health::SharedSamples,
        search_limits: search::SearchLimits,
    }
}
