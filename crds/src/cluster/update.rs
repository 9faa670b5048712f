//! Settings for changes of a running cluster.
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use kube::KubeSchema;
use kube::core::Rule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Span;
use crate::rules::{between, form};

/// Pattern for a name of the time zone database.
pub(crate) const TIME_ZONE_FORM: &str = "^[A-Za-z][A-Za-z0-9_+-]*(/[A-Za-z0-9_+-]+)*$";

/// Whether the operator carries out the spec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Reconcile {
    /// The operator carries out all changes.
    #[default]
    Active,
    /// The operator only updates the status, and passes on additions to `auth.deny`.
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
    /// Each change of this text, usually the present time, restarts the brokers one by one. It does
    /// not schedule the restart. At most 64 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub restart_at: Option<String>,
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
    /// week. `0 2 * * sat` is two o'clock on Saturdays.
    #[schemars(length(min = 6, max = 100))]
    #[x_kube(validation = cron_schedule())]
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

/// Rule: the schedule of a CronJob, with each number in its range. The operator checks whether the
/// combination has a meaning.
pub(crate) fn cron_schedule() -> Rule {
    let field = |values: &str| {
        let item = format!("([*?]|{values})(-({values}))?(/0*[1-9][0-9]{{0,3}})?");
        format!(",*{item}(,+{item})*,*")
    };
    let fields = [
        "0*[0-5]?[0-9]",
        "0*(1?[0-9]|2[0-3])",
        "0*([1-9]|[12][0-9]|3[01])",
        "0*([1-9]|1[0-2])|[A-Za-z]{3}",
        "0*[0-7]|[A-Za-z]{3}",
    ];
    let fields = fields.map(field).join("[[:space:]]+");
    let words = "yearly|annually|monthly|weekly|daily|midnight|hourly|every ([0-9.]+(h|m|s|ms))+";
    form(
        &format!("^([[:space:]]*{fields}[[:space:]]*|@({words}))$"),
        "must be five fields as in a CronJob, like `0 2 * * sat`, or a word like `@daily`",
    )
}

fn utc() -> String {
    "UTC".to_owned()
}
