//! The file `DIR/peers`: the last start of each other node, and how far its journal was synced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::Claim;
use crate::disk::Disk;
use crate::envelope::{self, Kind};
use crate::error::{Corruption, DiskFailure, OpenError};

pub(crate) const PEERS: Kind = Kind {
    magic: *b"MRPEERS\0",
    version: 1,
    payload_bytes_max: 64 << 10,
};

/// Upper bound of the nodes that are remembered: several times the nodes that a cluster can have.
/// Callers with the cluster's token name any node.
const NODES_MAX: usize = 256;

/// Records of the last start of each other node, and of the last batch that its journal has synced.
pub struct PeerIncarnations {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    known: BTreeMap<NodeId, KnownStart>,
    /// Whether the file is up to date.
    is_saved: bool,
}

/// Record of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KnownStart {
    incarnation: Incarnation,
    /// The last batch that the node said it had synced in this incarnation.
    synced: u64,
}

/// Why a disk cannot be the latest one of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Objection {
    /// The node has started since from another disk.
    #[error("the node started {known} times, and this disk knows of {found}")]
    Later {
        /// Number of the last incarnation that is known.
        known: u64,
        /// Number of the last one that the disk knows.
        found: u64,
    },
    /// A copy of the disk has started as the same node.
    #[error("start {number} of the node was from another disk, of which this one is a copy")]
    Copied {
        /// Number of the incarnation that both disks claim.
        number: u64,
    },
    /// The node had synced more than the disk has.
    #[error("the node had synced batch {known} of its journal, and this disk ends with {found}")]
    Lost {
        /// The last batch that the node had synced.
        known: u64,
        /// The last batch on the disk.
        found: u64,
    },
}

impl PeerIncarnations {
    /// Reads the file of a data directory.
    ///
    /// # Errors
    /// If the file is damaged or of a later version, or a disk operation fails.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self, OpenError> {
        let path = directory.join("peers");
        let known = match envelope::read(&*disk, &path, PEERS)? {
            None => BTreeMap::new(),
            Some((_, payload)) => {
                let known: Result<BTreeMap<NodeId, KnownStart>, _> = postcard::from_bytes(&payload);
                known.map_err(|_| OpenError::Corrupt {
                    path: path.clone(),
                    at: envelope::HEADER_BYTES as u64,
                    kind: Corruption::Content,
                })?
            }
        };
        Ok(Self {
            disk,
            path,
            known,
            is_saved: true,
        })
    }

    /// Number of the last incarnation that is known of a node; 0 if there is none.
    #[must_use]
    pub fn last(&self, node: NodeId) -> u64 {
        self.known
            .get(&node)
            .map_or(0, |known| known.incarnation.number)
    }

    /// Checks the claim of a node that starts, and remembers it if it is valid. Durable once the
    /// next draft was written.
    ///
    /// # Errors
    /// Why the node's disk is not the latest one. Nothing has changed.
    pub fn judge(&mut self, node: NodeId, claim: &Claim) -> Result<(), Objection> {
        if let Some(known) = self.known.get(&node) {
            known.judge(claim)?;
        }
        let synced = claim.synced;
        let incarnation = claim.next;
        self.remember(
            node,
            KnownStart {
                incarnation,
                synced,
            },
        );
        Ok(())
    }

    /// Records the incarnation in which a node has connected.
    ///
    /// # Errors
    /// If the node has started since from another disk.
    pub fn meet(&mut self, node: NodeId, incarnation: Incarnation) -> Result<(), Objection> {
        if !incarnation.is_known() {
            // Version 0.1.0 does not count its starts.
            return Ok(());
        }
        let known = self.known.get(&node).map(|known| known.incarnation);
        match known {
            Some(known) if known == incarnation => Ok(()),
            Some(known) if known.number > incarnation.number => Err(Objection::Later {
                known: known.number,
                found: incarnation.number,
            }),
            Some(known) if known.number == incarnation.number => Err(Objection::Copied {
                number: known.number,
            }),
            Some(_) | None => {
                let synced = 0;
                self.remember(
                    node,
                    KnownStart {
                        incarnation,
                        synced,
                    },
                );
                Ok(())
            }
        }
    }

    /// Records the last batch that a node has synced. Durable after the next draft was written.
    pub fn synced(&mut self, node: NodeId, incarnation: Incarnation, synced: u64) {
        if let Some(known) = self.known.get_mut(&node)
            && known.incarnation == incarnation
            && known.synced < synced
        {
            known.synced = synced;
            self.is_saved = false;
        }
    }

    /// Removes the record of a node that was removed from the cluster.
    pub fn forget(&mut self, node: NodeId) {
        if self.known.remove(&node).is_some() {
            self.is_saved = false;
        }
    }

    /// New content for the file; `None` if the file is up to date. Drafts must be written in the
    /// order in which they were made.
    pub fn draft(&mut self) -> Option<Draft> {
        if std::mem::replace(&mut self.is_saved, true) {
            return None;
        }
        let payload = postcard::to_vec(&self.known).expect("plain data of bounded size encodes");
        Some(Draft {
            disk: Arc::clone(&self.disk),
            path: self.path.clone(),
            payload: Bytes::from(payload),
        })
    }

    /// The last draft was not written: the next one has to be.
    pub const fn set_unsaved(&mut self) {
        self.is_saved = false;
    }

    fn remember(&mut self, node: NodeId, now: KnownStart) {
        if !self.known.contains_key(&node) && self.known.len() >= NODES_MAX {
            // Only bounds the file: no cluster has `NODES_MAX` nodes.
            self.known.pop_first();
        }
        self.is_saved &= self.known.insert(node, now) == Some(now);
    }
}

/// The content of the file, on its way to the disk.
pub struct Draft {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    payload: Bytes,
}

impl Draft {
    /// Replaces the file. Durable when it returns.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write(self) -> Result<(), DiskFailure> {
        envelope::replace(&*self.disk, &self.path, PEERS, vec![self.payload])
    }
}

impl KnownStart {
    fn judge(&self, claim: &Claim) -> Result<(), Objection> {
        let (known, next, last) = (self.incarnation, claim.next, claim.last);
        if known == next {
            // The same claim once more.
            return Ok(());
        }
        if known.number == next.number {
            return Err(Objection::Copied {
                number: next.number,
            });
        }
        if known.number > next.number || (known.number > last.number && !claim.is_renewed) {
            return Err(Objection::Later {
                known: known.number,
                found: last.number,
            });
        }
        if claim.is_renewed || known.number < last.number {
            // This node has no information about later batches.
            return Ok(());
        }
        if known != last {
            return Err(Objection::Copied {
                number: last.number,
            });
        }
        if self.synced > claim.synced {
            return Err(Objection::Lost {
                known: self.synced,
                found: claim.synced,
            });
        }
        Ok(())
    }
}
