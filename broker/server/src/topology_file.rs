//! Applies `--topology FILE`, which has the same YAML as Kubernetes. The file describes the whole
//! topology: queues and topics that are not in it are removed, according to their deletion policy,
//! except for those that clients have declared. A file that declares nothing removes nothing,
//! unless that is allowed: such a file is usually the output of a command that has failed.
//!
//! Objects keep the uid that the data directory has for them, and with it their messages. A new
//! object gets a uid that is derived from its address.
//!
//! Changes are sent to the catalogue in deltas of limited size. Removals come first, because they
//! free space. If the node crashes after some of them, it sends the rest at its next start.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use millrace_proto::v1::TopologyObject;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{ErrorCode, Refusal, TEXT_BYTES_MAX};
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use millrace_cluster::{Stop, argument, topology};
use millrace_crds::FILE_BYTES_MAX;
use millrace_engine::catalogue::{DELTA_BYTES_MAX, DELTA_OBJECTS_MAX, Declared, Origin, Removed};
use millrace_node::{Broker, CatalogueView, TopologyDelta};

use crate::config::{Config, EmptyTopology};

/// Time limit for the shards to apply a new topology. After that, the node serves anyway.
const APPLIED_WITHIN: Duration = Duration::from_secs(10);

/// Pause between two attempts while the catalogue has no leader, or another node is changing it.
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The queues and topics that a file declares.
#[derive(Clone, Debug)]
pub(crate) struct TopologyFile {
    path: PathBuf,
    objects: Vec<TopologyObject>,
    empty: EmptyTopology,
}

/// The reason why a topology file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    /// The file cannot be read.
    #[error("cannot read topology file {path}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        #[source]
        source: io::Error,
    },
    /// The file is too large.
    #[error("topology file {path} has {bytes} bytes, more than {FILE_BYTES_MAX}")]
    Large {
        /// Path of the file.
        path: PathBuf,
        /// Size of the file.
        bytes: u64,
    },
    /// The content of the file is invalid.
    #[error("topology file {path} is wrong:\n{problems}")]
    Wrong {
        /// Path of the file.
        path: PathBuf,
        /// One problem per line: line of the file, object, path of the field, and text.
        problems: String,
    },
    /// The broker refuses the topology.
    #[error("topology file {path} cannot be applied")]
    Refused {
        /// Path of the file.
        path: PathBuf,
        /// Refusal of the broker.
        #[source]
        source: Refusal,
    },
}

impl TopologyFile {
    /// Reads and checks the file that the configuration names, if any.
    ///
    /// # Errors
    /// If the file cannot be read or is invalid. The error names every invalid field with its line.
    pub(crate) fn of(config: &Config) -> Result<Option<Self>, TopologyError> {
        let read = |path| Self::read(path, config.empty_topology);
        config.topology.as_deref().map(read).transpose()
    }

    fn read(path: &Path, empty: EmptyTopology) -> Result<Self, TopologyError> {
        let fail = |source| TopologyError::Read {
            path: path.to_owned(),
            source,
        };
        let bytes = std::fs::metadata(path).map_err(fail)?.len();
        if bytes > FILE_BYTES_MAX as u64 {
            let path = path.to_owned();
            return Err(TopologyError::Large { path, bytes });
        }
        let yaml = millrace_crds::decode(std::fs::read(path).map_err(fail)?)
            .map_err(|error| fail(std::io::Error::new(std::io::ErrorKind::InvalidData, error)))?;
        let objects = millrace_crds::load(&yaml).map_err(|report| TopologyError::Wrong {
            path: path.to_owned(),
            problems: report.to_string(),
        })?;
        Ok(Self {
            path: path.to_owned(),
            objects,
            empty,
        })
    }

    /// Changes the topology of the broker to that of the file. Does nothing if they are equal.
    /// While the disk of the broker is full, this waits.
    ///
    /// # Errors
    /// If the broker refuses the topology.
    pub(crate) async fn apply(self, broker: &Broker) -> Result<(), TopologyError> {
        let is_full = || broker.disk().free_bytes == 0;
        loop {
            let was_full = is_full();
            let refusal = match self.clone().bring(broker).await {
                Ok(()) => return Ok(()),
                Err(refusal) => refusal,
            };
            // After such a refusal, the outcome of the first attempt is unknown. The next attempt
            // compares the catalogue with the file again.
            let is_another = refusal.code == ErrorCode::RevisionConflict;
            let may_wait = was_full || is_full();
            if !may_wait || !(refusal.code.is_retryable() || is_another) {
                let (path, source) = (self.path, refusal);
                return Err(TopologyError::Refused { path, source });
            }
            sleep(AGAIN_AFTER).await;
        }
    }

    /// Applies the file at a node that is one of several. Tries until this node or another one has
    /// applied it.
    ///
    /// # Errors
    /// If the broker refuses the topology permanently.
    pub(crate) async fn apply_in_time(
        self,
        broker: Broker,
        stop: Stop,
    ) -> Result<(), TopologyError> {
        loop {
            let refusal = tokio::select! {
                biased;
                () = stop.draining() => return Ok(()),
                brought = self.clone().bring(&broker) => match brought {
                    Ok(()) => return Ok(()),
                    Err(refusal) => refusal,
                },
            };
            let is_another = refusal.code == ErrorCode::RevisionConflict;
            if !refusal.code.is_retryable() && !is_another {
                let path = self.path.clone();
                let source = refusal;
                return Err(TopologyError::Refused { path, source });
            }
            tokio::select! {
                biased;
                () = stop.draining() => return Ok(()),
                () = sleep(AGAIN_AFTER) => {}
            }
        }
    }

    async fn bring(self, broker: &Broker) -> Result<(), Refusal> {
        let view = broker.catalogue().borrow().clone();
        let may_remove = !self.objects.is_empty() || self.empty == EmptyTopology::Apply;
        let (upserts, removals) = changes(&view, self.objects)?;
        if !may_remove && !removals.is_empty() {
            error!(
                path = %self.path.display(),
                kept = removals.len(),
                "the topology file declares nothing and is ignored; with --allow-empty-topology it \
                 removes all of its queues and topics"
            );
            return Ok(());
        }
        if !upserts.is_empty() || !removals.is_empty() {
            debug!(
                upserts = upserts.len(),
                removals = removals.len(),
                "the topology file differs from the catalogue"
            );
        }
        let before = view.resources_revision();
        let mut revision = before;
        for delta in deltas(upserts, removals) {
            let base_revision = revision;
            let delta = TopologyDelta {
                base_revision,
                ..delta
            };
            let removed = delta.removals.clone();
            revision = broker.apply_topology(delta).await?;
            removed.iter().for_each(|one| warn_of_removal(&view, one));
        }
        if revision > before {
            info!(revision, "the topology file is applied");
        }
        wait_applied(broker, revision).await;
        Ok(())
    }
}

/// `view` is the catalogue before the removal.
fn warn_of_removal(view: &CatalogueView, removed: &Removed) {
    let known = view.lookup(&removed.address);
    let spec = known.and_then(|known| TopologyObject::decode(&known.wire[..]).ok()?.spec);
    let deletion_policy = spec.map(|spec| match spec {
        Spec::Queue(queue) => queue.deletion_policy(),
        Spec::Topic(topic) => topic.deletion_policy(),
    });
    warn!(
        address = %removed.address,
        deletion_policy = ?deletion_policy.unwrap_or_default(),
        "removed, because the topology file no longer declares it"
    );
}

/// Returns the differences between the catalogue and the file.
fn changes(
    view: &CatalogueView,
    objects: Vec<TopologyObject>,
) -> Result<(Vec<Declared>, Vec<Removed>), Refusal> {
    let mut wanted = BTreeMap::new();
    for object in objects {
        let address = argument::address(&object.address)?;
        if wanted.insert(address, object.clone()).is_some() {
            let text = format!("{} is declared twice", object.address);
            return Err(Refusal::new(ErrorCode::InvalidArgument, text));
        }
    }
    let mut removals = Vec::new();
    for (address, known) in view.iter() {
        let is_ours = *known.origin != Origin::Client;
        if is_ours && !known.orphaned && !wanted.contains_key(address) {
            removals.push(Removed {
                address: address.clone(),
                uid: known.uid.to_owned(),
            });
        }
    }
    let mut upserts = Vec::new();
    for (address, mut object) in wanted {
        // The uid is derived from the address, which can be longer than a uid may be. Cutting it is
        // safe: a uid distinguishes successive objects with one address, and here there is only
        // one.
        object.uid.truncate(TEXT_BYTES_MAX);
        let known = view.lookup(&address);
        // The file adopts the queue or topic of a client with its messages.
        if let Some(known) = known.filter(|known| *known.origin != Origin::Client) {
            known.uid.clone_into(&mut object.uid);
            object.generation = known.generation;
            if !known.orphaned && *known.wire == object.encode_to_vec() {
                continue;
            }
            object.generation += 1;
        }
        upserts.push(topology::declared(&object)?);
    }
    // Topics come first, because a queue that is bound to a later topic would be configured twice.
    upserts.sort_by_key(|declared| declared.address.is_queue());
    Ok((upserts, removals))
}

/// Splits changes into deltas that the catalogue accepts. Their base revisions are set when they
/// are sent.
fn deltas(upserts: Vec<Declared>, removals: Vec<Removed>) -> Vec<TopologyDelta> {
    let delta = |upserts, removals| TopologyDelta {
        cluster_id: None,
        base_revision: 0,
        upserts,
        removals,
    };
    let pages = removals.chunks(DELTA_OBJECTS_MAX);
    let mut deltas: Vec<TopologyDelta> =
        pages.map(|page| delta(Vec::new(), page.to_vec())).collect();
    let (mut page, mut bytes) = (Vec::new(), 0);
    for declared in upserts {
        let more = bytes + declared.wire.len();
        // An object that is too large gets a delta of its own, so that the refusal names it.
        if page.len() == DELTA_OBJECTS_MAX || (more > DELTA_BYTES_MAX && !page.is_empty()) {
            deltas.push(delta(std::mem::take(&mut page), Vec::new()));
            bytes = 0;
        }
        bytes += declared.wire.len();
        page.push(declared);
    }
    if !page.is_empty() {
        deltas.push(delta(page, Vec::new()));
    }
    deltas
}

/// Waits until every shard has applied the topology, so that the first call of a client finds its
/// queue.
async fn wait_applied(broker: &Broker, revision: u64) {
    let mut catalogue = broker.catalogue();
    let applied = catalogue.wait_for(|view| view.applied_revision() >= revision);
    if timeout(APPLIED_WITHIN, applied).await.is_err() {
        warn!(revision, "not every shard has applied the topology yet");
    }
}

#[cfg(test)]
mod tests {
    use millrace_engine::catalogue;

    use super::*;

    fn declared(text: &str) -> Vec<Declared> {
        let objects = millrace_crds::load(text).unwrap();
        let (upserts, removals) = changes(&CatalogueView::default(), objects).unwrap();
        assert_eq!(removals, []);
        upserts
    }

    fn queues(count: usize, spec: &str) -> String {
        let queue = |n| {
            format!(
                "apiVersion: millrace.dev/v1alpha1\nkind: Queue\n\
                 metadata: {{name: q{n}, namespace: test}}\nspec: {spec}\n---\n"
            )
        };
        (0..count).map(queue).collect()
    }

    /// Number of objects in each delta. Checks that no delta is too large.
    fn pages(upserts: Vec<Declared>, removals: Vec<Removed>) -> Vec<usize> {
        let deltas = deltas(upserts, removals).into_iter();
        let len = |delta: TopologyDelta| {
            catalogue::check_size(&delta.upserts, &delta.removals).unwrap();
            delta.upserts.len() + delta.removals.len()
        };
        deltas.map(len).collect()
    }

    #[test]
    fn what_differs_is_cut_where_a_delta_would_have_too_many_objects() {
        let many = declared(&queues(2 * DELTA_OBJECTS_MAX + 1, "{}"));
        let gone = |declared: &Declared| Removed {
            address: declared.address.clone(),
            uid: declared.uid.clone(),
        };
        let gone = many.iter().take(3).map(gone).collect();
        let full = DELTA_OBJECTS_MAX;
        assert_eq!(pages(many, gone), [3, full, full, 1]);
        assert_eq!(pages(Vec::new(), Vec::new()), [0; 0]);
    }

    #[test]
    fn what_differs_is_cut_where_a_delta_would_have_too_many_bytes() {
        let value = "v".repeat(255);
        let header = format!("{{name: h, value: {value}}}");
        let headers = vec![header; 16].join(", ");
        let binding = format!("{{topic: {{name: x}}, headers: [{headers}], match: Any}}");
        let bindings = vec![binding; 32].join(", ");
        let fat = declared(&queues(40, &format!("{{bindings: [{bindings}]}}")));
        let bytes: usize = fat.iter().map(|declared| declared.wire.len()).sum();
        assert!(bytes > DELTA_BYTES_MAX, "{bytes}");
        let pages = pages(fat, Vec::new());
        assert_eq!((pages.len(), pages.iter().sum::<usize>()), (2, 40));
    }

    #[test]
    fn topics_come_before_queues() {
        let topic = "apiVersion: millrace.dev/v1alpha1\nkind: Topic\n\
                     metadata: {name: z, namespace: test}\nspec: {partitions: 2}\n";
        let upserts = declared(&(queues(2, "{}") + topic));
        let kinds: Vec<bool> = upserts.iter().map(|one| one.address.is_queue()).collect();
        assert_eq!(kinds, [false, true, true]);
    }

    #[test]
    fn a_file_that_is_too_large_is_refused_with_the_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let bytes = FILE_BYTES_MAX as u64 + 1;
        file.as_file().set_len(bytes).unwrap();
        let error = TopologyFile::read(file.path(), EmptyTopology::Ignore);
        let error = error.unwrap_err().to_string();
        assert!(error.contains(&bytes.to_string()), "{error}");
        assert!(error.contains(&FILE_BYTES_MAX.to_string()), "{error}");
    }
}
