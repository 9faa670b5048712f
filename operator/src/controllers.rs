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
use millrace_crds::{BrokerCluster, Queue, Topic};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::access::Access;
use crate::bells::{Listeners, Rung, bells};
use crate::brokers::{Brokers, Wire};
use crate::cluster::Leftovers;
use crate::context::{Context, Reports};
use crate::events::EventPublisher;
use crate::figures::Samples;
use crate::metrics::Metrics;
use crate::names::ClusterKey;
use crate::scope::Scope;
use crate::stores::Guarded;
use crate::watches::{Watches, stores};
use crate::{
    backup, ca_copies, cluster, key_delivery, link, queue_policy, resource, sampling, topology_sync,
};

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
        optional(
            ctx,
            stop,
            Controller::new("backup", &stores.backups, listeners.backups),
            backup::reconcile,
            Controller::new("backup_series", &stores.clusters, listeners.backup_series),
            backup::sweep,
        ),
        optional(
            ctx,
            stop,
            Controller::new("link", &stores.links, listeners.links),
            link::reconcile,
            Controller::new("link_sweeps", &stores.clusters, listeners.link_sweeps),
            link::sweep,
        ),
        optional(
            ctx,
            stop,
            Controller::new("policy", &stores.policies, listeners.policies),
            queue_policy::reconcile,
            Controller::new("policy_sweeps", &stores.clusters, listeners.policy_sweeps),
            queue_policy::sweep,
        ),
        Controller::new(CLUSTER, &stores.clusters, listeners.clusters).run(
            ctx,
            stop,
            cluster::reconcile,
        ),
        Controller::new("topology", &stores.clusters, listeners.topologies).run(
            ctx,
            stop,
            topology_sync::reconcile,
        ),
        Controller::new("figures", &stores.clusters, listeners.figures).run(
            ctx,
            stop,
            sampling::reconcile,
        ),
        Controller::new("access_keys", &stores.clusters, listeners.access_keys).run(
            ctx,
            stop,
            key_delivery::reconcile,
        ),
        Controller::new("ca_copies", &stores.clusters, listeners.ca_copies).run(
            ctx,
            stop,
            ca_copies::reconcile,
        ),
        Controller::new("queue", &stores.queues, listeners.queues).run(
            ctx,
            stop,
            resource::reconcile::<Queue>,
        ),
        Controller::new("topic", &stores.topics, listeners.topics).run(
            ctx,
            stop,
            resource::reconcile::<Topic>,
        ),
    ]
}

/// Runs the controller of a kind whose definition may be missing, and its sweep, once the cache is
/// complete. A controller that waits for its cache would not stop.
fn optional<K, F, G>(
    ctx: &Arc<Context>,
    stop: &CancellationToken,
    own: Controller<K>,
    reconcile: fn(Arc<Guarded<K>>, Arc<Context>) -> F,
    sweeps: Controller<BrokerCluster>,
    sweep: fn(Arc<Guarded<BrokerCluster>>, Arc<Context>) -> G,
) -> BoxFuture<'static, ()>
where
    K: Resource<DynamicType = ()> + Clone + Debug + Send + Sync + 'static,
    F: Future<Output = kube::Result<Action>> + Send + 'static,
    G: Future<Output = kube::Result<Action>> + Send + 'static,
{
    let (ctx, stop) = (Arc::clone(ctx), stop.clone());
    async move {
        let cached = own.store.wait_until_ready();
        if stop.run_until_cancelled(cached).await.is_some() {
            let own = own.run(&ctx, &stop, reconcile);
            futures::future::join(own, sweeps.run(&ctx, &stop, sweep)).await;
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
    fn new(name: &'static str, store: &Store<Guarded<K>>, rung: Rung<K>) -> Self {
        let store = store.clone();
        Self { name, store, rung }
    }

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
