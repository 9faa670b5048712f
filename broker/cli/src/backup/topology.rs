//! Writes the queues and topics of a backup as YAML.

use std::fmt::Write as _;

use millrace_backup::{Backup, RestoreError, catalogue_of};
use millrace_crds::spec::resource_yaml;
use millrace_engine::catalogue::{Object, Origin, Topology};
use millrace_proto::v1;
use millrace_records::encoded_binding;
use millrace_types::{Address, ShardId};
use prost::Message as _;

use super::bucket::host;

const CLIENTS_HEADING: &str = "\
# Clients have declared the following. A restore brings them back without YAML; a resource or a
# topology file with this YAML would adopt them.
";

/// The YAML of the queues and topics that wait for their resources after a restore. Those that
/// clients have declared follow as comments.
///
/// # Errors
/// If the catalogue of the backup is missing or damaged.
pub async fn backup_topology(backup: &Backup) -> Result<String, RestoreError> {
    let catalogue = catalogue_of(&host(), backup).await?;
    let (shard, yaml) = (ShardId::METADATA, topology_yaml(catalogue.topology()));
    yaml.map_err(|cause| RestoreError::Invalid { shard, cause })
}

fn topology_yaml(topology: &Topology) -> Result<String, String> {
    let (mut of_resources, mut of_clients) = (Vec::new(), Vec::new());
    for (address, object) in topology.iter() {
        let is_owned = topology.rules(address).is_some_and(|it| it.owner.is_some());
        if is_owned || (object.orphaned && !object.is_waiting) {
            continue;
        }
        let yaml = document(address, &object).map_err(|why| format!("{address}: {why}"))?;
        match object.origin {
            Origin::Client => of_clients.push(yaml),
            Origin::Resource | Origin::Adopted { .. } => of_resources.push(yaml),
        }
    }
    let mut text = of_resources.join("---\n");
    if !of_clients.is_empty() {
        text.push_str(CLIENTS_HEADING);
    }
    for yaml in &of_clients {
        for line in ["---"].into_iter().chain(yaml.lines()) {
            writeln!(text, "# {line}").map_err(|error| error.to_string())?;
        }
    }
    Ok(text)
}

fn document(address: &Address, object: &Object<'_>) -> Result<String, String> {
    let declared = v1::TopologyObject::decode(&object.wire[..]);
    let spec = declared.ok().and_then(|declared| declared.spec);
    let spec = spec.ok_or("its declaration cannot be read")?;
    // The bindings that clients have added to a resource's queue stay theirs.
    let bindings = match object.origin {
        Origin::Client => object.bindings,
        Origin::Resource | Origin::Adopted { .. } => &[],
    };
    let bindings: Vec<v1::Binding> = bindings.iter().map(encoded_binding).collect();
    resource_yaml(address, &spec, &bindings).map_err(|error| error.to_string())
}
