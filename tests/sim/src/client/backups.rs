//! Makes backups as a broker's service does, and prunes as the command line does.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{Either, select};
use millrace_backup::{
    Bucket, BucketFate, BucketOperation, Progress, PruneMode, PruneOptions, PruneScope,
    TakeOptions, prune,
};
use millrace_backup_source::take;
use millrace_node::{BackupBegun, BackupOrder, BackupProgress, Host};

use super::Client;
use crate::event::Event;
use crate::plan::{BackupCall, BucketWeather, Upload};
use crate::random::Random;

/// Timeout of a backup. It ends before the catalogue misses its reports, so none is made.
const TIMEOUT_MS: u64 = 40_000;

impl Client {
    /// Starts a backup or a pruning.
    pub(crate) fn call_backup(&self, call: BackupCall) {
        self.tell_backup(format!("node {}: {call:?}", self.place.node));
        let (client, bucket) = (self.clone(), self.bucket(call.weather));
        let Some(upload) = call.upload else {
            return self.run(async move {
                let pruned = client.prune(&bucket, call.keep_last);
                client.unless_killed(call, pruned).await;
            });
        };
        let progress = Arc::new(Progress::default());
        self.state.archive.state().running = Some(Arc::clone(&progress));
        self.run(async move {
            if let Err(failure) = client.back_up(&bucket, call, upload, &progress).await {
                client.tell_backup(format!("no backup: {failure}"));
                client.state.archive.state().failure = failure;
            }
            let running = &mut client.state.archive.state().running;
            running.take_if(|running| Arc::ptr_eq(running, &progress));
        });
    }

    async fn back_up(
        &self,
        bucket: &Arc<dyn Bucket>,
        call: BackupCall,
        upload: Upload,
        progress: &Progress,
    ) -> Result<(), String> {
        let order = BackupOrder {
            url: bucket.url().to_owned(),
            timeout_ms: TIMEOUT_MS,
            ..BackupOrder::default()
        };
        let begun = self.broker.begin_backup(order).await;
        let BackupBegun::New(run) = begun.map_err(|refusal| refusal.to_string())? else {
            return Err("the order was taken for a repeated one".into());
        };
        let options = TakeOptions {
            full: upload.is_full,
            timeout: Duration::from_millis(TIMEOUT_MS),
            pack_bytes: upload.pack_bytes,
            chunk_bytes: upload.chunk_bytes,
            ..TakeOptions::default()
        };
        let mut done = BackupProgress::default();
        let work = async {
            let taken = take(&self.broker, bucket, options, progress).await;
            let taken = taken.map_err(|error| error.to_string())?;
            self.tell_backup(format!("{taken:?}"));
            (done.backup, done.moment) = (taken.name.to_string(), Some(taken.moment));
            self.state.archive.state().taken.push(done.backup.clone());
            self.prune(bucket, call.keep_last).await;
            Ok(())
        };
        let result = self.unless_killed(call, work).await;
        let result = result.unwrap_or_else(|| Err("it was killed".to_owned()));
        let failure = result.clone().err();
        if let Err(refusal) = self.broker.end_backup(run.id, done, failure).await {
            self.tell_backup(format!("its end is not recorded: {refusal}"));
        }
        result
    }

    async fn prune(&self, bucket: &Arc<dyn Bucket>, keep_last: u32) {
        let Ok(cluster) = self.broker.cluster() else {
            return;
        };
        let (host, mode): (Arc<dyn Host>, _) = (Arc::new(self.host.clone()), PruneMode::Delete);
        let options = PruneOptions {
            scope: PruneScope::EachSeries,
            keep_last,
            mode,
        };
        let pruned = prune(&host, bucket, &cluster.id, options).await;
        self.tell_backup(format!("{pruned:?}"));
    }

    async fn unless_killed<T>(&self, call: BackupCall, work: impl Future<Output = T>) -> Option<T> {
        let work = Box::pin(work);
        let Some(millis) = call.killed_after_ms else {
            return Some(work.await);
        };
        match select(work, pin!(self.sleep(millis))).await {
            Either::Left((done, _)) => Some(done),
            Either::Right(_) => None,
        }
    }

    /// The world's bucket as one call finds it.
    fn bucket(&self, weather: BucketWeather) -> Arc<dyn Bucket> {
        let (client, ordered) = (self.clone(), self.events());
        let random = Mutex::new(Random::new(weather.seed));
        let faulty = self
            .state
            .archive
            .bucket
            .with_faults(move |operation, key| {
                let mut random = random.lock().unwrap_or_else(PoisonError::into_inner);
                let millis_max = match operation {
                    BucketOperation::Put | BucketOperation::Delete => weather.write_ms_max,
                    BucketOperation::Get | BucketOperation::List => weather.read_ms_max,
                };
                let fate = match random.percent(weather.failed_percent) {
                    true => *random.pick(&[BucketFate::Lost, BucketFate::AnswerLost]),
                    false => BucketFate::Served,
                };
                let (state, key) = (Arc::clone(&client.state), key.to_owned());
                let delay = client.sleep(random.within(0, millis_max));
                async move {
                    delay.await;
                    state.archive.note(operation, &key, ordered);
                    fate
                }
                .boxed()
            });
        faulty.shared()
    }

    fn tell_backup(&self, what: String) {
        self.tell(&Event::Backup { what });
    }
}
