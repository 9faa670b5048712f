//! Shows what is in a backup without restoring it: the dry run, and the YAML of its queues and
//! topics. Writes nothing, and opens no port.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use millrace_backup::{Backup, RestoreError, RestoreForecast, catalogue_of, forecast};
use millrace_cluster::topology::encoded_binding;
use millrace_crds::spec::resource_yaml;
use millrace_engine::catalogue::{Object, Origin, Topology};
use millrace_node::{Host, SystemHost};
use millrace_proto::v1;
use millrace_storage::{Disk as _, RealDisk};
use millrace_types::{Address, ShardId};
use prost::Message as _;

use super::{RestoreFailure, Restorer};
use crate::config::Config;
use crate::lifecycle::node_options;

const CLIENTS_HEADING: &str = "\
# Clients have declared the following. A restore brings them back without YAML; a resource or a
# topology file with this YAML would adopt them.
";

/// What `--restore-from` would do with a configuration.
#[derive(Debug)]
pub struct RestorePreview {
    /// The backup that would be restored.
    pub backup: Backup,
    /// Its content, and the part that would expire.
    pub forecast: RestoreForecast,
    /// Free space of the disk that the data directory is or would be on, if the system tells it.
    pub free_bytes: Option<u64>,
    /// Why the restore would be refused.
    pub refusal: Option<RestoreFailure>,
}

/// Says what a node with this configuration would restore.
///
/// # Errors
/// If the configuration names no backup, or the backup cannot be found or read.
pub async fn preview_restore(config: &Config) -> Result<RestorePreview, RestoreFailure> {
    let reserve_bytes = node_options(config).free_bytes_min();
    let restorer = Restorer::of(config, reserve_bytes);
    let restorer = restorer.ok_or_else(|| RestoreFailure::Settings("it is missing".into()))?;
    let host: Arc<dyn Host> = Arc::new(SystemHost::current());
    let backup = restorer.choose(&host).await?;
    let forecast = forecast(&host, &backup).await;
    let forecast = forecast.map_err(|error| restorer.failure(error))?;
    let free_bytes = free_bytes(&config.data_dir);
    let original = backup.name().cluster();
    // Opening the directory would create files. Every directory that has served has a journal.
    let refusal = if config.data_dir.join("journal").exists() {
        Some(RestoreFailure::OntoData {
            wanted: restorer.source(),
            path: config.data_dir.clone(),
            found: "has data".into(),
        })
    } else if config.cluster_id.as_deref() == Some(original) {
        Some(restorer.failure(RestoreError::SameCluster(original.into())))
    } else {
        let needed = forecast.disk_bytes.saturating_add(reserve_bytes);
        let fits = RestoreError::check_room(needed, free_bytes.unwrap_or(u64::MAX));
        fits.err().map(|error| restorer.failure(error))
    };
    Ok(RestorePreview {
        backup,
        forecast,
        free_bytes,
        refusal,
    })
}

/// The YAML of the queues and topics that wait for their resources after a restore. Those that
/// clients have declared follow as comments.
///
/// # Errors
/// If the catalogue of the backup is missing or damaged.
pub async fn backup_topology(backup: &Backup) -> Result<String, RestoreError> {
    let host: Arc<dyn Host> = Arc::new(SystemHost::current());
    let catalogue = catalogue_of(&host, backup).await?;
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

/// Free space below a directory, or below the nearest one above it that exists.
fn free_bytes(directory: &Path) -> Option<u64> {
    let directory = std::path::absolute(directory).ok()?;
    let existing = directory.ancestors().find(|path| path.exists())?;
    RealDisk.free_bytes(existing).ok()
}
