//! Fetches schemas with their references from a registry with Confluent's API, and caches them.

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{ACCEPT, AUTHORIZATION};
use hyper::{Request, StatusCode};
use millrace_front::HttpClient;
use serde::Deserialize;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

use super::{check_name, words};

/// Upper bounds for a schema with all that it refers to.
const SCHEMA_BYTES_MAX: usize = 256 << 10;
const REFERENCES_MAX: usize = 64;
const FETCH_WITHIN: Duration = Duration::from_secs(2);
/// Upper bound for the schemas in the cache. The one that was used longest ago makes room.
const CACHED_MAX: usize = 64;
/// An id gets another meaning if its registry is restored or set up anew.
const CACHED_FOR: Duration = Duration::from_secs(300);
/// A registry that is down does not delay each page.
const FAILURE_CACHED_FOR: Duration = Duration::from_secs(10);

/// The texts of a schema.
#[derive(Debug)]
pub(super) struct SchemaSources {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub(super) kind: String,
    pub(super) main: String,
    /// Direct and indirect references, by the name of the type or import.
    pub(super) references: BTreeMap<String, String>,
}

/// Pages that need the same schema wait for one fetch.
type SchemaCell = Arc<OnceCell<Result<Arc<SchemaSources>, String>>>;

pub(super) struct Registry {
    url: String,
    credentials: Option<PathBuf>,
    cache: Mutex<VecDeque<(u32, Instant, SchemaCell)>>,
}

struct RegistryClient {
    http: HttpClient,
    authorization: Option<String>,
}

#[derive(Deserialize)]
struct SchemaDocument {
    schema: String,
    #[serde(rename = "schemaType")]
    kind: Option<String>,
    references: Option<Vec<SchemaReference>>,
}

#[derive(Deserialize)]
struct SchemaReference {
    name: String,
    subject: String,
    version: i32,
}

impl Registry {
    pub(super) fn new(url: String, credentials: Option<PathBuf>) -> Self {
        Self {
            url,
            credentials,
            cache: Mutex::default(),
        }
    }

    pub(super) async fn schema(&self, id: u32) -> Result<Arc<SchemaSources>, String> {
        let fetch = async {
            let silent = |_| format!("the registry does not reply within {FETCH_WITHIN:?}");
            let fetched = timeout(FETCH_WITHIN, self.fetch(id)).await;
            fetched.map_err(silent)?.map(Arc::new)
        };
        let cell = self.cell(id, Instant::now());
        cell.get_or_init(|| fetch).await.clone()
    }

    pub(super) fn cell(&self, id: u32, now: Instant) -> SchemaCell {
        // No code panics while it holds this lock.
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        cache.retain(|(_, since, cell)| match cell.get() {
            Some(Ok(_)) => now < *since + CACHED_FOR,
            _ => now < *since + FAILURE_CACHED_FOR,
        });
        let at = cache.iter().position(|entry| entry.0 == id);
        let known = at.and_then(|at| cache.remove(at));
        cache.push_front(known.unwrap_or_else(|| (id, now, Arc::default())));
        cache.truncate(CACHED_MAX);
        Arc::clone(&cache[0].2)
    }

    async fn fetch(&self, id: u32) -> Result<SchemaSources, String> {
        let (url, directory) = (&self.url, self.credentials.clone());
        let client = tokio::task::spawn_blocking(move || RegistryClient::new(directory.as_deref()));
        let client = client.await.map_err(words)??;
        let mut bytes = 0;
        let main = client
            .get(format!("{url}/schemas/ids/{id}"), &mut bytes)
            .await?;
        let kind = main.kind.unwrap_or_else(|| "AVRO".to_owned());
        check_name(kind.len())?;
        // JSON can be read without its schema.
        let wanted = main.references.filter(|_| kind != "JSON");
        let (mut wanted, mut references) =
            (VecDeque::from(wanted.unwrap_or_default()), BTreeMap::new());
        while let Some(reference) = wanted.pop_front() {
            let (name, version) = (reference.name, reference.version);
            check_name(name.len())?;
            if references.contains_key(&name) {
                continue;
            } else if references.len() == REFERENCES_MAX {
                return Err(format!(
                    "the schema has more than {REFERENCES_MAX} references"
                ));
            }
            let subject = form_urlencoded::byte_serialize(reference.subject.as_bytes());
            let subject = subject.collect::<String>().replace('+', "%20");
            let url = format!("{url}/subjects/{subject}/versions/{version}?deleted=true");
            let found = client.get(url, &mut bytes).await;
            let found = found.map_err(|why| format!("reference {name}: {why}"))?;
            wanted.extend(found.references.unwrap_or_default());
            references.insert(name, found.schema);
        }
        Ok(SchemaSources {
            kind,
            main: main.schema,
            references,
        })
    }
}

impl RegistryClient {
    /// Reads the files each time, so that they can change while the broker runs.
    fn new(directory: Option<&Path>) -> Result<Self, String> {
        let read = |name: &str| match directory.map(|it| std::fs::read_to_string(it.join(name))) {
            Some(Ok(text)) => Ok(Some(text.trim_start_matches('\u{feff}').trim().to_owned())),
            Some(Err(error)) if error.kind() != ErrorKind::NotFound => Err(format!(
                "the file {name} for the registry cannot be read: {error}"
            )),
            _ => Ok(None),
        };
        let authorization = match (read("token")?, read("username")?, read("password")?) {
            (None, None, None) => None,
            (Some(token), None, None) => Some(format!("Bearer {token}")),
            (None, Some(user), Some(password)) => {
                let pair = STANDARD.encode(format!("{user}:{password}"));
                Some(format!("Basic {pair}"))
            }
            _ => return Err("the registry needs either username and password, or token".into()),
        };
        let http = HttpClient::new(read("ca.crt")?.as_deref(), None).map_err(words)?;
        Ok(Self {
            http,
            authorization,
        })
    }

    /// Adds the size of the reply to `bytes`.
    async fn get(&self, url: String, bytes: &mut usize) -> Result<SchemaDocument, String> {
        let mut request =
            Request::get(url).header(ACCEPT, "application/vnd.schemaregistry.v1+json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization.as_bytes());
        }
        let request = request.body(Vec::new());
        let request =
            request.map_err(|it| format!("the registry's URL or token is invalid: {it}"))?;
        let reply = self.http.send(request).await;
        let reply = reply.map_err(|error| format!("the call to the registry failed: {error}"))?;
        *bytes += reply.body().len();
        match reply.status() {
            StatusCode::OK if *bytes > SCHEMA_BYTES_MAX => {
                Err(format!("the schema has more than {SCHEMA_BYTES_MAX} bytes"))
            }
            StatusCode::OK => serde_json::from_slice(reply.body())
                .map_err(|_| "the registry's reply is no schema".to_owned()),
            StatusCode::NOT_FOUND => Err("the registry has no such schema".to_owned()),
            status => Err(format!("the registry replies {status}")),
        }
    }
}
