//! What broker pods get while their cluster is founded from a backup.
//!
//! None of it is part of the template's hash, so that no broker restarts when it is taken away. The
//! settings are in the ConfigMap, which a container reads at each start. The references to the
//! Secret are optional, because they stay in a pod as long as it exists.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    EnvVar, EnvVarSource, PodTemplateSpec, SecretKeySelector, VolumeMount,
};

use super::pod;
use crate::bucket::{CA_KEY, login_keys};
use crate::cluster::desired::Desired;
use crate::cluster::restore::Beginning;
use crate::labels;

const CA_VOLUME: &str = "millrace-restore";
const CA_PATH: &str = "/etc/millrace/restore";

/// Environment variables for the ConfigMap.
pub(super) fn settings(desired: &Desired) -> BTreeMap<String, String> {
    let Beginning::Backup(restore, secret) = &desired.beginning else {
        return BTreeMap::new();
    };
    let from = &restore.from;
    let ca_file = secret.has_ca.then(|| format!("{CA_PATH}/{CA_KEY}"));
    let identity = from.workload_identity.filter(|is_used| *is_used);
    let settings = [
        ("MILLRACE_RESTORE_FROM", Some(from.url.clone())),
        ("MILLRACE_RESTORE_BACKUP", Some(restore.backup.clone())),
        ("MILLRACE_RESTORE_ENDPOINT", from.endpoint.clone()),
        ("MILLRACE_RESTORE_REGION", from.region.clone()),
        ("MILLRACE_RESTORE_CA_FILE", ca_file),
        (
            "MILLRACE_RESTORE_VIRTUAL_HOSTED",
            from.virtual_hosted.map(|it| it.to_string()),
        ),
        (
            "MILLRACE_RESTORE_WORKLOAD_IDENTITY",
            identity.map(|it| it.to_string()),
        ),
        ("MILLRACE_HOLD", restore.hold.then(|| true.to_string())),
    ];
    let set = |(name, value): (&str, Option<String>)| {
        Some((name.to_owned(), value.filter(|it| !it.is_empty())?))
    };
    settings.into_iter().filter_map(set).collect()
}

/// Adds the credentials, and the hash by which pods with other settings are found.
pub(super) fn add_to(template: &mut PodTemplateSpec, desired: &Desired) {
    let Beginning::Backup(restore, secret) = &desired.beginning else {
        return;
    };
    let meta = template.metadata.get_or_insert_default();
    let hash = desired.beginning.hash().unwrap_or_default();
    let annotations = meta.annotations.get_or_insert_default();
    annotations.insert(labels::RESTORE_HASH.to_owned(), hash);
    let spec = template.spec.get_or_insert_default();
    let (from, Some(broker)) = (&restore.from, spec.containers.first_mut()) else {
        return;
    };
    if let Some(name) = &from.secret_name {
        let (variables, keys) = (broker.env.get_or_insert_default(), login_keys(from));
        variables.retain(|variable| !keys.contains(&variable.name.as_str()));
        variables.extend(keys.iter().map(|key| from_secret(name, key)));
    }
    let with_ca = from.ca_secret_name.as_ref().or(from.secret_name.as_ref());
    if let Some(name) = with_ca.filter(|_| secret.has_ca) {
        let mut volume = pod::secret(CA_VOLUME, name.clone(), &[CA_KEY]);
        volume.secret.get_or_insert_default().optional = Some(true);
        spec.volumes.get_or_insert_default().push(volume);
        let mounts = broker.volume_mounts.get_or_insert_default();
        mounts.push(VolumeMount {
            name: CA_VOLUME.to_owned(),
            mount_path: CA_PATH.to_owned(),
            read_only: Some(true),
            ..VolumeMount::default()
        });
    }
}

fn from_secret(secret: &str, key: &str) -> EnvVar {
    EnvVar {
        name: key.to_owned(),
        value_from: Some(EnvVarSource {
            secret_key_ref: Some(SecretKeySelector {
                name: secret.to_owned(),
                key: key.to_owned(),
                optional: Some(true),
            }),
            ..EnvVarSource::default()
        }),
        ..EnvVar::default()
    }
}
