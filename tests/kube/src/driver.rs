//! The differences between kinds of clusters: how to start one, how to load an image, and how to
//! disturb nodes and the API server. If a driver does not support an action, the cases that need it
//! are skipped with a note.

mod kind;
mod minikube;
mod plain;
mod testbed;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use crate::options::{Options, Platform};

/// An action on a cluster from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    /// Switch a node off. All its processes end at once.
    StopNode,
    /// Switch a node on again. Its disks are unchanged.
    StartNode,
    /// Disconnect a node from the network. Its processes continue to run.
    CutNode,
    /// Connect a node to the network again.
    HealNode,
    /// Stop the API server.
    StopApi,
    /// Start the API server again.
    StartApi,
    /// Restart the API server with a new issuer of tokens. It still accepts the old one.
    ChangeIssuer,
    /// Restart the API server with a new key for tokens. It still accepts the old one.
    ChangeKey,
    /// Kill the process of a broker, named by `CLUSTER-ID/POD`. The kubelet restarts it.
    KillBroker,
}

/// A kind of cluster.
pub(crate) trait Driver {
    /// Name for messages.
    fn name(&self) -> &'static str;

    /// Makes sure that the cluster runs, and returns its kubeconfig.
    ///
    /// # Errors
    /// When there is no cluster and none can be started.
    fn start(&mut self) -> Result<PathBuf>;

    /// Loads an image onto every node.
    ///
    /// # Errors
    /// When this fails, or the driver does not support it.
    fn load(&self, archive: &Path) -> Result<()>;

    /// Whether [`Driver::act`] supports an action.
    fn can(&self, _act: Act) -> bool {
        false
    }

    /// Carries out an action. `node` is empty for actions that do not concern a node.
    ///
    /// # Errors
    /// When this fails, or the driver does not support it.
    fn act(&self, act: Act, _node: &str) -> Result<()> {
        bail!("the {} driver cannot do {act:?}", self.name())
    }

    /// Creates the StorageClasses `sized`, whose volumes can grow, and `fixed`, whose volumes
    /// cannot. Returns false if the driver has no such volumes.
    ///
    /// # Errors
    /// When they cannot be created.
    fn add_volumes(&self) -> Result<bool> {
        Ok(false)
    }

    /// Installs KEDA. Returns false if the driver cannot.
    ///
    /// # Errors
    /// When it does not start.
    fn add_keda(&self) -> Result<bool> {
        Ok(false)
    }

    /// Path of the API server's audit log, which has one JSON object per line.
    fn audit_log(&self) -> Option<PathBuf> {
        None
    }

    /// Path of a network namespace from which pods can be reached without the API server.
    fn network(&self) -> Option<PathBuf> {
        None
    }

    /// Creates a command that runs `program` in that network namespace.
    fn inside(&self, program: &Path) -> Option<Command> {
        let mut command = Command::new("nsenter");
        let network = format!("--net={}", self.network()?.display());
        command.arg(network).arg(program);
        Some(command)
    }

    /// True if the nodes see the files of this machine, so that a pod can mount its programs.
    fn shares_files(&self) -> bool {
        false
    }

    /// Whether the tests may cordon and drain the nodes.
    fn owns_nodes(&self) -> bool {
        true
    }

    /// Directory that may contain kubectl and helm, in addition to the PATH.
    fn bin(&self) -> PathBuf {
        PathBuf::new()
    }

    /// Whether [`Driver::finish`] removes the cluster with everything in it.
    fn is_temporary(&self) -> bool {
        false
    }

    /// Stops what [`Driver::start`] has started.
    ///
    /// # Errors
    /// When this fails.
    fn finish(&self) -> Result<()> {
        Ok(())
    }
}

/// Creates the driver that the options select.
pub(crate) fn of(options: &Options) -> Box<dyn Driver> {
    let kubeconfig = options.kubeconfig.clone();
    match options.driver {
        Platform::Testbed => {
            let nodes = options.suite.nodes();
            Box::new(testbed::Testbed::new(options.testbed.clone(), nodes))
        }
        Platform::Kind => Box::new(kind::KindCluster::new(kubeconfig)),
        Platform::Minikube => Box::new(minikube::Minikube::new(kubeconfig)),
        Platform::Plain => Box::new(plain::Plain::new(kubeconfig)),
    }
}

/// The given kubeconfig, or the one that kubectl uses by default.
fn kubeconfig_or_default(named: Option<&PathBuf>) -> Result<PathBuf> {
    if let Some(path) = named {
        return Ok(path.clone());
    }
    if let Some(path) = std::env::var_os("KUBECONFIG") {
        return Ok(PathBuf::from(path));
    }
    match std::env::var_os("HOME") {
        Some(home) => Ok(PathBuf::from(home).join(".kube/config")),
        None => bail!("no cluster: name one with --kubeconfig"),
    }
}

/// Name of the kubeconfig's current context.
fn current_context(kubeconfig: &Path) -> Result<String> {
    let mut command = Command::new("kubectl");
    command
        .env("KUBECONFIG", kubeconfig)
        .args(["config", "current-context"]);
    Ok(crate::shell::run(&mut command)?.trim().to_owned())
}
