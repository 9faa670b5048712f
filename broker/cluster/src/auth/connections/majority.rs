//! Sends clients away while this node is cut off: it is one of several, and has known no leader of
//! any shard for longer than an election. Readiness only keeps new connections of a Service away;
//! other clients would stay for as long as the node answers them.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millrace_types::ErrorCode;
use tokio::time::sleep;
use tracing::warn;

use super::CloseRequest;
use crate::auth::AuthLayer;
use crate::base::system::lock;
use crate::base::tasks::Kind;

/// What clients and the log are told.
pub const NO_MAJORITY: &str =
    "the broker reaches no majority of its cluster, or is cordoned; connect to another";

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Looks in a row without a leader. They are counted, so that a pause of this node closes nothing.
const LEADERLESS_LOOKS_MAX: u32 = 5;
/// Time for which a new connection can ask a node what is wrong.
const DIAGNOSIS_MAX: Duration = Duration::from_secs(20);

/// What happens to the connections of a listener while its node is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenCutOff {
    /// They are closed, and new ones are refused.
    Refuse,
    /// They are closed. A new one has time to send a request.
    Close,
    /// They are closed once they have had time for a diagnosis.
    CloseOld,
    /// They stay.
    Serve,
}

impl AuthLayer {
    /// True while this node sends its clients away.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.connection_table().is_cut_off.load(Ordering::Relaxed) && self.lacks_majority()
    }

    /// Starts the task that sends them away.
    pub fn watch_majority(&self) {
        let cluster = self.clone();
        self.tasks().spawn(Kind::Vital, "majority", async move {
            let mut looks = 0_u32;
            loop {
                tokio::select! {
                    biased;
                    () = cluster.tasks().stop().draining() => return Ok::<(), Infallible>(()),
                    () = sleep(LOOK_EVERY) => {}
                }
                looks = match cluster.lacks_majority() {
                    true => looks.saturating_add(1),
                    false => 0,
                };
                match looks > LEADERLESS_LOOKS_MAX {
                    true => cluster.send_clients_away(),
                    false => cluster
                        .connection_table()
                        .is_cut_off
                        .store(false, Ordering::Relaxed),
                }
            }
        });
    }

    fn lacks_majority(&self) -> bool {
        let broker = self.broker();
        let view = broker.catalogue().borrow().clone();
        // A cordoned node gives up the catalogue with its last replica, and then finds no queue.
        let lacks_catalogue = (view.topology()).is_err_and(|it| it.code == ErrorCode::NotLeader);
        lacks_catalogue || (!broker.knows_leaders() && view.roster().nodes().count() > 1)
    }

    fn send_clients_away(&self) {
        let table = self.connection_table();
        if !table.is_cut_off.swap(true, Ordering::Relaxed) {
            warn!("this node reaches no majority or has no catalogue, and sends its clients away");
        }
        let rows = Vec::from_iter(lock(&table.rows).values().cloned());
        for row in rows {
            let age_min = match row.arrival.when_cut_off {
                WhenCutOff::Refuse => Duration::ZERO,
                WhenCutOff::Close => LOOK_EVERY,
                WhenCutOff::CloseOld => DIAGNOSIS_MAX,
                WhenCutOff::Serve => continue,
            };
            if !row.since.elapsed().is_ok_and(|age| age < age_min) {
                row.close(CloseRequest::CutOff);
            }
        }
    }
}
