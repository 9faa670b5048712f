//! Reads the access file when the node starts, and again when the file changes, or a file with a
//! token or certificate that it names.
//!
//! Promises: after an error, the last good file stays in use. If the operator's file has an error
//! at the start of the node, only clients with the control token may do anything, because the
//! broker cannot know what the file restricts. Once the operator's file has had the mode `Enforce`,
//! only a file that names another mode ends that. A token or certificate whose file is gone is
//! revoked, and the rest of the access file applies.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use millrace_access::{Access, AccessFile, Author, Policy, Sensitive};
use millrace_cluster::{Cluster, Kind, NamespaceQuotas, QuotaLimits, Stop, Tasks};
use millrace_crds::{EncodingError, Quotas, Report};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use crate::enforced_file::EnforcedFile;
use crate::founding::seat::Seat;

/// Interval at which the file is checked for changes. The kubelet itself takes a minute or more to
/// write a change.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Upper bound for the file. A ConfigMap has no room for more.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Upper bound for a token file.
const TOKEN_BYTES_MAX: u64 = 16 << 10;

/// The access file of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessSource {
    /// A file that a person wrote. It has to exist.
    Person(PathBuf),
    /// The file that the operator writes into the mounted settings. If it does not exist, every
    /// client may do everything, unless the broker has enforced rights before.
    Operator(PathBuf),
}

/// The reason why an access file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AccessFileError {
    /// The file, or a token file that it names, cannot be read.
    #[error("cannot read access file {path}")]
    Read {
        /// Path of the file that cannot be read.
        path: PathBuf,
        /// Error of the system.
        #[source]
        source: io::Error,
    },
    /// The file is not UTF-8.
    #[error("access file {path} cannot be read")]
    Encoding {
        /// Path of the file.
        path: PathBuf,
        /// What is wrong with the encoding.
        #[source]
        source: EncodingError,
    },
    /// The file has errors.
    #[error("access file {path}: {report}")]
    Wrong {
        /// Path of the file.
        path: PathBuf,
        /// The errors with their lines and fields.
        report: Report,
    },
    /// A file with a token or certificate is missing, unreadable or empty.
    #[error(transparent)]
    Credential(Box<Self>),
    /// Parts of the file do not fit together.
    #[error("access file {path}: {complaints}")]
    Unusable {
        /// Path of the file.
        path: PathBuf,
        /// The errors with their fields.
        complaints: String,
    },
}

/// Follows the access file of a node.
#[derive(Debug)]
pub(crate) struct AccessWatch {
    access: Access,
    /// The quotas in the last good file.
    quotas: NamespaceQuotas,
    /// Obeys the quotas; `None` until the broker runs.
    cluster: Option<Cluster>,
    source: AccessSource,
    /// `None` for the file of a person.
    enforced: Option<EnforcedFile>,
    /// Content at the last check; `None` if there was no file.
    seen: Option<Content>,
    /// Text of the last error, which is logged once.
    error: Option<String>,
}

/// The file with the tokens and certificates that it refers to. Not printable.
#[derive(Clone, PartialEq)]
struct Content {
    text: Sensitive,
    tokens: Vec<(String, Option<Sensitive>)>,
    /// Certificates of authorities for clients.
    authorities: Vec<Option<String>>,
    client_secret: Option<Sensitive>,
}

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Content")
    }
}

impl AccessSource {
    fn path(&self) -> &Path {
        let (Self::Person(path) | Self::Operator(path)) = self;
        path
    }

    const fn author(&self) -> Author {
        match self {
            Self::Person(_) => Author::Person,
            Self::Operator(_) => Author::Operator,
        }
    }
}

impl AccessWatch {
    /// Reads the file for the first time.
    ///
    /// # Errors
    /// If a person's file cannot be used.
    pub(crate) fn open(
        access: &Access,
        source: AccessSource,
        data_dir: &Path,
    ) -> Result<Self, AccessFileError> {
        let is_operators = source.author() == Author::Operator;
        let mut watch = Self {
            access: access.clone(),
            quotas: NamespaceQuotas::default(),
            cluster: None,
            source,
            enforced: is_operators.then(|| EnforcedFile::open(data_dir)),
            seen: None,
            error: None,
        };
        match (watch.look(), &watch.source) {
            (Ok(()), _) if watch.seen.is_some() => {}
            (Ok(()), _) => {
                if let Some(kept) = watch.enforced.as_ref().and_then(EnforcedFile::fallback) {
                    watch.apply(&kept.clone())?;
                }
            }
            (Err(error), AccessSource::Person(_)) => return Err(error),
            (Err(AccessFileError::Credential(_)), AccessSource::Operator(_)) => watch.reload(),
            (Err(error), AccessSource::Operator(_)) => {
                let (nobody, _) = access.prepare(&AccessFile::default());
                access.replace(nobody);
                watch.complain(&error, "clients are refused");
            }
        }
        Ok(watch)
    }

    /// Follows the file, and the keys of its identity provider, until the node stops.
    pub(crate) fn start(self, cluster: &Cluster, seat: Option<Seat>, tasks: &Tasks) {
        let keys = crate::provider_keys::follow(self.access.clone(), tasks.stop().clone());
        tasks.spawn(Kind::Vital, "provider keys", keys);
        let following = self.follow(cluster.clone(), seat, tasks.stop().clone());
        tasks.spawn(Kind::Vital, "access file", following);
    }

    /// The cluster API gets the quotas.
    async fn follow(
        mut self,
        cluster: Cluster,
        seat: Option<Seat>,
        stop: Stop,
    ) -> Result<(), std::convert::Infallible> {
        cluster.set_quotas(self.quotas.clone());
        self.cluster = Some(cluster);
        let mut is_unstored = false;
        loop {
            if let Some(seat) = &seat {
                let text = self.seen.as_ref().map_or("", |it| it.text.reveal());
                seat.access_digest()
                    .send_replace(Sha256::digest(text).to_vec());
            }
            // The copy is small and rarely changes, so that writing it does not hold up the thread.
            let stored = self.enforced.as_mut().map_or(Ok(()), EnforcedFile::store);
            if let (Err(error), false) = (&stored, is_unstored) {
                warn!(%error, "the copy of the access file cannot be written");
            }
            is_unstored = stored.is_err();
            tokio::select! {
                biased;
                () = stop.ended() => return Ok(()),
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            // The files are small and local, so that reading them does not hold up the thread.
            self.reload();
        }
    }

    fn reload(&mut self) {
        match self.look() {
            Ok(()) => {
                self.error = None;
                self.access.set_file_invalid(false);
            }
            Err(error @ AccessFileError::Credential(_)) => {
                self.complain(&error, "that credential is revoked, and the rest applies");
            }
            Err(error) => self.complain(&error, "the last good one stays in use"),
        }
    }

    fn complain(&mut self, error: &AccessFileError, consequence: &str) {
        self.access.set_file_invalid(true);
        let text = crate::report(error);
        if self.error.as_ref() != Some(&text) {
            warn!(error = text, consequence, "the access file cannot be used");
            self.error = Some(text);
        }
    }

    /// Uses the file if it has changed.
    fn look(&mut self) -> Result<(), AccessFileError> {
        let path = self.source.path();
        let text = match read(path, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(AccessFileError::Read { source, .. })
                if source.kind() == io::ErrorKind::NotFound
                    && self.source.author() == Author::Operator =>
            {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let mut file = AccessFile::read(&text, self.source.author()).map_err(|report| {
            let path = path.to_owned();
            AccessFileError::Wrong { path, report }
        })?;
        let credentials = read_credentials(&mut file, path);
        let (users, authorities) = (file.users.iter(), file.certificates.iter());
        let content = Content {
            text: Sensitive::new(text),
            tokens: users
                .map(|it| (it.name.clone(), it.token.clone()))
                .collect(),
            authorities: authorities.map(|it| it.authority.clone()).collect(),
            client_secret: file.oidc.as_ref().and_then(|it| it.client_secret.clone()),
        };
        if self.seen.as_ref() == Some(&content) {
            return credentials;
        }
        if let Some(enforced) = &mut self.enforced {
            file = enforced.choose(file);
        }
        self.apply(&file)?;
        self.seen = Some(content);
        credentials
    }

    fn apply(&mut self, file: &AccessFile) -> Result<(), AccessFileError> {
        let policy = self.usable(file)?;
        self.access.replace(policy);
        self.quotas = file.quotas.as_ref().map(quotas).unwrap_or_default();
        if let Some(cluster) = &self.cluster {
            cluster.set_quotas(self.quotas.clone());
        }
        Ok(())
    }

    fn usable(&self, file: &AccessFile) -> Result<Policy, AccessFileError> {
        let (policy, complaints) = self.access.prepare(file);
        let complaints: Vec<String> = complaints.iter().map(ToString::to_string).collect();
        let complaints = complaints.join("; ");
        if complaints.is_empty() {
            return Ok(policy);
        }
        match self.source.author() {
            Author::Person => Err(AccessFileError::Unusable {
                path: self.source.path().to_owned(),
                complaints,
            }),
            // An error in one part, such as an issuer without keys, must not take away the rights
            // that the other parts grant.
            Author::Operator => {
                warn!(complaints, "parts of the access file are left out");
                Ok(policy)
            }
        }
    }
}

/// Fills in the tokens and certificates that have files of their own. Removes the users and
/// authorities whose files cannot be used, and returns the first of their errors.
fn read_credentials(file: &mut AccessFile, path: &Path) -> Result<(), AccessFileError> {
    let mut errors = Vec::new();
    let mut beside = |field: String, name: &Path, bytes_max| {
        match read(&path.with_file_name(name), bytes_max) {
            Ok(text) if text.trim().is_empty() => errors.push(AccessFileError::Unusable {
                path: path.to_owned(),
                complaints: format!("{field}: is empty"),
            }),
            Ok(text) => return Some(text),
            Err(error) => errors.push(error),
        }
        None
    };
    for (at, user) in file.users.iter_mut().enumerate() {
        if let Some(name) = &user.token_file {
            let token = beside(
                format!("users[{at}].tokenFile"),
                name.as_ref(),
                TOKEN_BYTES_MAX,
            );
            user.token = token.map(|token| Sensitive::new(token.trim()));
        }
    }
    for (at, authority) in file.certificates.iter_mut().enumerate() {
        if let Some(name) = &authority.authority_file {
            let field = format!("certificates[{at}].authorityFile");
            authority.authority = beside(field, name.as_ref(), FILE_BYTES_MAX);
        }
    }
    if let Some(oidc) = &mut file.oidc
        && let Some(name) = &oidc.client_secret_file
    {
        let field = "oidc.clientSecretFile".to_owned();
        match beside(field, name.as_ref(), TOKEN_BYTES_MAX) {
            Some(secret) => oidc.client_secret = Some(Sensitive::new(secret.trim())),
            None => oidc.provider.web_login = None,
        }
    }
    let (users, authorities) = (&mut file.users, &mut file.certificates);
    users.retain(|it| it.token_file.is_none() || it.token.is_some());
    authorities.retain(|it| it.authority_file.is_none() || it.authority.is_some());
    let first = errors.into_iter().next();
    first.map_or(Ok(()), |it| Err(AccessFileError::Credential(Box::new(it))))
}

/// Converts the quotas of the file, whose sizes have been checked.
fn quotas(file: &Quotas) -> NamespaceQuotas {
    let bytes = |size: &Option<millrace_crds::Size>| size.as_ref().and_then(|it| it.bytes().ok());
    let default = QuotaLimits {
        bytes: bytes(&file.default.bytes),
        messages_per_second: file.default.messages_per_second.map(u64::from),
        connections: file.default.connections.map(u64::from),
    };
    let named = file.namespaces.iter().map(|quota| {
        let limits = QuotaLimits {
            bytes: bytes(&quota.bytes),
            messages_per_second: quota.messages_per_second.map(u64::from),
            connections: quota.connections.map(u64::from),
        };
        (quota.name.clone(), limits)
    });
    let quotas = NamespaceQuotas::new(default, named);
    match file.pause_bindings {
        Some(true) => quotas.pausing_bindings(),
        _ => quotas,
    }
}

fn read(path: &Path, bytes_max: u64) -> Result<String, AccessFileError> {
    let fail = |source| AccessFileError::Read {
        path: path.to_owned(),
        source,
    };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(fail)?;
    file.take(bytes_max + 1)
        .read_to_end(&mut bytes)
        .map_err(fail)?;
    if bytes.len() as u64 > bytes_max {
        let text = format!("it has more than {bytes_max} bytes");
        return Err(fail(io::Error::new(io::ErrorKind::InvalidData, text)));
    }
    millrace_crds::decode(bytes).map_err(|source| AccessFileError::Encoding {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use millrace_access::{Mode, Moment, Unproven};

    use super::*;

    fn access() -> Access {
        Access::open([1; 32], Instant::now())
    }

    #[test]
    fn a_changed_file_is_used_and_a_bad_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.yaml");
        fs::write(dir.path().join("ann.token"), "first\n").unwrap();
        fs::write(&path, "users: [{name: ann, tokenFile: ann.token}]\n").unwrap();
        let access = access();
        let source = AccessSource::Person(path.clone());
        let mut watch = AccessWatch::open(&access, source, dir.path()).unwrap();
        assert_eq!(access.mode(), Mode::Enforce);
        let known = |token: &str| access.identify(token.as_bytes(), Moment::now());
        assert_eq!(known("first").unwrap().user(), "ann");

        fs::write(dir.path().join("ann.token"), "second\n").unwrap();
        watch.look().unwrap();
        assert_eq!(known("first").unwrap_err(), Unproven::Unknown);
        known("second").unwrap();

        fs::write(dir.path().join("ann.token"), " \n").unwrap();
        let error = watch.look().unwrap_err().to_string();
        assert!(error.contains("users[0].tokenFile: is empty"), "{error}");
        known("").unwrap_err();
        known("second").unwrap_err();
        fs::write(dir.path().join("ann.token"), "second\n").unwrap();
        watch.look().unwrap();

        fs::write(&path, "mode: Open\nusers: [{nam: ann}]\n").unwrap();
        let error = watch.look().unwrap_err().to_string();
        assert!(
            error.contains("line 2: users[0].nam: there is no such field"),
            "{error}"
        );
        fs::write(&path, "rights: [{queues: [a]}]\n").unwrap();
        let error = watch.look().unwrap_err().to_string();
        assert!(error.contains("rights[0].queues[0]"), "{error}");
        assert_eq!(access.mode(), Mode::Enforce);
        known("second").unwrap();
    }

    #[test]
    fn a_missing_file_is_an_error_for_a_person_and_an_open_door_without_an_operators_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access");
        AccessWatch::open(&access(), AccessSource::Person(path.clone()), dir.path()).unwrap_err();
        let access = access();
        let mut watch =
            AccessWatch::open(&access, AccessSource::Operator(path.clone()), dir.path()).unwrap();
        assert_eq!(access.mode(), Mode::Open);
        fs::write(&path, r#"{"mode": "Audit", "newer": 1}"#).unwrap();
        watch.look().unwrap();
        assert_eq!(access.mode(), Mode::Audit);
        fs::remove_file(&path).unwrap();
        watch.look().unwrap();
        assert_eq!(access.mode(), Mode::Audit);
    }

    #[test]
    fn an_operators_file_with_an_error_at_the_start_lets_nobody_in() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access");
        fs::write(&path, "mode: Newest\n").unwrap();
        let access = access();
        AccessWatch::open(&access, AccessSource::Operator(path), dir.path()).unwrap();
        assert_eq!(access.mode(), Mode::Enforce);
    }

    #[test]
    fn a_broker_that_enforces_opens_only_when_a_file_names_another_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access");
        let restart = |text: Option<&str>| {
            match text {
                Some(text) => fs::write(&path, text).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            let (access, source) = (access(), AccessSource::Operator(path.clone()));
            let watch = AccessWatch::open(&access, source, dir.path()).unwrap();
            watch.enforced.unwrap().store().unwrap();
            let knows_ann = access.identify(b"a", Moment::now()).is_ok();
            (access.mode(), knows_ann)
        };
        let enforcing = "{mode: Enforce, users: [{name: ann, token: a}]}";
        let assumed = "{mode: Open, modeIsAssumed: true}";
        assert_eq!(restart(Some(assumed)), (Mode::Open, false));
        assert_eq!(restart(Some(enforcing)), (Mode::Enforce, true));
        assert_eq!(restart(None), (Mode::Enforce, true));
        assert_eq!(restart(Some(assumed)), (Mode::Enforce, true));

        fs::write(dir.path().join("access-enforced.json"), "{").unwrap();
        assert_eq!(restart(None), (Mode::Enforce, false));

        assert_eq!(restart(Some("mode: Open")), (Mode::Open, false));
        assert_eq!(restart(None), (Mode::Open, false));
    }

    #[test]
    fn a_deleted_token_file_revokes_its_user_and_holds_up_no_other_change() {
        let dir = tempfile::tempdir().unwrap();
        let (path, token) = (dir.path().join("access"), dir.path().join("a.token"));
        let users = "users: [{name: a, tokenFile: a.token}, {name: b, token: of-b}]";
        fs::write(&token, "of-a").unwrap();
        fs::write(&path, users).unwrap();
        let (access, source) = (access(), AccessSource::Person(path.clone()));
        let mut watch = AccessWatch::open(&access, source, dir.path()).unwrap();
        let mut after = |text: &str| {
            fs::write(&path, text).unwrap();
            watch.reload();
            let is_known = |token: &[u8]| access.identify(token, Moment::now()).is_ok();
            (
                is_known(b"of-a"),
                is_known(b"of-b"),
                access.is_file_invalid(),
            )
        };
        assert_eq!(after("usres: []"), (true, true, true));
        assert_eq!(after(users), (true, true, false));
        fs::remove_file(&token).unwrap();
        assert_eq!(after(users), (false, true, true));
        assert_eq!(after(&users.replace("of-b", "new")), (false, false, true));
    }
}
