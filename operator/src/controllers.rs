//! Runs the controllers: each has a queue of objects to reconcile, and retries failures with
//! backoff.

use std::convert::Infallible;
use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt};
use futures::{Stream, StreamExt};
use kube::runtime::controller::{self, Action};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::{Config, applier};
use kube::{Client, Resource, ResourceExt};
use millrace_crds::{BrokerBackup, BrokerCluster, ClusterLink, Queue, Topic};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::access::Access;
use crate::bells::{Listeners, Rung, bells};
use crate::brokers::{Brokers, Wire};
use crate::cluster::Leftovers;
use crate::context::{Context, Guarded, Reports};
use crate::events::EventPublisher;
use crate::figures::Samples;
use crate::metrics::Metrics;
use crate::names::ClusterKey;
use crate::scope::Scope;
use crate::watches::{Watches, stores};
use crate::{access_keys, backup, ca_copies, cluster, figures, link, resource, topology};

/// Upper bound of parallel reconciliations in one controller, because other clients share the API
/// server.
const CONCURRENCY: u16 = 16;
/// Requests to reconcile one object within this time are merged: applying a manifest causes
/// several.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Name of the controller for BrokerClusters.
const CLUSTER: &str = "cluster";

/// What the controllers need from the caller.
pub(crate) struct Shared {
    pub(crate) client: Client,
    pub(crate) events: EventPublisher,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) us: String,
    pub(crate) default_image: String,
    pub(crate) cluster_domain: Option<String>,
}

/// Runs the controllers until `stop` is cancelled, then finishes the reconciliations in progress.
/// Calls `started` when the watch caches are complete.
pub(crate) async fn run(
    shared: Shared,
    scope: Scope,
    started: impl FnOnce(),
    stop: CancellationToken,
) {
    let (stores, writers) = stores(scope.clone());
    let (bells, listeners) = bells();
    let reports = Arc::new(Reports::default());
    let leftovers = Leftovers::new(shared.client.clone(), scope.clone(), shared.us.clone());
    let cluster_gone = Arc::clone(&bells.cluster_gone);
    let samples = Arc::new(Samples::default());
    let watches = Watches {
        client: shared.client.clone(),
        stores: stores.clone(),
        bells: bells.clone(),
        reports: Arc::clone(&reports),
        samples: Arc::clone(&samples),
        metrics: Arc::clone(&shared.metrics),
    };
    let backups = Arc::new(Wire::new(crate::names::CONTROL_PORT));
    let brokers: Arc<dyn Brokers> = backups.clone();
    let access = Access::new(shared.client.clone(), Arc::clone(&brokers), scope);
    let ctx = Arc::new(Context {
        client: shared.client,
        events: shared.events,
        metrics: shared.metrics,
        us: shared.us,
        default_image: shared.default_image,
        cluster_domain: shared.cluster_domain,
        brokers,
        wire: Arc::clone(&backups),
        backups,
        access,
        control_port: crate::names::CONTROL_PORT,
        stores,
        bells,
        notices: Default::default(),
        verifiers: Default::default(),
        reports,
        refusals: Default::default(),
        samples,
        allowance: Default::default(),
        departures: Default::default(),
        backoffs: Default::default(),
    });
    let controllers = async {
        // A decision based on an incomplete cache could remove something that exists.
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = ctx.stores.ready() => {}
        }
        ctx.metrics.count_conditions_in(ctx.stores.clone());
        started();
        futures::future::join_all(start(&ctx, listeners, &stop)).await;
    };
    tokio::select! {
        biased;
        () = controllers => {}
        () = watches.run(writers) => {}
        () = ca_copies::sweep_for_ever(&ctx) => {}
        () = leftovers.run(&cluster_gone) => {}
        () = ctx.access.read_keys(&ctx.client, || ctx.bells.keys_changed(&ctx.stores)) => {}
    }
}

fn start(
    ctx: &Arc<Context>,
    listeners: Listeners,
    stop: &CancellationToken,
) -> Vec<BoxFuture<'static, ()>> {
    let stores = &ctx.stores;
    vec![
        backups(ctx, listeners.backups, listeners.backup_series, stop),
        links(ctx, listeners.links, listeners.link_sweeps, stop),
        Controller {
            name: CLUSTER,
            store: stores.clusters.clone(),
            rung: listeners.clusters,
        }
        .run(ctx, stop, cluster::reconcile),
        Controller {
            name: "topology",
            store: stores.clusters.clone(),
            rung: listeners.topologies,
        }
        .run(ctx, stop, topology::reconcile),
        Controller {
            name: "figures",
            store: stores.clusters.clone(),
            rung: listeners.figures,
        }
        .run(ctx, stop, figures::reconcile),
        Controller {
            name: "access_keys",
            store: stores.clusters.clone(),
            rung: listeners.access_keys,
        }
        .run(ctx, stop, access_keys::reconcile),
        Controller {
            name: "ca_copies",
            store: stores.clusters.clone(),
            rung: listeners.ca_copies,
        }
        .run(ctx, stop, ca_copies::reconcile),
        Controller {
            name: "queue",
            store: stores.queues.clone(),
            rung: listeners.queues,
        }
        .run(ctx, stop, resource::reconcile::<Queue>),
        Controller {
            name: "topic",
            store: stores.topics.clone(),
            rung: listeners.topics,
        }
        .run(ctx, stop, resource::reconcile::<Topic>),
    ]
}

/// Runs the controllers for backups once their cache is complete. A controller that waits for its
/// cache would not stop.
fn backups(
    ctx: &Arc<Context>,
    backups: Rung<BrokerBackup>,
    series: Rung<BrokerCluster>,
    stop: &CancellationToken,
) -> BoxFuture<'static, ()> {
    let backups = Controller {
        name: "backup",
        store: ctx.stores.backups.clone(),
        rung: backups,
    };
    let series = Controller {
        name: "backup_series",
        store: ctx.stores.clusters.clone(),
        rung: series,
    };
    let (ctx, stop) = (Arc::clone(ctx), stop.clone());
    async move {
        let cached = ctx.stores.backups.wait_until_ready();
        if stop.run_until_cancelled(cached).await.is_some() {
            let backups = backups.run(&ctx, &stop, backup::reconcile);
            futures::future::join(backups, series.run(&ctx, &stop, backup::sweep)).await;
        }
    }
    .boxed()
}

/// Runs the controllers for links, in the same way.
fn links(
    ctx: &Arc<Context>,
    links: Rung<ClusterLink>,
    sweeps: Rung<BrokerCluster>,
    stop: &CancellationToken,
) -> BoxFuture<'static, ()> {
    let links = Controller {
        name: "link",
        store: ctx.stores.links.clone(),
        rung: links,
    };
    let sweeps = Controller {
        name: "link_sweeps",
        store: ctx.stores.clusters.clone(),
        rung: sweeps,
    };
    let (ctx, stop) = (Arc::clone(ctx), stop.clone());
    async move {
        let cached = ctx.stores.links.wait_until_ready();
        if stop.run_until_cancelled(cached).await.is_some() {
            let links = links.run(&ctx, &stop, link::reconcile);
            futures::future::join(links, sweeps.run(&ctx, &stop, link::sweep)).await;
        }
    }
    .boxed()
}

/// A controller: its name in metrics and logs, its objects, and its requests to reconcile them.
struct Controller<K: Resource<DynamicType = ()> + 'static> {
    name: &'static str,
    store: Store<Guarded<K>>,
    rung: Rung<K>,
}

impl<K> Controller<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + Send + Sync + 'static,
{
    fn run<F, E>(
        self,
        ctx: &Arc<Context>,
        stop: &CancellationToken,
        reconcile: impl Fn(Arc<Guarded<K>>, Arc<Context>) -> F + Send + 'static,
    ) -> BoxFuture<'static, ()>
    where
        F: Future<Output = Result<Action, E>> + Send + 'static,
        E: Error + Send + Sync + 'static,
    {
        let name = self.name;
        let queue = UnboundedReceiverStream::new(self.rung)
            .map(Ok::<ObjectRef<Guarded<K>>, Infallible>)
            .take_until(stop.clone().cancelled_owned());
        let timed = move |object: Arc<Guarded<K>>, ctx: Arc<Context>| {
            let work = reconcile(Arc::clone(&object), Arc::clone(&ctx));
            async move {
                let start = Instant::now();
                let result = work.await;
                let word = if result.is_ok() { "ok" } else { "error" };
                ctx.metrics.reconciled(name, word, start.elapsed());
                if result.is_ok() && name != "topology" {
                    ctx.backoffs.reset(&(name, full_name(&*object)));
                }
                result
            }
            .boxed()
        };
        let retry = move |object: Arc<Guarded<K>>, error: &E, ctx: Arc<Context>| {
            let object = full_name(&*object);
            let error = crate::report(error);
            let wait = ctx.backoffs.fail((name, object.clone()));
            tracing::warn!(
                controller = name,
                object,
                error,
                ?wait,
                "reconciliation failed"
            );
            Action::requeue(wait)
        };
        let config = Config::default()
            .concurrency(CONCURRENCY)
            .debounce(DEBOUNCE);
        let results = applier(timed, retry, Arc::clone(ctx), self.store, queue, config);
        drained(name, Arc::clone(ctx), results).boxed()
    }
}

/// Runs a controller to its end. Failures were logged when their retry was scheduled. When an
/// object was deleted, this resets its backoff, and stops answering the questions of its brokers.
async fn drained<T, E: Error + 'static>(
    name: &'static str,
    ctx: Arc<Context>,
    results: impl Stream<Item = Result<T, controller::Error<E, Infallible>>>,
) {
    results
        .for_each(|result| {
            if let Err(controller::Error::ObjectNotFound(gone)) = result {
                let namespace = gone.namespace.as_deref().unwrap_or_default();
                let object = format!("{namespace}/{}", gone.name);
                ctx.backoffs.reset(&(name, object));
                if name == CLUSTER {
                    ctx.access.forget(&ClusterKey::new(namespace, &gone.name));
                }
            }
            std::future::ready(())
        })
        .await;
}

fn full_name<K: Resource>(object: &K) -> String {
    format!(
        "{}/{}",
        object.namespace().unwrap_or_default(),
        object.name_any()
    )
}

#[cfg(test)]
mod tests {
    use kube::api::DynamicObject;

    use super::*;
    use crate::fakes::{Api, context};

    #[tokio::test]
    async fn an_object_made_again_does_not_wait_for_what_the_one_before_it_failed_at() {
        let (context, _listeners) = context(&Api::default(), 1, &[]);
        let context = Arc::new(context);
        let key = ("queue", "shop/orders".to_owned());
        for _ in 0..10 {
            context.backoffs.fail(key.clone());
        }
        let gone: ObjectRef<BrokerCluster> = ObjectRef::new("orders").within("shop");
        let gone: ObjectRef<DynamicObject> = gone.erase();
        let result: Result<(), controller::Error<std::io::Error, Infallible>> =
            Err(controller::Error::ObjectNotFound(Box::new(gone)));

        drained(
            "queue",
            Arc::clone(&context),
            futures::stream::iter([result]),
        )
        .await;

        assert!(context.backoffs.fail(key) < Duration::from_secs(1));
    }
}
