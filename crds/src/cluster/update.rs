//! Settings for changes of a running cluster.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Span;
use crate::rules::{between, form};

/// Pattern of a cron schedule: five fields with numbers in their ranges. The operator checks
/// whether their combination has a meaning.
pub(crate) const SCHEDULE_FORM: &str = concat!(
    "^([*]|[0-5]?[0-9])([-,/][0-5]?[0-9])*",
    " ([*]|[01]?[0-9]|2[0-3])([-,/]([01]?[0-9]|2[0-3]))*",
    " ([*]|0?[1-9]|[12][0-9]|3[01])([-,/](0?[1-9]|[12][0-9]|3[01]))*",
    " ([*]|0?[1-9]|1[0-2]|[A-Z]{3})([-,/](0?[1-9]|1[0-2]|[A-Z]{3}))*",
    " ([*]|[0-7]|[A-Z]{3})([-,/]([0-7]|[A-Z]{3}))*$",
);
/// Pattern for a name of the time zone database.
pub(crate) const TIME_ZONE_FORM: &str = "^[A-Za-z][A-Za-z0-9_+-]*(/[A-Za-z0-9_+-]+)*$";

/// Whether the operator carries out the spec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Reconcile {
    /// The operator carries out all changes.
    #[default]
    Active,
    /// The operator changes nothing of the cluster, but still updates its status.
    Paused,
    /// Like Paused, and `status.pending` lists the changes that the operator would make.
    DryRun,
}

/// How the operator changes a running cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Update {
    /// Whether the operator or you restart brokers after a change of their image, settings or pods.
    /// Default: Automatic.
    #[serde(default)]
    pub strategy: UpdateStrategy,
    /// Times at which the operator may restart or remove brokers that serve. Steps in progress are
    /// completed, and broken brokers are repaired, at any time. Default: always. At most 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub windows: Vec<Window>,
    /// Highest feature level that the cluster may use. Set it to `status.featureLevel` before an
    /// upgrade to keep a downgrade possible, and remove it afterwards. Default: the highest level
    /// that all brokers support.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_feature_level: Option<u32>,
}

/// Whether the operator or you restart brokers after a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum UpdateStrategy {
    /// The operator restarts one broker at a time, as soon as the others can do without it.
    #[default]
    Automatic,
    /// You delete the pods: a broker applies the change when its pod is created anew. Set this
    /// value to stop a rolling restart between two brokers, too.
    OnDelete,
}

/// A recurring maintenance window.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Window {
    /// When the window opens, as in a CronJob: minute, hour, day of the month, month, day of the
    /// week. `0 2 * * 6` is two o'clock on Saturdays.
    #[schemars(length(min = 9, max = 100))]
    #[x_kube(validation = form(
        SCHEDULE_FORM,
        "must be five fields as in a CronJob, like `0 2 * * 6` for Saturdays at two",
    ))]
    pub schedule: String,
    /// How long the window stays open, as a duration. 10m to 168h.
    #[x_kube(validation = between("10m", "168h"))]
    pub duration: Span,
    /// Time zone of the schedule, such as `Europe/Berlin`. Default: UTC.
    #[serde(default = "utc")]
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(validation = form(
        TIME_ZONE_FORM,
        "must be a name of the time zone database like Europe/Berlin",
    ))]
    pub time_zone: String,
}

fn utc() -> String {
    "UTC".to_owned()
}
