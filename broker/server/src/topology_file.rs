//! Applies `--topology FILE`, which has the same YAML as Kubernetes. The file describes the whole
//! topology: queues and topics that are not in it are removed, according to their deletion policy,
//! except for those that clients have declared. A file that declares nothing removes nothing,
//! unless that is allowed: such a file is usually the output of a command that has failed.
//!
//! Objects from a backup wait until a file names them, and no file removes them before that.
//!
//! Objects keep the uid that the data directory has for them, and with it their messages. A new
//! object gets a uid that is derived from its address.
//!
//! Changes that fit into one delta are applied as a whole or not at all. Of several deltas, those
//! with removals come first, because they free space. If the node crashes after some of them, it
//! sends the rest at its next start.
//!
//! A node of a cluster may skip its file, see `record.rs`.

mod record;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use millrace_proto::v1::{QueuePolicy, TopologyObject};
use millrace_types::{Address, ErrorCode, Refusal, TEXT_BYTES_MAX};
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use millrace_cluster::{Stop, argument, topology};
use millrace_crds::{DEFAULT_NAMESPACE, FILE_BYTES_MAX};
use millrace_engine::catalogue::{
    DELTA_BYTES_MAX, DELTA_OBJECTS_MAX, Declared, DeclaredSpec, FileDigest, Origin, Removed,
    check_size,
};
use millrace_node::{Broker, CatalogueView, TopologyDelta};

use crate::config::{Config, EmptyTopology};
use crate::topology_log;
use record::Record;

/// Time limit for the shards to apply a new topology. After that, the node serves anyway.
const APPLIED_WITHIN: Duration = Duration::from_secs(10);

/// Pause between two attempts while the catalogue has no leader, or another node is changing it.
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The queues and topics that a file declares.
#[derive(Clone, Debug)]
pub(crate) struct TopologyFile {
    source: TopologySource,
    digest: FileDigest,
    objects: Vec<TopologyObject>,
    policies: Vec<QueuePolicy>,
}

/// Where a node finds its topology file, and how it treats the file.
#[derive(Clone, Debug)]
pub(crate) struct TopologySource {
    path: PathBuf,
    empty: EmptyTopology,
    /// `None` for a node that is alone, whose file always counts.
    record: Option<Record>,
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

impl TopologySource {
    /// `None` if the configuration names no file.
    pub(crate) fn of(config: &Config) -> Option<Self> {
        let peering = config.peering.as_ref();
        Some(Self {
            path: config.topology.clone()?,
            empty: config.empty_topology,
            record: peering.map(|_| Record::in_dir(&config.data_dir)),
        })
    }

    /// Reads the file again and applies it while the node serves.
    ///
    /// # Errors
    /// If the file cannot be read, is invalid, or is refused.
    pub(crate) async fn reload(&self, broker: Broker, stop: Stop) -> Result<(), TopologyError> {
        let source = self.clone();
        let read = tokio::task::spawn_blocking(move || TopologyFile::read(source)).await;
        let file = read.map_err(|error| TopologyError::Read {
            path: self.path.clone(),
            source: io::Error::other(error),
        })?;
        file?.apply_in_time(broker, stop).await
    }
}

impl TopologyFile {
    /// Reads and checks the file that the configuration names, if any.
    ///
    /// # Errors
    /// If the file cannot be read or is invalid. The error names every invalid field with its line.
    pub(crate) fn of(config: &Config) -> Result<Option<Self>, TopologyError> {
        TopologySource::of(config).map(Self::read).transpose()
    }

    fn read(source: TopologySource) -> Result<Self, TopologyError> {
        let path = &source.path;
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
        let report = millrace_crds::check(&yaml, DEFAULT_NAMESPACE);
        // The other warnings come from the catalogue, which also knows what clients have declared.
        for why in &report.text_warnings {
            warn!(path = %path.display(), %why, "the topology file may not mean what it says");
        }
        let wrong = |problems| TopologyError::Wrong {
            path: path.to_owned(),
            problems,
        };
        let policies = millrace_crds::compiled_policies(&report).map_err(wrong)?;
        let objects = millrace_crds::compiled(report).map_err(|it| wrong(it.to_string()))?;
        Ok(Self {
            source,
            digest: Sha256::digest(&yaml).into(),
            objects,
            policies,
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
                let (path, source) = (self.source.path, refusal);
                return Err(TopologyError::Refused { path, source });
            }
            sleep(AGAIN_AFTER).await;
        }
    }

    /// Applies the file at a node that serves or is one of several. Tries until this node or
    /// another one has applied it.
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
                let path = self.source.path.clone();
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
        let TopologySource {
            path,
            empty,
            record,
        } = &self.source;
        let path = path.display();
        let view = match record {
            Some(_) => broker.current_catalogue().await?,
            None => broker.catalogue().borrow().clone(),
        };
        let applied = view.topology()?.files();
        let skips = (record.as_ref()).and_then(|it| it.skips(&self.digest, applied));
        let may_remove = !self.objects.is_empty() || *empty == EmptyTopology::Apply;
        let addresses = self.objects.iter().filter_map(|it| it.address.parse().ok());
        let addresses: Vec<Address> = addresses.collect();
        let (upserts, removals) = changes(&view, self.objects)?;
        let has_policies = !self.policies.is_empty();
        let policies = crate::policies::changes_for_file(view.topology()?, self.policies)?;
        let differences = upserts.len() + removals.len() + policies.len();
        if !may_remove && !has_policies && differences > 0 {
            error!(
                %path,
                kept = removals.len(),
                "the topology file declares nothing and is ignored; with --allow-empty-topology it \
                 removes all of its queues and topics"
            );
            return Ok(());
        }
        let mut revision = view.resources_revision();
        if let Some(why) = skips.filter(|_| differences > 0) {
            warn!(
                %path,
                why,
                differences,
                "the topology file differs from the cluster's topology and is skipped; to go back \
                 to it, put it on a node that has the cluster's file"
            );
        } else {
            check_partitions(&view, &upserts)?;
            // This comes first, so that a node that sees the changes also knows their file.
            if record.is_some() && applied.last() != Some(&self.digest) {
                broker.note_topology_file(self.digest).await?;
            }
            // An object that takes policies has them from its first message on.
            for change in &policies {
                broker.change_policy(change.clone()).await?;
            }
            for delta in deltas(upserts, removals) {
                let base_revision = revision;
                let delta = TopologyDelta {
                    base_revision,
                    ..delta
                };
                revision = topology_log::apply(broker, delta).await?;
            }
            if differences > 0 {
                info!(revision, "the topology file is applied");
            }
        }
        if let Some(record) = record {
            record.write(self.digest).await;
        }
        wait_applied(broker, revision).await;
        crate::policies::warn_about_skipped(broker, &policies);
        warn_about_waiting(broker);
        topology_log::warn_about(broker, revision, &addresses).await;
        Ok(())
    }
}

/// Logs the restored objects that the file has not taken.
fn warn_about_waiting(broker: &Broker) {
    let view = broker.catalogue().borrow().clone();
    let mut waiting = view.iter().filter(|(_, object)| object.is_waiting);
    if let Some((first, _)) = view.restored_from().and_then(|_| waiting.next()) {
        warn!(
            %first,
            count = 1 + waiting.count(),
            "restored queues and topics are not in the topology file, and stay frozen with their \
             messages; `millrace backup show --topology` prints their YAML, and `millrace delete \
             --force` removes one"
        );
    }
}

/// Refuses a topic that would shrink. The catalogue does that too, but for a large file only after
/// it has applied the deltas before.
fn check_partitions(view: &CatalogueView, upserts: &[Declared]) -> Result<(), Refusal> {
    for Declared { address, spec, .. } in upserts {
        let has = view.lookup(address).and_then(|it| it.partition_count());
        if let (DeclaredSpec::Topic(topic), Some(has)) = (spec, has)
            && topic.partitions < has
        {
            let wanted = topic.partitions;
            let text = format!("{address}: partitions cannot shrink from {has} to {wanted}");
            return Err(Refusal::new(ErrorCode::InvalidArgument, text));
        }
    }
    Ok(())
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
    let is_empty = upserts.is_empty() && removals.is_empty();
    if !is_empty && check_size(&upserts, &removals).is_ok() {
        return vec![delta(upserts, removals)];
    }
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
            check_size(&delta.upserts, &delta.removals).unwrap();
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
        let error = TopologyFile::read(TopologySource {
            path: file.path().to_owned(),
            empty: EmptyTopology::Ignore,
            record: None,
        });
        let error = error.unwrap_err().to_string();
        assert!(error.contains(&bytes.to_string()), "{error}");
        assert!(error.contains(&FILE_BYTES_MAX.to_string()), "{error}");
    }
}
