//! Finds out which brokers encrypt calls to their control ports.
//!
//! A broker has no certificate before it belongs to a cluster, and one of version 0.1.0 never has
//! one. The operator has to reach them nevertheless, and also a broker whose certificate has
//! expired or is of a lost authority, because that broker needs another one. So the operator tries
//! TLS, and goes on without it. The token is safe from listeners, but not from somebody who can
//! change packets.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

use super::CONNECT_TIMEOUT;
use crate::cluster::build::Token;
use crate::names;

/// A broker is tried again after this time. Until then, calls are as they were.
const TRIED_EVERY: Duration = Duration::from_secs(60);

/// The brokers by address: whether they use TLS, and when that was found out.
#[derive(Debug, Default)]
pub(super) struct EncryptedPorts(Mutex<HashMap<IpAddr, (Instant, bool)>>);

impl EncryptedPorts {
    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, (Instant, bool)>> {
        // No code panics while it holds this lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the control port of a broker uses TLS, with a certificate that the operator trusts.
    /// That is assumed of a broker that does not answer.
    pub(super) async fn has(&self, at: SocketAddr, token: &Token) -> bool {
        if token.authorities().is_empty() {
            return false;
        }
        let now = Instant::now();
        let known = {
            let mut known = self.lock();
            known.retain(|_, (tried, _)| now.saturating_duration_since(*tried) < TRIED_EVERY);
            known.get(&at.ip()).copied()
        };
        if let Some((_, is_encrypted)) = known {
            return is_encrypted;
        }
        let Ok(endpoint) = endpoint(at, token) else {
            return false;
        };
        // A broker that does not answer says nothing about TLS. It may answer a moment later, and
        // must not get the token in the clear then.
        if !matches!(
            timeout(CONNECT_TIMEOUT, TcpStream::connect(at)).await,
            Ok(Ok(_))
        ) {
            return true;
        }
        let Ok(connected) = timeout(CONNECT_TIMEOUT, endpoint.connect()).await else {
            return true;
        };
        let is_encrypted = connected.is_ok();
        self.lock().insert(at.ip(), (now, is_encrypted));
        is_encrypted
    }

    /// Tries TLS again at the next call, because the broker has another certificate, or the address
    /// may belong to another broker.
    pub(super) fn forget(&self, at: IpAddr) {
        self.lock().remove(&at);
    }
}

/// The control port of a broker, over TLS.
pub(super) fn endpoint(at: SocketAddr, token: &Token) -> Result<Endpoint, tonic::transport::Error> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(token.authorities()))
        .domain_name(names::CERTIFIED_NAME);
    let url = names::encrypted_pod_url(at.ip(), at.port());
    Endpoint::from_shared(url)?.tls_config(tls)
}
