//! Waits until the API server knows the operator's custom resources. An operator that is installed
//! before its CustomResourceDefinitions waits for them instead of crashing.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResource;
use kube::{Client, CustomResourceExt, Resource};
use millrace_crds::{BrokerCluster, GROUP, Queue, Topic, VERSION};

use crate::metrics::Metrics;

/// Interval between checks: short, because users wait for the operator after `helm install`. A
/// check is one request.
const PERIOD: Duration = Duration::from_secs(2);
/// Interval between checks for a definition that may stay missing for good.
const OPTIONAL_PERIOD: Duration = Duration::from_secs(15);

/// Returns when the API server serves clusters, queues and topics. Needs no RBAC rule, because
/// every authenticated client may use discovery.
pub(crate) async fn wait(client: &Client, metrics: &Metrics) {
    let mut logged = None;
    loop {
        let missing = missing(client).await;
        metrics.definitions_missing(missing.as_ref().map_or(0, Vec::len));
        let problem = match missing {
            Ok(missing) if missing.is_empty() => return,
            Ok(missing) => format!("not defined yet: {}", missing.join(", ")),
            Err(error) => crate::report(&error),
        };
        if logged.as_ref() != Some(&problem) {
            tracing::warn!(problem, "WaitingForCRD");
            logged = Some(problem);
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Returns when the API server serves one kind. All else works without it, because an
/// upgrade of the operator need not include the definitions.
pub(crate) async fn wait_for_kind<K: CustomResourceExt + Resource<DynamicType = ()>>(
    client: &Client,
) {
    let mut is_logged = false;
    loop {
        let plural = K::plural(&());
        match served(client).await {
            Ok(served) if served.iter().any(|resource| resource.name == plural) => return,
            Ok(_) if !is_logged => {
                let missing = K::crd_name();
                tracing::warn!(
                    missing,
                    "a kind is ignored until its definition is installed"
                );
                is_logged = true;
            }
            Ok(_) | Err(_) => {}
        }
        tokio::time::sleep(OPTIONAL_PERIOD).await;
    }
}

async fn served(client: &Client) -> kube::Result<Vec<APIResource>> {
    match client
        .list_api_group_resources(&format!("{GROUP}/{VERSION}"))
        .await
    {
        Ok(list) => Ok(list.resources),
        // For an unknown group, the API server answers without a `Status`, so only the HTTP code
        // shows the reason.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

async fn missing(client: &Client) -> kube::Result<Vec<String>> {
    let served = served(client).await?;
    let ours = [
        (BrokerCluster::plural(&()), BrokerCluster::crd_name()),
        (Queue::plural(&()), Queue::crd_name()),
        (Topic::plural(&()), Topic::crd_name()),
    ];
    let missing = ours
        .into_iter()
        .filter(|(plural, _)| !served.iter().any(|resource| resource.name == *plural));
    Ok(missing.map(|(_, name)| name.to_owned()).collect())
}
