//! Finds the cluster that the options name, and connects to its brokers.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::ListParams;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config, ResourceExt as _};
use millrace_cli::{ClusterCommand, Endpoint, Failure, Port, Respondent};
use millrace_client::{Admin, Client as BrokerClient, ClientOptions, Control};
use millrace_crds::BrokerCluster;

use crate::forward::Forward;
use crate::page;
use crate::proxy::{self, ProxyVariables};
use crate::search;
use crate::token::{Account, TokenFile};

/// Port of a broker pod for clients.
pub(crate) const CLIENT_PORT: u16 = 7070;
/// Control port of a broker pod.
const CONTROL_PORT: u16 = 7071;
/// Port of a broker pod for metrics.
const METRICS_PORT: u16 = 7072;
/// Key of the control token in the control Secret.
const TOKEN_KEY: &str = "token";

/// Options that select a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterOptions {
    /// Kubeconfig file [default: the one that kubectl uses]
    #[arg(long, value_name = "FILE", global = true)]
    kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: the current one]
    #[arg(long, value_name = "NAME", global = true)]
    context: Option<String>,
    /// Namespace that has or uses the cluster, and that of queues and topics whose address has none
    /// [default: that of the context]
    #[arg(
        short,
        long,
        value_name = "NAMESPACE",
        env = "MILLRACE_NAMESPACE",
        global = true
    )]
    pub(crate) namespace: Option<String>,
    /// The BrokerCluster [default: the only one in the namespace, or else the shared one that the
    /// namespace uses]
    #[arg(
        long,
        value_name = "[NAMESPACE/]NAME",
        env = "MILLRACE_CLUSTER",
        global = true
    )]
    cluster: Option<String>,
    /// Publish, consume and look as this ServiceAccount. You need the permission to create its
    /// tokens [default: `default` in the namespace, unless the cluster lets everybody in]
    #[arg(long, value_name = "[NAMESPACE/]NAME", value_parser = Account::parse, global = true)]
    as_service_account: Option<Account>,
}

impl ClusterOptions {
    /// Reads the cluster that the options select.
    pub(crate) async fn find(&self) -> Result<Cluster, Failure> {
        let config = self.config().await?;
        let home = self.namespace.clone();
        let home = home.unwrap_or_else(|| config.default_namespace.clone());
        let client = proxy::client(config, &ProxyVariables::of_process()).map_err(|error| {
            Failure::usage(format_args!("the kubeconfig cannot be used: {error}"))
        })?;
        let object = search::find(&client, &home, self.cluster.as_deref()).await?;
        Ok(Cluster {
            client,
            namespace: object.namespace().unwrap_or_default(),
            home,
            object,
            account: self.as_service_account.clone(),
        })
    }

    async fn config(&self) -> Result<Config, Failure> {
        let options = KubeConfigOptions {
            context: self.context.clone(),
            ..KubeConfigOptions::default()
        };
        let wrong = |error: &dyn std::fmt::Display| Failure::usage(format_args!("{error}"));
        match &self.kubeconfig {
            Some(file) => {
                let kubeconfig = Kubeconfig::read_from(file).map_err(|error| wrong(&error))?;
                let config = Config::from_custom_kubeconfig(kubeconfig, &options).await;
                config.map_err(|error| wrong(&error))
            }
            None if self.context.is_some() => {
                let config = Config::from_kubeconfig(&options).await;
                config.map_err(|error| wrong(&error))
            }
            None => Config::infer().await.map_err(|error| wrong(&error)),
        }
    }
}

/// A connection that lists the queues and topics of a cluster.
pub(crate) struct Listing {
    /// Makes the calls.
    pub(crate) admin: Admin,
    /// The forwarded port, which exists as long as the value.
    pub(crate) forward: Forward,
    _proof: Option<TokenFile>,
}

/// A cluster that was found.
#[derive(Clone)]
pub(crate) struct Cluster {
    /// Client for the API server.
    pub(crate) client: Client,
    /// Namespace of the cluster.
    pub(crate) namespace: String,
    /// The user's namespace: that of addresses and ServiceAccounts that name none.
    pub(crate) home: String,
    /// The BrokerCluster as it was read.
    pub(crate) object: BrokerCluster,
    /// The ServiceAccount that the user has named.
    pub(crate) account: Option<Account>,
}

impl Cluster {
    /// Name of the cluster.
    pub(crate) fn name(&self) -> String {
        self.object.name_any()
    }

    /// Runs a command of `millrace` with this cluster.
    pub(crate) async fn run(&self, mut command: ClusterCommand) -> Result<(), Failure> {
        let needed = command.port();
        let (port, token) = match needed {
            Port::Clients => (Some(CLIENT_PORT), String::new()),
            Port::Control => (Some(CONTROL_PORT), self.token().await?),
            Port::Page => {
                let listeners = &self.object.spec.listeners;
                let port = page::port(listeners, &self.namespace, &self.name())?;
                (Some(port), String::new())
            }
            Port::Named => (None, String::new()),
        };
        let proof = match needed == Port::Control || command.has_token() {
            true => None,
            false => TokenFile::of(self).await?,
        };
        let pod = match command.respondent() {
            Respondent::Ready => None,
            Respondent::Any => self.brokers().await?.first().map(|pod| pod.name_any()),
            Respondent::Node(node) => Some(self.pod_of(node)),
        };
        let forward = match port {
            Some(port) if needed == Port::Page => Some(Forward::to_any(self.clone(), port).await?),
            Some(port) => Some(Forward::open(self.clone(), port, pod).await?),
            None => None,
        };
        command.use_endpoint(Endpoint {
            url: forward.as_ref().map(Forward::url).unwrap_or_default(),
            token,
            token_file: proof.as_ref().map(|proof| proof.path().to_owned()),
            namespace: self.home.clone(),
        });
        command.run().await
    }

    /// Prepares to list the queues and topics: all of them if the user can read the control token,
    /// and otherwise those that clients of the user may see.
    pub(crate) async fn listing(&self) -> Result<Listing, Failure> {
        let token = self.token().await.ok();
        let proof = match token {
            Some(_) => None,
            None => TokenFile::of(self).await?,
        };
        let forward = self.clients().await?;
        let mut options = ClientOptions::new(forward.url()).no_direct();
        if let Some(proof) = &proof {
            options.token_file = Some(proof.path().to_owned());
        }
        let admin = match token {
            Some(token) => Control::connect(options, &token).map(|control| control.admin()),
            None => BrokerClient::connect(options).map(|client| client.admin()),
        };
        Ok(Listing {
            admin: admin.map_err(Failure::usage)?,
            forward,
            _proof: proof,
        })
    }

    /// Name of the pod of a node. `node` is the name itself, or the first digits of the node's id.
    fn pod_of(&self, node: &str) -> String {
        let digits = node.to_ascii_lowercase();
        let mut nodes = self.object.status.iter().flat_map(|status| &status.nodes);
        let found = nodes.find(|it| {
            let id = it.node_id.as_ref();
            id.is_some_and(|id| id.starts_with(&digits))
        });
        found.map_or_else(|| node.to_owned(), |found| found.pod.clone())
    }

    /// Forwards a local port to the port for clients of any broker.
    pub(crate) async fn clients(&self) -> Result<Forward, Failure> {
        Forward::open(self.clone(), CLIENT_PORT, None).await
    }

    /// Forwards a local port to the control port of any broker.
    pub(crate) async fn control(&self) -> Result<Forward, Failure> {
        Forward::open(self.clone(), CONTROL_PORT, None).await
    }

    /// Forwards a local port to the metrics port of one broker.
    pub(crate) async fn metrics(&self, pod: &str) -> Result<Forward, Failure> {
        Forward::open(self.clone(), METRICS_PORT, Some(pod.to_owned())).await
    }

    /// Reads the control token from its Secret.
    pub(crate) async fn token(&self) -> Result<String, Failure> {
        let status = self.object.status.as_ref();
        let name = status.and_then(|status| status.control_secret.clone());
        let name = name.unwrap_or_else(|| format!("{}-control", self.name()));
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), &self.namespace);
        let what = format!(
            "Secret {}/{name}, which has the control token",
            self.namespace
        );
        let secret = secrets.get(&name).await.map_err(|e| refused(&what, &e))?;
        let token = secret.data.unwrap_or_default().remove(TOKEN_KEY);
        let token = token.and_then(|token| String::from_utf8(token.0).ok());
        token.ok_or_else(|| Failure::failed(format_args!("{what}, has no key {TOKEN_KEY}")))
    }

    /// Client for the pods in the cluster's namespace.
    pub(crate) fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Label selector of the cluster's pods.
    pub(crate) fn selector(&self) -> String {
        let status = self.object.status.as_ref();
        let selector = status.and_then(|status| status.selector.clone());
        selector.unwrap_or_else(|| format!("millrace.dev/cluster={}", self.name()))
    }

    /// Lists the broker pods, with the ready ones first.
    pub(crate) async fn brokers(&self) -> Result<Vec<Pod>, Failure> {
        let what = format!("pods of namespace {}", self.namespace);
        let ours = ListParams::default().labels(&self.selector());
        let all = self.pods().list(&ours).await;
        let mut pods = all.map_err(|e| refused(&what, &e))?.items;
        pods.sort_by_key(|pod| (!is_ready(pod), pod.name_any()));
        Ok(pods)
    }
}

/// Whether a pod is ready to serve clients.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|status| &status.conditions);
    conditions
        .flatten()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Converts an error of the API server. `what` names the object that was requested.
pub(crate) fn refused(what: &str, error: &kube::Error) -> Failure {
    match error {
        kube::Error::Api(status) if status.code == 404 => {
            Failure::not_found(format_args!("{what}: {}", status.message))
        }
        kube::Error::Api(status) => Failure::failed(format_args!("{what}: {}", status.message)),
        error => {
            let mut text = error.to_string();
            let mut cause = std::error::Error::source(error);
            while let Some(error) = cause {
                let reason = error.to_string();
                // Some errors already contain the text of their cause.
                if !text.contains(&reason) {
                    text = format!("{text}: {reason}");
                }
                cause = error.source();
            }
            Failure::unreachable(format_args!("{what}: {text}"))
        }
    }
}
