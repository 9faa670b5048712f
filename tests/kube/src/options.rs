//! The options of the test program.

use std::path::PathBuf;

/// Runs a suite of cases against a Kubernetes cluster.
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "millrace-kube-tests")]
pub(crate) struct Options {
    /// Suite: `short` installs, sends messages through three brokers and uninstalls;
    /// `main` follows a user from the Helm installation to the deletion of the namespace;
    /// `replicas` disturbs one broker of three; `lifecycle` changes three brokers in use; `storage`
    /// tests disks; `restore` restores claims from copies; `helm` tests releases with Helm 3 and 4;
    /// `backup` restores a deleted namespace from a bucket; `keda` scales workers, and looks at
    /// verdicts and the page; `measure` measures waiting times. `deletion`, `crash` and `scale`
    /// need no nodes; `link` fails over to a second cluster; `losses` loses nodes and volumes
    #[arg(long, default_value = "short")]
    pub(crate) suite: Suite,
    /// Kind of the cluster, which determines how images are loaded and nodes are stopped
    #[arg(long)]
    pub(crate) driver: Platform,
    /// Kubeconfig of the cluster, if the driver does not start one
    #[arg(long)]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Directory of the chart under test
    #[arg(long)]
    pub(crate) chart: PathBuf,
    /// Directory of the project's own test cluster
    #[arg(long)]
    pub(crate) testbed: PathBuf,
    /// Path of the binary `millrace`, for commands outside of the cluster
    #[arg(long)]
    pub(crate) cli: PathBuf,
    /// Path of the binary `kubectl-millrace`
    #[arg(long)]
    pub(crate) plugin: PathBuf,
    /// Path of the binary `millrace-operator`, whose list of rights is compared with the chart
    #[arg(long)]
    pub(crate) operator: PathBuf,
    /// Image under test with its tag; not needed for suites without nodes
    #[arg(long, default_value = "")]
    pub(crate) image: String,
    /// OCI archive of the image; without it, the cluster has to pull the image
    #[arg(long)]
    pub(crate) image_archive: Option<PathBuf>,
    /// The same image with another tag, for upgrades
    #[arg(long, requires = "next_image_archive")]
    pub(crate) next_image: Option<String>,
    /// OCI archive of the image for upgrades
    #[arg(long)]
    pub(crate) next_image_archive: Option<PathBuf>,
    /// With `helm`: the operator's chart of the last release
    #[arg(long, requires = "released_image_archive")]
    pub(crate) released_chart: Option<PathBuf>,
    /// OCI archive of the image that this chart names
    #[arg(long)]
    pub(crate) released_image_archive: Option<PathBuf>,
    /// Test program that compares the errors of the API server with those of
    /// `millrace topology check`
    #[arg(long)]
    pub(crate) verdict: Option<PathBuf>,
    /// With `scale`: seconds for which the test checks that nothing is written
    #[arg(long, default_value_t = 600)]
    pub(crate) quiet_seconds: u64,
    /// With `lifecycle`: minimum number of seconds for which the API server is stopped
    #[arg(long, default_value_t = 0)]
    pub(crate) away_seconds: u64,
    /// With `measure`: GiB of messages that move from broker to broker
    #[arg(long, default_value_t = 10)]
    pub(crate) gib: u64,
    /// Milliseconds between two messages of the load; raise it on a busy machine
    #[arg(long, default_value_t = 5)]
    pub(crate) pace_ms: u64,
    /// Keep all objects at the end
    #[arg(long)]
    pub(crate) keep: bool,
    /// Run only cases whose names contain this text, and those that they depend on; `|` separates
    /// several texts
    #[arg(long)]
    pub(crate) only: Option<String>,
}

impl Options {
    /// Directory of the chart for a cluster, which is beside the operator's chart.
    pub(crate) fn cluster_chart(&self) -> PathBuf {
        self.chart.with_file_name("millrace-cluster")
    }
}

/// A suite of cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Suite {
    /// The charts, and three brokers from installation to removal, in a few minutes.
    Short,
    /// Install, declare, publish, kill, change and remove.
    Main,
    /// Disturb one of three brokers under load. They run on three nodes if there are enough.
    Replicas,
    /// Changes, drains, scaling and a stopped API server, all under load.
    Lifecycle,
    /// Disks that move to another StorageClass, and nodes and volumes that are lost for good.
    Losses,
    /// Volumes with a real size, which fill up and grow.
    Storage,
    /// Claims that are restored from copies: one, two and all of three.
    Restore,
    /// Backups to MinIO, and the restore of a namespace that was deleted.
    Backup,
    /// The manual's failover drill with two clusters.
    Link,
    /// Releases with data that are upgraded, scaled and uninstalled, with Helm 3 and 4.
    Helm,
    /// Objects that are deleted while the operator, the brokers or the Secret are missing.
    Deletion,
    /// An operator that is killed after each of its writes, whose writes are refused or changed, or
    /// that sees an older state.
    Crash,
    /// Hundreds of clusters and thousands of queues.
    Scale,
    /// Workers that KEDA scales, verdicts in status, and the page.
    Keda,
    /// Measurements of the time that users wait.
    Measure,
}

impl Suite {
    /// Whether the brokers run on nodes. Without nodes, only the operator and the control plane are
    /// real; see `lab`.
    pub(crate) const fn has_nodes(self) -> bool {
        self.nodes() > 0
    }

    /// Number of nodes for a test cluster that is started for this suite.
    pub(crate) const fn nodes(self) -> u32 {
        match self {
            // Enough to move a pod to another node, and few enough for two processors.
            Self::Main | Self::Storage | Self::Restore => 2,
            Self::Short | Self::Replicas | Self::Lifecycle | Self::Losses | Self::Measure => 3,
            Self::Backup | Self::Link | Self::Helm | Self::Keda => 1,
            Self::Deletion | Self::Crash | Self::Scale => 0,
        }
    }
}

/// A kind of cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Platform {
    /// The project's own test cluster.
    Testbed,
    /// A cluster of kind, whose nodes are Docker containers.
    Kind,
    /// A cluster of minikube.
    Minikube,
    /// Any other cluster. Its nodes are not touched.
    Plain,
}
