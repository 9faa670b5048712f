//! Writes decisions to the audit log. In mode `Audit`, also finds out what `Enforce` would decide,
//! without making the call wait.

use std::convert::Infallible;
use std::sync::Arc;

use millrace_access::{
    Grounds, Look, Mode, Moment, Names, Principal, Protected, Verb, forbidden, unavailable,
};
use millrace_types::{Address, ErrorCode, Refusal};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{Authorization, OBSERVING, VERBS, may, patience};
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
    /// Like `try_grant`, for a right that the caller goes on to use. The decision is audited.
    pub(crate) async fn use_right<O: Protected>(
        &self,
        caller: &Caller,
        verb: Verb,
        object: &O,
    ) -> Result<bool, Refusal> {
        let (access, mode) = (self.access(), self.access().mode());
        let Some(principal) = caller.principal().filter(|_| mode != Mode::Open) else {
            return self.try_grant(caller, verb, object).await;
        };
        let right = (verb, object, Names::Known);
        let grounds = if mode == Mode::Enforce {
            may(access, principal, right, Instant::now() + patience(caller)).await
        } else {
            match access.look(principal, right, Moment::now()) {
                Look::Allowed(grounds) => Ok(Some(grounds)),
                Look::Refused => Ok(None),
                Look::Asked { .. } => {
                    // Readers of many objects come back soon, and get their lines then.
                    if verb != Verb::Browse {
                        self.audit(caller, principal, &[verb], object);
                    }
                    return Ok(true);
                }
            }
        };
        let refused = || forbidden(principal, verb, object);
        let result = (grounds.clone()).and_then(|it| Ok((verb, it.ok_or_else(refused)?)));
        self.record(caller, principal, &[verb], object, &result);
        Ok(grounds?.is_some() || mode != Mode::Enforce)
    }

    /// Records the decision about a view of the whole cluster, which needs `browse` everywhere.
    /// `namespace` is any that has objects; the line names what has granted the right there.
    pub(crate) fn record_cluster_view(
        &self,
        caller: &Caller,
        namespace: Option<&str>,
        decision: &Result<(), Refusal>,
    ) {
        let access = self.access();
        let Some(principal) = (caller.principal()).filter(|_| access.mode() == Mode::Enforce)
        else {
            return;
        };
        let queues = |namespace: Option<&str>| Address::Queue {
            namespace: namespace.unwrap_or("*").to_owned(),
            name: "*".to_owned(),
        };
        let result = match decision {
            Ok(()) => {
                let right = (Verb::Browse, &queues(namespace), Names::Known);
                match access.look(principal, right, Moment::now()) {
                    Look::Allowed(grounds) => Ok((Verb::Browse, grounds)),
                    Look::Refused | Look::Asked { .. } => Ok((Verb::Browse, Grounds::Operator)),
                }
            }
            Err(refusal) => match refusal.code {
                ErrorCode::Forbidden | ErrorCode::AuthorizationUnavailable => Err(refusal.clone()),
                _ => return,
            },
        };
        self.record(caller, principal, &[Verb::Browse], &queues(None), &result);
    }

    /// Counts and logs a decision, under the verb that has allowed the call, or else the first one.
    pub(crate) fn record<O: Protected>(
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
