//! The task that measures what the namespaces use: once a second, and sooner if a call needs it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::join;
use millrace_types::PEER_CALLS_LEVEL;
use tokio::time::sleep;
use tracing::warn;

use crate::auth::AuthLayer;
use crate::base::tasks::{Kind, Stop};

/// Interval of the measurements.
const EVERY: Duration = Duration::from_secs(1);
/// Shortest pause between two measurements.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The pause is this many times as long as a measurement takes, so that a cluster with very many
/// queues does not only measure.
const PAUSE_FACTOR: u32 = 20;

/// Numbers of the last measurement that has begun, and of the last one that is done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rounds {
    pub(super) begun: u64,
    pub(super) done: u64,
}

/// How long a measurement took.
#[derive(Clone, Copy, Debug)]
struct RoundTimes {
    /// Time for the shards that this node leads.
    here: Duration,
    /// Time including the wait for the other nodes.
    whole: Duration,
}

impl RoundTimes {
    /// The pause before the next measurement. Only the work of this node makes it longer than the
    /// regular interval, because the wait for a silent node is no load.
    fn pause(self) -> Duration {
        let regular = (self.whole * PAUSE_FACTOR).clamp(PAUSE_MIN, EVERY);
        regular.max(self.here * PAUSE_FACTOR)
    }
}

/// Starts the task.
pub(super) fn begin(cluster: &AuthLayer) {
    let quotas = cluster.quotas().clone();
    cluster.broker().count_clients(move || quotas.clients());
    let quotas = cluster.quotas().clone();
    cluster
        .broker()
        .limit_copies(move |namespace, bytes| match quotas.are_enforced() {
            true => quotas.book().count_copies(namespace, bytes),
            false => None,
        });
    let quotas = cluster.quotas().clone();
    let left = move |namespace: &str| quotas.book().bytes_left(namespace);
    cluster.broker().watch_quotas(left);
    let stop = cluster.tasks().stop().clone();
    let measuring = run(cluster.clone(), stop);
    cluster.tasks().spawn(Kind::Vital, "quotas", measuring);
}

async fn run(cluster: AuthLayer, stop: Stop) -> Result<(), Infallible> {
    loop {
        let start = Instant::now();
        let here = tokio::select! {
            biased;
            () = stop.ended() => return Ok(()),
            here = measure(&cluster) => here,
        };
        let whole = start.elapsed();
        let pause = RoundTimes { here, whole }.pause();
        let next = async {
            sleep(pause).await;
            tokio::select! {
                () = cluster.quotas().0.wanted.notified() => {}
                () = sleep(EVERY.saturating_sub(pause)) => {}
            }
        };
        tokio::select! {
            biased;
            () = stop.ended() => return Ok(()),
            () = next => {}
        }
    }
}

/// Returns the time that this node needed for its own shards.
async fn measure(cluster: &AuthLayer) -> Duration {
    let (quotas, broker) = (cluster.quotas(), cluster.broker());
    // Nodes of an earlier level do not say that they have forwarded a call, so it would count
    // twice.
    if quotas.book().is_without_limits() || broker.feature_level() < PEER_CALLS_LEVEL {
        return Duration::ZERO;
    }
    let rounds = &quotas.0.rounds;
    rounds.send_modify(|rounds| rounds.begun += 1);
    let start = Instant::now();
    let timed = async { (broker.usage().await, start.elapsed()) };
    let ((own, here), others) = join(timed, broker.usage_elsewhere()).await;
    quotas.book().measured(own, others, Instant::now());
    tell_unknown(cluster);
    rounds.send_modify(|rounds| rounds.done = rounds.begun);
    let is_limited = !quotas.book().is_without_limits();
    quotas.0.are_enforced.store(is_limited, Ordering::Relaxed);
    here
}

/// Logs the namespaces that have a quota but no queue or topic, once for each change of the quotas:
/// their names may be misspelt.
fn tell_unknown(cluster: &AuthLayer) {
    let view = cluster.broker().catalogue().borrow().clone();
    let is_known = view.revision() > 0;
    if !is_known || !cluster.quotas().book().take_changed() {
        return;
    }
    let known: BTreeSet<&str> = view
        .iter()
        .map(|(address, _)| address.namespace())
        .collect();
    let unknown = cluster.quotas().book().unknown(&known);
    if !unknown.is_empty() {
        let namespaces = unknown.join(", ");
        warn!(
            namespaces,
            "quotas name namespaces without queues and topics"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_does_not_make_measurements_rare() {
        for millis in [[0, 1, 50], [1, 10, 200], [1, 500, 1_000], [200, 500, 4_000]] {
            let [here, whole, pause] = millis.map(Duration::from_millis);
            assert_eq!(RoundTimes { here, whole }.pause(), pause, "{millis:?}");
        }
    }
}
