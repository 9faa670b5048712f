//! The certificate by which a client proves its identity. Such certificates often live for an hour
//! only. So the files are read again for new calls, and streams with an old certificate are opened
//! anew.

use std::fmt;
use std::future::pending;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::error::{Applied, Error};

/// The files are read again after this time.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Interval at which streams look for a new certificate.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Streams are opened anew at a random moment within this time, so that clients whose certificates
/// were renewed together do not return together.
const RENEWED_WITHIN_MS: u32 = 30_000;

/// A certificate with its private key, in PEM. The files are read again when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientIdentity {
    /// File with the certificate, followed by those between it and its authority.
    pub certificate: PathBuf,
    /// File with the private key of the certificate.
    pub key: PathBuf,
}

/// The files of a client's identity and authorities, and their content as last read.
#[derive(Clone, Default)]
pub(crate) struct IdentityFiles(Option<Arc<WatchedFiles>>);

struct WatchedFiles {
    files: Option<ClientIdentity>,
    authorities: Option<PathBuf>,
    read: Mutex<Option<(Instant, FileContent)>>,
}

#[derive(Clone)]
struct FileContent {
    pem: Pem,
    /// Grows with each change of the files.
    revision: u64,
}

/// The content of a client's files.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Pem {
    /// The certificate and its key.
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
    pub(crate) authorities: Option<Vec<u8>>,
}

impl fmt::Debug for IdentityFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = self.0.as_ref().map(|watched| &watched.files);
        f.debug_tuple("IdentityFiles").field(&files).finish()
    }
}

impl IdentityFiles {
    pub(crate) fn new(files: Option<&ClientIdentity>, authorities: Option<PathBuf>) -> Self {
        Self((files.is_some() || authorities.is_some()).then(|| {
            Arc::new(WatchedFiles {
                files: files.cloned(),
                authorities,
                read: Mutex::default(),
            })
        }))
    }

    /// The content for new connections, with a number that grows when it changes; 0 if the client
    /// has no files.
    ///
    /// # Errors
    /// When the files could never be read.
    pub(crate) fn current(&self) -> Result<(u64, Pem), Error> {
        let Some(watched) = &self.0 else {
            return Ok((0, Pem::default()));
        };
        let content = watched.content(Instant::now())?;
        Ok((content.revision, content.pem))
    }

    /// Resolves when a stream that is opened now has to be opened anew, because the client has
    /// another certificate.
    pub(crate) fn renewal(&self) -> impl Future<Output = ()> + Send + use<> {
        let watched = self.0.clone();
        async move {
            let Some(watched) = watched else {
                return pending().await;
            };
            let revision = || {
                let content = watched.content(Instant::now());
                content.map(|content| content.revision).unwrap_or_default()
            };
            let first = revision();
            while revision() == first {
                sleep(LOOK_EVERY).await;
            }
            let millis = getrandom::u32().unwrap_or(0) % RENEWED_WITHIN_MS;
            sleep(Duration::from_millis(millis.into())).await;
        }
    }
}

impl WatchedFiles {
    /// The present content. If the files cannot be read, the last content is used.
    fn content(&self, now: Instant) -> Result<FileContent, Error> {
        // The value is only replaced as a whole, so a panic cannot damage it.
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((at, content)) = &*read
            && now.saturating_duration_since(*at) < KEPT_FOR
        {
            return Ok(content.clone());
        }
        let file = |path: &PathBuf| {
            std::fs::read(path).map_err(|error| {
                let text = format!("cannot read {}: {error}", path.display());
                Error::local(
                    Error::INVALID_OPTION,
                    Code::InvalidArgument,
                    Applied::No,
                    text,
                )
            })
        };
        let files = || {
            let both =
                |it: &ClientIdentity| Ok::<_, Error>((file(&it.certificate)?, file(&it.key)?));
            Ok::<_, Error>(Pem {
                identity: self.files.as_ref().map(both).transpose()?,
                authorities: self.authorities.as_ref().map(file).transpose()?,
            })
        };
        let content = match (files(), read.take()) {
            (Ok(pem), Some((_, last))) if pem == last.pem => last,
            (Ok(pem), last) => FileContent {
                pem,
                revision: last.map_or(0, |(_, last)| last.revision) + 1,
            },
            (Err(_), Some((_, last))) => last,
            (Err(error), None) => return Err(error),
        };
        *read = Some((now, content.clone()));
        Ok(content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_authorities_are_used_for_new_connections() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.crt");
        let watched = IdentityFiles::new(None, Some(file.clone())).0.unwrap();
        let start = Instant::now();
        for (revision, pem) in [(1, "first"), (2, "second")] {
            std::fs::write(&file, pem).unwrap();
            let content = watched.content(start + KEPT_FOR * revision).unwrap();
            assert_eq!(content.revision, u64::from(revision));
            assert_eq!(content.pem.authorities.as_deref(), Some(pem.as_bytes()));
        }
    }

    #[test]
    fn a_new_certificate_is_used_for_new_connections() {
        let dir = tempfile::tempdir().unwrap();
        let files = ClientIdentity {
            certificate: dir.path().join("tls.crt"),
            key: dir.path().join("tls.key"),
        };
        let identity = IdentityFiles::new(Some(&files), None);
        assert!(identity.current().is_err());
        std::fs::write(&files.certificate, "first").unwrap();
        std::fs::write(&files.key, "key").unwrap();
        let start = Instant::now();
        let watched = identity.0.unwrap();
        let revision = |seconds| {
            watched
                .content(start + KEPT_FOR * seconds)
                .unwrap()
                .revision
        };
        assert_eq!((revision(0), revision(1)), (1, 1));
        std::fs::write(&files.certificate, "second").unwrap();
        assert_eq!((revision(1), revision(2)), (1, 2));
        std::fs::remove_file(&files.key).unwrap();
        assert_eq!(revision(3), 2);
        assert_eq!(IdentityFiles::default().current().unwrap().0, 0);
    }
}
