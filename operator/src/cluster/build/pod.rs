//! The broker pod. It satisfies the `restricted` Pod Security Standard.
//!
//! A change of the template restarts every broker once when the operator is upgraded. The golden
//! files show such a change.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::DeepMerge as _;
use k8s_openapi::api::core::v1::{
    Capabilities, ConfigMapEnvSource, ConfigMapProjection, ConfigMapVolumeSource, Container,
    ContainerPort, DownwardAPIProjection, DownwardAPIVolumeFile, EmptyDirVolumeSource,
    EnvFromSource, EnvVar, EnvVarSource, HTTPGetAction, KeyToPath, ObjectFieldSelector,
    PodSecurityContext, PodSpec, PodTemplateSpec, Probe, ProjectedVolumeSource, SeccompProfile,
    SecretVolumeSource, SecurityContext, Volume, VolumeMount, VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{listeners, restore, spread};
use crate::cluster::admission::{OIDC_PATH, OIDC_SECRET_KEY};
use crate::cluster::desired::Desired;
use crate::{hash, labels, names};

/// User and group of the broker, as in most `nonroot` images.
pub(in crate::cluster) const USER: i64 = 65_532;
/// Path of the broker's binary in the image.
const BROKER_PATH: &str = "/millrace";
const DATA_PATH: &str = "/data";
const CONTROL_PATH: &str = "/etc/millrace/control";
const CONTROL_VOLUME: &str = "control";
const TMP_VOLUME: &str = "tmp";
const SETTINGS_PATH: &str = "/etc/millrace/settings";
const SETTINGS_VOLUME: &str = "settings";
const OIDC_VOLUME: &str = "millrace-oidc";
const TLS_PATH: &str = "/etc/millrace/tls";
const TLS_VOLUME: &str = "tls";
/// Keys of a Secret of type `kubernetes.io/tls`, and the environment variables with their paths.
/// Variables rather than arguments, because a broker image older than this operator ignores unknown
/// variables.
const TLS_FILES: [(&str, &str); 2] = [
    ("tls.crt", "MILLRACE_TLS_CERTIFICATE"),
    ("tls.key", "MILLRACE_TLS_KEY"),
];
/// Readable by the pod's group, which the broker runs in.
const TOKEN_MODE: i32 = 0o440;
/// The default of Kubernetes, set explicitly so that the comparison with the stored object finds no
/// difference.
const SETTINGS_MODE: i32 = 0o644;
/// Added to the drain timeout: after draining, a broker writes a checkpoint and stops its threads
/// before it may be killed.
const STOP_MARGIN: Duration = Duration::from_secs(15);
/// Time that a new process has to answer `/livez`. Reading the journal, or waiting for the founding
/// record, happens after that and has no limit, so that no probe ends it.
const START_LIMIT: Duration = Duration::from_secs(120);
const START_PROBE_PERIOD_S: i32 = 2;
/// The pod's own name, from which the broker builds the address that it advertises to its peers.
const POD_NAME_VARIABLE: &str = "POD_NAME";
/// Directory of the live settings, which the broker reads while it runs.
const SETTINGS_VARIABLE: &str = "MILLRACE_SETTINGS_DIR";
/// File in that directory with the id of the pod's volume.
const VOLUME_ID_FILE: &str = "volume_id";
/// File in that directory with the zone of the pod's machine.
const ZONE_FILE: &str = "zone";
/// The pod's zone. Kubernetes 1.35 and later copy the label from the node to the pod; on earlier
/// versions the variable is empty, and the file counts.
const ZONE_VARIABLE: &str = "MILLRACE_ZONE";

/// Builds the pod template, with its own hash as an annotation.
pub(super) fn template(desired: &Desired) -> PodTemplateSpec {
    let mut template = unhashed(desired);
    let hash = template_hash(desired);
    template
        .metadata
        .get_or_insert_default()
        .annotations
        .get_or_insert_default()
        .insert(labels::TEMPLATE_HASH.to_owned(), hash);
    restore::add_to(&mut template, desired);
    spread::ignore_helpers(&mut template, desired);
    template
}

/// Hash of everything that takes a restart to change: the pod template and the settings in
/// environment variables.
#[must_use]
pub fn template_hash(desired: &Desired) -> String {
    hash::of_json(&(unhashed(desired), &desired.settings))
}

fn unhashed(desired: &Desired) -> PodTemplateSpec {
    let mut pod_labels = desired.pod.labels.clone();
    pod_labels.extend(labels::common(&desired.key));
    let service_account = desired.pod.service_account_name.clone();
    let service_account = service_account.unwrap_or_else(|| desired.key.service_account());
    let mut template = PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels: Some(pod_labels),
            annotations: some_map(&desired.pod.annotations),
            ..ObjectMeta::default()
        }),
        spec: Some(PodSpec {
            service_account_name: Some(service_account),
            automount_service_account_token: Some(false),
            // Variables for every Service of the namespace are never read and would delay the
            // start.
            enable_service_links: Some(false),
            termination_grace_period_seconds: i64::try_from(
                (desired.drain_timeout + STOP_MARGIN).as_secs(),
            )
            .ok(),
            security_context: Some(pod_security(desired)),
            image_pull_secrets: some_list(&desired.image.pull_secrets),
            affinity: spread::affinity(desired, &[]),
            topology_spread_constraints: spread::constraints(desired, &[]),
            node_selector: some_map(&desired.node_selector),
            tolerations: some_list(&desired.tolerations),
            priority_class_name: desired.priority_class.clone(),
            runtime_class_name: desired.pod.runtime_class_name.clone(),
            scheduler_name: desired.pod.scheduler_name.clone(),
            dns_config: desired.pod.dns_config.clone(),
            host_aliases: some_list(&desired.pod.host_aliases),
            init_containers: some_list(&init_containers(desired)),
            containers: vec![broker(desired)],
            volumes: Some(volumes(desired)),
            ..PodSpec::default()
        }),
    };
    let spec = template.spec.get_or_insert_default();
    super::schema_registry::add_to(spec, desired);
    listeners::add_certificates(spec, desired);
    template
}

fn broker(desired: &Desired) -> Container {
    let mut ports = vec![
        port(names::CLIENT_PORT_NAME, names::CLIENT_PORT),
        port(names::CONTROL_PORT_NAME, names::CONTROL_PORT),
        port(names::PEER_PORT_NAME, names::PEER_PORT),
        port(names::METRICS_PORT_NAME, names::METRICS_PORT),
    ];
    ports.extend(listeners::of_pod(desired));
    Container {
        name: names::BROKER_CONTAINER.to_owned(),
        image: Some(desired.image.name.clone()),
        image_pull_policy: Some(desired.image.pull_policy.to_owned()),
        command: Some(vec![BROKER_PATH.to_owned()]),
        args: Some(arguments(desired)),
        env: Some(variables(desired)),
        env_from: Some(variable_sources(desired)),
        ports: Some(ports),
        resources: desired.resources.clone(),
        // Shows the end of the log in the pod's status when a broker exits with an error.
        termination_message_policy: Some("FallbackToLogsOnError".to_owned()),
        security_context: Some(container_security()),
        startup_probe: Some(Probe {
            period_seconds: Some(START_PROBE_PERIOD_S),
            failure_threshold: i32::try_from(START_LIMIT.as_secs())
                .ok()
                .map(|limit_s| limit_s / START_PROBE_PERIOD_S),
            ..probe("/livez")
        }),
        readiness_probe: Some(Probe {
            period_seconds: Some(2),
            failure_threshold: Some(5),
            ..probe("/readyz")
        }),
        // A broker that does not answer for a minute is stuck: no disk blocks it for that long.
        liveness_probe: Some(Probe {
            period_seconds: Some(10),
            failure_threshold: Some(6),
            ..probe("/livez")
        }),
        volume_mounts: Some(mounts(desired)),
        ..Container::default()
    }
}

fn variables(desired: &Desired) -> Vec<EnvVar> {
    let zone = format!("metadata.labels['{}']", labels::ZONE);
    let mut variables = vec![
        field_variable(POD_NAME_VARIABLE, "metadata.name"),
        field_variable(ZONE_VARIABLE, &zone),
        // A variable and not an argument: an image older than this operator would reject an unknown
        // argument.
        variable(SETTINGS_VARIABLE, SETTINGS_PATH.to_owned()),
    ];
    if desired.tls_secret.is_some() {
        let files = TLS_FILES.iter();
        variables.extend(files.map(|(file, name)| variable(name, format!("{TLS_PATH}/{file}"))));
    }
    variables.extend(listeners::variables(desired));
    // Last, because a variable can refer only to those before it.
    variables.extend(desired.pod.env.iter().cloned());
    variables
}

fn mounts(desired: &Desired) -> Vec<VolumeMount> {
    let mut mounts = vec![
        mount(names::DATA_VOLUME, DATA_PATH, None),
        mount(TMP_VOLUME, "/tmp", None),
        mount(CONTROL_VOLUME, CONTROL_PATH, Some(true)),
        mount(SETTINGS_VOLUME, SETTINGS_PATH, Some(true)),
    ];
    if desired.tls_secret.is_some() {
        mounts.push(mount(TLS_VOLUME, TLS_PATH, Some(true)));
    }
    if desired.admission.oidc_secret.is_some() {
        mounts.push(mount(OIDC_VOLUME, OIDC_PATH, Some(true)));
    }
    mounts.extend(desired.pod.volume_mounts.iter().map(as_stored));
    mounts
}

fn as_stored(mount: &VolumeMount) -> VolumeMount {
    VolumeMount {
        read_only: unless_false(mount.read_only),
        ..mount.clone()
    }
}

/// Sidecars are init containers that keep running, so that they outlast the drain of the broker.
fn init_containers(desired: &Desired) -> Vec<Container> {
    let once = desired.pod.init_containers.iter().map(|it| (it, None));
    let sidecars = desired.pod.sidecars.iter().map(|it| (it, Some("Always")));
    let container = |(given, policy): (&Container, Option<&str>)| Container {
        restart_policy: policy.map(str::to_owned),
        security_context: Some(container_security()),
        volume_mounts: given
            .volume_mounts
            .as_ref()
            .map(|it| it.iter().map(as_stored).collect()),
        ..given.clone()
    };
    once.chain(sidecars).map(container).collect()
}

/// The operator's settings come last, because the last source of a variable wins.
fn variable_sources(desired: &Desired) -> Vec<EnvFromSource> {
    let mut sources = desired.pod.env_from.clone();
    sources.push(EnvFromSource {
        config_map_ref: Some(ConfigMapEnvSource {
            name: desired.key.config_map(),
            optional: None,
        }),
        ..EnvFromSource::default()
    });
    sources
}

/// Stands for the pod's name in arguments and variables.
pub(super) fn own_name() -> String {
    format!("$({POD_NAME_VARIABLE})")
}

fn arguments(desired: &Desired) -> Vec<String> {
    let key = &desired.key;
    vec![
        "serve".to_owned(),
        format!("--data-dir={DATA_PATH}"),
        format!("--listen=0.0.0.0:{}", names::CLIENT_PORT),
        format!("--control-listen=0.0.0.0:{}", names::CONTROL_PORT),
        format!("--metrics-listen=0.0.0.0:{}", names::METRICS_PORT),
        format!("--control-token-file={CONTROL_PATH}/{}", names::TOKEN_KEY),
        format!("--cluster-id={}", desired.cluster_id.as_str()),
        format!("--peer-listen=0.0.0.0:{}", names::PEER_PORT),
        format!("--peer-advertise={}", key.peer_address(&own_name())),
        format!("--join={}:{}", key.nodes_host(), names::PEER_PORT),
    ]
}

fn volumes(desired: &Desired) -> Vec<Volume> {
    let mut volumes = vec![
        Volume {
            name: TMP_VOLUME.to_owned(),
            empty_dir: Some(EmptyDirVolumeSource::default()),
            ..Volume::default()
        },
        secret(
            CONTROL_VOLUME,
            desired.key.control_secret(),
            &[names::TOKEN_KEY],
        ),
        settings(desired),
    ];
    if let Some(name) = &desired.tls_secret {
        let files = TLS_FILES.map(|(file, _)| file);
        volumes.push(secret(TLS_VOLUME, name.clone(), &files));
    }
    if let Some(name) = &desired.admission.oidc_secret {
        let mut volume = secret(OIDC_VOLUME, name.clone(), &[OIDC_SECRET_KEY]);
        // A missing Secret stops single sign-on, and must not keep brokers from starting.
        volume.secret.get_or_insert_default().optional = Some(true);
        volumes.push(volume);
    }
    volumes.extend(desired.pod.volumes.iter().cloned().map(|mut volume| {
        if let Some(claim) = &mut volume.persistent_volume_claim {
            claim.read_only = unless_false(claim.read_only);
        }
        volume
    }));
    volumes
}

/// The volume with the live settings, and with the id of the pod's disk. The id is a file and not a
/// variable, because the operator annotates the pod when the kubelet may have begun to start it,
/// and the kubelet updates files only.
fn settings(desired: &Desired) -> Volume {
    let keys = desired.live_settings.keys();
    let keys = keys.filter(|key| desired.admission.is_mounted || *key != names::ACCESS_FILE);
    let items = keys.map(|key| as_itself(key));
    let (name, items) = (desired.key.config_map(), Some(items.collect()));
    let volume = Volume {
        name: SETTINGS_VOLUME.to_owned(),
        ..Volume::default()
    };
    if !desired.tells_volume {
        return Volume {
            config_map: Some(ConfigMapVolumeSource {
                name,
                default_mode: Some(SETTINGS_MODE),
                items,
                ..ConfigMapVolumeSource::default()
            }),
            ..volume
        };
    }
    let sources = vec![
        VolumeProjection {
            config_map: Some(ConfigMapProjection {
                name,
                items,
                ..ConfigMapProjection::default()
            }),
            ..VolumeProjection::default()
        },
        VolumeProjection {
            downward_api: Some(DownwardAPIProjection {
                items: Some(annotation_files(desired)),
            }),
            ..VolumeProjection::default()
        },
    ];
    Volume {
        projected: Some(ProjectedVolumeSource {
            default_mode: Some(SETTINGS_MODE),
            sources: Some(sources),
        }),
        ..volume
    }
}

/// The settings files whose content the operator writes to annotations of the running pod.
fn annotation_files(desired: &Desired) -> Vec<DownwardAPIVolumeFile> {
    let file = |name: &str, annotation: &str| DownwardAPIVolumeFile {
        path: name.to_owned(),
        field_ref: Some(field(&format!("metadata.annotations['{annotation}']"))),
        ..DownwardAPIVolumeFile::default()
    };
    let mut files = vec![file(VOLUME_ID_FILE, labels::VOLUME_ID)];
    files.extend(
        desired
            .tells_zone
            .then(|| file(ZONE_FILE, labels::MACHINE_ZONE)),
    );
    for (kind, _) in &desired.listeners.0 {
        let name = kind.address_file();
        files.extend(name.map(|name| file(&name, &labels::advertised(kind.name))));
    }
    files
}

/// Whether a broker pod has the file with its zone.
#[must_use]
pub fn tells_zone(pod: &PodSpec) -> bool {
    let volumes = pod.volumes.iter().flatten();
    let settings = volumes.filter(|volume| volume.name == SETTINGS_VOLUME);
    let sources = settings.filter_map(|it| it.projected.as_ref()?.sources.as_ref());
    let files = sources
        .flatten()
        .filter_map(|it| it.downward_api.as_ref()?.items.as_ref());
    files.flatten().any(|file| file.path == ZONE_FILE)
}

/// Whether a broker pod tells its broker the id of the volume.
#[must_use]
pub fn tells_volume(pod: &PodSpec) -> bool {
    let mut volumes = pod.volumes.iter().flatten();
    volumes.any(|volume| volume.name == SETTINGS_VOLUME && volume.projected.is_some())
}

/// Whether a broker pod mounts the access file.
#[must_use]
pub fn mounts_access(pod: &PodSpec) -> bool {
    let volumes = pod.volumes.iter().flatten();
    let mut settings = volumes.filter(|volume| volume.name == SETTINGS_VOLUME);
    settings.any(|volume| {
        let whole = volume.config_map.iter().flat_map(|it| &it.items);
        let projected = volume.projected.iter().flat_map(|it| &it.sources).flatten();
        let parts = projected.flat_map(|source| &source.config_map);
        let items = whole.chain(parts.flat_map(|it| &it.items)).flatten();
        items.into_iter().any(|item| item.key == names::ACCESS_FILE)
    })
}

/// The API server drops a `readOnly` that is false here: one that is applied would be missing from
/// the StatefulSet, and applied again, for ever.
fn unless_false(read_only: Option<bool>) -> Option<bool> {
    read_only.filter(|read_only| *read_only)
}

/// A volume with these keys of a Secret as files, readable by the broker's group.
pub(super) fn secret(volume: &str, name: String, keys: &[&str]) -> Volume {
    Volume {
        name: volume.to_owned(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(name),
            default_mode: Some(TOKEN_MODE),
            items: Some(keys.iter().copied().map(as_itself).collect()),
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    }
}

/// Maps a key to a file of the same name.
fn as_itself(key: &str) -> KeyToPath {
    KeyToPath {
        key: key.to_owned(),
        path: key.to_owned(),
        mode: None,
    }
}

/// The default security context, overridden by what the cluster's spec sets.
fn pod_security(desired: &Desired) -> PodSecurityContext {
    let user = (!desired.platform.assigns_ids).then_some(USER);
    let mut security = PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: user,
        run_as_group: user,
        fs_group: user,
        // Changing the owner of every file in a large data directory would delay each start by
        // minutes.
        fs_group_change_policy: Some("OnRootMismatch".to_owned()),
        seccomp_profile: Some(runtime_default()),
        ..PodSecurityContext::default()
    };
    security.merge_from(desired.pod.security_context.clone().unwrap_or_default());
    security
}

fn container_security() -> SecurityContext {
    SecurityContext {
        run_as_non_root: Some(true),
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities {
            drop: Some(vec!["ALL".to_owned()]),
            ..Capabilities::default()
        }),
        seccomp_profile: Some(runtime_default()),
        ..SecurityContext::default()
    }
}

fn runtime_default() -> SeccompProfile {
    SeccompProfile {
        type_: "RuntimeDefault".to_owned(),
        ..SeccompProfile::default()
    }
}

fn probe(path: &str) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.to_owned()),
            port: IntOrString::String(names::METRICS_PORT_NAME.to_owned()),
            ..HTTPGetAction::default()
        }),
        timeout_seconds: Some(2),
        ..Probe::default()
    }
}

pub(super) fn port(name: &str, number: u16) -> ContainerPort {
    ContainerPort {
        name: Some(name.to_owned()),
        container_port: i32::from(number),
        protocol: Some("TCP".to_owned()),
        ..ContainerPort::default()
    }
}

pub(super) fn variable(name: &str, value: String) -> EnvVar {
    EnvVar {
        name: name.to_owned(),
        value: Some(value),
        ..EnvVar::default()
    }
}

fn field_variable(name: &str, path: &str) -> EnvVar {
    EnvVar {
        name: name.to_owned(),
        value_from: Some(EnvVarSource {
            field_ref: Some(field(path)),
            ..EnvVarSource::default()
        }),
        ..EnvVar::default()
    }
}

fn field(path: &str) -> ObjectFieldSelector {
    ObjectFieldSelector {
        // The API server's default, set explicitly so that the comparison finds no difference.
        api_version: Some("v1".to_owned()),
        field_path: path.to_owned(),
    }
}

pub(super) fn mount(name: &str, path: &str, read_only: Option<bool>) -> VolumeMount {
    VolumeMount {
        name: name.to_owned(),
        mount_path: path.to_owned(),
        read_only,
        ..VolumeMount::default()
    }
}

/// `None` for an empty map: the API server drops empty fields, and the comparison would find a
/// difference.
fn some_map(map: &BTreeMap<String, String>) -> Option<BTreeMap<String, String>> {
    (!map.is_empty()).then(|| map.clone())
}

fn some_list<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}
