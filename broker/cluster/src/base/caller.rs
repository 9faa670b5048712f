//! The caller: the first argument of every call. It carries the credentials and the trace of the
//! client, the deadline, and how often nodes have forwarded the call.

pub mod headers;
mod recipient;
mod time_left;

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_access::{ClientCertificate, Credential, Mode, Principal, Proof, Source};
use millrace_types::Refusal;

use crate::base::memory::{MemoryAccount, Reservation};
use crate::base::retry::RetryPolicy;
pub use recipient::Recipient;
pub use time_left::time_left;

/// Upper bound for forwarding a call: once to the leader, and once more if the leader has just
/// changed.
const HOPS_MAX: u8 = 2;

/// Beginning of an `authorization` header with a token.
const SCHEME: &[u8] = b"Bearer ";

/// The client on whose behalf a call is made. The cluster API finds out its identity by its token
/// or certificate, unless the front has done so.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    authorization: Option<Secret>,
    /// The name of a login, whose password is in `authorization`.
    name: Option<Arc<str>>,
    /// The certificate of the client's connection. It counts if there is no token.
    certificate: Option<ClientCertificate>,
    /// The identity of the client, once it is proven.
    principal: Option<Arc<Principal>>,
    /// The strictest access mode in which a node has already decided about this call; `None` if no
    /// node has.
    decided: Option<Mode>,
    /// Address of the client, for the audit log.
    client: Option<SocketAddr>,
    /// The client's row in this node's table of connections. The address does not identify it: a
    /// host can use one port for connections to several listeners.
    pub(crate) connection: Option<u64>,
    /// The connection of a consumer, which the leader of its queue shows.
    origin: Option<Arc<ClientOrigin>>,
    /// What the call does, for the audit log.
    action: Option<&'static str>,
    trace: Trace,
    pub(super) until: Option<Instant>,
    retry_policy: Option<RetryPolicy>,
    /// Number of the client's connection at this node, if it may own queues.
    pub(crate) owner: Option<NonZeroU64>,
    /// `None` if the broker itself calls.
    memory: Option<MemoryAccount>,
    hops: u8,
    /// Whether the call arrived at the peer port.
    of_node: bool,
}

/// How a client is connected to the cluster, at whichever node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientOrigin {
    pub(crate) protocol: String,
    pub(crate) address: SocketAddr,
    /// The name that the client has given its connection; may be empty.
    pub(crate) name: String,
}

/// Position of a call in a distributed trace, in the format of W3C Trace Context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// Value of the `traceparent` header.
    pub parent: Option<Bytes>,
    /// Value of the `tracestate` header.
    pub state: Option<Bytes>,
}

/// Credentials, which `Debug` does not print.
#[derive(Clone, PartialEq, Eq)]
struct Secret(Bytes);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl Caller {
    /// A client without credentials and without a deadline.
    #[must_use]
    pub fn anyone() -> Self {
        Self::default()
    }

    /// Adds the client's credentials, for example `Bearer TOKEN`.
    #[must_use]
    pub fn showing(mut self, authorization: Bytes) -> Self {
        self.authorization = Some(Secret(authorization));
        self
    }

    /// Adds the name and password of a login.
    pub(crate) fn with_password(mut self, name: &str, password: &[u8]) -> Self {
        self.name = Some(name.into());
        self.showing([SCHEME, password].concat().into())
    }

    /// The name that the client has given with its password.
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Adds the certificate that the client has shown when it connected.
    #[must_use]
    pub fn certified(mut self, certificate: Option<ClientCertificate>) -> Self {
        self.certificate = certificate;
        self
    }

    /// Sets the identity of the client. For fronts whose protocol proves it in its own way, such as
    /// by signatures.
    #[must_use]
    pub fn proven(mut self, principal: Arc<Principal>) -> Self {
        self.principal = Some(principal);
        self
    }

    /// Adds the address of the client.
    #[must_use]
    pub fn at(mut self, client: Option<SocketAddr>) -> Self {
        self.client = client;
        self
    }

    /// Names the account that pays for what the broker keeps for this caller.
    #[must_use]
    pub fn charged_to(mut self, memory: Option<&MemoryAccount>) -> Self {
        if let Some((memory, principal)) = memory.zip(self.principal.as_ref()) {
            memory.identified(principal);
        }
        self.memory = memory.cloned();
        self
    }

    pub(crate) const fn memory(&self) -> Option<&MemoryAccount> {
        self.memory.as_ref()
    }

    /// As [`MemoryAccount::keep`]; `None` for a caller without an account.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub fn keep(&self, what: &str, bytes: u64) -> Result<Option<Reservation>, Refusal> {
        self.memory().map(|it| it.keep(what, bytes)).transpose()
    }

    pub(crate) fn coming_from(mut self, origin: Option<Arc<ClientOrigin>>) -> Self {
        self.origin = origin;
        self
    }

    pub(crate) const fn origin(&self) -> Option<&Arc<ClientOrigin>> {
        self.origin.as_ref()
    }

    /// Adds the trace that the call belongs to.
    #[must_use]
    pub fn traced(mut self, trace: Trace) -> Self {
        self.trace = trace;
        self
    }

    /// This caller, with the name that the audit log gives to its call.
    pub(crate) fn doing(&self, action: &'static str) -> Self {
        Self {
            action: Some(action),
            ..self.clone()
        }
    }

    /// Sets the deadline to `limit` from now.
    #[must_use]
    pub fn within(mut self, limit: Duration) -> Self {
        self.until = Some(Instant::now() + limit);
        self
    }

    /// Lets each call wait for a leader as `wait` says. Without this, a call is refused after about
    /// the time of an election, which suits clients that find leaders by themselves.
    #[must_use]
    pub const fn awaiting_leader(mut self, wait: RetryPolicy) -> Self {
        self.retry_policy = Some(wait);
        self
    }

    /// The same caller for a call that does harm if it is applied twice.
    #[must_use]
    pub fn at_most_once(mut self) -> Self {
        self.retry_policy = self.retry_policy.map(RetryPolicy::at_most_once);
        self
    }

    pub(crate) const fn owner(&self) -> Option<NonZeroU64> {
        self.owner
    }

    pub(crate) const fn retry_policy(&self) -> Option<RetryPolicy> {
        self.retry_policy
    }

    /// Time until the deadline; `None` if the call has no deadline.
    #[must_use]
    pub fn left(&self) -> Option<Duration> {
        let until = self.until?;
        Some(until.saturating_duration_since(Instant::now()))
    }

    /// Whether another node forwarded the call.
    #[must_use]
    pub const fn is_passed_on(&self) -> bool {
        self.hops > 0
    }

    /// Whether another node made or forwarded the call, and has counted it. Clients cannot pretend
    /// that, as they can with `is_passed_on`.
    pub(crate) const fn is_of_node(&self) -> bool {
        self.of_node
    }

    /// Whether the call may be forwarded once more.
    pub(crate) const fn may_go_on(&self) -> bool {
        self.hops < HOPS_MAX
    }

    /// What proves the identity of the client.
    pub(crate) fn credential(&self) -> Credential<'_> {
        match (&self.authorization, &self.certificate) {
            (Some(Secret(shown)), _) => {
                Credential::Token(shown.strip_prefix(SCHEME).unwrap_or(shown))
            }
            (None, Some(certificate)) => Credential::Certificate(certificate),
            (None, None) => Credential::Missing,
        }
    }

    /// The identity of the client, if it is proven.
    #[must_use]
    pub const fn principal(&self) -> Option<&Arc<Principal>> {
        self.principal.as_ref()
    }

    /// Whether another node has confirmed the identity of the client.
    pub(crate) fn is_vouched_for(&self) -> bool {
        let principal = self.principal.as_ref();
        principal.is_some_and(|principal| principal.proof == Proof::Node)
    }

    /// Whether a node has decided about the call at least as strictly as this mode does.
    pub(crate) fn was_decided(&self, mode: Mode) -> bool {
        mode == Mode::Open
            || self
                .decided
                .is_some_and(|decided| decided as u8 >= mode as u8)
    }

    /// The same caller after a decision about its call.
    pub(crate) fn decided(mut self, principal: Arc<Principal>, mode: Mode) -> Self {
        self.principal = Some(principal);
        self.decided = Some(mode);
        self
    }

    /// This caller without deadline and without earlier decisions, to check an open stream again.
    /// Its token or certificate is verified again, if it has one.
    pub(crate) fn undecided(mut self) -> Self {
        self.decided = None;
        self.until = None;
        if self.authorization.is_some() || self.certificate.is_some() {
            self.principal = None;
        }
        self
    }

    /// Where the call comes from, for the audit log.
    pub(crate) fn source(&self) -> Source<'_> {
        let trace = self.trace.parent.as_deref();
        Source {
            address: self.client,
            action: self.action,
            trace: trace.and_then(|trace| std::str::from_utf8(trace).ok()),
        }
    }
}
