//! Writes decisions to the audit log. In mode `Audit`, also finds out what `Enforce` would decide,
//! without making the call wait.

use std::convert::Infallible;
use std::sync::Arc;

use millrace_access::{Look, Moment, Names, Principal, Protected, Verb, forbidden, unavailable};
use tokio::sync::Semaphore;

use super::{Authorization, OBSERVING, VERBS};
use crate::auth::AuthLayer;
use crate::base::caller::Caller;
use crate::base::tasks::Kind;

/// Upper bound for calls whose decision is awaited after they were let through. Further ones count
/// as refused.
const PENDING_MAX: usize = 10_000;

/// Limits the decisions that mode `Audit` waits for.
#[derive(Debug)]
pub(crate) struct PendingAudits(Arc<Semaphore>);

impl Default for PendingAudits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(PENDING_MAX)))
    }
}

impl AuthLayer {
    /// Counts and logs a decision, under the verb that has allowed the call, or else the first one.
    pub(super) fn record<O: Protected>(
        &self,
        caller: &Caller,
        principal: &Principal,
        verbs: &[Verb],
        address: &O,
        result: &Authorization,
    ) {
        let (verb, result) = match result {
            // A look-up for which any right will do uses none of them.
            Ok(_) if verbs == VERBS => return,
            // Each use of `manage` has a line, and clients ask for a task's progress all the time.
            Ok((Verb::Manage, _)) if verbs == OBSERVING => return,
            Ok((verb, grounds)) => (*verb, Ok(*grounds)),
            Err(refusal) => (usual(verbs), Err(refusal.clone())),
        };
        let call = (principal, verb, address);
        self.access()
            .note(call, &result, caller.source(), Moment::now());
    }

    /// Records what `Enforce` would decide: at once, or when the operator has answered.
    pub(super) fn audit<O: Protected>(
        &self,
        caller: &Caller,
        principal: &Arc<Principal>,
        verbs: &[Verb],
        address: &O,
    ) {
        if let Some(result) = self.foresee(principal, verbs, address) {
            return self.record(caller, principal, verbs, address, &result);
        }
        let Ok(place) = Arc::clone(&self.pending_audits().0).try_acquire_owned() else {
            let result = Err(unavailable(principal, usual(verbs), address));
            return self.record(caller, principal, verbs, address, &result);
        };
        let (cluster, caller) = (self.clone(), caller.clone().undecided());
        let (principal, verbs, address) = (Arc::clone(principal), verbs.to_vec(), address.clone());
        self.tasks().spawn(Kind::Stream, "audit", async move {
            tokio::select! {
                biased;
                () = cluster.tasks().stop().draining() => {}
                result = cluster.decide(&caller, &principal, &verbs, &address) => {
                    cluster.record(&caller, &principal, &verbs, &address, &result);
                }
            }
            drop(place);
            Ok::<(), Infallible>(())
        });
    }

    /// What [`Self::decide`] would decide with the decisions that are known now. `None` if one
    /// of the operator is missing.
    fn foresee<O: Protected>(
        &self,
        principal: &Principal,
        verbs: &[Verb],
        address: &O,
    ) -> Option<Authorization> {
        for verb in verbs {
            let right = (*verb, address, Names::Asked);
            match self.access().look(principal, right, Moment::now()) {
                Look::Allowed(grounds) => return Some(Ok((*verb, grounds))),
                Look::Refused => {}
                Look::Asked { .. } => return None,
            }
        }
        Some(Err(forbidden(principal, usual(verbs), address)))
    }
}

/// The verb that a refusal names.
fn usual(verbs: &[Verb]) -> Verb {
    verbs.first().copied().unwrap_or(Verb::Manage)
}
