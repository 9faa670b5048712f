//! Finds out what all brokers of the cluster support. Older ones ignore fields that they do not
//! know, so the client asks before it uses one.

use std::time::Duration;

use millrace_proto::v1::RoutingRequest;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Applied, Error};
use crate::routing::Route;
use crate::task;

/// Feature level from which on brokers know all fields of a message, and take a partition whatever
/// the keys are.
pub(crate) const MESSAGES: u32 = 3;
/// Feature level from which on brokers know the options of a purge.
pub(crate) const PURGE_OPTIONS: u32 = 4;
/// Feature level from which on any broker reports and cancels the redrives of all brokers.
pub(crate) const REDRIVES: u32 = 4;
/// Feature level from which on brokers search messages and count dead letters.
pub(crate) const SEARCH: u32 = 4;
/// Feature level from which on any broker lists and closes the connections of all brokers.
pub(crate) const CONNECTIONS: u32 = 4;
/// Feature level from which on brokers keep consumer groups.
pub(crate) const GROUPS: u32 = 4;
/// Feature level from which on brokers heed selectors.
pub(crate) const SELECTORS: u32 = 5;
/// Feature level from which on a consumer can withdraw its credit.
pub(crate) const DRAINS: u32 = 5;
/// Feature level from which on a deleted queue keeps its outbox.
pub(crate) const OUTBOXES: u32 = 6;
/// Feature level from which on brokers coordinate transactions.
pub(crate) const TRANSACTIONS: u32 = 5;
/// Feature level from which on brokers give verdicts.
pub(crate) const MONITOR: u32 = 4;
/// Feature level from which on exchanges have watchers, last values and client sessions.
pub(crate) const LIVE: u32 = 4;

impl Client {
    /// Returns when the cluster has a feature level. Asks at most once, because levels never fall.
    /// `field` is what needs the level. While no server answers, tries again for as long as
    /// `patience` allows; `None` means for ever.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the cluster has a lower level; otherwise why no server answered.
    pub(crate) async fn require_level(
        &self,
        level: u32,
        field: &str,
        patience: Option<Duration>,
    ) -> Result<(), Error> {
        if self.feature_level() >= level {
            return Ok(());
        }
        let (start, mut backoff) = (Instant::now(), Backoff::new());
        loop {
            let error = match self.ask_level().await {
                Ok(Some(0)) => {
                    let text = "not every node has said yet what it can do".to_owned();
                    Error::local("SHARD_UNAVAILABLE", Code::Unavailable, Applied::No, text)
                }
                Ok(Some(has)) if has >= level => {
                    self.reached_level(has);
                    return Ok(());
                }
                Ok(has) => return Err(too_old(level, field, has)),
                Err(error) if error.is_retryable() || error.is_unreachable() => error,
                Err(error) => return Err(error),
            };
            if patience.is_some_and(|patience| start.elapsed() >= patience) {
                return Err(Error {
                    applied: Applied::No,
                    ..error
                });
            }
            sleep(backoff.delay()).await;
        }
    }

    /// Asks for the feature level in the background, unless it is known.
    pub(crate) fn learn_level(&self) {
        if self.feature_level() > 0 {
            return;
        }
        let client = self.clone();
        task::spawn(async move {
            if let Ok(Some(level)) = client.ask_level().await {
                client.reached_level(level);
            }
        });
    }

    /// The feature level of the cluster; `None` if its brokers are too old to report one.
    async fn ask_level(&self) -> Result<Option<u32>, Error> {
        let ask = |route: Route| async move { route.routing().metadata(RoutingRequest {}).await };
        match self.query(None, Duration::ZERO, ask).await {
            Ok(state) => Ok(state.feature_level),
            Err(error) if error.code == Code::Unimplemented => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn too_old(level: u32, field: &str, has: Option<u32>) -> Error {
    let has = match has {
        Some(has) => format!("the cluster has {has}"),
        None => "the cluster has a version from before it".to_owned(),
    };
    let text = format!("{field} needs feature level {level}, and {has}");
    let mut error = Error::local("INVALID_ARGUMENT", Code::InvalidArgument, Applied::No, text);
    let facts = [
        ("field", field.to_owned()),
        ("feature_level", level.to_string()),
    ];
    error.metadata = facts.map(|(name, value)| (name.to_owned(), value)).into();
    error
}
