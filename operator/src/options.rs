//! The command line.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use millrace_crds::Span;

use crate::scope::Scope;

/// Runs Millrace clusters, queues and topics on Kubernetes as their resources declare them.
#[derive(Debug, Parser)]
#[command(name = "millrace-operator", version)]
pub struct Options {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
    /// Log filter, such as `info` or `info,millrace_operator=debug`.
    #[arg(long, env = "MILLRACE_LOG", default_value = "info", global = true)]
    pub log: String,
}

/// The commands of `millrace-operator`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs the operator until it receives a signal to stop.
    Run(RunOptions),
    /// Creates a small cluster and a queue, sends messages through it, and removes everything
    /// again.
    SelfTest(SelfTestOptions),
    /// Prints the permissions that `run` and `self-test` need, as RBAC rules.
    Rules,
}

/// Options of `run`.
#[derive(Clone, Debug, Args)]
pub struct RunOptions {
    /// Address for health checks and metrics over HTTP.
    #[arg(long, default_value = "0.0.0.0:8080")]
    pub http_listen: SocketAddr,
    /// Image for clusters that name none. A cluster keeps the image that it first got.
    #[arg(long, env = "MILLRACE_BROKER_IMAGE")]
    pub broker_image: String,
    /// Namespaces to manage, separated by commas. Default: all.
    #[arg(
        long,
        env = "WATCH_NAMESPACES",
        value_delimiter = ',',
        visible_alias = "namespaces"
    )]
    pub watch_namespaces: Vec<String>,
    /// Domain of Services, for the certificates of brokers. Default: that in /etc/resolv.conf.
    #[arg(long, env = "MILLRACE_CLUSTER_DOMAIN")]
    pub cluster_domain: Option<String>,
    /// Name of the Lease that elects the acting operator.
    #[arg(long, default_value = crate::names::LEADER_LEASE)]
    pub lease_name: String,
    /// Namespace of that Lease. Default: the operator's own.
    #[arg(long, env = "POD_NAMESPACE")]
    pub lease_namespace: Option<String>,
    /// Name of this process in the election; a random suffix is added. Default:
    /// `millrace-operator`.
    #[arg(long, env = "POD_NAME")]
    pub identity: Option<String>,
}

/// Options of `self-test`.
#[derive(Clone, Debug, Args)]
pub struct SelfTestOptions {
    /// Namespace for the test's cluster. Default: the pod's own.
    #[arg(long)]
    pub namespace: Option<String>,
    /// Time limit for the test, such as `180s`.
    #[arg(long, default_value = "180s", value_parser = span)]
    pub timeout: Duration,
    /// StorageClass for the test's cluster. Default: that of the Kubernetes cluster.
    #[arg(long)]
    pub storage_class: Option<String>,
    /// File with a token for the audience `millrace.dev/self-test`, of a ServiceAccount in that
    /// namespace. With it, the test's cluster enforces permissions.
    #[arg(long, env = "MILLRACE_SELF_TEST_TOKEN_FILE")]
    pub token_file: Option<PathBuf>,
}

impl RunOptions {
    pub(crate) fn cluster_domain(&self) -> Option<String> {
        let of_pod = || domain(&std::fs::read_to_string("/etc/resolv.conf").ok()?);
        self.cluster_domain.clone().or_else(of_pod)
    }

    /// The namespaces to manage; an empty list means all.
    #[must_use]
    pub fn scope(&self) -> Scope {
        let names = self.watch_namespaces.iter().map(|name| name.trim());
        let names = names.filter(|name| !name.is_empty());
        let names: BTreeSet<String> = names.map(str::to_owned).collect();
        match names.is_empty() {
            true => Scope::All,
            false => Scope::Only(names),
        }
    }
}

fn span(text: &str) -> Result<Duration, String> {
    Span::new(text)
        .duration()
        .map_err(|error| error.to_string())
}

/// The domain of Services by the search list of a pod's `/etc/resolv.conf`, which the kubelet
/// begins with `NAMESPACE.svc.DOMAIN svc.DOMAIN`.
fn domain(resolv_conf: &str) -> Option<String> {
    let mut lists = resolv_conf
        .lines()
        .filter_map(|it| it.strip_prefix("search"));
    // The first name has the pod's namespace, which may be called `svc`.
    let mut names = lists.next_back()?.split_whitespace().skip(1);
    let domain = names.find_map(|name| name.strip_prefix("svc."))?;
    Some(domain.trim_end_matches('.').to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_domain_is_in_the_search_list_of_a_pod() {
        let pod = "nameserver 10.0.0.10\nsearch svc.svc.Corp.test svc.Corp.test. Corp.test\n";
        assert_eq!(domain(pod).as_deref(), Some("corp.test"));
        assert_eq!(domain("search example.com\n"), None);
    }

    fn scope(arguments: &[&str]) -> Scope {
        let start = ["millrace-operator", "run", "--broker-image=x"];
        let options = Options::parse_from(start.iter().chain(arguments));
        match options.command {
            Command::Run(run) => run.scope(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn no_namespace_means_all_and_each_namespace_is_looked_after_once() {
        let only = |names: &[&str]| Scope::Only(names.iter().map(|it| (*it).to_owned()).collect());
        assert_eq!(scope(&[]), Scope::All);
        assert_eq!(scope(&["--watch-namespaces="]), Scope::All);
        assert_eq!(scope(&["--watch-namespaces=b,a,b"]), only(&["a", "b"]));
        assert_eq!(scope(&["--namespaces=a"]), only(&["a"]));
    }
}
