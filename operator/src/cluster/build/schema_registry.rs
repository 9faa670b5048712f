//! What broker pods get for the schema registry of the web UI. Its Secret is optional, so that a
//! missing one stops no broker.

use k8s_openapi::api::core::v1::PodSpec;
use millrace_crds::listeners::ListenerOption;

use super::pod;
use crate::cluster::desired::Desired;

const VOLUME: &str = "millrace-schemas";
const PATH: &str = "/etc/millrace/schemas";
const KEYS: [&str; 4] = ["username", "password", "token", "ca.crt"];

pub(super) fn add_to(spec: &mut PodSpec, desired: &Desired) {
    let mut listeners = desired.listeners.0.iter();
    let found = listeners.find_map(|(kind, it)| Some((kind, it.schema_registry.as_ref()?)));
    let (Some((kind, registry)), Some(broker)) = (found, spec.containers.first_mut()) else {
        return;
    };
    let variables = broker.env.get_or_insert_default();
    let mut set = |option, value: &str| {
        let name = kind.variable(option);
        variables.retain(|variable| variable.name != name);
        variables.push(pod::variable(&name, value.to_owned()));
    };
    set(ListenerOption::SchemaRegistry, &registry.url);
    if let Some(name) = &registry.secret_name {
        set(ListenerOption::SchemaRegistryCredentials, PATH);
        let mut volume = pod::secret(VOLUME, name.clone(), &KEYS);
        volume.secret.get_or_insert_default().optional = Some(true);
        spec.volumes.get_or_insert_default().push(volume);
        let mounts = broker.volume_mounts.get_or_insert_default();
        mounts.push(pod::mount(VOLUME, PATH, Some(true)));
    }
}
