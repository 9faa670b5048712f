//! Tests the manual's recipes as the `admin` of a namespace, at a shared cluster in mode `Enforce`
//! with default rights.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millrace_cluster_tests::cache;
use serde_json::json;

use super::plugin::millrace_in;
use super::remove::delete_namespace;
use crate::case::{Case, Need, Verdict};
use crate::world::{CLIENTS, CLUSTER, RELEASE, SYSTEM, World};
use crate::{lab, shell, wait};

/// Namespace of the cluster.
pub(super) const INFRA: &str = "millrace-test-platform";
/// Namespace of the queue `orders`, and of its admin.
pub(super) const TEAM: &str = "millrace-test-squad";
/// The admin. The manual's recipes have her name.
const ADMIN: &str = "engineer";
/// Time limit for everything that the operator and the kubelet do at their next look.
pub(super) const LIMIT: Duration = Duration::from_secs(180);

pub(super) const CASES: &[Case] = &[Case {
    name: "the admin of a namespace follows the manual at a shared cluster",
    need: Need::None,
    run: followed,
}];

fn followed(world: &mut World) -> Result<Verdict> {
    let directory = tempfile::tempdir()?;
    let kubeconfig = directory.path().join("kubeconfig");
    with_shared_cluster(world, || {
        let admin = Admin::new(world, &kubeconfig)?;
        admin.finds_the_cluster()?;
        admin.follows_the_recipes()?;
        rights_outlast_a_restart(world)?;
        authority_leaves_with_the_consent(world)
    })
}

/// Runs a story with a cluster in [`INFRA`] that has the queue `orders` of [`TEAM`].
pub(super) fn with_shared_cluster(
    world: &World,
    story: impl FnOnce() -> Result<()>,
) -> Result<Verdict> {
    let told = found(world).and_then(|()| story()).with_context(|| {
        let logs = ["logs", "-n", INFRA, "-l", "app.kubernetes.io/name=millrace"];
        world.shell.kubectl(&logs).unwrap_or_default()
    });
    let deleted = [TEAM, INFRA].map(|namespace| delete_namespace(world, namespace));
    told?;
    deleted.into_iter().collect::<Result<()>>()?;
    Ok(Verdict::Holds)
}

fn found(world: &World) -> Result<()> {
    for name in [INFRA, TEAM] {
        let metadata = json!({ "name": name, "labels": { lab::LABEL: "teams" } });
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
        world.shell.apply(name, &namespace.to_string())?;
    }
    let resource = |kind: &str, name: &str, spec| {
        let (version, metadata) = ("millrace.dev/v1alpha1", json!({ "name": name }));
        json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec })
            .to_string()
    };
    let spec = json!({
        "storage": { "size": "1Gi" },
        "auth": { "mode": "Enforce" },
        "listeners": { "sqs": { "port": 9324 }, "amqp": { "port": 5672 } },
        "tenancy": { "allowedNamespaces": { "from": "All" } },
    });
    world
        .shell
        .apply(INFRA, &resource("BrokerCluster", CLUSTER, spec))?;
    let user = format!("--user={ADMIN}");
    let bind = [
        "create",
        "rolebinding",
        "admin",
        "-n",
        TEAM,
        "--clusterrole=admin",
        &user,
    ];
    world.shell.kubectl(&bind)?;
    let spec = json!({ "clusterRef": { "namespace": INFRA, "name": CLUSTER } });
    let apply = ["apply", "--as", ADMIN, "-n", TEAM, "-f", "-"];
    wait::until_true("the admin creates a queue", LIMIT, || {
        let queue = resource("Queue", "orders", spec.clone());
        world.shell.kubectl_with(&apply, &queue).map(|_| true)
    })?;
    world.wait_for(INFRA, &format!("brokercluster/{CLUSTER}"), "Ready", LIMIT)?;
    world.wait_for(TEAM, "queue.millrace.dev/orders", "Ready", LIMIT)
}

/// `kubectl millrace` in the team's namespace.
pub(super) fn in_team(world: &World, arguments: &str) -> Result<Command> {
    millrace_in(world, TEAM, arguments.split(' '))
}

/// A user with the role `admin` in the team's namespace, and no other right.
struct Admin<'a> {
    world: &'a World,
    kubeconfig: &'a Path,
}

impl<'a> Admin<'a> {
    fn new(world: &'a World, kubeconfig: &'a Path) -> Result<Self> {
        let mut config = world
            .shell
            .json(&["config", "view", "--minify", "--flatten"])?;
        config["users"][0]["user"]["as"] = json!(ADMIN);
        fs::write(kubeconfig, config.to_string())?;
        Ok(Self { world, kubeconfig })
    }

    fn plugin(&self, arguments: &str) -> Result<String> {
        shell::run(in_team(self.world, arguments)?.env("KUBECONFIG", self.kubeconfig))
    }

    fn kubectl(&self, arguments: &str) -> Result<String> {
        let mut command = self
            .world
            .shell
            .kubectl_command(arguments.split_whitespace());
        shell::run(command.env("KUBECONFIG", self.kubeconfig))
    }

    fn eventually(&self, arguments: &str) -> Result<String> {
        wait::until(arguments, LIMIT, || self.plugin(arguments).map(Some))
    }

    fn finds_the_cluster(&self) -> Result<()> {
        let refused = self
            .plugin("list")
            .err()
            .context("a stranger reaches the brokers")?;
        let hint = format!("-n {INFRA} --clusterrole=millrace-guest");
        ensure!(format!("{refused:#}").contains(&hint), "{refused:#}");
        let bind = format!("create rolebinding guests {hint} --group=system:authenticated");
        self.world
            .shell
            .kubectl(&bind.split(' ').collect::<Vec<_>>())?;

        self.eventually("publish queue/orders --message hello")?;
        let queue = format!("queue/{TEAM}/orders");
        for verb in ["list", "status"] {
            let text = self.plugin(verb)?;
            ensure!(text.contains(&queue), "{verb}: {text}");
        }
        // A proxy that accepts no connection: NO_PROXY has to keep the plugin away from it.
        let proxy = TcpListener::bind("127.0.0.1:0")?;
        let mut peek = in_team(self.world, "peek queue/orders")?;
        peek.env("HTTPS_PROXY", format!("http://{}", proxy.local_addr()?));
        shell::run(peek.env("NO_PROXY", "*")).map(drop)
    }

    /// Runs the `kubectl` commands of the manual's pages on access, and uses what they grant.
    fn follows_the_recipes(&self) -> Result<()> {
        let manual = [
            fs::read_to_string(cache::source("docs/operate/access.md"))?,
            fs::read_to_string(cache::source("docs/operate/permissions.md"))?,
        ]
        .concat();
        let commands = manual
            .lines()
            .filter_map(|it| it.strip_prefix("$ kubectl "));
        for command in commands.filter(|it| !it.starts_with("millrace ")) {
            let command = command
                .replace("shop", TEAM)
                .replace("finance:billing", &format!("{CLIENTS}:default"))
                .replace("$AWS_SECRET_ACCESS_KEY", "twenty-characters-or-more")
                .replace(
                    "credentials=main",
                    &format!("credentials={INFRA}.{CLUSTER}"),
                );
            self.kubectl(&command)?;
        }
        wait::until_true("the access key is accepted", LIMIT, || {
            let events = self.kubectl(&format!("events -n {TEAM} --for secret/partner-key"))?;
            Ok(events.contains("AccessKeyAccepted"))
        })?;
        let peeked =
            self.eventually("peek queue/orders --format raw --as-service-account support")?;
        ensure!(peeked == "hello\n", "{peeked:?}");
        ensure!(
            self.plugin("purge queue/orders").is_err(),
            "default rights purge"
        );
        self.plugin("consume queue/orders --count 1 --reject")?;
        self.eventually("redrive queue/orders/dead --as-service-account on-call")?;
        Ok(())
    }
}

/// The RoleBinding for another team counts at a broker that has restarted without an operator.
fn rights_outlast_a_restart(world: &World) -> Result<()> {
    let peek = format!("peek queue/orders --as-service-account {CLIENTS}/default");
    let peeks = |what| {
        wait::until(what, LIMIT, || {
            shell::run(&mut in_team(world, &peek)?).map(Some)
        })
    };
    let operators = |count: &str| {
        let scale = [
            "scale",
            "deployment",
            RELEASE,
            "-n",
            SYSTEM,
            "--replicas",
            count,
        ];
        world.shell.kubectl(&scale).map(drop)
    };
    peeks("the other team's right counts")?;
    operators("0")?;
    let restart = || {
        wait::until_true("the operator is gone", LIMIT, || {
            let pods = [
                "get",
                "pods",
                "-n",
                SYSTEM,
                "-l",
                "app.kubernetes.io/component=operator",
            ];
            Ok(world.shell.json(&pods)?["items"] == json!([]))
        })?;
        world
            .shell
            .kubectl(&["delete", "pod", "-n", INFRA, &format!("{CLUSTER}-0")])?;
        peeks("the right counts after the restart")
    };
    let outlasted = restart();
    operators("1")?;
    outlasted.map(drop)
}

fn authority_leaves_with_the_consent(world: &World) -> Result<()> {
    let copy = format!("configmap/{INFRA}.{CLUSTER}-ca");
    let is_there = || {
        let found = world
            .shell
            .kubectl(&["get", "-n", TEAM, &copy, "--ignore-not-found"]);
        found.map(|text| !text.is_empty())
    };
    wait::until_true("ca.crt reaches the team", LIMIT, is_there)?;
    let patch = json!({ "spec": { "tenancy": { "allowedNamespaces": { "from": "Same" } } } });
    let (object, patch) = (format!("brokercluster/{CLUSTER}"), patch.to_string());
    world
        .shell
        .kubectl(&["patch", "-n", INFRA, &object, "--type=merge", "-p", &patch])?;
    wait::until_true("the copy of ca.crt is deleted", LIMIT, || Ok(!is_there()?))
}
