//! The ConfigMap with the broker's settings. Most are environment variables, read when the broker
//! starts; they are part of the pod template's hash, so that a change restarts the broker. Live
//! settings are mounted as files, which the kubelet updates and the broker reads while it runs.

use k8s_openapi::api::core::v1::ConfigMap;

use super::{meta, restore};
use crate::cluster::desired::Desired;
use crate::names;

pub(super) fn config_map(desired: &Desired) -> ConfigMap {
    // These are not part of the hash: running brokers do not need them.
    let mut for_new_pods = restore::settings(desired);
    if desired.requires_token_tls {
        for_new_pods.insert(names::TOKEN_TLS_VARIABLE.to_owned(), "true".to_owned());
    }
    let all = desired.settings.iter().chain(&desired.live_settings);
    let all = all.chain(&for_new_pods);
    ConfigMap {
        metadata: meta(desired, desired.key.config_map()),
        data: Some(
            all.map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
        ),
        ..ConfigMap::default()
    }
}
