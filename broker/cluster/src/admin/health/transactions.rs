//! Follows the open transactions that hold up the objects of one shard. A partition knows only a
//! hash of the transactional id, so its coordinator is asked once a transaction outlasts a sample.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use millrace_node::{Broker, Holdup};
use millrace_types::{Address, LogId, Offset, Wall};
use tokio::time::timeout;

use super::observation::Observation;

/// Upper bound of the transactions whose ids one sample asks for, and of the time for that.
const ASKED_MAX: usize = 8;
const ASK_WAIT_MAX: Duration = Duration::from_secs(1);

/// The oldest open transaction of a partition.
#[derive(Clone, Debug)]
pub(super) struct OpenTransaction {
    pub(super) topic: Address,
    pub(super) partition: u32,
    /// The offsets that it hides.
    pub(super) offsets: u64,
    /// The first sample that has found it.
    pub(super) since: Wall,
    /// `NAMESPACE/ID`, once it is known.
    pub(super) id: Option<String>,
}

/// By partition and first offset.
type ByPosition = BTreeMap<(LogId, Offset), OpenTransaction>;

/// The transactions of the present sample, and of the one before.
#[derive(Debug, Default)]
pub(super) struct OpenTransactions {
    present: ByPosition,
    before: ByPosition,
}

/// A partition of a topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionName<'a> {
    pub(super) topic: &'a Address,
    pub(super) number: u32,
    pub(super) log: LogId,
}

impl OpenTransactions {
    /// Notes that an object cannot read on in a partition. It keeps the longest of its waits.
    pub(super) fn note(
        &mut self,
        seen: &mut Observation,
        partition: PartitionName<'_>,
        holdup: Holdup,
        now: Wall,
    ) {
        let key = (partition.log, holdup.first);
        let known = self.before.get(&key);
        let found = OpenTransaction {
            topic: partition.topic.clone(),
            partition: partition.number,
            offsets: holdup.offsets,
            since: known.map_or(now, |it| it.since),
            id: known.and_then(|it| it.id.clone()),
        };
        seen.behind_transactions += u64::from(known.is_some());
        if (seen.transaction.as_ref()).is_none_or(|it| found.since < it.since) {
            seen.transaction = Some(found.clone());
        }
        self.present.insert(key, found);
    }

    /// Ends a sample, and asks for the ids that are missing.
    pub(super) async fn finish(&mut self, broker: &Broker, now: Wall) {
        self.before = std::mem::take(&mut self.present);
        let mut asked = Vec::new();
        for ((_, first), found) in &mut self.before {
            if found.id.is_none() && found.since < now && asked.len() < ASKED_MAX {
                asked.push(timeout(ASK_WAIT_MAX, identify(broker, found, *first)));
            }
        }
        join_all(asked).await;
    }
}

async fn identify(broker: &Broker, found: &mut OpenTransaction, first: Offset) {
    let open = broker.open_transactions(&found.topic, found.partition);
    let open = open.await.unwrap_or_default();
    let id = open.iter().find(|it| it.1 == first).map(|it| &it.0.id);
    found.id = id.map(|id| format!("{}/{}", id.namespace(), id.name()));
}
