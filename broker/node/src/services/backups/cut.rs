//! [`Cut`], the state of all shards at one moment, and the retries until there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_types::{ErrorCode, Refusal, ShardId, Wall};

use super::attempt::Attempt;
use super::cut_shard::CutShard;
use super::vacant::Unreplicated;
use super::{Backups, NEEDS};

/// Time after the first attempt that fails. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Time after an attempt for which clients have waited: four times the longest such wait.
const BACKOFF_AFTER_PAUSE: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// No attempt begins later than this, so that people learn the cause while a distant deadline is
/// still hours away. A rolling restart of a node takes less.
const RETRIES_FOR: Duration = Duration::from_secs(300);
/// How long a shard with one replica is waited for, if a third of the time is not less.
const UNREPLICATED_WAIT: Duration = Duration::from_secs(60);

/// The state of all shards at one moment. It has everything that was acknowledged before that, and
/// with each change all changes in any shard that have led to it.
#[derive(Debug)]
pub struct Cut {
    /// A random number, by which later cuts tell whether they continue this one.
    pub id: u64,
    /// The time of day at the moment, by this node's clock.
    pub moment: Wall,
    /// The longest time for which a shard took no commands.
    pub pause: Duration,
    /// The cluster's feature level at the moment.
    pub feature_level: u32,
    /// Shard 0 and all data shards, in order of their ids.
    pub shards: Vec<CutShard>,
    /// The shards that are here as empty ones because they had no leader, with a text that names
    /// their queues and topics, if they have any.
    pub absent: BTreeMap<ShardId, Option<String>>,
    /// When shards have last begun empty after the loss of their only replica.
    pub emptied: BTreeSet<(ShardId, Wall)>,
}

impl Backups {
    pub(crate) async fn cut(self: &Arc<Self>, deadline: Instant) -> Result<Cut, Refusal> {
        let host = &self.host;
        let left = || deadline.saturating_duration_since(host.now());
        self.await_level(Some(NEEDS)).await?;
        let (began, mut backoff) = (host.now(), BACKOFF_MIN);
        let (mut faults, mut attempts, mut earlier) = (BTreeMap::new(), 0_u32, None);
        let patient_until = began + UNREPLICATED_WAIT.min(left() / 3);
        loop {
            self.check_serving()?;
            attempts += 1;
            let mut attempt = Attempt::new(self, self.random_id()?, &mut faults);
            let rule = match host.now() < patient_until {
                true => Unreplicated::Await,
                false => Unreplicated::LeaveOut,
            };
            let cause = match self.host.within(left(), attempt.run(rule)).await {
                Some(Ok(cut)) => return Ok(cut),
                Some(Err(cause)) => cause,
                None => return Err(no_cut(attempts, &earlier.unwrap_or(attempt.unfinished()))),
            };
            if attempt.has_paused() {
                backoff = backoff.max(BACKOFF_AFTER_PAUSE);
            }
            // Two coordinators must not meet again and again.
            let wait = backoff + Duration::from_millis(attempt.id % 64);
            if wait >= left() || host.now() >= began + RETRIES_FOR {
                return Err(no_cut(attempts, &cause));
            }
            tracing::info!(attempts, cause = %cause.message, "a cut is void and is tried again");
            (earlier, backoff) = (Some(cause), BACKOFF_MAX.min(backoff * 2));
            host.sleep(wait).await;
        }
    }
}

fn no_cut(attempts: u32, cause: &Refusal) -> Refusal {
    let code = match cause.code {
        ErrorCode::DiskFull => ErrorCode::DiskFull,
        _ => ErrorCode::ShardUnavailable,
    };
    let (plural, cause) = (if attempts == 1 { "" } else { "s" }, &cause.message);
    let text = format!("the shards found no common moment in {attempts} attempt{plural}: {cause}");
    Refusal::new(code, text)
}
