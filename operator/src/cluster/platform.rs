//! Finds out the habits of the Kubernetes cluster that the operator runs in.

use axum::http::Request;
use k8s_openapi::api::core::v1::{PodSecurityContext, PodSpec};
use kube::Client;

use super::build::USER;

/// The API group that only OpenShift has. Every user may read that it exists.
const OPENSHIFT: &str = "/apis/security.openshift.io/v1";

/// True if the pods leave user and groups to the platform: on OpenShift, unless the spec has
/// `chosen` some. Pods that are `running` with the default user or without one stay as they are,
/// because their disks belong to that user.
///
/// # Errors
/// When the API server fails.
pub(super) async fn assigns_ids(
    client: &Client,
    chosen: Option<&PodSecurityContext>,
    running: Option<&PodSpec>,
) -> kube::Result<bool> {
    if chosen.is_some_and(|it| it.run_as_user.or(it.run_as_group).or(it.fs_group).is_some()) {
        return Ok(false);
    }
    let context = running.and_then(|pod| pod.security_context.as_ref());
    match context.map(|it| it.run_as_user) {
        Some(None) => return Ok(true),
        Some(Some(USER)) => return Ok(false),
        _ => {}
    }
    let request = Request::get(OPENSHIFT).body(Vec::new());
    let request = request.expect("the path is a valid URL");
    match client.request_text(request).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::fakes::Api;

    #[tokio::test]
    async fn openshift_assigns_the_user_unless_the_spec_or_the_running_pods_have_one() {
        let (plain, openshift) = (Api::default(), Api::default());
        openshift.has(OPENSHIFT, json!({}));
        let user = |id| json!({ "containers": [], "securityContext": { "runAsUser": id } });
        for (api, chosen, running, expected) in [
            (&plain, json!(null), json!(null), false),
            (&openshift, json!(null), json!(null), true),
            (&openshift, json!({ "fsGroup": 7 }), json!(null), false),
            (&openshift, json!({}), user(Some(USER)), false),
            (&openshift, json!({}), user(Some(1_000_680_000)), true),
            (&plain, json!({}), user(None), true),
        ] {
            let chosen: Option<PodSecurityContext> = from_value(chosen).unwrap();
            let running: Option<PodSpec> = from_value(running).unwrap();
            let found = assigns_ids(&api.client(), chosen.as_ref(), running.as_ref()).await;
            assert_eq!(found.unwrap(), expected, "{chosen:?} {running:?}");
        }
    }
}
