//! The audit log: calls of clients, and whether they were allowed. Its lines have the target
//! `audit`; the process decides where they go.
//!
//! A right that is used again (same user, verb and object) gets a line once an hour. Each use of
//! `manage` and `declare`, and each purge, has a line. A refusal is logged at once; further equal
//! refusals are logged every ten seconds, with their number. There is no line for each message. No
//! line contains a secret: tokens are named by their ids or fingerprints.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use millrace_crds::access::{Mode, Verb};

use crate::principal::{PRINCIPALS_MAX, Principal};
use crate::protected::Protected;
use crate::refusals::verb_name;
use crate::verifier::Unproven;

/// The use of a right is logged again after this time.
const USE_EVERY: Duration = Duration::from_secs(3_600);
/// Equal refusals are logged again after this time, with their number.
const REFUSAL_EVERY: Duration = Duration::from_secs(10);
/// Upper bound for remembered lines. Above it, all are forgotten, so some lines are written twice.
/// A device has one line for `publish` and one for `consume`.
const LINES_MAX: usize = 3 * PRINCIPALS_MAX;

/// Where a call comes from.
#[derive(Clone, Copy, Debug, Default)]
pub struct Source<'a> {
    /// Address of the client.
    pub address: Option<SocketAddr>,
    /// Position in a distributed trace (`traceparent`).
    pub trace: Option<&'a str>,
    /// What the call does, such as `purge`, if its verb allows several things.
    pub action: Option<&'a str>,
}

/// A call at the control port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ControlCall<'a> {
    /// A call of this name that changes the cluster. Each has a line.
    Change(&'a str),
    /// A call that only reads, or that the operator repeats all the time. These have a line an
    /// hour for each client.
    Routine,
}

/// A connection that a caller asks to close.
#[derive(Clone, Copy, Debug)]
pub struct ClosedConnection<'a> {
    /// Id in the list of connections.
    pub id: &'a str,
    /// Such as `amqp`.
    pub protocol: &'a str,
    /// Address of the connection's client.
    pub address: &'a str,
    /// The connection's user; empty if none is proven.
    pub user: &'a str,
    /// The reason that the caller gives.
    pub note: &'a str,
    /// False if the connection stays open.
    pub is_allowed: bool,
}

/// A credential that proves no identity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RefusedLogin<'a> {
    /// The fingerprint of the token or certificate, or the id of the access key.
    pub(crate) credential: Option<&'a str>,
    pub(crate) why: Unproven,
    /// `refused`, or `would_refuse` in mode `Audit`.
    pub(crate) decision: &'static str,
}

/// What a line of the audit log is about.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Event<'a, O> {
    pub(crate) principal: &'a Principal,
    pub(crate) verb: Verb,
    pub(crate) object: &'a O,
    /// `allowed`, `refused`, or `would_refuse` in mode `Audit`.
    pub(crate) decision: &'static str,
    /// What has granted the right, or the reason of the refusal.
    pub(crate) reason: &'static str,
}

/// Remembers which lines were written recently, to leave out repetitions.
#[derive(Debug, Default)]
pub(crate) struct Trail {
    /// For each line: when it was written last, and how often it was left out since. The key is a
    /// hash, because the texts can be long.
    lines: HashMap<u64, (Instant, u64)>,
    hasher: RandomState,
    /// Ids of the cluster and of this node, which each line has; `None` until they are known.
    place: Option<(String, String)>,
    /// Mode of an access file that was in use before the ids were known.
    unwritten: Option<Mode>,
}

impl Trail {
    /// Returns `None` if an equal line was written within `every`. Otherwise, the line has to be
    /// written, and the result is the number of lines that were left out before it.
    pub(crate) fn note(&mut self, line: impl Hash, every: Duration, now: Instant) -> Option<u64> {
        if self.lines.len() >= LINES_MAX {
            self.lines.clear();
        }
        let key = self.hasher.hash_one(line);
        match self.lines.get_mut(&key) {
            Some((written, left_out)) if now.saturating_duration_since(*written) < every => {
                *left_out += 1;
                None
            }
            known => {
                let left_out = known.map_or(0, |(_, left_out)| *left_out);
                self.lines.insert(key, (now, 0));
                Some(left_out)
            }
        }
    }

    /// Sets the ids of the cluster and of this node.
    pub(crate) fn belongs_to(&mut self, cluster: String, node: String) {
        self.place = Some((cluster, node));
        if let Some(mode) = self.unwritten.take() {
            self.file_changed(mode);
        }
    }

    fn cluster(&self) -> Option<&str> {
        self.place.as_ref().map(|(cluster, _)| &**cluster)
    }

    fn node(&self) -> Option<&str> {
        self.place.as_ref().map(|(_, node)| &**node)
    }

    /// Writes that another access file is in use.
    pub(crate) fn file_changed(&mut self, mode: Mode) {
        if self.place.is_none() {
            self.unwritten = Some(mode);
            return;
        }
        tracing::info!(
            target: "audit",
            cluster = self.cluster(),
            node = self.node(),
            ?mode,
            "the access file is in use"
        );
    }

    /// Writes that other access keys of ServiceAccounts are in use.
    pub(crate) fn keys_changed(&self, keys: usize) {
        tracing::info!(
            target: "audit",
            cluster = self.cluster(),
            node = self.node(),
            keys,
            "the access keys are in use"
        );
    }

    /// Writes the line of a decision, unless an equal one was written recently.
    pub(crate) fn decided(
        &mut self,
        event: Event<'_, impl Protected>,
        source: Source<'_>,
        now: Instant,
    ) {
        let Event {
            principal,
            verb,
            object,
            decision,
            reason,
        } = event;
        let every = match (decision, verb) {
            (_, Verb::Manage) | ("allowed", Verb::Declare) => Duration::ZERO,
            ("allowed", _) if source.action == Some("purge") => Duration::ZERO,
            ("allowed", _) => USE_EVERY,
            _ => REFUSAL_EVERY,
        };
        let Some(left_out) = self.note((&principal.subject, verb, object, decision), every, now)
        else {
            return;
        };
        tracing::info!(
            target: "audit",
            cluster = self.cluster(),
            node = self.node(),
            principal = principal.user(),
            proof = principal.proof.name(),
            oidc_subject = principal.oidc.as_ref().map(|it| it.subject.as_str()),
            token_id = principal.token_id.as_deref(),
            certificate_serial = principal.serial.as_deref(),
            pod = principal.pod.as_deref(),
            client = source.address.map(tracing::field::display),
            trace = source.trace,
            verb = verb_name(verb),
            action = source.action,
            object = %object,
            decision,
            reason,
            left_out,
            "access"
        );
    }

    /// Writes the line of a request to close a connection.
    pub(crate) fn close(
        &self,
        principal: Option<&Principal>,
        closed: ClosedConnection<'_>,
        source: Source<'_>,
    ) {
        tracing::info!(
            target: "audit",
            cluster = self.cluster(),
            node = self.node(),
            principal = principal.map(Principal::user),
            proof = principal.map(|it| it.proof.name()),
            client = source.address.map(tracing::field::display),
            action = "close_connection",
            object = %format_args!("connection/{}", closed.id),
            protocol = closed.protocol,
            closed_client = closed.address,
            closed_user = closed.user,
            note = closed.note,
            decision = if closed.is_allowed { "allowed" } else { "refused" },
            "access"
        );
    }

    /// Writes the line of a call at the control port.
    pub(crate) fn control_call(&mut self, call: ControlCall<'_>, source: Source<'_>, now: Instant) {
        let (action, every) = match call {
            ControlCall::Change(name) => (Some(name), Duration::ZERO),
            ControlCall::Routine => (None, USE_EVERY),
        };
        let client = source.address.map(|address| address.ip());
        let Some(left_out) = self.note((client, call), every, now) else {
            return;
        };
        tracing::info!(
            target: "audit",
            cluster = self.cluster(),
            node = self.node(),
            client = source.address.map(tracing::field::display),
            action,
            decision = "allowed",
            left_out,
            "control"
        );
    }

    /// Writes the line of a refusal at the control port, unless an equal one was written recently.
    pub(crate) fn control_refused(&mut self, why: Unproven, source: Source<'_>, now: Instant) {
        let client = source.address.map(|address| address.ip());
        let Some(left_out) = self.note(("control", client, why), REFUSAL_EVERY, now) else {
            return;
        };
        tracing::info!(
            target: "audit",
            cluster = self.cluster(),
            node = self.node(),
            port = "control",
            client = source.address.map(tracing::field::display),
            decision = "refused",
            reason = why.cause(),
            left_out,
            "login"
        );
    }

    /// Writes the line of a refused login, unless an equal one was written recently.
    pub(crate) fn unproven(&mut self, login: RefusedLogin<'_>, source: Source<'_>, now: Instant) {
        let RefusedLogin {
            credential,
            why,
            decision,
        } = login;
        let client = source.address.map(|address| address.ip());
        let Some(left_out) = self.note((client, why, decision), REFUSAL_EVERY, now) else {
            return;
        };
        tracing::info!(
            target: "audit",
            cluster = self.cluster(),
            node = self.node(),
            token = credential,
            client = source.address.map(tracing::field::display),
            trace = source.trace,
            decision,
            reason = why.cause(),
            left_out,
            "login"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_lines_are_counted_and_written_again_after_their_time() {
        let mut trail = Trail::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(trail.note("a", REFUSAL_EVERY, at(0)), Some(0));
        assert_eq!(trail.note("a", REFUSAL_EVERY, at(1)), None);
        assert_eq!(trail.note("b", REFUSAL_EVERY, at(1)), Some(0));
        assert_eq!(trail.note("a", REFUSAL_EVERY, at(9)), None);
        assert_eq!(trail.note("a", REFUSAL_EVERY, at(10)), Some(2));
        assert_eq!(trail.note("a", REFUSAL_EVERY, at(20)), Some(0));
        assert_eq!(trail.note("a", Duration::ZERO, at(20)), Some(0));
    }
}
