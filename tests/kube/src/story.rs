//! The cases of each suite, in their order.

mod access;
mod admission;
mod backup;
mod certificates;
mod change;
mod chart;
mod cluster_chart;
mod crash;
mod declare;
mod deletion;
mod fault;
mod figures;
mod gitops;
mod helm;
mod install;
mod issuers;
mod keda;
mod lifecycle;
mod link;
mod many;
mod measure;
mod outside;
mod page;
mod plugin;
mod policy;
mod protocols;
mod queue_policy;
mod released;
mod remove;
mod replicas;
mod restore;
mod scale;
mod short;
mod sqs;
mod storage;
mod stream;
mod subscriptions;
mod teams;
mod tenancy;
mod verdicts;
mod wrong_class;

use crate::case::Case;

/// The story of every CI run.
pub(crate) const SHORT: &[&[Case]] = &[chart::CASES, cluster_chart::CASES, short::CASES];

/// From the Helm installation to the deletion of all namespaces.
pub(crate) const MAIN: &[&[Case]] = &[
    chart::CASES,
    chart::PLATFORMS,
    cluster_chart::CASES,
    install::CASES,
    declare::CASES,
    plugin::CASES,
    queue_policy::CASES,
    figures::CASES,
    tenancy::CASES,
    access::CASES,
    sqs::CASES,
    access::LATER,
    protocols::CASES,
    teams::CASES,
    gitops::CASES,
    subscriptions::CASES,
    certificates::CASES,
    stream::CASES,
    change::CASES,
    figures::LATER,
    policy::CASES,
    fault::CASES,
    replicas::GROWTH,
    issuers::CASES,
    remove::CASES,
    deletion::SAMPLE,
    crash::SAMPLE,
];

/// Changes of three brokers in use.
pub(crate) const LIFECYCLE: &[&[Case]] = &[lifecycle::SETUP, lifecycle::CHANGES];

/// Disks that move, and nodes and volumes that are lost for good.
pub(crate) const LOSSES: &[&[Case]] = &[lifecycle::SETUP, lifecycle::LOSSES, wrong_class::CASES];

/// Releases in use, with Helm 3 and Helm 4.
pub(crate) const HELM: &[&[Case]] = &[released::CASES, helm::CASES];

/// Deletions while the operator, the brokers or the Secret are missing.
pub(crate) const DELETION: &[&[Case]] = &[deletion::CASES];

/// Quotas, policies and webhooks, and crashes of the operator.
pub(crate) const CRASH: &[&[Case]] = &[admission::CASES, crash::CASES];

/// Many clusters.
pub(crate) const SCALE: &[&[Case]] = &[many::CASES];

/// Disturbances of one broker of three.
pub(crate) const REPLICAS: &[&[Case]] = &[replicas::CASES, scale::CASES];

/// Workers that KEDA scales, and what kubectl shows of queues.
pub(crate) const KEDA: &[&[Case]] = &[keda::CASES, verdicts::CASES, verdicts::LATER, page::CASES];

/// Measurements.
pub(crate) const MEASURE: &[&[Case]] = &[measure::CASES];

/// Disks.
pub(crate) const STORAGE: &[&[Case]] = &[storage::CASES];

/// Claims restored from copies.
pub(crate) const RESTORE: &[&[Case]] = &[restore::CASES];

/// Backups to a bucket, and their restore.
pub(crate) const BACKUP: &[&[Case]] = &[backup::CASES];

/// Two clusters, of which one copies the other, and is then reached from outside.
pub(crate) const LINK: &[&[Case]] = &[link::CASES, outside::CASES];
