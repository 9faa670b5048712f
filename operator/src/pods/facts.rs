//! Extracts the facts about a pod from the API server's object. Pure.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod as KubePod, PodStatus};
use kube::ResourceExt as _;
use millrace_crds::listeners::{LISTENERS, ListenerKind};

use super::{BrokerContainer, Pod, PodTrouble};
use crate::reasons;
use crate::{labels, names};

/// Exit code of a broker whose disk belongs to another cluster.
const FOREIGN_DISK: i32 = 13;
/// Text in the log of a broker that ends because the original of its disk is in use.
const COPIED: &str = "the data directory is a copy";

/// Extracts the facts that plan and status need.
#[must_use]
pub(super) fn pod_facts(pod: &KubePod) -> Pod {
    let meta = &pod.metadata;
    let annotations = meta.annotations.as_ref();
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_ref());
    let ready = conditions
        .into_iter()
        .flatten()
        .any(|c| c.type_ == "Ready" && c.status == "True");
    let advertised = |kind: &ListenerKind| {
        let address = annotations?.get(&labels::advertised(kind.name))?;
        Some((kind.name, address.clone()))
    };
    let zone = pod.labels().get(labels::ZONE);
    let zone = zone.or_else(|| pod.annotations().get(labels::MACHINE_ZONE));
    Pod {
        machine: pod.spec.as_ref().and_then(|it| it.node_name.clone()),
        machine_address: pod.status.as_ref().and_then(|it| it.host_ip.clone()),
        knows_zone: zone.is_some(),
        zone: zone.filter(|it| !it.is_empty()).cloned(),
        advertised: LISTENERS.iter().filter_map(advertised).collect(),
        name: meta.name.clone().unwrap_or_default(),
        uid: meta.uid.clone().unwrap_or_default(),
        created_at: meta.creation_timestamp.as_ref().map(|at| at.0),
        template_hash: annotations.and_then(|a| a.get(labels::TEMPLATE_HASH).cloned()),
        revision: pod.labels().get("controller-revision-hash").cloned(),
        restore_hash: annotations.and_then(|a| a.get(labels::RESTORE_HASH).cloned()),
        restarted_at: annotations.and_then(|a| a.get(labels::RESTARTED_AT).cloned()),
        image: broker_image(pod).unwrap_or_default(),
        leaving: meta.deletion_timestamp.is_some(),
        stops_by: meta.deletion_timestamp.as_ref().map(|at| at.0),
        ready,
        container: container(pod),
        address: pod
            .status
            .as_ref()
            .and_then(|s| s.pod_ip.as_ref()?.parse().ok()),
        trouble: trouble(pod),
        waits_for: waits_for(pod),
        volume_id: annotations.and_then(|a| a.get(labels::VOLUME_ID).cloned()),
        access_hash: annotations.and_then(|a| a.get(labels::ACCESS_HASH).cloned()),
    }
}

fn container(pod: &KubePod) -> BrokerContainer {
    let all = pod.status.iter().flat_map(|it| &it.container_statuses);
    let runs = |it: &ContainerStatus| it.state.as_ref().is_some_and(|it| it.running.is_some());
    match all.flatten().find(|it| it.name == names::BROKER_CONTAINER) {
        Some(broker) if broker.ready => BrokerContainer::Ready,
        Some(broker) if runs(broker) => BrokerContainer::Running,
        _ => BrokerContainer::Stopped,
    }
}

/// All containers but the broker's, in the order in which they start. Webhooks inject both kinds.
fn other_containers(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let first = status.init_container_statuses.iter().flatten();
    let all = first.chain(status.container_statuses.iter().flatten());
    all.filter(|it| it.name != names::BROKER_CONTAINER)
}

fn waits_for(pod: &KubePod) -> Option<String> {
    // The others may be waiting for a broker that is still catching up.
    if container(pod) == BrokerContainer::Running {
        return None;
    }
    let status = pod.status.as_ref()?;
    if let Some(other) = other_containers(status).find(|it| !it.ready) {
        return Some(format!("container {}", other.name));
    }
    let is_open = |gate: &str| {
        let mut conditions = status.conditions.iter().flatten();
        conditions.any(|it| it.type_ == gate && it.status == "True")
    };
    let mut gates = pod.spec.as_ref()?.readiness_gates.iter().flatten();
    let closed = gates.find(|it| !is_open(&it.condition_type))?;
    Some(format!("readiness gate {}", closed.condition_type))
}

fn broker_image(pod: &KubePod) -> Option<String> {
    let containers = &pod.spec.as_ref()?.containers;
    let broker = containers
        .iter()
        .find(|c| c.name == names::BROKER_CONTAINER)?;
    broker.image.clone()
}

/// Describes a pod in the phase `Failed`, as after an eviction. The StatefulSet controller replaces
/// it.
fn given_up(name: &str, status: &PodStatus) -> PodTrouble {
    let reason = status.reason.as_deref().unwrap_or("Failed");
    let said = status.message.as_deref().unwrap_or_default();
    PodTrouble {
        reason: reasons::POD_CANNOT_START,
        message: format!("pod {name} was given up: {reason}: {said}"),
    }
}

fn trouble(pod: &KubePod) -> Option<PodTrouble> {
    let status = pod.status.as_ref()?;
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let unscheduled = status.conditions.as_ref().and_then(|conditions| {
        let scheduled = conditions.iter().find(|c| c.type_ == "PodScheduled")?;
        (scheduled.status == "False").then(|| scheduled.message.clone().unwrap_or_default())
    });
    if let Some(message) = unscheduled {
        return Some(PodTrouble {
            reason: reasons::POD_UNSCHEDULABLE,
            message: format!("no node takes pod {name}: {message}"),
        });
    }
    if status.phase.as_deref() == Some("Failed") {
        return Some(given_up(name, status));
    }
    let mut containers = status.container_statuses.iter().flatten();
    let broker = containers.find(|c| c.name == names::BROKER_CONTAINER);
    broker
        .into_iter()
        .chain(other_containers(status))
        .find_map(|it| container_trouble(name, it))
}

fn container_trouble(pod: &str, container: &ContainerStatus) -> Option<PodTrouble> {
    /// Number of restarts from which on a failing container is reported. Fewer may be harmless,
    /// because something that the pod needs can appear a moment later.
    const RESTARTS_MIN: i32 = 2;
    let is_broker = container.name == names::BROKER_CONTAINER;
    let name = match is_broker {
        true => pod.to_owned(),
        false => format!("{pod} (container {})", container.name),
    };
    let waiting = container
        .state
        .as_ref()
        .and_then(|state| state.waiting.as_ref());
    let reason = waiting
        .and_then(|waiting| waiting.reason.as_deref())
        .unwrap_or_default();
    let said = waiting
        .and_then(|waiting| waiting.message.as_deref())
        .unwrap_or_default();
    match reason {
        "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull" => {
            Some(PodTrouble {
                reason: reasons::IMAGE_UNAVAILABLE,
                message: format!("{}: {reason}: {said}", container.image),
            })
        }
        "CreateContainerConfigError" | "CreateContainerError" | "RunContainerError" => {
            Some(PodTrouble {
                reason: reasons::POD_CANNOT_START,
                message: format!("pod {name} cannot start: {reason}: {said}"),
            })
        }
        _ if container.restart_count >= RESTARTS_MIN && !container.ready => {
            let last = container
                .last_state
                .as_ref()
                .and_then(|s| s.terminated.as_ref());
            let code = last.map_or(0, |terminated| terminated.exit_code);
            let said = last.and_then(|terminated| terminated.message.as_deref());
            let mut lines = said.unwrap_or_default().trim_end().lines().rev();
            let copied = lines.clone().find(|line| line.contains(COPIED));
            let said = copied.or(lines.next()).unwrap_or_default();
            let restarts = container.restart_count;
            let colon = if said.is_empty() { "" } else { ": " };
            let message =
                format!("pod {name} exited {restarts} times, last with code {code}{colon}{said}");
            let reason = match code {
                _ if !is_broker => reasons::POD_CRASHING,
                _ if copied.is_some() => reasons::DISK_COPIED,
                FOREIGN_DISK => reasons::WRONG_CLUSTER,
                _ => reasons::POD_CRASHING,
            };
            Some(PodTrouble { reason, message })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_crashing_sidecar_says_nothing_about_the_broker() {
        let status = |name, ready, state: &str| {
            json!({
                "name": name, "image": "a", "imageID": "", "ready": ready, "restartCount": 2,
                "state": { state: {} },
            })
        };
        for (ready, state, expected) in [
            (true, "running", BrokerContainer::Ready),
            (false, "running", BrokerContainer::Running),
            (false, "waiting", BrokerContainer::Stopped),
        ] {
            let pod = json!({ "metadata": {}, "status": {
                "containerStatuses": [status("broker", ready, state)],
                "initContainerStatuses": [status("proxy", false, "waiting")],
            } });
            let pod = pod_facts(&serde_json::from_value(pod).unwrap());

            assert_eq!((pod.container, pod.trouble.is_some()), (expected, true));
        }
    }

    #[test]
    fn an_injected_container_that_crashes_is_named() {
        let proxy = json!({
            "name": "proxy", "image": "a", "imageID": "", "ready": false, "restartCount": 2,
            "lastState": { "terminated": { "exitCode": 1 } },
        });
        let pod = json!({
            "metadata": { "name": "main-1" }, "status": { "containerStatuses": [proxy] },
        });
        let trouble = pod_facts(&serde_json::from_value(pod).unwrap()).trouble;

        assert_eq!(
            trouble.unwrap().message,
            "pod main-1 (container proxy) exited 2 times, last with code 1"
        );
    }

    #[test]
    fn a_pod_waits_for_other_containers_and_gates_unless_its_broker_is_catching_up() {
        let status = |name: &str, ready: bool, state: &str| {
            json!({
                "name": name, "image": "a", "imageID": "", "ready": ready, "restartCount": 0,
                "state": { state: {} },
            })
        };
        for (ready, gate, expected) in [
            ([false, false, false], "False", Some("container vault")),
            ([true, false, true], "False", Some("container proxy")),
            ([true, false, false], "False", None),
            ([true, true, true], "False", Some("readiness gate lb")),
            ([true, true, true], "True", None),
        ] {
            let [vault, proxy, broker] = ready;
            let state = if vault { "running" } else { "waiting" };
            let pod = json!({
                "metadata": {},
                "spec": { "containers": [], "readinessGates": [{ "conditionType": "lb" }] },
                "status": {
                    "conditions": [{ "type": "lb", "status": gate }],
                    "initContainerStatuses": [status("vault", vault, "running")],
                    "containerStatuses": [
                        status("proxy", proxy, state), status("broker", broker, state),
                    ],
                },
            });
            let pod = pod_facts(&serde_json::from_value(pod).unwrap());

            assert_eq!(pod.waits_for.as_deref(), expected);
        }
    }

    #[test]
    fn a_broker_that_ends_because_of_its_disk_says_what_is_wrong_with_it() {
        let copied = "ERROR the data directory is a copy: node a runs at main-0\nINFO stopped\n";
        let foreign = "error: /data belongs to cluster a, not to b\n";
        for (code, log, reason, told) in [
            (70, copied, reasons::DISK_COPIED, "node a runs at main-0"),
            (13, foreign, reasons::WRONG_CLUSTER, "belongs to cluster a"),
            (70, "a\nb\n", reasons::POD_CRASHING, "code 70: b"),
        ] {
            let status = json!({
                "name": "broker", "image": "millrace:1", "imageID": "", "ready": false,
                "restartCount": 2,
                "lastState": { "terminated": { "exitCode": code, "message": log } },
            });
            let pod = json!({
                "metadata": { "name": "main-1" },
                "status": { "containerStatuses": [status] },
            });
            let trouble = pod_facts(&serde_json::from_value(pod).unwrap())
                .trouble
                .unwrap();

            assert_eq!(trouble.reason, reason);
            assert!(trouble.message.contains(told), "{}", trouble.message);
        }
    }
}
