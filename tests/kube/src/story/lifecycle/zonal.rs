//! A second cluster whose volumes are like a cloud's: each can be attached to any node of its zone.
//! They are directories that all nodes see, and a zone is a label of its own.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::story::remove::delete_namespace;
use crate::story::replicas::{status, wait_stable};
use crate::world::{CLUSTER, World};

const HOME: &str = "millrace-test-zonal";
/// The zone of the first broker's volume, and that of the others.
const ZONES: [&str; 2] = ["millrace.dev/test-zone-a", "millrace.dev/test-zone-b"];

pub(super) struct Zonal {
    _disks: TempDir,
    /// Uid of the first broker's claim, and its node id.
    first: [Value; 2],
}

impl Zonal {
    /// Founds the cluster. `node` is the only one in the zone of the first broker.
    pub(super) fn found(world: &World, node: &str) -> Result<Self> {
        world.shell.kubectl(&["create", "namespace", HOME])?;
        add_to_zone(world, node, ZONES[0])?;
        add_to_zone(world, world.home.as_deref().context("no home")?, ZONES[1])?;
        let disks = tempfile::tempdir()?;
        // Kubernetes deletes the volumes together with the namespace.
        let uid = &world.get(HOME, &format!("namespace/{HOME}"))?["metadata"]["uid"];
        let owner = json!({ "apiVersion": "v1", "kind": "Namespace", "name": HOME, "uid": uid });
        for (ordinal, zone) in [ZONES[0], ZONES[1], ZONES[1]].into_iter().enumerate() {
            let path = disks.path().join(ordinal.to_string());
            fs::create_dir(&path)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o777))?;
            let within = json!({ "key": zone, "operator": "In", "values": ["true"] });
            let required = json!({ "nodeSelectorTerms": [{ "matchExpressions": [within] }] });
            let volume = json!({
                "apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": { "name": format!("{HOME}-{ordinal}"), "ownerReferences": [owner] },
                "spec": {
                    "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Gi" },
                    "claimRef": { "namespace": HOME, "name": format!("data-{CLUSTER}-{ordinal}") },
                    "hostPath": { "path": path }, "nodeAffinity": { "required": required },
                    "storageClassName": HOME,
                },
            });
            world.shell.apply(HOME, &volume.to_string())?;
        }
        let cluster = json!({
            "apiVersion": "millrace.dev/v1alpha1", "kind": "BrokerCluster",
            "metadata": { "name": CLUSTER },
            "spec": {
                "replicas": 3, "replaceLostAfter": "1m",
                "storage": { "size": "1Gi", "storageClassName": HOME },
                "config": { "shards": 2 }, "shutdown": { "drainTimeout": "10s" },
            },
        });
        world.shell.apply(HOME, &cluster.to_string())?;
        wait_stable(world, HOME)?;
        Ok(Self {
            _disks: disks,
            first: first(world)?,
        })
    }

    /// Gives the empty zone a node again, and checks that the broker returns with its volume.
    pub(super) fn attach_elsewhere(&self, world: &World) -> Result<()> {
        add_to_zone(world, world.home.as_deref().context("no home")?, ZONES[0])?;
        wait_stable(world, HOME)?;
        ensure!(first(world)? == self.first, "the volume was replaced");
        Ok(())
    }

    pub(super) fn remove(self, world: &World) -> Result<()> {
        delete_namespace(world, HOME)?;
        let [a, b] = ZONES.map(|zone| format!("{zone}-"));
        let unlabel = ["label", "nodes", "--all", &a, &b];
        world.shell.kubectl(&unlabel).map(drop)
    }
}

fn add_to_zone(world: &World, node: &str, zone: &str) -> Result<()> {
    let label = [
        "label",
        "node",
        node,
        "--overwrite",
        &format!("{zone}=true"),
    ];
    world.shell.kubectl(&label).map(drop)
}

fn first(world: &World) -> Result<[Value; 2]> {
    let claim = world.get(HOME, &format!("pvc/data-{CLUSTER}-0"))?;
    let node_id = status(world, HOME)?["nodes"][0]["nodeID"].clone();
    Ok([claim["metadata"]["uid"].clone(), node_id])
}
