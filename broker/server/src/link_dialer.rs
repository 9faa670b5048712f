//! Connects to the source of a link, with the credential files in the link's directory. They are
//! read for each connection, and no error has their content.

use std::collections::HashMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use millrace_kafka_client::Credentials;
use millrace_proto::v1::LinkCredentials;
use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::rustls::{self, CertificateError, InvalidMessage};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};

use crate::config::Config;
use crate::private_file;

/// Upper bound for a credential file, as for a Secret.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Time limit for name look-up, connection and TLS handshake together.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// Interval and time limit of pings, which find a line that was cut silently.
const KEEPALIVE: Duration = Duration::from_secs(5);
/// Lets a stream carry 80 MiB a second over a round trip of 100 ms.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;

/// A connection that sends the link's token with each call.
pub(crate) type SourceChannel = InterceptedService<Channel, SourceToken>;

/// The header `authorization`, marked as sensitive.
#[derive(Clone, Debug)]
pub(crate) struct SourceToken(Option<AsciiMetadataValue>);

impl Interceptor for SourceToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", token.clone());
        }
        Ok(request)
    }
}

/// Knows the directory that has a directory of credentials for each link.
#[derive(Clone, Debug)]
pub(crate) struct LinkDialer {
    root: PathBuf,
    writing: Arc<Mutex<()>>,
}

impl LinkDialer {
    pub(crate) fn new(config: &Config) -> Self {
        let given = config.link_credentials.clone();
        Self {
            root: given.unwrap_or_else(|| config.data_dir.join("link-credentials")),
            writing: Arc::default(),
        }
    }

    /// Opens a connection. The refusal names the file or the address that is wrong.
    pub(crate) async fn connect(&self, link: &str, source: &str) -> Result<SourceChannel, Refusal> {
        let unusable = |why: String| {
            let text = format!("the source {source} cannot be used: {why}");
            Refusal::new(ErrorCode::InvalidArgument, text).with("field", "source")
        };
        let (directory, url) = (self.root.join(link), source.to_owned());
        let connecting = async {
            let prepared = spawn_blocking(move || endpoint(&directory, url)).await;
            let (endpoint, token) = prepared.map_err(|error| error.to_string())??;
            let channel = endpoint.connect().await.map_err(|error| cause(&error))?;
            Ok(InterceptedService::new(channel, token))
        };
        let connected = timeout(CONNECT_WITHIN, connecting).await;
        let silent = |_| Err(format!("it does not answer within {CONNECT_WITHIN:?}"));
        connected.unwrap_or_else(silent).map_err(unusable)
    }

    /// Waits for the disk.
    pub(crate) fn kafka_credentials(&self, link: &str) -> Result<Credentials, String> {
        let [token, ca, certificate, key, username, password] = files(&self.root.join(link));
        if token?.is_some() {
            return Err("Kafka takes no token; give a username and a password".to_owned());
        }
        Ok(Credentials {
            ca: ca?,
            certificate: certificate?,
            key: key?,
            username: username?,
            password: password?,
        })
    }

    /// Makes these the link's files. Writes only what differs, and waits for the disk.
    pub(crate) fn store(&self, link: &str, files: &HashMap<String, Bytes>) -> io::Result<()> {
        let _alone = self.writing.lock();
        let directory = self.root.join(link);
        for name in LinkCredentials::FILES {
            let path = directory.join(name);
            match files.get(name) {
                Some(new) if read(&path).is_ok_and(|old| old == *new) => {}
                Some(new) => {
                    fs::create_dir_all(&directory)?;
                    private_file::replace(&path, new)?;
                }
                None if path.exists() => fs::remove_file(path)?,
                None => {}
            }
        }
        // Fails unless the directory is empty.
        fs::remove_dir(directory).ok();
        Ok(())
    }

    /// The links that have a directory. Waits for the disk.
    pub(crate) fn stored(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        entries
            .filter_map(|it| it.file_name().into_string().ok())
            .collect()
    }
}

/// Says why a call to the source has failed, and what to check.
pub(crate) fn explain(source: &str, status: &Status) -> String {
    let said: String = status.message().chars().take(500).collect();
    match (status.code(), status.source()) {
        (Code::Unauthenticated, _) => {
            format!("the source {source} refuses the link's login: {said}")
        }
        (Code::Unimplemented, _) => {
            format!("{source} is not the gRPC port of a broker of version 0.4.0 or later: {said}")
        }
        (_, Some(error)) => {
            let why = cause(error);
            format!("the connection to the source {source} has failed: {why}")
        }
        (_, None) => format!("the source {source} says: {said}"),
    }
}

/// The contents of `LinkCredentials::FILES`, as far as they exist.
fn files(directory: &Path) -> [Result<Option<Vec<u8>>, String>; 6] {
    LinkCredentials::FILES.map(|name| {
        let path = directory.join(name);
        match read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
            Ok(content) => Ok(Some(content)),
        }
    })
}

fn endpoint(directory: &Path, url: String) -> Result<(Endpoint, SourceToken), String> {
    let [token, ca, certificate, key, username, password] = files(directory);
    let identity = match (certificate?, key?) {
        (Some(certificate), Some(key)) => Some(Identity::from_pem(certificate, key)),
        (None, None) => None,
        _ => return Err("the link has only one of tls.crt and tls.key".to_owned()),
    };
    let token = SourceToken(match (token?, username?, password?) {
        (Some(token), ..) => Some(authorization("Bearer", line(&token, "token")?)?),
        (None, ..) if identity.is_some() => None,
        (None, None, None) => None,
        (None, Some(name), Some(password)) => {
            let login = [line(&name, "username")?, line(&password, "password")?].join(":");
            Some(authorization("Basic", &STANDARD.encode(login))?)
        }
        _ => return Err("the link has only one of username and password".to_owned()),
    });
    let is_tls = url.starts_with("https://");
    let endpoint = Endpoint::from_shared(url)
        .map_err(|error| cause(&error))?
        .connect_timeout(CONNECT_WITHIN)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(2 * STREAM_WINDOW_BYTES);
    let mut tls = match ca? {
        None if !is_tls && identity.is_none() => return Ok((endpoint, token)),
        _ if !is_tls => return Err("a link with ca.crt or tls.crt needs https://".to_owned()),
        Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
        None => ClientTlsConfig::new().with_native_roots(),
    };
    if let Some(identity) = identity {
        tls = tls.identity(identity);
    }
    let host = endpoint.uri().host().unwrap_or_default();
    let tls = tls.domain_name(host.trim_matches(['[', ']']));
    let endpoint = endpoint.tls_config(tls).map_err(|error| {
        format!(
            "check the link's ca.crt, tls.crt and tls.key: {}",
            cause(&error)
        )
    })?;
    Ok((endpoint, token))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a pipe would wait for ever.
    let found = fs::metadata(path)?;
    if !found.is_file() || found.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("it is not a file of at most 1 MiB"));
    }
    let mut content = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut content)?;
    Ok(content)
}

/// The content of a file with one line, as editors save it.
fn line<'a>(file: &'a [u8], name: &str) -> Result<&'a str, String> {
    let text = std::str::from_utf8(file).unwrap_or_default();
    let text = text.trim_start_matches('\u{feff}').trim_ascii();
    match text.is_empty() || text.contains(char::is_control) {
        true => Err(format!("the link's {name} is not one line of text")),
        false => Ok(text),
    }
}

fn authorization(scheme: &str, secret: &str) -> Result<AsciiMetadataValue, String> {
    let value = AsciiMetadataValue::try_from(format!("{scheme} {secret}").into_bytes());
    let mut value = value.map_err(|_| "the link's token is not one line of text")?;
    value.set_sensitive(true);
    Ok(value)
}

/// The innermost cause, with the remedy if it is one of TLS.
fn cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (**error).source());
    let last = causes.last().unwrap_or(error);
    // The `source` of an I/O error skips the error that it wraps.
    let wrapped = last
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref);
    match wrapped.and_then(|it| it.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => "the CA of its certificate is not in the link's ca.crt".to_owned(),
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "it does not speak TLS".to_owned()
        }
        _ => last.to_string(),
    }
}
