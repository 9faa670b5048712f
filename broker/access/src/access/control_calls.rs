//! Lines of the audit log about the control port, and the delay for wrong secrets.

use std::time::{Duration, Instant};

use super::{Access, lock};
use crate::audit::{ControlCall, Source};
use crate::principal::Proof;
use crate::verifier::Unproven;

impl Access {
    /// Notes a call that the control port has admitted.
    pub fn note_control_call(&self, call: ControlCall<'_>, source: Source<'_>, now: Instant) {
        lock(&self.0.trail).control_call(call, source, now);
    }

    /// Notes a call to the control port whose token is missing or wrong.
    pub fn note_control_refusal(&self, why: Unproven, source: Source<'_>, now: Instant) {
        let method = Proof::ControlToken.name();
        self.0.logins.add(&[method, why.cause()]);
        lock(&self.0.trail).control_refused(why, source, now);
    }

    /// Notes that a client has shown a wrong secret. Returns how long its refusal has to wait.
    #[must_use]
    pub fn delay_refusal(&self, source: Source<'_>, now: Instant) -> Duration {
        let delay = |client: std::net::SocketAddr| lock(&self.0.failed).add(client.ip(), now);
        source.address.map_or(Duration::ZERO, delay)
    }
}
