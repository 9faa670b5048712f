//! Carries the calls of this node's links to their sources, over one connection for each link.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use millrace_cluster::{Budget, Cluster, Kind, Share, Tenant, draining, refusal_in};
use millrace_engine::catalogue::Declared;
use millrace_front::Services;
use millrace_grpc::GRPC_MESSAGE_BYTES_MAX;
use millrace_node::{Broker, KafkaSource, LinkEndpoint, LinkFrames, LinkTransport};
use millrace_proto::v1::link_source_client::LinkSourceClient;
use millrace_proto::v1::{LinkFrame, TopologyObject};
use millrace_types::{Address, ErrorCode, Refusal};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::{OnceCell, watch};
use tonic::Status;

use crate::config::Config;
use crate::kafka_source;
use crate::link_dialer::{LinkDialer, SourceChannel, explain};
use crate::link_fallback::LinkFallback;

/// New calls get a new connection at this interval, with the present credentials and address.
const RECONNECT_EVERY: Duration = Duration::from_secs(60);
const MEMORY_WAIT: Duration = Duration::from_secs(5);

type SharedChannel = Arc<OnceCell<Result<SourceChannel, Refusal>>>;

struct GrpcLinks {
    dialer: LinkDialer,
    fallback: LinkFallback,
    sources: watch::Sender<Vec<LinkEndpoint>>,
    budget: Budget,
    /// Weak, because the cluster owns the node that owns this.
    cluster: std::sync::Weak<Cluster>,
    channels: Mutex<BTreeMap<LinkEndpoint, (Instant, SharedChannel)>>,
}

/// Lets the node run its links.
pub(crate) fn start(broker: &Broker, services: &Services, config: &Config) {
    let cluster = Arc::new(services.cluster.clone());
    let links = Arc::new(GrpcLinks {
        dialer: LinkDialer::new(config),
        fallback: LinkFallback::open(&config.data_dir),
        sources: watch::Sender::default(),
        budget: services.budget.clone(),
        cluster: Arc::downgrade(&cluster),
        channels: Mutex::default(),
    });
    broker.run_links(Arc::clone(&links) as Arc<dyn LinkTransport>);
    services
        .cluster
        .tasks()
        .spawn(Kind::Stream, "links", async move {
            tokio::select! {
                biased;
                () = cluster.tasks().stop().draining() => {}
                () = links.fallback.follow(&links.dialer, links.sources.subscribe()) => {}
            }
            Ok::<(), Refusal>(())
        });
}

impl GrpcLinks {
    fn channels(&self) -> MutexGuard<'_, BTreeMap<LinkEndpoint, (Instant, SharedChannel)>> {
        self.channels.lock()
    }

    async fn client(&self, to: &LinkEndpoint) -> Result<LinkSourceClient<SourceChannel>, Refusal> {
        let shared = {
            let mut channels = self.channels();
            channels.retain(|_, (since, channel)| {
                since.elapsed() < RECONNECT_EVERY && !matches!(channel.get(), Some(Err(_)))
            });
            let new = || (Instant::now(), SharedChannel::default());
            Arc::clone(&channels.entry(to.clone()).or_insert_with(new).1)
        };
        let channel = shared
            .get_or_init(|| self.fallback.connect(&self.dialer, to))
            .await;
        Ok(LinkSourceClient::new(channel.clone()?)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// The next call may reach a better node, or find better credentials.
    fn failed(&self, to: &LinkEndpoint, status: &Status) -> Refusal {
        // An older source refuses a newer call in each round.
        if refusal_in(status).is_none_or(|it| it.code != ErrorCode::InvalidArgument) {
            self.channels().remove(to);
        }
        let mut refusal = refusal(to, status);
        if status.source().is_some() && to.address.starts_with("http://") {
            refusal.message += "; if it requires TLS, use https://";
        }
        refusal
    }
}

impl LinkTransport for GrpcLinks {
    fn call(&self, to: LinkEndpoint, content: Bytes) -> BoxFuture<'_, Result<Bytes, Refusal>> {
        Box::pin(async move {
            let reply = self
                .client(&to)
                .await?
                .exchange(LinkFrame { content })
                .await;
            Ok(reply
                .map_err(|it| self.failed(&to, &it))?
                .into_inner()
                .content)
        })
    }

    fn pull(&self, to: LinkEndpoint, content: Bytes) -> BoxFuture<'_, Result<LinkFrames, Refusal>> {
        Box::pin(async move {
            let opened = self.client(&to).await?.pull(LinkFrame { content }).await;
            let frames = opened.map_err(|it| self.failed(&to, &it))?.into_inner();
            let content = move |frame: Result<LinkFrame, Status>| match frame {
                Ok(frame) => Ok(frame.content),
                Err(status) => Err(refusal(&to, &status)),
            };
            Ok(frames.map(content).boxed())
        })
    }

    fn prepare(&self, sources: Vec<LinkEndpoint>) {
        if *self.sources.borrow() != sources {
            self.sources.send_replace(sources);
        }
    }

    fn kafka(&self, to: LinkEndpoint) -> BoxFuture<'_, Result<Arc<dyn KafkaSource>, String>> {
        Box::pin(kafka_source::open(self.dialer.clone(), to))
    }

    fn declared(&self, object: &TopologyObject) -> Result<Declared, Refusal> {
        millrace_cluster::topology::declared_by_client(object)
    }

    fn accepts(&self, declared: &Declared) -> bool {
        TopologyObject::decode(declared.wire.clone()).is_ok()
    }

    fn keeps_settings(&self, declared: &Declared) -> bool {
        self.cluster
            .upgrade()
            .is_none_or(|it| it.keeps_settings(declared))
    }

    fn admit(&self, to: Address, bytes: u64) -> BoxFuture<'_, Result<Box<dyn Send>, Refusal>> {
        Box::pin(async move {
            let cluster = self.cluster.upgrade().ok_or_else(draining)?;
            let account = self
                .budget
                .account(Tenant::Namespace(to.namespace().to_owned()));
            let memory = account.enter(Share::Publishes, 0);
            if !memory.grow(bytes, MEMORY_WAIT).await {
                let text = format!("there is no memory for copies: {}", memory.describe());
                return Err(Refusal::new(ErrorCode::Overloaded, text));
            }
            cluster.charge_mirrored(&to, bytes).await?;
            Ok(Box::new(memory) as Box<dyn Send>)
        })
    }
}

fn refusal(to: &LinkEndpoint, status: &Status) -> Refusal {
    let code = refusal_in(status).map_or(ErrorCode::InvalidArgument, |it| it.code);
    Refusal::new(code, explain(&to.address, status))
}
