//! Makes the kubelet update a changed access file in the broker pods at once. Pure.
//!
//! The kubelet updates mounted settings about once a minute, but at once when the annotations of
//! the pod change. This matters when a stolen credential is denied, and when a namespace is
//! admitted or shut out.

use super::Step;
use crate::cluster::desired::Desired;
use crate::cluster::facts::Observed;
use crate::cluster::object::Kind;
use crate::{hash, names};

/// One step for each pod whose access file may be outdated. There are no steps before the ConfigMap
/// has the new file, or if the cluster has never checked clients.
pub(super) fn refresh(desired: &Desired, observed: &Observed) -> Vec<Step> {
    let config_map = (Kind::ConfigMap, desired.key.config_map());
    let config_map = observed.objects.get(&config_map);
    let wanted = |file: &str| desired.live_settings.get(file).map(String::as_str);
    let is_written = |file: &str| {
        wanted(file).is_none_or(|text| config_map.is_some_and(|it| it["data"][file] == text))
    };
    let (access, namespaces) = (names::ACCESS_FILE, names::CLIENT_OBJECTS_FILE);
    if !desired.admission.is_mounted || !is_written(access) || !is_written(namespaces) {
        return Vec::new();
    }
    let latest = access_hash(wanted);
    let is_open = desired.admission.is_open();
    let pods = observed.pods.iter().filter(|pod| !pod.leaving);
    let old = pods.filter(|pod| match &pod.access_hash {
        Some(hash) => *hash != latest,
        None => !is_open,
    });
    let step = old.map(|pod| Step::Refresh {
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
        access_hash: latest.clone(),
    });
    step.collect()
}

/// The value of `labels::ACCESS_HASH` for the settings files with these contents.
pub(in crate::cluster) fn access_hash<'a>(file: impl Fn(&str) -> Option<&'a str>) -> String {
    let access = file(names::ACCESS_FILE);
    match file(names::CLIENT_OBJECTS_FILE) {
        Some(namespaces) => hash::of_json(&(access, namespaces)),
        None => hash::of_json(&access),
    }
}
