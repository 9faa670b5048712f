//! Counts logins and decisions, and writes them to the audit log.

use millrace_crds::access::{Mode, Verb};
use millrace_types::{ErrorCode, Refusal};

use super::{Access, Moment, lock};
use crate::audit::{ClosedConnection, Event, RefusedLogin, Source};
use crate::certificate::Credential;
use crate::figures::{Count, Judged};
use crate::policy::Grounds;
use crate::principal::Principal;
use crate::protected::Protected;
use crate::verifier::Unproven;

impl Access {
    /// Notes a decision about a call or stream.
    pub fn note(
        &self,
        (principal, verb, object): (&Principal, Verb, &impl Protected),
        result: &Result<Grounds, Refusal>,
        source: Source<'_>,
        now: Moment,
    ) {
        let (judged, reason) = match result {
            Ok(grounds) => (Judged::Allowed(*grounds), grounds.name()),
            Err(refusal) if refusal.code == ErrorCode::AuthorizationUnavailable => {
                (Judged::Unknown, refusal.code.reason())
            }
            Err(refusal) => (Judged::Refused, refusal.code.reason()),
        };
        self.0.judged.add(verb, judged);
        let decision = match (result, self.mode()) {
            (Ok(_), _) => "allowed",
            (Err(_), Mode::Enforce) => "refused",
            (Err(_), Mode::Open | Mode::Audit) => {
                self.0.would_refuse.add_tenant(object.namespace());
                "would_refuse"
            }
        };
        let event = Event {
            principal,
            verb,
            object,
            decision,
            reason,
        };
        lock(&self.0.trail).decided(event, source, now.clock);
    }

    /// Notes a request to close a connection. Mode `Open` knows no principal.
    pub fn note_close(
        &self,
        principal: Option<&Principal>,
        closed: ClosedConnection<'_>,
        source: Source<'_>,
    ) {
        lock(&self.0.trail).close(principal, closed, source);
    }

    /// Sets the ids of the cluster and of this node, for the audit log.
    pub fn belongs_to(&self, cluster: impl Into<String>, node: impl Into<String>) {
        lock(&self.0.trail).belongs_to(cluster.into(), node.into());
    }

    /// Notes a credential that does not prove an identity. `tenant` is the namespace of the
    /// object that the call is about, if there is one.
    pub fn note_unproven(
        &self,
        (credential, why): (Credential<'_>, Unproven),
        tenant: Option<&str>,
        source: Source<'_>,
        now: Moment,
    ) {
        self.0.logins.add(&[credential.name(), why.cause()]);
        if self.mode() == Mode::Audit {
            self.0.would_refuse.add_tenant(tenant.unwrap_or_default());
        }
        let fingerprint = credential.bytes().map(|it| self.0.fingerprints.of(it));
        let fingerprint = fingerprint.map(|it| it.to_string());
        let decision = match self.mode() {
            Mode::Audit => "would_refuse",
            Mode::Open | Mode::Enforce => "refused",
        };
        let login = RefusedLogin {
            credential: fingerprint.as_deref(),
            why,
            decision,
        };
        lock(&self.0.trail).unproven(login, source, now.clock);
    }

    /// Logins by method and result.
    #[must_use]
    pub fn logins(&self) -> Vec<Count> {
        self.0.logins.counts()
    }

    /// Decisions by verb, result and source.
    #[must_use]
    pub fn decisions(&self) -> Vec<Count> {
        self.0.judged.counts()
    }

    /// Calls that `Enforce` would have refused, by namespace of the queue or topic.
    #[must_use]
    pub fn would_refuse(&self) -> Vec<Count> {
        self.0.would_refuse.counts()
    }
}
