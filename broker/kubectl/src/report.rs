//! `kubectl millrace report`: collects an archive for a bug report. Data that the user may not
//! read, or that cannot be read, is listed in the archive as missing; everything else is still
//! collected.

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;

use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{ConfigMap, Event, Node, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{ListParams, LogParams};
use kube::{Api, Resource, ResourceExt as _};
use millrace_cli::{Failure, tell};
use millrace_client::{ClientOptions, Control};
use millrace_crds::{BrokerBackup, BrokerCluster, ClusterLink, Queue, QueuePolicy, Topic};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::bundle::Bundle;
use crate::cluster::{Cluster, refused};
use crate::redact;

/// Upper bound for one log. The newest part is kept, and the archive stays small enough to be sent.
const LOG_BYTES_MAX: i64 = 16 << 20;
/// Upper bound for the metrics of one broker. They grow with the number of its queues.
const METRICS_BYTES_MAX: usize = 64 << 20;
/// Time limit for each call to a broker. A broker that does not answer is worth reporting, too.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(20);
/// Label selector of operator pods.
const OPERATOR: &str = "app.kubernetes.io/name=millrace,app.kubernetes.io/component=operator";

/// Options of `kubectl millrace report`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// File to write; it must not exist yet [default: millrace-report-CLUSTER-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Number of lines to take from the end of each log
    #[arg(long, value_name = "N", default_value_t = 20_000,
        value_parser = clap::value_parser!(i64).range(1..))]
    log_lines: i64,
    #[command(flatten)]
    format: millrace_cli::TableOrJson,
}

/// Runs `kubectl millrace report`.
pub(crate) async fn run(args: Args, cluster: &Cluster) -> Result<(), Failure> {
    let now = Timestamp::now();
    let root = format!(
        "millrace-report-{}-{}",
        cluster.name(),
        now.strftime("%Y%m%dT%H%M%SZ")
    );
    let file = args.file.unwrap_or_else(|| format!("{root}.tar.gz").into());
    let failed =
        |error: std::io::Error| Failure::local(&format!("cannot write {}", file.display()), &error);
    let seconds = u64::try_from(now.as_second()).unwrap_or_default();
    let bundle = Bundle::create(&file, root, seconds).map_err(failed)?;
    let mut report = Report {
        cluster,
        log_lines: args.log_lines,
        token: cluster.token().await,
        bundle,
    };
    report.fill().await.map_err(failed)?;
    let missing = report.bundle.finish().map_err(failed)?;
    missing
        .lines()
        .for_each(|line| tell(format_args!("not in it: {line}")));
    let (file, missing) = (file.display().to_string(), Vec::from_iter(missing.lines()));
    let result = serde_json::json!({"file": file, "missing": missing});
    args.format.print(&result, &file)
}

struct Report<'a> {
    cluster: &'a Cluster,
    log_lines: i64,
    token: Result<String, Failure>,
    bundle: Bundle,
}

impl Report<'_> {
    async fn fill(&mut self) -> std::io::Result<()> {
        let version = format!("kubectl-millrace {}\n", env!("CARGO_PKG_VERSION"));
        self.bundle.add("version.txt", version.as_bytes())?;
        let (client, namespace) = (self.cluster.client.clone(), &self.cluster.namespace);
        let here = ListParams::default();
        let ours = ListParams::default().labels(&self.cluster.selector());
        let of_cluster = format!("millrace.dev/cluster={}", self.cluster.name());
        let of_cluster = ListParams::default().labels(&of_cluster);

        let clusters: Api<BrokerCluster> = Api::namespaced(client.clone(), namespace);
        self.resources("brokerclusters", clusters, &here).await?;
        let backups: Api<BrokerBackup> = Api::namespaced(client.clone(), namespace);
        self.resources("brokerbackups", backups, &here).await?;
        let links: Api<ClusterLink> = Api::namespaced(client.clone(), namespace);
        self.resources("clusterlinks", links, &here).await?;
        let queues: Api<Queue> = Api::all(client.clone());
        self.resources("queues", queues, &here).await?;
        let policies: Api<QueuePolicy> = Api::all(client.clone());
        self.resources("queuepolicies", policies, &here).await?;
        let topics: Api<Topic> = Api::all(client.clone());
        self.resources("topics", topics, &here).await?;
        let sets: Api<StatefulSet> = Api::namespaced(client.clone(), namespace);
        self.resources("statefulsets", sets, &of_cluster).await?;
        let services: Api<Service> = Api::namespaced(client.clone(), namespace);
        self.resources("services", services, &of_cluster).await?;
        let maps: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
        self.resources("configmaps", maps, &of_cluster).await?;
        let budgets: Api<PodDisruptionBudget> = Api::namespaced(client.clone(), namespace);
        self.resources("poddisruptionbudgets", budgets, &of_cluster)
            .await?;
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
        self.resources("persistentvolumeclaims", claims, &of_cluster)
            .await?;
        let events: Api<Event> = Api::namespaced(client.clone(), namespace);
        self.resources("events", events, &here).await?;
        let nodes: Api<Node> = Api::all(client.clone());
        self.resources("nodes", nodes, &here).await?;
        let pods = self.resources("pods", self.cluster.pods(), &ours).await?;
        let operator = ListParams::default().labels(OPERATOR);
        let deployments: Api<Deployment> = Api::all(client.clone());
        self.resources("operator-deployments", deployments, &operator)
            .await?;
        let operators: Api<Pod> = Api::all(client);
        let operators = self
            .resources("operator-pods", operators, &operator)
            .await?;
        for pod in pods.iter().chain(&operators) {
            self.logs(pod).await?;
        }
        for pod in &pods {
            self.metrics(&pod.name_any()).await?;
        }
        self.brokers_say().await
    }

    /// Adds a list of resources as YAML.
    async fn resources<K>(
        &mut self,
        name: &str,
        api: Api<K>,
        which: &ListParams,
    ) -> std::io::Result<Vec<K>>
    where
        K: Resource + Clone + Debug + DeserializeOwned + Serialize,
    {
        let file = format!("resources/{name}.yaml");
        let items = match api.list(which).await {
            Ok(list) => list.items,
            Err(error) => {
                self.bundle.lacks(&file, refused(name, &error));
                return Ok(Vec::new());
            }
        };
        match yaml(&items) {
            Ok(text) => self.bundle.add(&file, text.as_bytes())?,
            Err(error) => self.bundle.lacks(&file, error),
        }
        Ok(items)
    }

    /// Adds the logs of a pod's containers, also those from before their last restart.
    async fn logs(&mut self, pod: &Pod) -> std::io::Result<()> {
        let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
        let api: Api<Pod> = Api::namespaced(self.cluster.client.clone(), &namespace);
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        for container in containers {
            let restarts = restarts(pod, &container.name);
            for previous in [false, true] {
                if previous && restarts == 0 {
                    continue;
                }
                let end = if previous { ".previous.log" } else { ".log" };
                let file = format!("logs/{namespace}/{name}/{}{end}", container.name);
                let params = LogParams {
                    container: Some(container.name.clone()),
                    limit_bytes: Some(LOG_BYTES_MAX),
                    tail_lines: Some(self.log_lines),
                    previous,
                    ..LogParams::default()
                };
                match api.logs(&name, &params).await {
                    Ok(text) => {
                        let secret = self.token.as_deref().ok();
                        let text = redact::text(&text, secret);
                        self.bundle.add(&file, text.as_bytes())?;
                    }
                    Err(error) => self.bundle.lacks(&file, refused("log", &error)),
                }
            }
        }
        Ok(())
    }

    /// Adds the metrics of a broker.
    async fn metrics(&mut self, pod: &str) -> std::io::Result<()> {
        let file = format!("metrics/{pod}.txt");
        match timeout(ANSWER_WAIT_MAX, metrics(self.cluster, pod)).await {
            Ok(Ok(text)) => self.bundle.add(&file, &text),
            Ok(Err(why)) => {
                self.bundle.lacks(&file, why);
                Ok(())
            }
            Err(_) => {
                self.bundle.lacks(&file, "no answer in time");
                Ok(())
            }
        }
    }

    /// Adds what the brokers report about nodes, shards, queues and topics.
    async fn brokers_say(&mut self) -> std::io::Result<()> {
        let token = self.token.as_deref().map_err(ToString::to_string);
        let told = match token {
            Ok(token) => timeout(ANSWER_WAIT_MAX, standing(self.cluster, token)).await,
            Err(why) => Ok(Err(why)),
        };
        match told.unwrap_or_else(|_| Err("no answer in time".to_owned())) {
            Ok((nodes, shards)) => {
                self.bundle
                    .add("nodes.json", format!("{nodes:#}").as_bytes())?;
                self.bundle
                    .add("shards.json", format!("{shards:#}").as_bytes())?;
            }
            Err(why) => self.bundle.lacks("nodes.json, shards.json", why),
        }
        let told = timeout(ANSWER_WAIT_MAX, backlogs(self.cluster)).await;
        match told.unwrap_or_else(|_| Err("no answer in time".to_owned())) {
            Ok(list) => self.bundle.add("list.json", format!("{list:#}").as_bytes()),
            Err(why) => {
                self.bundle.lacks("list.json", why);
                Ok(())
            }
        }
    }
}

fn yaml<K: Serialize>(items: &[K]) -> Result<String, String> {
    let mut value = serde_json::to_value(items).map_err(|error| error.to_string())?;
    redact::resource(&mut value);
    serde_saphyr::to_string(&value).map_err(|error| error.to_string())
}

fn restarts(pod: &Pod, container: &str) -> i32 {
    let statuses = pod
        .status
        .iter()
        .flat_map(|status| &status.container_statuses);
    let ours = statuses.flatten().find(|status| status.name == container);
    ours.map_or(0, |status| status.restart_count)
}

async fn metrics(cluster: &Cluster, pod: &str) -> Result<Bytes, String> {
    let forward = cluster.metrics(pod).await.map_err(|why| why.to_string())?;
    let socket = TcpStream::connect(forward.address()).await;
    let socket = socket.map_err(|error| error.to_string())?;
    let opened = hyper::client::conn::http1::handshake(TokioIo::new(socket)).await;
    let (mut sender, connection) = opened.map_err(|error| error.to_string())?;
    // The task ends with the request. If the connection fails, the request returns the error.
    let connection = tokio::spawn(connection);
    let request = Request::get("/metrics")
        .header("host", pod)
        .body(Empty::<Bytes>::new());
    let request = request.map_err(|error| error.to_string())?;
    let response = sender.send_request(request).await;
    let body = response.map_err(|error| error.to_string())?.into_body();
    let body = Limited::new(body, METRICS_BYTES_MAX).collect().await;
    connection.abort();
    Ok(body.map_err(|error| error.to_string())?.to_bytes())
}

async fn standing(
    cluster: &Cluster,
    token: &str,
) -> Result<(serde_json::Value, serde_json::Value), String> {
    let forward = cluster.control().await.map_err(|why| why.to_string())?;
    let control = Control::connect(ClientOptions::new(forward.url()), token);
    let control = control.map_err(|error| error.to_string())?;
    let told = millrace_cli::nodes_as_json(&control).await;
    told.map_err(|error| error.to_string())
}

async fn backlogs(cluster: &Cluster) -> Result<serde_json::Value, String> {
    let listing = cluster.listing().await.map_err(|why| why.to_string())?;
    let told = millrace_cli::list_as_json(&listing.admin).await;
    told.map_err(|error| error.to_string())
}
