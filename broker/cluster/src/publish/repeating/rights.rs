//! Remembers the addresses to which a publisher's client may publish.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use millrace_access::Verb;
use millrace_types::{Address, ErrorCode, Refusal};

use super::RepeatingPublisher;
use crate::base::caller::Caller;

/// Time after which a right is checked again. It is also checked when rights change.
const ADMITTED_FOR: Duration = Duration::from_secs(60);
/// Upper bound of the remembered addresses; all are forgotten when one more comes.
const ADDRESSES_MAX: usize = 1_024;

pub(super) struct Rights {
    client: Arc<Caller>,
    /// Revision of the access rules under which the addresses were admitted.
    revision: u64,
    admitted: HashMap<Address, Instant>,
}

impl Rights {
    pub(super) fn of(client: &Caller) -> Self {
        Self {
            client: Arc::new(client.clone()),
            revision: 0,
            admitted: HashMap::new(),
        }
    }

    fn knows(&mut self, address: &Address, revision: u64) -> bool {
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.admitted.clear();
        }
        let since = self.admitted.get(address);
        since.is_some_and(|since| since.elapsed() < ADMITTED_FOR)
    }
}

impl RepeatingPublisher {
    /// Replaces the client's credentials. Messages that were taken before are not checked again.
    pub fn renew(&self, caller: &Caller) {
        *self.rights() = Rights::of(caller);
    }

    /// Checks that the client may publish to an address.
    ///
    /// # Errors
    /// `FORBIDDEN` also if the client has no right at all, whether or not the address exists:
    /// fronts drop messages for a missing queue in silence. Otherwise as `Cluster::admit`.
    pub(crate) async fn admit(&self, address: &Address) -> Result<(), Refusal> {
        let cluster = &self.0.cluster;
        let (client, revision) = {
            let mut rights = self.rights();
            if rights.client.was_decided(cluster.access().mode()) {
                return Ok(());
            }
            let revision = cluster.access().revision();
            if rights.knows(address, revision) {
                return Ok(());
            }
            (Arc::clone(&rights.client), revision)
        };
        let admit = || cluster.admit(&client, Verb::Publish, address);
        if let Err(mut refusal) = self.0.cluster.patiently(admit).await {
            if matches!(
                refusal.code,
                ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic
            ) {
                refusal.code = ErrorCode::Forbidden;
            }
            return Err(refusal);
        }
        let mut rights = self.rights();
        if rights.admitted.len() >= ADDRESSES_MAX {
            rights.admitted.clear();
        }
        if rights.revision == revision && Arc::ptr_eq(&rights.client, &client) {
            rights.admitted.insert(address.clone(), Instant::now());
        }
        Ok(())
    }

    pub(super) fn client(&self) -> Arc<Caller> {
        Arc::clone(&self.rights().client)
    }

    fn rights(&self) -> MutexGuard<'_, Rights> {
        // No code panics while it holds this lock.
        self.0.rights.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
