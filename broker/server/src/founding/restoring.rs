//! Restores a backup from a bucket, and reports how far that has come. `plan` decides which node
//! does it; `millrace_backup::restore_into` does the work.
//!
//! Promises: a node with data never asks the bucket. No text here has a secret.

pub(crate) mod plan;
pub(crate) mod preview;

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use millrace_backup::{
    Backup, BackupError, RestoreError, RestoreOptions, RestoreProgress, choose, is_unused,
    restore_into,
};
use millrace_bucket::BucketSettings;
use millrace_node::{Host, SystemHost};
use millrace_storage::DataDir;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use self::plan::{RestoreReport, RestoreTerms};
use crate::config::{Config, RestoreConfig};
use crate::exit;
use crate::state::{State, StateCell};

/// Pause after the first failure. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Upper bound of the pause, so that a bucket that is mended is noticed soon.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Interval at which `/readyz` gets the progress.
const REPORT_EVERY: Duration = Duration::from_millis(250);
/// Interval at which the log gets the progress.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// Upper bound of the characters of a backup's name that are shown. No valid name is longer.
const NAME_CHARS_MAX: usize = 256;

/// Why a node that was started with a backup does not start.
#[derive(Debug, thiserror::Error)]
pub enum RestoreFailure {
    /// The data directory has data that is not from this source.
    #[error(
        "cannot restore {wanted}: data directory {path} {found}. Nothing was changed. Give an \
         empty directory, or start without --restore-from"
    )]
    OntoData {
        /// The bucket and the choice of backup.
        wanted: String,
        /// The data directory.
        path: PathBuf,
        /// Description of its content.
        found: String,
    },
    /// The file with the authorities of the bucket's endpoint cannot be read.
    #[error("cannot read --restore-ca-file {path}")]
    Authorities {
        /// The file.
        path: PathBuf,
        /// Error of the system.
        #[source]
        source: io::Error,
    },
    /// The settings describe no bucket.
    #[error("cannot use --restore-from: {0}")]
    Settings(String),
    /// The backup cannot be found, read or written.
    #[error("cannot restore {wanted}")]
    Restore {
        /// The bucket and the choice of backup.
        wanted: String,
        /// The reason.
        #[source]
        source: RestoreError,
    },
}

impl RestoreFailure {
    const fn is_transient(&self) -> bool {
        matches!(self, Self::Restore { source, .. } if source.is_transient())
    }

    pub(crate) const fn exit_code(&self) -> u8 {
        match self {
            Self::OntoData { .. } => exit::DATA_DIR_FOREIGN,
            Self::Authorities { .. } | Self::Settings(_) => exit::USAGE,
            Self::Restore { source, .. } => match source {
                RestoreError::Backup(BackupError::BadName(_))
                | RestoreError::SameCluster(_)
                | RestoreError::Options(_) => exit::USAGE,
                RestoreError::Occupied(_) => exit::DATA_DIR_FOREIGN,
                RestoreError::Directory(_) | RestoreError::Disk(_) => exit::DATA_DIR,
                RestoreError::Backup(_)
                | RestoreError::TooLarge { .. }
                | RestoreError::Invalid { .. } => exit::RESTORE,
            },
        }
    }
}

/// Which failures of a restore end the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Persistence {
    /// A person has started the node, and reads the error. Only a bucket that has answered before
    /// and is silent now is tried again.
    WhileHopeful,
    /// The operator reads the failure from the running node, so every attempt is repeated.
    Always,
}

/// The restore that a node was started with. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Restorer(Arc<RestorerState>);

#[derive(Debug)]
struct RestorerState {
    config: RestoreConfig,
    reserve_bytes: u64,
    feature_level_max: u32,
    progress: RestoreProgress,
    attempt: Mutex<Attempt>,
}

#[derive(Clone, Debug, Default)]
struct Attempt {
    /// The backup that was chosen last.
    backup: String,
    /// Why the last attempt failed.
    failure: String,
    /// The progress at that time. More than that shows that the cause is gone.
    failed_at: u64,
    bucket_is_empty: bool,
}

impl Restorer {
    /// `reserve_bytes` is the free disk space that the broker needs for its first start.
    pub(crate) fn of(config: &Config, reserve_bytes: u64) -> Option<Self> {
        Some(Self(Arc::new(RestorerState {
            config: config.restore.clone()?,
            reserve_bytes,
            feature_level_max: config.feature_level_max,
            progress: RestoreProgress::default(),
            attempt: Mutex::default(),
        })))
    }

    /// The bucket and the choice of backup, as data directories remember them.
    pub(crate) fn source(&self) -> String {
        let RestoreConfig { bucket, backup, .. } = &self.0.config;
        let backup: String = backup.escape_debug().take(NAME_CHARS_MAX).collect();
        format!("{} ({backup})", bucket.shown_url())
    }

    /// What this node tells others while it has no cluster. Founders have to agree on the hold,
    /// too, so it is a part of the source.
    pub(crate) fn report(&self) -> RestoreReport {
        let (attempt, progress) = (self.attempt().clone(), &self.0.progress);
        let hold = if self.0.config.is_held { " --hold" } else { "" };
        let has_failed = !attempt.failure.is_empty() && progress.bytes_done() <= attempt.failed_at;
        RestoreReport {
            source: format!("{}{hold}", self.source()),
            backup: attempt.backup,
            bytes_done: progress.bytes_done(),
            bytes: progress.bytes(),
            bucket_is_empty: attempt.bucket_is_empty,
            failure: has_failed.then_some(attempt.failure),
        }
    }

    /// Checks that the directory is empty, or was restored from this source.
    pub(crate) fn check(&self, dir: &DataDir) -> Result<(), RestoreFailure> {
        let (Some(cluster), wanted) = (dir.cluster(), self.source()) else {
            return Ok(());
        };
        let found = match dir.restored_from() {
            Some(source) if source == wanted => return Ok(()),
            Some(source) => format!("was restored from {source}"),
            None => format!("has the data of cluster {}", cluster.id),
        };
        let path = dir.path().into();
        Err(RestoreFailure::OntoData {
            wanted,
            path,
            found,
        })
    }

    /// Notes why this node can neither restore nor join; empty if nothing is in its way.
    pub(crate) fn hinder(&self, why: String) {
        let mut attempt = self.attempt();
        (attempt.failure, attempt.failed_at) = (why, self.0.progress.bytes_done());
    }

    /// Restores the backup into a directory without a cluster. Must not be cancelled while the
    /// process goes on.
    pub(crate) async fn run(
        &self,
        dir: &DataDir,
        terms: &RestoreTerms,
        state: &StateCell,
    ) -> Result<(), RestoreFailure> {
        let options = RestoreOptions {
            source: self.source(),
            cluster_id: terms.cluster_id.clone(),
            peer_address: terms.peer_address.clone(),
            replication: terms.replication,
            nodes: terms.nodes,
            is_held: self.0.config.is_held,
            reserve_bytes: self.0.reserve_bytes,
            feature_level_max: self.0.feature_level_max,
        };
        tokio::select! {
            biased;
            done = self.persist(dir, &options, terms.persistence) => done,
            never = self.tell(state) => match never {},
        }
    }

    async fn persist(
        &self,
        dir: &DataDir,
        options: &RestoreOptions,
        persistence: Persistence,
    ) -> Result<(), RestoreFailure> {
        let (began, mut pause) = (Instant::now(), PAUSE_MIN);
        while let Err(failure) = self.try_once(dir, options).await {
            let is_hopeful = failure.is_transient() && !self.attempt().backup.is_empty();
            if persistence == Persistence::WhileHopeful && !is_hopeful {
                return Err(failure);
            }
            let (error, pause_seconds) = (crate::report(&failure), pause.as_secs());
            error!(error, pause_seconds, "the restore is tried again");
            self.hinder(error);
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        let (backup, bytes) = (self.attempt().backup.clone(), self.0.progress.bytes());
        let cluster = dir.cluster().map(|it| it.id).unwrap_or_default();
        let seconds = began.elapsed().as_secs();
        info!(backup, bytes, seconds, cluster, "the backup is restored");
        Ok(())
    }

    async fn try_once(
        &self,
        dir: &DataDir,
        options: &RestoreOptions,
    ) -> Result<(), RestoreFailure> {
        let host: Arc<dyn Host> = Arc::new(SystemHost::current());
        let backup = self.choose(&host).await?;
        let name = backup.name().to_string();
        info!(backup = name, from = options.source, "restores a backup");
        if let Some(missing) = backup.manifest().missing() {
            warn!(
                missing,
                "the backup lacks queues or topics; they begin empty"
            );
        }
        self.attempt().backup = name;
        let restored = restore_into(&host, dir, &backup, options, &self.0.progress).await;
        restored.map_err(|error| self.failure(error))
    }

    /// Opens the bucket and finds the backup.
    async fn choose(&self, host: &Arc<dyn Host>) -> Result<Backup, RestoreFailure> {
        let config = &self.0.config;
        let ca_pem = config.ca_file.as_ref().map(|path| {
            std::fs::read_to_string(path).map_err(|source| {
                let path = path.clone();
                RestoreFailure::Authorities { path, source }
            })
        });
        let settings = BucketSettings {
            ca_pem: ca_pem.transpose()?.unwrap_or_default(),
            ..config.bucket.clone()
        };
        let bucket = settings
            .with_environment()
            .and_then(|it| millrace_bucket::open(&it));
        let bucket = bucket.map_err(|error| RestoreFailure::Settings(error.to_string()))?;
        let chosen = choose(host, &bucket, &config.backup).await;
        let is_missing = matches!(chosen, Err(BackupError::NotFound { .. }));
        let is_empty = is_missing && is_unused(&bucket).await == Ok(true);
        self.attempt().bucket_is_empty = is_empty;
        chosen.map_err(|error| self.failure(error.into()))
    }

    /// Reports the progress on `/readyz` and in the log.
    async fn tell(&self, state: &StateCell) -> Infallible {
        let (mut logged, mut logged_bytes) = (Instant::now(), 0);
        loop {
            let report = self.report();
            state.set(State::Waiting(format!("restores {report}")));
            let (bytes_done, bytes) = (report.bytes_done, report.bytes);
            if logged.elapsed() >= LOG_EVERY && bytes_done != logged_bytes {
                info!(bytes_done, bytes, "the restore goes on");
                (logged, logged_bytes) = (Instant::now(), bytes_done);
            }
            sleep(REPORT_EVERY).await;
        }
    }

    fn failure(&self, source: RestoreError) -> RestoreFailure {
        let wanted = self.source();
        RestoreFailure::Restore { wanted, source }
    }

    fn attempt(&self) -> MutexGuard<'_, Attempt> {
        self.0.attempt.lock()
    }
}
