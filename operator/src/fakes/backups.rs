//! Brokers that take orders for backups, and record them as the catalogue does.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};

use k8s_openapi::jiff::Timestamp;
use millrace_proto::v1::{
    BackupBucket, BackupPhase, BackupRun, BackupSeries, BackupStatus, StartBackupRequest,
};

use crate::brokers::facts::RestoreReport;
use crate::brokers::{BackupCalls, BackupRefusal};
use crate::token::Token;

#[derive(Default)]
pub(crate) struct FakeBackups(Mutex<BackupBook>);

/// What the brokers report, and what they were told.
#[derive(Default)]
pub(crate) struct BackupBook {
    pub(crate) status: BackupStatus,
    /// Every order, with the address of the broker that got it.
    pub(crate) orders: Vec<(IpAddr, StartBackupRequest)>,
    pub(crate) checks: usize,
}

impl FakeBackups {
    /// The only secret key that the bucket accepts.
    pub(crate) const SECRET_KEY: &str = "right-key";

    pub(crate) fn book(&self) -> MutexGuard<'_, BackupBook> {
        self.0.lock().unwrap()
    }
}

impl BackupBook {
    /// Ends the backup that runs, as if it had begun and ended at this time.
    pub(crate) fn end(&mut self, at: Timestamp, failure: Option<&str>) {
        let run = self.status.running.take().expect("a backup runs");
        self.record(run, at, failure);
    }

    fn record(&mut self, mut run: BackupRun, at: Timestamp, failure: Option<&str>) {
        let at = Some(prost_types::Timestamp {
            seconds: at.as_second(),
            nanos: 7,
        });
        (run.started, run.moment, run.ended) = (at, at, at);
        let all = &mut self.status.series;
        if all.iter().all(|it| it.name != run.series) {
            all.push(BackupSeries {
                name: run.series.clone(),
                ..BackupSeries::default()
            });
        }
        let series = all.iter_mut().find(|it| it.name == run.series).unwrap();
        if let Some(failure) = failure {
            run.failure = failure.to_owned();
            series.failures += 1;
            series.last_failure = Some(run);
        } else {
            (run.backup, run.bytes_sent) = (format!("id0/{}", run.id), 3 << 20);
            (series.failures, series.last_failure) = (0, None);
            series.last_success = Some(run);
        }
    }
}

fn open(bucket: &BackupBucket) -> Result<(), BackupRefusal> {
    match bucket.secret_access_key == FakeBackups::SECRET_KEY {
        true => Ok(()),
        false => Err(BackupRefusal::Bucket("the key is refused".to_owned())),
    }
}

#[tonic::async_trait]
impl BackupCalls for FakeBackups {
    async fn status(&self, _: IpAddr, _: &Token) -> Result<BackupStatus, BackupRefusal> {
        Ok(self.book().status.clone())
    }

    async fn check_bucket(
        &self,
        _: IpAddr,
        _: &Token,
        bucket: BackupBucket,
    ) -> Result<(), BackupRefusal> {
        self.book().checks += 1;
        open(&bucket)
    }

    async fn start(
        &self,
        at: IpAddr,
        _: &Token,
        order: StartBackupRequest,
    ) -> Result<BackupRun, BackupRefusal> {
        let mut book = self.book();
        book.orders.push((at, order.clone()));
        let run = BackupRun {
            id: book.orders.len() as u64,
            series: order.series,
            order_id: order.order_id,
            phase: BackupPhase::Cutting.into(),
            ..BackupRun::default()
        };
        if let Err(refusal) = open(&order.bucket.unwrap()) {
            book.record(run, Timestamp::now(), Some(&refusal.to_string()));
            return Err(refusal);
        }
        book.status.running = Some(run.clone());
        Ok(run)
    }

    async fn forget(&self, _: IpAddr, _: &Token, series: &str) -> Result<(), BackupRefusal> {
        self.book().status.series.retain(|it| it.name != series);
        Ok(())
    }

    async fn resume(&self, _: IpAddr, _: &Token) -> Result<(), BackupRefusal> {
        self.book().status.held = false;
        Ok(())
    }

    async fn restoring(&self, _: IpAddr, _: &Token) -> Result<RestoreReport, BackupRefusal> {
        Ok(RestoreReport::default())
    }
}
