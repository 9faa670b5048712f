//! The stores of a cluster with one data shard, on a disk in memory and without an engine.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use millrace_storage::records::push_record;
use millrace_storage::{CutExport, CutRead, DataDir, Expect, LogRange, MemoryDisk};
use millrace_storage::{ShardOutline, Store};
use millrace_types::{BACKUP_LEVEL, LogId, LogIndex, Offset, Refusal, ShardId, Term, Wall};

use crate::Provenance;
use crate::source::{ShardSource, Source};

pub(crate) const CLUSTER: &str = "main";
pub(crate) const SHARD: ShardId = ShardId::new(1);

pub(crate) struct Stores {
    catalogue: Arc<Store>,
    pub(crate) data: Arc<Store>,
    /// The cuts that the shards remember.
    pub(crate) cuts: Vec<u64>,
    pub(crate) provenance: Provenance,
}

struct Exported {
    export: CutExport,
    cuts: Vec<u64>,
}

impl Stores {
    pub(crate) fn new() -> Self {
        let expect = Expect {
            cluster_id: Some(CLUSTER),
            shards: 1,
        };
        let (disk, random) = (Arc::new(MemoryDisk::new()), Arc::new(|| Ok(7)));
        let dir = DataDir::open_alone(disk, Path::new("/data"), expect, random);
        let dir = dir.expect("the disk is empty");
        let open = |shard| Store::open(&dir, shard, None).expect("the disk is empty");
        let (catalogue, data) = (open(ShardId::METADATA), open(SHARD));
        data.allow_gaps();
        Self {
            catalogue,
            data,
            cuts: Vec::new(),
            provenance: Provenance::default(),
        }
    }

    pub(crate) fn append(&self, log: LogId, first: Offset, messages: &[Vec<u8>]) {
        let mut records = Vec::new();
        for message in messages {
            push_record(&mut records, message);
        }
        let count = messages.len().try_into().expect("a batch is small");
        let stored_at = Wall::from_millis(1);
        self.data
            .append(log, first, stored_at, count, records.into());
    }

    /// A cut whose id is its moment, or the next number if that is taken.
    pub(crate) fn cut(&mut self, moment: Wall) -> Source {
        let after_last = self.cuts.last().map_or(0, |last| last + 1);
        let cut = moment.as_millis().max(after_last);
        self.cuts.push(cut);
        let export = |store: &Arc<Store>| {
            let state = Bytes::from(format!("state of shard {}", store.shard()));
            let frozen = store.freeze(LogIndex::new(cut), Term::new(1), Box::new(|| state));
            let export = frozen.export().expect("the disk has no faults");
            let cuts = self.cuts.clone();
            Arc::new(Exported { export, cuts }) as Arc<dyn ShardSource>
        };
        Source {
            cut,
            moment,
            pause: Duration::from_millis(3),
            feature_level: BACKUP_LEVEL,
            provenance: self.provenance.clone(),
            shards: vec![export(&self.catalogue), export(&self.data)],
        }
    }
}

impl ShardSource for Exported {
    fn outline(&self) -> &ShardOutline {
        self.export.outline()
    }

    fn continues(&self, cut: u64) -> bool {
        self.cuts.contains(&cut)
    }

    fn state(&self) -> BoxFuture<'_, Result<Bytes, Refusal>> {
        Box::pin(ready(Ok(self.export.state())))
    }

    fn read<'a>(
        &'a self,
        ranges: &'a [LogRange],
        bytes_max: u64,
    ) -> BoxFuture<'a, Result<CutRead, Refusal>> {
        let read = self.export.read(ranges, bytes_max);
        Box::pin(ready(Ok(read.expect("the disk has no faults"))))
    }
}
