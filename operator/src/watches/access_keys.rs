//! Watches the Secrets that are labelled as access keys, and no other Secret of users.

use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::Secret;
use kube::runtime::reflector::store::Writer;
use kube::runtime::{WatchStreamExt as _, watcher};

use super::{Funnel, Watches, is_forbidden, watching};
use crate::{access_keys, labels};

/// Keeps the cache up to date until dropped.
pub(super) async fn secrets(watches: &Watches, writer: Writer<Secret>) {
    let parts = watches.stores.scope.parts();
    let funnel = Funnel::new(writer, parts.len());
    let parts = parts.into_iter().enumerate();
    let parts = parts.map(|(number, part)| fill(watches, &funnel, number, part));
    join_all(parts.collect::<Vec<_>>()).await;
}

/// Runs the watch for one part of the scope.
async fn fill(watches: &Watches, funnel: &Funnel<Secret>, number: usize, part: Option<String>) {
    let labelled = watching().labels(labels::CREDENTIALS);
    let events = watcher(watches.api::<Secret>(part.as_deref()), labelled)
        .modify(access_keys::reduce)
        .default_backoff();
    let events = events.inspect_err(|error| {
        if is_forbidden(error) {
            funnel.is_forbidden(number);
        }
    });
    let mut events = std::pin::pin!(watches.logged::<Secret, _, _>(events));
    while let Some(event) = events.next().await {
        funnel.take(number, part.as_deref(), &event);
        if !matches!(event, watcher::Event::Init | watcher::Event::InitApply(_)) {
            watches.bells.access_keys_changed(&watches.stores);
        }
    }
}
