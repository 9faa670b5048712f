//! Tests against an API server that refuses or changes objects.

use serde_json::Value;

use super::*;

const SETS: &str = "/apis/apps/v1/namespaces/shop/statefulsets";
const SET: &str = "/apis/apps/v1/namespaces/shop/statefulsets/main";

/// Reconciles several times with one operator.
async fn reconcile_often(api: &FakeApi) {
    let (context, _listeners) = context(api, 1, &[]);
    let key = ClusterKey::new("shop", "main");
    let cached = context.stores.clusters.get(&key.object_ref()).unwrap();
    let context = Arc::new(context);
    for _ in 0..3 {
        reconcile(Arc::clone(&cached), Arc::clone(&context))
            .await
            .unwrap();
    }
}

fn stored_writes(api: &FakeApi, path: &str) -> usize {
    let patches = api.asked(&Method::PATCH).into_iter();
    patches
        .filter(|it| it.path == path && !it.is_dry_run)
        .count()
}

/// An API server whose StatefulSet has another value in one field, also after an apply.
async fn mutating(pointer: &str, value: Value) -> FakeApi {
    let api = three_pods(&cluster()["status"]);
    let request = axum::http::Request::get(SET).body(Vec::new()).unwrap();
    let mut set: Value = api.client().request(request).await.unwrap();
    *set.pointer_mut(pointer).unwrap() = value;
    api.has(SET, set.clone());
    api.answer(Method::PATCH, SET, 200, set);
    api
}

fn says(api: &FakeApi, text: &str) -> bool {
    written(api)["conditions"].to_string().contains(text)
}

#[tokio::test]
async fn a_refused_service_does_not_keep_the_stateful_set_from_being_created() {
    let api = FakeApi::default();
    api.has(CLUSTER, cluster());
    api.answer(
        Method::PATCH,
        SERVICE,
        403,
        failure(403, "Forbidden", "exceeded quota"),
    );

    let (result, ready) = ready_after(&api).await;

    result.unwrap();
    assert_eq!(stored_writes(&api, SET), 1);
    let (reason, message) = ready.last().unwrap();
    assert_eq!(reason, reasons::API_FAILED);
    assert!(
        message.starts_with("cannot apply Service main: exceeded quota. "),
        "{message}"
    );
}

#[tokio::test]
async fn an_object_that_admission_changes_is_applied_once() {
    let size = "/spec/volumeClaimTemplates/0/spec/resources/requests/storage";
    let image = "/spec/template/spec/containers/0/image";
    for (pointer, value) in [(image, "mirror/millrace:1"), (size, "77Gi")] {
        let api = mutating(pointer, json!(value)).await;

        reconcile_often(&api).await;

        assert_eq!(stored_writes(&api, SET), 1, "{pointer}");
        assert_eq!(api.asked(&Method::DELETE), []);
        assert!(says(&api, reasons::FOUNDING), "{}", written(&api));
    }
}

#[tokio::test]
async fn a_stateful_set_that_would_restart_brokers_by_itself_is_not_stored() {
    let api = mutating("/spec/updateStrategy/type", json!("RollingUpdate")).await;

    reconcile_often(&api).await;

    assert_eq!(stored_writes(&api, SET), 0);
    assert!(says(&api, reasons::OBJECT_CHANGED) && says(&api, "spec.updateStrategy"));
}

#[tokio::test]
async fn a_stateful_set_is_deleted_only_after_its_replacement_has_passed_a_dry_run() {
    for (code, reason, is_deleted) in [(403, "Forbidden", false), (409, "AlreadyExists", true)] {
        let size = "/spec/volumeClaimTemplates/0/spec/resources/requests/storage";
        let api = mutating(size, json!("1Mi")).await;
        api.answer(
            Method::PATCH,
            SET,
            422,
            failure(422, "Invalid", "immutable"),
        );
        api.answer(
            Method::POST,
            SETS,
            code,
            failure(code, reason, "by the test"),
        );

        reconcile_often(&api).await;

        let created = api.asked(&Method::POST);
        assert!(created.iter().all(|it| it.path != SETS || it.is_dry_run));
        assert_eq!(!api.asked(&Method::DELETE).is_empty(), is_deleted);
        assert_eq!(
            says(&api, "make StatefulSet main anew: by the test"),
            !is_deleted
        );
    }
}

#[tokio::test]
async fn an_annotation_that_admission_strips_is_reported_and_not_sent_again_at_once() {
    let pod = "/api/v1/namespaces/shop/pods/main-0";
    let claim = "/api/v1/namespaces/shop/persistentvolumeclaims/data-main-0";
    for (path, words) in [(pod, "tell pod main-0"), (claim, "patch PVC data-main-0")] {
        let api = three_pods(&cluster()["status"]);
        api.answer(Method::PATCH, path, 200, json!({ "metadata": {} }));

        reconcile_often(&api).await;

        assert_eq!(stored_writes(&api, path), 1, "{path}");
        let is_told = says(&api, words) && says(&api, "would change metadata.annotations");
        assert!(is_told, "{}", written(&api));
    }
}
