//! The Kubernetes operator: runs broker clusters, queues and topics as their resources declare
//! them.

mod access;
mod access_keys;
mod api_server;
mod backoff;
mod backup;
mod bells;
mod brokers;
mod bucket;
mod ca_copies;
mod certificate;
pub mod cluster;
pub mod condition;
mod context;
mod controllers;
mod definitions;
mod events;
#[cfg(test)]
mod fakes;
mod figures;
mod hash;
mod http;
mod key_delivery;
pub mod labels;
mod leader;
mod link;
mod logs;
mod metrics;
pub mod names;
pub mod options;
mod owner;
mod pods;
mod queue_policy;
pub mod reasons;
mod refusals;
mod report;
mod resource;
pub mod rules;
mod run;
mod sampling;
mod schedule;
pub mod scope;
mod self_test;
mod stores;
pub mod tenancy;
mod token;
pub mod topology;
mod topology_sync;
mod watches;

pub use report::report;
pub use run::run;
pub use self_test::self_test;
