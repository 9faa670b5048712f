//! A token of a ServiceAccount for the port for clients, in a file that is renewed as long as the
//! value exists.
//!
//! The API server issues the token to the user of the kubeconfig, whose name its audit log has.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::Api;
use kube::api::PostParams;
use millrace_cli::{Failure, tell};
use millrace_crds::access::Mode;
use tokio::task::JoinHandle;

use crate::cluster::{Cluster, refused};

/// Life of a token: the shortest that Kubernetes issues.
const LIFE: Duration = Duration::from_secs(600);
/// Time after which the next token is written, early enough for a few attempts.
const RENEWED_AFTER: Duration = Duration::from_secs(420);
/// Time between attempts to renew a token.
const RETRY: Duration = Duration::from_secs(20);

/// A ServiceAccount: `NAME`, or `NAMESPACE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    namespace: Option<String>,
    name: String,
}

impl Account {
    /// Parses `NAME` or `NAMESPACE/NAME`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (namespace, name) = match text.split_once('/') {
            Some((namespace, name)) => (Some(namespace.to_owned()), name),
            None => (None, text),
        };
        let is_wrong = |part: &str| part.is_empty() || part.contains('/');
        if is_wrong(name) || namespace.as_deref().is_some_and(is_wrong) {
            return Err("must be NAME or NAMESPACE/NAME".to_owned());
        }
        let name = name.to_owned();
        Ok(Self { namespace, name })
    }
}

/// A file with the latest token. Dropping the value deletes it.
pub(crate) struct TokenFile {
    path: PathBuf,
    renewal: JoinHandle<()>,
}

impl TokenFile {
    /// Gets a token for a cluster. `None` if nobody asked for one and the cluster does not need it.
    pub(crate) async fn of(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let account = cluster.account.as_ref();
        let mode = mode(cluster);
        if account.is_none() && mode == Mode::Open {
            return Ok(None);
        }
        let issuer = Issuing::new(cluster);
        match issuer.issue().await {
            Ok(token) => Self::begin(issuer, &token).map(Some),
            // Nobody is refused yet, so users without the right to get a token go on as before.
            Err(failure) if account.is_none() && mode == Mode::Audit => {
                tell(failure);
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    fn begin(issuer: Issuing, token: &str) -> Result<Self, Failure> {
        let local = |error: io::Error| Failure::local("cannot write a file for the token", &error);
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let name = format!(
            "kubectl-millrace-{}-{}",
            std::process::id(),
            since.unwrap_or_default().as_nanos()
        );
        let path = std::env::temp_dir().join(name);
        write(&path, token).map_err(local)?;
        let renewal = tokio::spawn(renew(issuer, path.clone()));
        Ok(Self { path, renewal })
    }

    /// Path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TokenFile {
    fn drop(&mut self) {
        self.renewal.abort();
        // A file that stays has a token that soon ends.
        fs::remove_file(&self.path).ok();
    }
}

/// How the cluster checks clients.
fn mode(cluster: &Cluster) -> Mode {
    let status = cluster.object.status.as_ref();
    let recorded = status.and_then(|status| status.auth_mode);
    let declared = cluster.object.spec.auth.mode;
    declared.or(recorded).unwrap_or(Mode::Open)
}

/// Replaces the token in time, as the kubelet does in a pod.
async fn renew(issuer: Issuing, path: PathBuf) {
    let mut pause = RENEWED_AFTER;
    loop {
        tokio::time::sleep(pause).await;
        let renewed = issuer
            .issue()
            .await
            .is_ok_and(|token| replace(&path, &token).is_ok());
        pause = if renewed { RENEWED_AFTER } else { RETRY };
    }
}

fn replace(path: &Path, token: &str) -> io::Result<()> {
    let next = path.with_extension("next");
    // An earlier attempt may have left the file.
    fs::remove_file(&next).ok();
    write(&next, token)?;
    fs::rename(next, path)
}

/// Creates a file that nobody else can read. Fails if something of that name exists, such as a link
/// that another user has put there.
fn write(path: &Path, token: &str) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(token.as_bytes())
}

/// Issues tokens of one ServiceAccount.
struct Issuing {
    accounts: Api<ServiceAccount>,
    namespace: String,
    name: String,
    audiences: Vec<String>,
}

impl Issuing {
    fn new(cluster: &Cluster) -> Self {
        let account = cluster.account.as_ref();
        let namespace = account.and_then(|account| account.namespace.clone());
        let namespace = namespace.unwrap_or_else(|| cluster.home.clone());
        let name = account
            .map_or("default", |account| &account.name)
            .to_owned();
        let auth = &cluster.object.spec.auth;
        Self {
            accounts: Api::namespaced(cluster.client.clone(), &namespace),
            namespace,
            name,
            audiences: auth.audiences(&cluster.namespace, &cluster.name()),
        }
    }

    async fn issue(&self) -> Result<String, Failure> {
        let request = TokenRequest {
            spec: TokenRequestSpec {
                audiences: self.audiences.clone(),
                expiration_seconds: i64::try_from(LIFE.as_secs()).ok(),
                bound_object_ref: None,
            },
            ..TokenRequest::default()
        };
        let parameters = PostParams::default();
        let issued = self
            .accounts
            .create_token_request(&self.name, &parameters, &request);
        let what = format!(
            "cannot get a token of ServiceAccount {}/{}",
            self.namespace, self.name
        );
        let issued = issued.await.map_err(|error| refused(&what, &error))?;
        let token = issued.status.map(|status| status.token);
        token.ok_or_else(|| Failure::failed(format_args!("{what}: the answer has none")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_account_is_named_with_or_without_its_namespace() {
        let account = Account::parse("billing").unwrap();
        assert_eq!((account.namespace, &*account.name), (None, "billing"));
        let account = Account::parse("shop/billing").unwrap();
        assert_eq!(account.namespace.as_deref(), Some("shop"));
        for wrong in ["", "/", "shop/", "/billing", "a/b/c"] {
            assert!(Account::parse(wrong).is_err(), "{wrong:?} was taken");
        }
    }

    #[test]
    fn only_the_user_can_read_the_token_and_no_file_is_overwritten() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");

        write(&path, "first").unwrap();
        assert!(write(&path, "second").is_err());
        replace(&path, "third").unwrap();

        assert_eq!(fs::read_to_string(&path).unwrap(), "third");
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
