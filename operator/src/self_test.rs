//! `self-test`: creates a small cluster and a queue, sends messages through, and removes
//! everything. `helm test` runs it; the progress is printed on standard output.
//!
//! Promises: whatever fails, everything that was created is removed, including the claim, unless
//! the process is killed.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{DeleteParams, PostParams};
use kube::{Api, Client, Resource};
use millrace_client::{ClientOptions, ConsumerOptions, Message, PublisherOptions};
use millrace_crds::access::Mode;
use millrace_crds::{
    Amounts, BrokerCluster, BrokerClusterSpec, ClusterRef, Cpu, DeletionPolicy, NodeCertificates,
    Queue, QueueSpec, Resources, Size, Storage, Tls,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::condition::{Truth, find};
use crate::names::ClusterKey;
use crate::options::SelfTestOptions;
use crate::reasons::condition;
use crate::{api_server, hash};

/// Enough messages for several deliveries, and few enough to take no time.
const MESSAGES: usize = 100;
/// Audience of the token that the chart mounts. The name of the cluster is not known in advance.
const AUDIENCE: &str = "millrace.dev/self-test";
/// The smallest disk that the schema allows.
const STORAGE: &str = "1Gi";
/// Interval between checks: short, because a user waits.
const POLL: Duration = Duration::from_secs(1);
/// Time limit for the removal: the claim is deleted only after its pod has stopped.
const REMOVAL_LIMIT: Duration = Duration::from_secs(90);

/// The test's cluster and queue, which have the same name.
struct TestObjects {
    client: Client,
    key: ClusterKey,
}

/// Runs the test.
///
/// # Errors
/// When the test fails or not everything can be removed. The error includes the conditions of
/// resources that are not ready.
pub async fn self_test(options: SelfTestOptions) -> anyhow::Result<()> {
    let client = api_server::client()
        .await
        .context("cannot create a Kubernetes client")?;
    let namespace = options.namespace.clone();
    let namespace = namespace.unwrap_or_else(|| client.default_namespace().to_owned());
    let mut random = [0; 4];
    getrandom::fill(&mut random).context("no randomness")?;
    let key = ClusterKey::new(namespace, format!("self-test-{}", hash::hex(&random)));
    let stage = TestObjects { client, key };
    let tested = tokio::select! {
        tested = timeout(options.timeout, stage.test(&options)) => tested
            .unwrap_or_else(|_| Err(anyhow::anyhow!("not done within {:?}", options.timeout))),
        () = told_to_stop() => Err(anyhow::anyhow!("told to stop")),
    };
    let tested = match tested {
        Err(error) => Err(stage.blame(error).await),
        Ok(()) => Ok(()),
    };
    let removed = stage
        .remove()
        .await
        .context("not everything could be removed");
    tested?;
    removed?;
    println!("self-test passed");
    Ok(())
}

impl TestObjects {
    async fn test(&self, options: &SelfTestOptions) -> anyhow::Result<()> {
        let name = &self.key.name;
        let mut cluster = BrokerCluster::new(name, cluster_spec(options.storage_class.clone()));
        if options.token_file.is_some() {
            cluster.spec.auth.mode = Some(Mode::Enforce);
            cluster.spec.auth.service_accounts.audiences = vec![AUDIENCE.to_owned()];
        }
        self.api()
            .create(&PostParams::default(), &cluster)
            .await
            .context("BrokerCluster")?;
        println!("created BrokerCluster {}", self.key);
        let queue = Queue::new(name, queue_spec(name)?);
        self.api()
            .create(&PostParams::default(), &queue)
            .await
            .context("Queue")?;
        println!("created Queue {}", self.key);

        let cluster: BrokerCluster = self
            .ready(|cluster: &BrokerCluster| {
                cluster
                    .status
                    .as_ref()
                    .map(|status| status.conditions.clone())
            })
            .await?;
        println!("BrokerCluster is ready");
        self.ready(|queue: &Queue| {
            queue
                .status
                .as_ref()
                .map(|status| status.conditions.clone())
        })
        .await?;
        println!("Queue is ready");

        let status = cluster.status.unwrap_or_default();
        if let Some(warning) = find(&status.conditions, condition::WARNING) {
            println!("warning: {}: {}", warning.reason, warning.message);
        }
        let endpoint = status.endpoint;
        let endpoint = endpoint.context("the cluster is ready, but its status has no endpoint")?;
        let (url, token_file) = (format!("http://{endpoint}"), options.token_file.as_deref());
        self.send_and_take(&url, token_file).await?;
        if token_file.is_some() {
            self.is_refused_without_token(&url).await?;
        }
        Ok(())
    }

    fn address(&self) -> String {
        format!("queue/{}/{}", self.key.namespace, self.key.name)
    }

    async fn is_refused_without_token(&self, url: &str) -> anyhow::Result<()> {
        let admin = millrace_client::Client::connect(url)?.admin();
        match admin.describe(&self.address()).await {
            Err(error) if error.code == tonic::Code::Unauthenticated => {}
            Err(error) => return Err(error).context("a client without a token"),
            Ok(_) => bail!("the cluster lets a client in that has no token"),
        }
        println!("a client without a token is refused");
        Ok(())
    }

    /// Publishes messages and consumes each of them exactly once.
    async fn send_and_take(&self, url: &str, token_file: Option<&Path>) -> anyhow::Result<()> {
        let (address, mut options) = (self.address(), ClientOptions::new(url));
        if let Some(file) = token_file {
            options.token_file = Some(file.to_owned());
        }
        let client = millrace_client::Client::connect(options)?;
        let publisher = client.publisher(&address, PublisherOptions::default());
        let mut pending = Vec::new();
        let texts: BTreeSet<String> = (0..MESSAGES).map(|n| format!("message {n}")).collect();
        for text in &texts {
            let message = Message {
                payload: text.clone().into_bytes().into(),
                ..Message::default()
            };
            pending.push(publisher.send(&message).await?);
        }
        for acknowledged in pending {
            acknowledged.await.context("publish")?;
        }
        println!("published {MESSAGES} messages to {address}, all acknowledged");

        let mut consumer = client.consumer(&address, ConsumerOptions::default());
        let mut left = texts;
        while !left.is_empty() {
            let delivery = consumer.next().await.context("the consumer was closed")??;
            let text = String::from_utf8_lossy(&delivery.message.payload).into_owned();
            ensure!(
                left.remove(&text),
                "{text:?} was delivered twice, or never sent"
            );
            delivery.accept().await.context("accept")?;
        }
        consumer.close().await;
        println!("consumed {MESSAGES} messages, all accepted");
        Ok(())
    }

    /// Waits until the condition `Ready` is true for the present generation.
    async fn ready<K>(&self, conditions: impl Fn(&K) -> Option<Vec<Condition>>) -> anyhow::Result<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Clone + Debug + DeserializeOwned,
    {
        loop {
            let object: K = self.api().get(&self.key.name).await?;
            let conditions = conditions(&object).unwrap_or_default();
            let generation = object.meta().generation;
            let ready = find(&conditions, condition::READY).is_some_and(|ready| {
                ready.status == Truth::True.as_str() && ready.observed_generation == generation
            });
            if ready {
                return Ok(object);
            }
            sleep(POLL).await;
        }
    }

    /// Adds the conditions of cluster and queue to an error.
    async fn blame(&self, error: anyhow::Error) -> anyhow::Error {
        let mut words = Vec::new();
        let api: Api<BrokerCluster> = self.api();
        if let Ok(cluster) = api.get(&self.key.name).await {
            let conditions = cluster.status.map(|status| status.conditions);
            words.extend(complaint("BrokerCluster", conditions.as_deref()));
        }
        let api: Api<Queue> = self.api();
        if let Ok(queue) = api.get(&self.key.name).await {
            let conditions = queue.status.map(|status| status.conditions);
            words.extend(complaint("Queue", conditions.as_deref()));
        }
        if words.is_empty() {
            error
        } else {
            error.context(words.join("; "))
        }
    }

    async fn remove(&self) -> anyhow::Result<()> {
        let name = &self.key.name;
        let queue = delete(self.api::<Queue>(), name).await;
        let cluster = delete(self.api::<BrokerCluster>(), name).await;
        let claim_name = self.key.claim(0);
        let claims: Api<PersistentVolumeClaim> = self.api();
        let claim = delete(claims.clone(), &claim_name).await;
        queue.and(cluster).and(claim)?;
        let gone = async {
            while claims.get_opt(&claim_name).await?.is_some() {
                sleep(POLL).await;
            }
            anyhow::Ok(())
        };
        match timeout(REMOVAL_LIMIT, gone).await {
            Ok(gone) => gone?,
            Err(_) => bail!("PVC {claim_name} is still there after {REMOVAL_LIMIT:?}"),
        }
        println!("removed BrokerCluster, Queue and PVC {claim_name}");
        Ok(())
    }

    fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        Api::namespaced(self.client.clone(), &self.key.namespace)
    }
}

fn cluster_spec(storage_class: Option<String>) -> BrokerClusterSpec {
    BrokerClusterSpec {
        storage: Storage {
            size: Size::new(STORAGE),
            storage_class_name: storage_class,
            ..Storage::default()
        },
        replicas: 1,
        // Set all four values, because a quota in the namespace may reject pods that lack one of
        // them.
        resources: Resources {
            requests: amounts("50m", "128Mi"),
            limits: amounts("1", "512Mi"),
        },
        // An authority would outlive the cluster.
        tls: Some(Tls {
            nodes: Some(NodeCertificates::None),
            ..Tls::default()
        }),
        ..BrokerClusterSpec::default()
    }
}

fn amounts(cpu: &str, memory: &str) -> Amounts {
    Amounts {
        cpu: Some(Cpu::new(cpu)),
        memory: Some(Size::new(memory)),
        ephemeral_storage: None,
    }
}

/// The schema's defaults, except that deleting the queue deletes its messages.
fn queue_spec(cluster: &str) -> anyhow::Result<QueueSpec> {
    let mut spec: QueueSpec = serde_json::from_str("{}")?;
    spec.cluster_ref = Some(ClusterRef {
        namespace: None,
        name: cluster.to_owned(),
    });
    spec.deletion_policy = DeletionPolicy::Delete;
    Ok(spec)
}

/// Describes why a resource is not ready; `None` if it is.
fn complaint(kind: &str, conditions: Option<&[Condition]>) -> Option<String> {
    let ready = find(conditions.unwrap_or_default(), condition::READY);
    let Some(ready) = ready else {
        return Some(format!("{kind} has no status; does the operator run?"));
    };
    let fails = ready.status != Truth::True.as_str();
    fails.then(|| format!("{kind} is not ready: {}: {}", ready.reason, ready.message))
}

async fn delete<K>(api: Api<K>, name: &str) -> anyhow::Result<()>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Serialize,
{
    match api.delete(name, &DeleteParams::background()).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
        other => other
            .map(drop)
            .with_context(|| format!("{} {name}", K::kind(&()))),
    }
}

async fn told_to_stop() {
    use tokio::signal::unix::{SignalKind, signal};
    match signal(SignalKind::terminate()) {
        Ok(mut terminate) => drop(terminate.recv().await),
        Err(_) => std::future::pending().await,
    }
}
