//! Gives a broker's cut to a backup as its source.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use millrace_backup::{
    BackupError, Bucket, Progress, Provenance, ShardSource, Source, TakeOptions, Taken, Taking,
};
use millrace_node::{Broker, Cut, CutShard};
use millrace_storage::{CutRead, LogRange, ShardOutline};
use millrace_types::{Founding, Refusal};

/// How long the shards may try to agree on a moment.
const CUT_WAIT_MAX: Duration = Duration::from_mins(5);

/// Makes a backup of the broker's cluster. It builds on the latest backup in the bucket that the
/// cluster knows as its own. [`Progress::cancel`] ends it. If the future is dropped instead,
/// pruning removes what is left, an hour after the timeout.
///
/// # Errors
/// If the bucket or the cluster fails, or the time is up. No earlier backup has changed. The new
/// one does not exist, unless the answer to its last request was lost; then it is complete.
pub async fn take(
    broker: &Broker,
    bucket: &Arc<dyn Bucket>,
    options: TakeOptions,
    progress: &Progress,
) -> Result<Taken, BackupError> {
    let host = broker.host();
    let cluster = broker.cluster().map_err(BackupError::Cluster)?;
    let known = broker.known_backups();
    let cut_wait = options.timeout.min(CUT_WAIT_MAX);
    let cut = async {
        let deadline = host.now() + cut_wait;
        let cut = broker.cut(deadline).await.map_err(BackupError::Cluster)?;
        Ok(source(broker, cut, bucket.url()))
    };
    let taking = Taking::new(&host, bucket, &cluster.id, options, progress)?;
    Box::pin(taking.run(&known, cut)).await
}

fn source(broker: &Broker, cut: Cut, url: &str) -> Source {
    let founding = broker.cluster().ok().and_then(|it| it.founding);
    let founders = founding.iter().flat_map(Founding::founders);
    let series = broker.backup_status().unwrap_or_default().series;
    let successes = series.into_iter().filter_map(|it| it.last_success);
    let here = successes.filter(|it| it.url == url);
    let shards = cut.shards.into_iter().map(SourceShard);
    Source {
        cut: cut.id,
        moment: cut.moment,
        pause: cut.pause,
        feature_level: cut.feature_level,
        provenance: Provenance {
            founding: Founding::cluster_id_of(founders.map(|it| it.node)),
            restored_from: broker.restored_from().map(|it| it.backup),
            series_here: here.map(|it| it.series).collect(),
            absent: cut.absent,
            emptied: cut.emptied,
            ..Provenance::default()
        },
        shards: shards.map(|shard| Arc::new(shard) as _).collect(),
    }
}

struct SourceShard(CutShard);

impl ShardSource for SourceShard {
    fn outline(&self) -> &ShardOutline {
        self.0.outline()
    }

    fn continues(&self, cut: u64) -> bool {
        self.0.continues(cut)
    }

    fn state(&self) -> BoxFuture<'_, Result<Bytes, Refusal>> {
        Box::pin(self.0.state())
    }

    fn read<'a>(
        &'a self,
        ranges: &'a [LogRange],
        bytes_max: u64,
    ) -> BoxFuture<'a, Result<CutRead, Refusal>> {
        Box::pin(self.0.read(ranges, bytes_max))
    }
}
