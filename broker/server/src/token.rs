//! Checks the control token, which the operator and the nodes of the cluster must send. Its file
//! can change while the node runs, for example if a Secret is mounted in a pod. The file is checked
//! when a caller sends another token than the known one, when this node sends the token to a peer,
//! and otherwise at most once a second. Tokens are never logged.

mod tls;

use std::fs;
use std::hint::black_box;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_peers::{Credential, NodeTls};
use millrace_types::{ErrorCode, Refusal};
use parking_lot::{Mutex, MutexGuard};
use tracing::warn;

use crate::file_identity::FileIdentity;

/// How long a token is used without checking its file. One call of `stat` per second costs nothing,
/// and a new token is used almost at once.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Upper bound for the size of a token file, which has one line of text.
const TOKEN_BYTES_MAX: u64 = 4096;
pub(crate) const SCHEME: &str = "Bearer ";

/// Decides whether a call to the control or peer port is allowed.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    /// The token that callers need; `None` if the ports are on loopback, where all calls are
    /// allowed.
    token: Option<Arc<TokenFile>>,
    /// The certificate for connections with other nodes.
    tls: NodeTls,
}

/// The token file, and the token that was last read from it.
#[derive(Debug)]
pub(crate) struct TokenFile {
    path: PathBuf,
    seen: Mutex<LoadedToken>,
}

#[derive(Debug)]
struct LoadedToken {
    token: Vec<u8>,
    tls: Option<tls::Configs>,
    identity: FileIdentity,
    looked: Instant,
}

/// The reason why a token file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The file cannot be read.
    #[error("cannot read control token file {path}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        #[source]
        source: io::Error,
    },
    /// The file is empty or far too long.
    #[error("control token file {path} holds no token: want one line of 1 to 4096 bytes")]
    NoToken {
        /// Path of the file.
        path: PathBuf,
    },
}

impl Guard {
    pub(crate) fn new(token: Option<TokenFile>) -> Self {
        let token = token.map(Arc::new);
        let tls = match &token {
            Some(file) => NodeTls::new(Arc::<TokenFile>::clone(file)),
            None => NodeTls::default(),
        };
        Self { token, tls }
    }

    /// The certificate for connections with other nodes.
    pub(crate) const fn node_tls(&self) -> &NodeTls {
        &self.tls
    }

    /// Whether callers need a token.
    pub(crate) const fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Checks the `authorization` header of a call.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the token is missing or wrong.
    pub(crate) fn check(&self, authorization: Option<&[u8]>) -> Result<(), Refusal> {
        let Some(file) = &self.token else {
            return Ok(());
        };
        let given = authorization
            .and_then(|value| value.strip_prefix(SCHEME.as_bytes()))
            .ok_or_else(|| refusal("the control token is missing: want `Bearer TOKEN`"))?;
        if file.matches(given) {
            Ok(())
        } else {
            Err(refusal("the control token is wrong"))
        }
    }
}

/// The nodes of a cluster authenticate each other by the same token.
impl Credential for Guard {
    fn token(&self) -> Option<Vec<u8>> {
        self.token.as_ref().map(|it| it.current().token.clone())
    }

    fn accepts(&self, token: Option<&[u8]>) -> bool {
        let file = self.token.as_ref();
        file.is_none_or(|file| token.is_some_and(|given| file.matches(given)))
    }

    fn tls(&self) -> NodeTls {
        self.tls.clone()
    }
}

impl TokenFile {
    /// Reads the token for the first time.
    ///
    /// # Errors
    /// If the file cannot be read or has no token.
    pub(crate) fn open(path: PathBuf) -> Result<Self, TokenError> {
        let seen = read(&path)?;
        Ok(Self {
            path,
            seen: Mutex::new(seen),
        })
    }

    fn current(&self) -> MutexGuard<'_, LoadedToken> {
        // Always check the file here: connections are rare, and if one is refused because of an old
        // token, the next attempt comes only after a while.
        let mut seen = self.lock();
        self.look_again(&mut seen);
        seen
    }

    fn matches(&self, given: &[u8]) -> bool {
        let mut seen = self.lock();
        if seen.looked.elapsed() >= LOOK_EVERY {
            self.look_again(&mut seen);
        }
        if equal(&seen.token, given) {
            return true;
        }
        self.look_again(&mut seen);
        equal(&seen.token, given)
    }

    fn lock(&self) -> MutexGuard<'_, LoadedToken> {
        self.seen.lock()
    }

    /// Reads the file again if it has changed. If that fails, the old token stays valid, so that a
    /// file that is being replaced does not lock the operator out.
    fn look_again(&self, seen: &mut LoadedToken) {
        seen.looked = Instant::now();
        let unchanged = FileIdentity::of(&self.path).is_ok_and(|now| now == seen.identity);
        if unchanged {
            return;
        }
        match read(&self.path) {
            Ok(fresh) => *seen = fresh,
            Err(error) => warn!(
                error = crate::report(&error),
                "control token file unreadable, keeping the token read before"
            ),
        }
    }
}

fn read(path: &Path) -> Result<LoadedToken, TokenError> {
    let fail = |source| TokenError::Read {
        path: path.to_owned(),
        source,
    };
    // The identity is read first, so that the next check notices a change that happens in between.
    let identity = FileIdentity::of(path).map_err(fail)?;
    let empty = || TokenError::NoToken {
        path: path.to_owned(),
    };
    if identity.length() > TOKEN_BYTES_MAX {
        return Err(empty());
    }
    let token = fs::read(path).map_err(fail)?.trim_ascii().to_vec();
    if token.is_empty() {
        return Err(empty());
    }
    let tls = tls::Configs::of(&token);
    if tls.is_none() {
        warn!(
            bytes_min = millrace_crds::TokenCertificate::TOKEN_BYTES_MIN,
            "the control token is too short for TLS of its own, and may be sent in plaintext"
        );
    }
    Ok(LoadedToken {
        token,
        tls,
        identity,
        looked: Instant::now(),
    })
}

/// Compares two tokens in a time that does not depend on the position of a difference. Only the
/// length, which is not secret, can influence the time.
fn equal(ours: &[u8], given: &[u8]) -> bool {
    let differing = ours
        .iter()
        .zip(given)
        .fold(0_u8, |bits, (a, b)| black_box(bits | (a ^ b)));
    ours.len() == given.len() && differing == 0
}

fn refusal(message: &str) -> Refusal {
    Refusal::new(ErrorCode::Unauthenticated, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(path: &Path) -> Guard {
        Guard::new(Some(TokenFile::open(path.to_owned()).unwrap()))
    }

    #[test]
    fn only_the_token_opens_the_port() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, "s3cret\n").unwrap();
        let guard = guard(&path);
        guard.check(Some(b"Bearer s3cret")).unwrap();
        for wrong in [
            None,
            Some(b"Bearer ".as_slice()),
            Some(b"Bearer s3cres"),
            Some(b"Bearer s3crets"),
            Some(b"s3cret"),
            Some(b"Basic s3cret"),
        ] {
            let refusal = guard.check(wrong).unwrap_err();
            assert_eq!(refusal.code, ErrorCode::Unauthenticated);
        }
    }

    #[test]
    fn a_rotated_token_counts_at_once_and_the_old_one_ends() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, "first").unwrap();
        let guard = guard(&path);
        fs::write(dir.path().join("next"), "second").unwrap();
        fs::rename(dir.path().join("next"), &path).unwrap();
        guard.check(Some(b"Bearer second")).unwrap();
        guard.check(Some(b"Bearer first")).unwrap_err();
    }

    #[test]
    fn peers_are_shown_the_token_of_now_and_have_to_show_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, "first\n").unwrap();
        let guard = guard(&path);
        assert_eq!(guard.token().as_deref(), Some(b"first".as_slice()));
        fs::write(dir.path().join("next"), "second").unwrap();
        fs::rename(dir.path().join("next"), &path).unwrap();
        assert_eq!(guard.token().as_deref(), Some(b"second".as_slice()));
        assert!(guard.accepts(Some(b"second")));
        for wrong in [None, Some(b"".as_slice()), Some(b"first"), Some(b"seconds")] {
            assert!(!guard.accepts(wrong));
        }
        let open = Guard::default();
        assert_eq!(open.token(), None);
        assert!(open.accepts(None));
    }

    #[test]
    fn a_token_file_that_goes_away_keeps_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, "first").unwrap();
        let guard = guard(&path);
        fs::remove_file(&path).unwrap();
        guard.check(Some(b"Bearer wrong")).unwrap_err();
        guard.check(Some(b"Bearer first")).unwrap();
    }

    #[test]
    fn an_empty_token_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, "\n").unwrap();
        let error = TokenFile::open(path).unwrap_err();
        assert!(matches!(error, TokenError::NoToken { .. }));
    }
}
