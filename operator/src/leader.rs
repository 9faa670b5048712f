//! Elects the acting operator with a Lease: one process works, the others stand by.
//!
//! Promises: the acting operator has renewed the Lease within [`RENEW_LIMIT`] and a [`PERIOD`], and
//! another one takes over only after [`LEASE`] without a renewal. So there is always a pause
//! between two acting operators, even if the API server answers late or not at all. Clocks of
//! different machines are never compared: a Lease has expired when this process has *seen* it
//! unchanged for long enough.

mod election;

use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};
use tokio_util::sync::CancellationToken;

use election::{
    Election, LEASE, LeaseAction, LeaseHolder, PERIOD, RENEW_LIMIT, attempt_limit, left,
};

/// One process's part in the election.
pub(crate) struct Elector {
    api: Api<Lease>,
    namespace: String,
    name: String,
    identity: String,
    election: Election,
    /// When the last successful renewal was sent, not when it was answered.
    renewed: Option<Instant>,
}

/// The Lease was lost, and another operator may act.
#[derive(Debug, thiserror::Error)]
#[error("the lease was lost or could not be renewed in time; another operator may act now")]
pub(crate) struct Lost;

/// Why an attempt neither took the Lease nor found another holder.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error("the API server does not answer")]
    Silent,
    /// The other write may have come from another operator, from a user who annotated the Lease, or
    /// from an earlier attempt of this process that arrived late. The next attempt finds out.
    #[error("the Lease changed while it was being written")]
    Changed,
}

impl Elector {
    pub(crate) fn new(client: Client, namespace: &str, name: &str, identity: &str) -> Self {
        Self {
            api: Api::namespaced(client, namespace),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            identity: identity.to_owned(),
            election: Election::new(identity),
            renewed: None,
        }
    }

    /// Returns when this process holds the Lease. Calls `standby` after each attempt that found
    /// another holder.
    pub(crate) async fn acquire(&mut self, mut standby: impl FnMut()) {
        loop {
            match self.attempt(RENEW_LIMIT).await {
                Ok(true) => {
                    tracing::info!(lease = self.name, identity = self.identity, "acting");
                    return;
                }
                Ok(false) => standby(),
                Err(error) => {
                    let error = crate::report(&error);
                    tracing::warn!(lease = self.name, error, "lease cannot be read or written");
                }
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Renews the Lease until `stop` is cancelled.
    ///
    /// # Errors
    /// When the Lease could not be renewed in time, or another operator holds it.
    pub(crate) async fn keep(&mut self, stop: &CancellationToken) -> Result<(), Lost> {
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(PERIOD) => {}
            }
            let limit = self.until(attempt_limit);
            match self.attempt(limit).await {
                Ok(true) => {}
                Ok(false) => return Err(Lost),
                Err(error) => {
                    let error = crate::report(&error);
                    tracing::warn!(lease = self.name, error, "lease is not renewed");
                }
            }
            if self.until(left).is_zero() {
                return Err(Lost);
            }
        }
    }

    fn until(&self, limit: fn(Instant, Instant) -> Duration) -> Duration {
        self.renewed
            .map_or(Duration::ZERO, |renewed| limit(renewed, Instant::now()))
    }

    /// Tries once to take or renew the Lease, within `limit`. Returns false if another operator
    /// holds it.
    async fn attempt(&mut self, limit: Duration) -> Result<bool, AttemptError> {
        let began = Instant::now();
        let taken = tokio::time::timeout(limit, self.take());
        let taken = taken.await.map_err(|_| AttemptError::Silent)??;
        if taken {
            self.renewed = Some(began);
        }
        Ok(taken)
    }

    /// Gives the Lease up, so that the next operator can take it at once. A failure is only logged,
    /// because the Lease also expires.
    pub(crate) async fn release(&mut self) {
        let released = async {
            let Some(mut lease) = self.api.get_opt(&self.name).await? else {
                return Ok(());
            };
            let spec = lease.spec.get_or_insert_default();
            if spec.holder_identity.as_deref() != Some(&self.identity) {
                return Ok(());
            }
            spec.holder_identity = None;
            self.api
                .replace(&self.name, &PostParams::default(), &lease)
                .await
                .map(drop)
        };
        if let Err(error) = released.await {
            let error = crate::report(&error);
            tracing::warn!(lease = self.name, error, "lease is not released");
        }
    }

    /// Takes or renews the Lease unless another operator holds it. The write names the version that
    /// was read, so that only one of two simultaneous attempts succeeds.
    async fn take(&mut self) -> Result<bool, AttemptError> {
        let found = self.api.get_opt(&self.name).await?;
        let claim = found.as_ref().map(claim_of);
        let now = Instant::now();
        let turn = self.election.turn(claim, now);
        let written = match (found, turn) {
            (_, LeaseAction::Wait) => return Ok(false),
            (None, LeaseAction::Take | LeaseAction::Renew) => {
                let lease = self.lease(ObjectMeta::default(), None, turn);
                self.api.create(&PostParams::default(), &lease).await
            }
            (Some(found), LeaseAction::Take | LeaseAction::Renew) => {
                let lease = self.lease(found.metadata, found.spec, turn);
                self.api
                    .replace(&self.name, &PostParams::default(), &lease)
                    .await
            }
        };
        match written {
            Ok(lease) => {
                self.election.wrote(claim_of(&lease), now);
                Ok(true)
            }
            Err(kube::Error::Api(status)) if status.is_conflict() || status.is_already_exists() => {
                Err(AttemptError::Changed)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn lease(&self, metadata: ObjectMeta, before: Option<LeaseSpec>, turn: LeaseAction) -> Lease {
        let now = MicroTime(Timestamp::now());
        let before = before.unwrap_or_default();
        let changes = turn == LeaseAction::Take;
        Lease {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                namespace: Some(self.namespace.clone()),
                ..metadata
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(self.identity.clone()),
                lease_duration_seconds: i32::try_from(LEASE.as_secs()).ok(),
                renew_time: Some(now.clone()),
                acquire_time: if changes {
                    Some(now)
                } else {
                    before.acquire_time
                },
                lease_transitions: Some(
                    before
                        .lease_transitions
                        .unwrap_or(0)
                        .saturating_add(i32::from(changes)),
                ),
                ..before
            }),
        }
    }
}

fn claim_of(lease: &Lease) -> LeaseHolder {
    LeaseHolder {
        holder: lease
            .spec
            .as_ref()
            .and_then(|spec| spec.holder_identity.clone()),
        version: lease.metadata.resource_version.clone().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Method;

    use super::*;
    use crate::fakes::{Api as FakeApi, failure};

    const PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/system/leases/l";

    #[tokio::test]
    async fn a_lease_that_changed_meanwhile_is_lost_only_if_another_operator_has_it() {
        let lease = |holder: &str| {
            serde_json::json!({
                "metadata": { "name": "l", "resourceVersion": "7" },
                "spec": { "holderIdentity": holder },
            })
        };
        let api = FakeApi::default();
        api.has(PATH, lease("me"));
        let mut elector = Elector::new(api.client(), "system", "l", "me");
        let conflict = failure(409, "Conflict", "the object has been modified");
        api.answer(Method::PUT, PATH, 200, lease("me"));
        api.answer_first(Method::PUT, PATH, 409, conflict);

        let annotated = elector.attempt(RENEW_LIMIT).await;
        assert!(
            matches!(annotated, Err(AttemptError::Changed)),
            "{annotated:?}"
        );
        assert!(matches!(elector.attempt(RENEW_LIMIT).await, Ok(true)));

        api.has(PATH, lease("other"));
        assert!(matches!(elector.attempt(RENEW_LIMIT).await, Ok(false)));
    }
}
