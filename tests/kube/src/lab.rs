//! Tests the operator without nodes: the API server, the controller manager and the operator are
//! real, and one small program plays all brokers. Each test case has a room, which is a namespace
//! with its own operator, so that many cases can run at the same time.

pub(crate) mod brokers;
pub(crate) mod gate;
mod kubelet;
pub(crate) mod many;
pub(crate) mod operator;
pub(crate) mod room;
mod webhook;

use std::fmt::Display;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::DeleteParams;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::shell::run;
use crate::world::World;
use brokers::Brokers;
use gate::Gate;
use operator::Operator;

/// Prefix of the names of all namespaces that the lab creates.
pub(crate) const PREFIX: &str = "millrace-lab-";
/// Label of these namespaces.
pub(crate) const LABEL: &str = "millrace.dev/lab";
/// Namespace for the Leases of the operators. It is not deleted with the rooms.
const HOME: &str = "millrace-lab-home";
/// Address range that is routed to the fake brokers, within the lab's network namespace.
pub(crate) const ADDRESSES: &str = "10.203.0.0/16";
/// First address of this range.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 203, 0, 1);
/// Ports at which the operator calls brokers: that of clients for figures, and the control port.
const PORTS: [u16; 2] = [7070, 7071];
/// Upper bound for rooms at the same time: as many as two processors can handle beside an API
/// server.
const ROOMS_AT_ONCE: usize = 8;
/// Reason for skipping a case if the network of the cluster cannot be entered.
pub(crate) const CLOSED: &str = "nobody can enter this cluster's network";

/// Resources that all rooms share.
pub(crate) struct Lab {
    runtime: Runtime,
    client: Client,
    pub(crate) brokers: Brokers,
    /// Network namespace in which the operators reach the brokers.
    network: PathBuf,
    operator: PathBuf,
    directory: TempDir,
}

/// Number of rooms in all labs so far. It is part of their names, because an old namespace may
/// still be terminating.
static ROOMS: AtomicUsize = AtomicUsize::new(0);

impl Lab {
    /// Prepares the lab. Returns `None` if the network of the cluster cannot be entered.
    ///
    /// # Errors
    /// When the cluster cannot be used.
    pub(crate) fn open(world: &World) -> Result<Option<Self>> {
        let Some(network) = world.driver.network() else {
            return Ok(None);
        };
        let mut route = Command::new("nsenter");
        route.arg(format!("--net={}", network.display()));
        run(route.args(["ip", "route", "replace", "local", ADDRESSES, "dev", "lo"]))?;
        let runtime = Runtime::new()?;
        let kubeconfig = Kubeconfig::read_from(world.shell.kubeconfig())?;
        let client = runtime.block_on(async {
            let options = KubeConfigOptions::default();
            let config = Config::from_custom_kubeconfig(kubeconfig, &options).await?;
            anyhow::Ok(Client::try_from(config)?)
        })?;
        let brokers = Brokers::default();
        for port in PORTS {
            let listener = bind(&network, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)))?;
            runtime.spawn(told("brokers", brokers::serve(brokers.clone(), listener)));
        }
        runtime.spawn(kubelet::run(client.clone(), brokers.clone()));
        let lab = Self {
            runtime,
            client,
            brokers,
            network,
            operator: world.options.operator.clone(),
            directory: tempfile::tempdir()?,
        };
        lab.runtime
            .block_on(room::create_namespace(&lab.client, HOME))?;
        Ok(Some(lab))
    }

    /// Prepares an operator and the gate between it and the API server, without starting it. It
    /// manages one namespace, or all.
    ///
    /// # Errors
    /// When no port or file is available.
    pub(crate) fn operator(&self, name: &str, namespace: Option<&str>) -> Result<(Operator, Gate)> {
        let gate = Gate::new(self.client.clone());
        let listener = bind(&self.network, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        let at = listener.local_addr()?;
        self.runtime
            .spawn(told("a gate", gate.clone().serve(listener)));
        let kubeconfig = self.directory.path().join(format!("{name}.yaml"));
        fs::write(&kubeconfig, kubeconfig_of(at))?;
        let log = self.directory.path().join(format!("{name}.log"));
        let (network, program) = (self.network.clone(), self.operator.clone());
        let leases: Api<Lease> = Api::namespaced(self.client.clone(), HOME);
        let (lease, runtime) = (name.to_owned(), self.runtime.handle().clone());
        let inside = move || {
            // Delete the Lease of an operator that was killed, so that the next one does not have
            // to wait until it expires.
            let how = DeleteParams::default();
            drop(runtime.block_on(leases.delete(&lease, &how)));
            let mut command = Command::new("nsenter");
            command
                .arg(format!("--net={}", network.display()))
                .arg(&program);
            command
        };
        let files = (kubeconfig, log);
        let namespace = namespace.map(str::to_owned);
        let operator = Operator::new(Box::new(inside), files, (name, namespace), gate.clone());
        Ok((operator, gate))
    }

    /// Runs jobs at the same time, each in a room of its own.
    ///
    /// # Errors
    /// The names and errors of all jobs that have failed.
    pub(crate) fn all<T: Display + Sync>(
        &self,
        jobs: &[T],
        job: impl Fn(&T) -> Result<()> + Sync,
    ) -> Result<()> {
        let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
        thread::scope(|scope| {
            for _ in 0..ROOMS_AT_ONCE.min(jobs.len()) {
                scope.spawn(|| {
                    while let Some(one) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
                        if let Err(error) = job(one)
                            && let Ok(mut failed) = failed.lock()
                        {
                            println!("  FAILED {one}: {error:#}");
                            failed.push(format!("{one}: {error:#}"));
                        }
                    }
                });
            }
        });
        let failed = failed.into_inner().map_err(|_| anyhow!("a job panicked"))?;
        let (count, jobs) = (failed.len(), jobs.len());
        ensure!(
            failed.is_empty(),
            "{count} of {jobs} failed:\n{}",
            failed.join("\n")
        );
        Ok(())
    }
}

/// Opens a socket in a network namespace. It stays there, whichever thread uses it.
fn bind(network: &Path, at: SocketAddr) -> Result<TcpListener> {
    let bound = thread::scope(|scope| {
        let within = scope.spawn(|| {
            let network = File::open(network)?;
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
            TcpListener::bind(at)
        });
        within.join()
    });
    match bound {
        Ok(bound) => bound.with_context(|| format!("cannot listen on {at} in the cluster")),
        Err(_) => bail!("the thread that binds panicked"),
    }
}

fn kubeconfig_of(at: SocketAddr) -> String {
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: lab\n\
         clusters: [{{name: lab, cluster: {{server: \"http://{at}\"}}}}]\n\
         users: [{{name: lab, user: {{}}}}]\n\
         contexts: [{{name: lab, context: {{cluster: lab, user: lab}}}}]\n"
    )
}

/// Prints the error of a server that has ended, because its clients only see that it is gone.
async fn told(what: &'static str, server: impl Future<Output = Result<()>>) {
    if let Err(error) = server.await {
        eprintln!("{what} ended: {error:#}");
    }
}
