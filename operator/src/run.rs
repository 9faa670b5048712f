//! Runs the operator process: serves HTTP, waits for the CustomResourceDefinitions, wins the
//! election, reconciles, and gives the Lease up.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kube::Client;
use millrace_crds::listeners::{API_SERVER_VARIABLE, in_pod};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::controllers::{self, Shared};
use crate::events::EventPublisher;
use crate::http::{self, Phase};
use crate::leader::Elector;
use crate::metrics::{Leads, Metrics};
use crate::options::RunOptions;
use crate::{api_server, definitions, hash, logs};

/// Time that reconciliations in progress have to finish after a signal. The Lease must be given up
/// before Kubernetes kills the pod.
const STOP_LIMIT: Duration = Duration::from_secs(20);

/// Runs until a signal arrives and the reconciliations in progress have finished. A second signal
/// ends it at once.
///
/// # Errors
/// When the port cannot be opened, no API server is configured, or the Lease is lost.
pub async fn run(options: RunOptions, log: &str) -> anyhow::Result<()> {
    logs::start(log)?;
    let client = api_server::client()
        .await
        .context("cannot create a Kubernetes client")?;
    let metrics = Arc::new(Metrics::new());
    let (phase, phase_seen) = watch::channel(Phase::WaitingForDefinitions);
    let api_server = std::env::var(API_SERVER_VARIABLE).ok();
    let listener = TcpListener::bind(in_pod(options.http_listen, api_server.as_deref()))
        .await
        .with_context(|| format!("cannot listen on {}", options.http_listen))?;
    let stop = CancellationToken::new();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        http = %options.http_listen,
        namespaces = ?options.watch_namespaces,
        "operator starts"
    );
    let served = http::serve(listener, phase_seen, Arc::clone(&metrics));
    tokio::select! {
        biased;
        () = stop_on_signals(stop.clone()) => Ok(()),
        result = act(&options, client, metrics, phase, &stop) => result,
        result = served => result.context("health and metrics are not served any more"),
    }
}

/// Waits until this process holds the Lease, and reconciles until `stop` is cancelled.
async fn act(
    options: &RunOptions,
    client: Client,
    metrics: Arc<Metrics>,
    phase: watch::Sender<Phase>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let identity = identity(options)?;
    let namespace = options
        .lease_namespace
        .as_deref()
        .unwrap_or(client.default_namespace());
    let mut elector = Elector::new(client.clone(), namespace, &options.lease_name, &identity);
    let turn = async {
        definitions::wait(&client, &metrics).await;
        phase.send_replace(Phase::Electing);
        elector
            .acquire(|| phase.send_modify(|phase| *phase = Phase::Standby))
            .await;
    };
    tokio::select! {
        biased;
        () = stop.cancelled() => return Ok(()),
        () = turn => {}
    }
    metrics.leads(Leads::Acting);
    phase.send_replace(Phase::Starting);
    let shared = Shared {
        events: EventPublisher::new(client.clone(), &identity),
        us: format!("{namespace}/{}", options.lease_name),
        client,
        metrics: Arc::clone(&metrics),
        default_image: options.broker_image.clone(),
        cluster_domain: options.cluster_domain(),
    };
    let kept = reconcile(options, shared, &phase, &mut elector, stop).await;
    metrics.leads(Leads::Standby);
    kept?;
    elector.release().await;
    tracing::info!("operator stopped");
    Ok(())
}

/// Runs the controllers and renews the Lease, also while the last reconciliations finish.
async fn reconcile(
    options: &RunOptions,
    shared: Shared,
    phase: &watch::Sender<Phase>,
    elector: &mut Elector,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let started = || {
        phase.send_replace(Phase::Acting);
    };
    let controllers = controllers::run(shared, options.scope(), started, stop.clone());
    let mut controllers = pin!(controllers);
    let never = CancellationToken::new();
    let mut kept = pin!(elector.keep(&never));
    tokio::select! {
        biased;
        kept = &mut kept => return kept.context("reconciliations in progress are aborted"),
        () = stop.cancelled() => {}
        _ = &mut controllers => {}
    }
    tokio::select! {
        biased;
        _ = &mut controllers => Ok(()),
        kept = &mut kept => kept.context("reconciliations in progress are aborted"),
        () = tokio::time::sleep(STOP_LIMIT) => {
            tracing::warn!("some reconciliations did not finish in time");
            Ok(())
        }
    }
}

/// Identity of this process in the election: the name of the pod and a random suffix. A container
/// that restarts in the same pod must not continue the Lease of the former process, whose state it
/// does not have.
fn identity(options: &RunOptions) -> anyhow::Result<String> {
    let mut random = [0; 4];
    getrandom::fill(&mut random).context("no randomness")?;
    let name = options.identity.as_deref().unwrap_or("millrace-operator");
    Ok(format!("{name}_{}", hash::hex(&random)))
}

/// Cancels `stop` at the first signal and returns at the second.
async fn stop_on_signals(stop: CancellationToken) {
    let signals = signal(SignalKind::terminate())
        .and_then(|terminate| Ok((terminate, signal(SignalKind::interrupt())?)));
    let (mut terminate, mut interrupt) = match signals {
        Ok(signals) => signals,
        Err(error) => {
            tracing::error!(%error, "cannot install signal handlers");
            return std::future::pending().await;
        }
    };
    for _ in 0..2 {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("received a signal to stop");
        stop.cancel();
    }
}
