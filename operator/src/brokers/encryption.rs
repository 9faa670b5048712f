//! Decides by which certificate the operator trusts the control port of a broker.
//!
//! Brokers from version 0.4.0 on have the certificate of the token, and a cluster of such brokers
//! is called in no other way. An older broker has no certificate while it is new, and needs another
//! one when its own has expired. So where there may be one, the operator tries TLS, and goes on
//! without it.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

use super::CONNECT_TIMEOUT;
use crate::names;
use crate::token::Token;

/// A broker is tried again after this time. Until then, calls are as they were.
const TRIED_EVERY: Duration = Duration::from_secs(60);

/// When a broker was tried, and the name in the certificate that worked.
type Probe = (Instant, Option<&'static str>);

/// The last probe of each broker.
#[derive(Debug, Default)]
pub(super) struct EncryptedPorts(Mutex<HashMap<IpAddr, Probe>>);

impl EncryptedPorts {
    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, Probe>> {
        // No code panics while it holds this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The token with the certificate by which to trust a broker; `None` for plaintext.
    pub(super) async fn trust(&self, at: SocketAddr, token: &Token) -> Option<Token> {
        let own = token.trusting_itself();
        if token.requires_tls && own.is_some() {
            return own;
        }
        let by_ca = (!token.authorities().is_empty()).then(|| token.clone());
        let candidates = by_ca.into_iter().chain(own);
        let now = Instant::now();
        let known = {
            let mut known = self.lock();
            known.retain(|_, (tried, _)| now.saturating_duration_since(*tried) < TRIED_EVERY);
            known.get(&at.ip()).copied()
        };
        if let Some((_, name)) = known {
            let name = name?;
            return candidates.min_by_key(|it| it.server_name != name);
        }
        let mut found = None;
        for candidate in candidates {
            match shakes_hands(at, &candidate).await {
                // A broker that does not answer says nothing about TLS. It may answer a moment
                // later, and must not get the token in the clear then.
                None => return Some(candidate),
                Some(false) => {}
                Some(true) => {
                    found = Some(candidate);
                    break;
                }
            }
        }
        let name = found.as_ref().map(|it| it.server_name);
        self.lock().insert(at.ip(), (now, name));
        found
    }

    /// Tries TLS again at the next call, because the broker has another certificate, or the address
    /// may belong to another broker.
    pub(super) fn forget(&self, at: IpAddr) {
        self.lock().remove(&at);
    }
}

/// Whether a TLS handshake succeeds; `None` if the broker does not answer.
async fn shakes_hands(at: SocketAddr, token: &Token) -> Option<bool> {
    let Ok(endpoint) = endpoint(at, token) else {
        return Some(false);
    };
    timeout(CONNECT_TIMEOUT, TcpStream::connect(at))
        .await
        .ok()?
        .ok()?;
    let connected = timeout(CONNECT_TIMEOUT, endpoint.connect()).await.ok()?;
    Some(connected.is_ok())
}

/// The control port of a broker, over TLS.
pub(super) fn endpoint(at: SocketAddr, token: &Token) -> Result<Endpoint, tonic::transport::Error> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(token.authorities()))
        .domain_name(token.server_name);
    let url = names::encrypted_pod_url(at.ip(), at.port());
    Endpoint::from_shared(url)?.tls_config(tls)
}
