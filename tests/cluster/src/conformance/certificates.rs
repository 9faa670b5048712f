//! The files of a scenario with TLS: the cluster's authority, the brokers' certificate, and the
//! certificate of the drivers, which has an authority of its own.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use tempfile::TempDir;

use super::forward_proxy;
use super::scenario::Tls;

/// Brokers accept a certificate for this long after its end.
const TOLERANCE: Duration = Duration::from_secs(60);
/// The harness has a token, and the drivers have nothing but their certificate.
const ACCESS: &str = "\
users: [{name: harness, tokenFile: harness.token}]
managers: [harness]
certificates: [{authorityFile: clients-ca.crt}]
rights:
- {users: ['tls:driver'], verbs: [publish, consume], queues: ['default/*'], topics: ['default/*']}
";

type Authority = CertifiedIssuer<'static, KeyPair>;

/// The files, which are deleted when this is dropped.
pub(super) struct Certificates {
    tls: Tls,
    folder: TempDir,
    of_clients: Authority,
}

impl Certificates {
    pub(super) fn new(tls: Tls) -> Result<Self> {
        let files = Self {
            tls,
            folder: tempfile::tempdir()?,
            of_clients: authority("clients")?,
        };
        files.write("access.yaml", ACCESS)?;
        files.write("harness.token", "the-token-of-the-harness")?;
        files.write("clients-ca.crt", &files.of_clients.pem())?;
        files.change_authority()?;
        files.issue(Duration::from_secs(3600))?;
        Ok(files)
    }

    /// Options of `millrace serve`.
    pub(super) fn broker_options(&self) -> Vec<(&'static str, String)> {
        let mut options = vec![
            ("--tls-certificate", self.path("broker.crt")),
            ("--tls-key", self.path("broker.key")),
        ];
        if self.tls == Tls::Mutual {
            options.push(("--auth", self.path("access.yaml")));
        }
        options
    }

    /// Environment variables of the drivers.
    pub(super) fn driver_variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = vec![("MILLRACE_TLS_AUTHORITIES", self.path("ca.crt"))];
        if self.tls == Tls::Mutual {
            variables.push(("MILLRACE_CLIENT_CERTIFICATE", self.path("tls.crt")));
            variables.push(("MILLRACE_CLIENT_KEY", self.path("tls.key")));
        }
        variables
    }

    /// The token of the harness, if the broker asks for one.
    pub(super) fn token_file(&self) -> Option<PathBuf> {
        (self.tls == Tls::Mutual).then(|| self.path("harness.token").into())
    }

    /// Replaces the cluster's authority by one with the same name and another key.
    pub(super) fn change_authority(&self) -> Result<()> {
        let authority = authority("cluster")?;
        let names = ["127.0.0.1", forward_proxy::HOST].map(str::to_owned);
        self.write_pair("broker", &CertificateParams::new(names)?, &authority)?;
        self.write("ca.crt", &authority.pem())
    }

    /// Replaces the drivers' certificate and key by ones that brokers accept for this long.
    pub(super) fn issue(&self, life: Duration) -> Result<()> {
        let now = SystemTime::UNIX_EPOCH.elapsed()?;
        let mut params = named("driver");
        params.not_after = date_time_ymd(1970, 1, 1) + (now + life - TOLERANCE);
        self.write_pair("tls", &params, &self.of_clients)
    }

    fn write_pair(&self, name: &str, params: &CertificateParams, by: &Authority) -> Result<()> {
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, by)?.pem();
        self.write(&format!("{name}.key"), &key.serialize_pem())?;
        self.write(&format!("{name}.crt"), &certificate)
    }

    /// Replaces a file as a whole, as Kubernetes does.
    fn write(&self, name: &str, text: &str) -> Result<()> {
        fs::write(self.path("new"), text)?;
        Ok(fs::rename(self.path("new"), self.path(name))?)
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }
}

fn authority(name: &str) -> Result<Authority> {
    let mut params = named(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?)
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}
