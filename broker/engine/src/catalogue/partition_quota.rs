//! Bounds the partitions of the topics that clients declare, so that one namespace cannot use up
//! the logs of the cluster. The bound follows from the namespace's quota of queues and topics.

use alloc::format;

use millrace_types::{PARTITIONS_MAX, Refusal};

use super::room::within;
use super::{Catalogue, Declared, DeclaredSpec};
use crate::semantics::Semantics;

/// Partitions for each queue or topic of the quota. One topic of the largest size fits besides.
const PARTITIONS_PER_OBJECT: usize = 10;

impl Catalogue {
    /// Checks the partitions that these of `objects` add which are in `namespace`. A change that
    /// adds none passes also above the bound.
    pub(super) fn check_partitions(
        &self,
        namespace: &str,
        objects: &[Declared],
        quota: u32,
    ) -> Result<(), Refusal> {
        let added = |one: &Declared| match &one.spec {
            DeclaredSpec::Topic(topic) if one.address.namespace() == namespace => {
                let old = self.topology.objects.get(&one.address);
                (topic.partitions as usize)
                    .saturating_sub(old.map_or(0, |it| it.partitions().len()))
            }
            _ => 0,
        };
        let added: usize = objects.iter().map(added).sum();
        if added == 0 || self.semantics() == Semantics::Legacy {
            return Ok(());
        }
        let limit = PARTITIONS_MAX as usize + PARTITIONS_PER_OBJECT * quota as usize;
        let what = format!("partitions of clients' topics in namespace {namespace}");
        let count = self.index.client_partitions(namespace) + added;
        within(&what, count, limit).map_err(|refusal| refusal.with("namespace", namespace))
    }
}
