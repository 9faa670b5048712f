//! Many clusters at the same time, each in its own namespace, with a single operator.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kube::Api;
use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use serde_json::json;

use super::room::{CLUSTER, Kind, MINUTE, condition, create};
use super::{Lab, PREFIX};
use crate::wait;

/// Number of queues in each cluster.
pub(crate) const QUEUES: usize = 25;
/// Upper bound for simultaneous calls to the API server.
const CALLS: usize = 16;

/// The clusters and the lab that they run in.
pub(crate) struct Crowd<'a> {
    lab: &'a Lab,
    clusters: usize,
}

impl<'a> Crowd<'a> {
    /// Creates all clusters and their queues.
    ///
    /// # Errors
    /// When the API server refuses one.
    pub(crate) fn gather(lab: &'a Lab, clusters: usize) -> Result<Self> {
        let gathered = stream::iter((0..clusters).map(Ok)).try_for_each_concurrent(CALLS, |n| {
            let namespace = namespace(n);
            async move {
                super::room::create_namespace(&lab.client, &namespace).await?;
                let storage = json!({ "storage": { "storageClassName": "lab" } });
                create(&lab.client, &namespace, Kind::Cluster, CLUSTER, &storage).await?;
                for queue in 0..QUEUES {
                    let name = format!("q{queue}");
                    create(&lab.client, &namespace, Kind::Queue, &name, &json!({})).await?;
                }
                anyhow::Ok(())
            }
        });
        lab.runtime.block_on(gathered)?;
        Ok(Self { lab, clusters })
    }

    /// Waits until all objects report that they are as declared.
    ///
    /// # Errors
    /// When this takes too long.
    pub(crate) fn wait_declared(&self, limit: Duration) -> Result<()> {
        for (kind, type_, wanted) in [
            (Kind::Cluster, "Stable", self.clusters),
            (Kind::Queue, "Ready", self.clusters * QUEUES),
            // The first figures of a queue can be a write of their own.
            (Kind::Queue, "Drained", self.clusters * QUEUES),
        ] {
            let api: Api<DynamicObject> = Api::all_with(self.lab.client.clone(), &kind.resource());
            wait::until_true(&format!("each {kind:?} is {type_}"), limit, || {
                let everything = ListParams::default();
                let all = self.lab.runtime.block_on(api.list(&everything))?;
                let done = all
                    .iter()
                    .filter(|it| condition(it, type_)["status"] == "True");
                let done = done.count();
                ensure!(done == wanted, "{done} of {wanted} are");
                Ok(true)
            })?;
        }
        Ok(())
    }

    /// Changes queues one after the other. Returns the time until each change reached the brokers.
    ///
    /// # Errors
    /// When a change does not reach them.
    pub(crate) fn edit(&self, edits: usize) -> Result<Vec<Duration>> {
        let edits = stream::iter(0..edits).then(|n| self.edit_one(n));
        self.lab.runtime.block_on(edits.try_collect())
    }

    async fn edit_one(&self, n: usize) -> Result<Duration> {
        let namespace = namespace(n % self.clusters);
        let name = format!("q{}", n % QUEUES);
        let client = self.lab.client.clone();
        let api: Api<DynamicObject> =
            Api::namespaced_with(client, &namespace, &Kind::Queue.resource());
        let patch = json!({ "spec": { "delivery": { "maxInFlight": 2_000 + n } } });
        let start = Instant::now();
        let patch = Patch::Merge(&patch);
        let patched = api.patch(&name, &PatchParams::default(), &patch).await?;
        let generation = patched.metadata.generation;
        let address = format!("queue/{namespace}/{name}");
        let arrived = async {
            loop {
                let objects = self.lab.brokers.objects(&namespace);
                let object = objects.get(&address);
                if let Some(object) = object
                    && Some(object.declared.generation) == generation
                {
                    return object.changed.saturating_duration_since(start);
                }
                tokio::time::sleep(Duration::from_millis(5)).await; // polls
            }
        };
        let arrived = tokio::time::timeout(MINUTE, arrived).await;
        arrived.with_context(|| format!("{address} did not get to the brokers"))
    }
}

fn namespace(n: usize) -> String {
    format!("{PREFIX}many-{n}")
}
