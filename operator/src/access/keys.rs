//! Reads the keys by which brokers verify tokens of ServiceAccounts, from the API server.
//!
//! Promises: keys stay valid until newer ones were read, however long that takes.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::http::Request;
use kube::Client;
use millrace_crds::access::Issuer;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, sleep_until, timeout};

use super::TokenKeys;
use super::own_token::OwnToken;

/// Path of the API server's discovery document, which names the issuer of tokens.
const DISCOVERY: &str = "/.well-known/openid-configuration";
/// Path of the keys. The address in the discovery document is for readers outside of the cluster.
const KEYS: &str = "/openid/v1/jwks";
/// Interval between readings. Clients may cache the API server's answer for an hour. An
/// administrator who replaces the signing key has to publish the new key at least this long before
/// the API server uses it.
const EVERY: Duration = Duration::from_secs(300);
/// Interval between attempts while readings fail.
const RETRY: Duration = Duration::from_secs(30);
/// Shortest interval between readings, however many tokens with unknown keys the brokers meet.
/// Anybody can invent such tokens.
const SOONEST: Duration = Duration::from_secs(10);
/// Time limit for a reading that a broker waits for. The client's call is refused long before.
const NEWEST_WITHIN: Duration = Duration::from_secs(15);
/// If reading the keys has failed for this long, status reports it. Keys change rarely, so shorter
/// failures do not matter.
const STALE_AFTER: Duration = Duration::from_secs(1800);
/// Upper bound of the key list in bytes. It is part of a ConfigMap whose keys are also environment
/// variables of the brokers, and these have at most 128 KiB each.
const BYTES_MAX: usize = 32 << 10;

/// Why keys could not be read.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("cannot read {path} of the API server")]
    Api {
        path: &'static str,
        #[source]
        source: kube::Error,
    },
    #[error("{path} of the API server {problem}")]
    Content {
        path: &'static str,
        problem: &'static str,
    },
}

/// The keys as last read.
#[derive(Default)]
pub(super) struct Keys {
    last: Mutex<Reading>,
    /// Notified when a broker misses a key.
    missed: Notify,
    /// Counts successful readings.
    readings: watch::Sender<u64>,
    own_token: Option<OwnToken>,
}

#[derive(Default)]
struct Reading {
    issuer: Option<Issuer>,
    /// What the keys lack to verify the operator's own token.
    gap: Option<String>,
    /// Time of the first failure since the last success, with its error.
    failing: Option<(Instant, String)>,
}

impl Keys {
    /// Compares each reading with this token.
    pub(super) fn checking(own_token: OwnToken) -> Self {
        Self {
            own_token: Some(own_token),
            ..Self::default()
        }
    }

    fn lock(&self) -> MutexGuard<'_, Reading> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the keys have been read since the operator started.
    pub(super) fn are_known(&self) -> bool {
        self.lock().issuer.is_some()
    }

    /// The keys as last read, or `before` if they were never read.
    pub(super) fn or(&self, before: Vec<Issuer>, now: Instant) -> TokenKeys {
        let last = self.lock();
        let issuers = last.issuer.clone().map_or(before, |issuer| vec![issuer]);
        let is_long = |since: Instant| now.saturating_duration_since(since) >= STALE_AFTER;
        let failing = last.failing.as_ref();
        let told = failing.filter(|(since, _)| issuers.is_empty() || is_long(*since));
        let trouble = told.map(|(_, error)| format!("brokers get no new keys for tokens: {error}"));
        let gap = last.gap.clone();
        TokenKeys {
            issuers,
            trouble,
            gap,
        }
    }

    /// Reads the keys at intervals. Calls `changed` when the clusters need other keys, or when
    /// status must report another problem with them. Never returns.
    pub(super) async fn run(&self, client: &Client, changed: impl Fn()) {
        loop {
            let soonest = tokio::time::Instant::now() + SOONEST;
            let wait = self.refresh(client, &changed).await;
            tokio::select! {
                () = sleep(wait) => {}
                () = self.missed.notified() => sleep_until(soonest).await,
            }
        }
    }

    /// Reads the keys as soon as possible, because a broker misses one. Returns none if they cannot
    /// be read.
    pub(super) async fn newest(&self) -> Vec<Issuer> {
        let mut readings = self.readings.subscribe();
        self.missed.notify_one();
        match timeout(NEWEST_WITHIN, readings.changed()).await {
            Ok(Ok(())) => self.or(Vec::new(), Instant::now()).issuers,
            _ => Vec::new(),
        }
    }

    /// Reads the keys once. Returns the time until the next reading.
    async fn refresh(&self, client: &Client, changed: &impl Fn()) -> Duration {
        let before = self.or(Vec::new(), Instant::now());
        let read = read(client).await;
        let now = Instant::now();
        let wait = match read {
            Ok(issuer) => {
                let gap = match &self.own_token {
                    Some(token) => token.gap(&issuer).await,
                    None => None,
                };
                if gap.is_some() && gap != before.gap {
                    tracing::warn!(gap, "the published keys do not verify every token");
                }
                *self.lock() = Reading {
                    gap,
                    issuer: Some(issuer),
                    failing: None,
                };
                self.readings.send_modify(|count| *count += 1);
                EVERY
            }
            Err(error) => {
                let error = crate::report(&error);
                tracing::warn!(error, "keys for tokens stay as they were");
                self.lock().failing.get_or_insert((now, error));
                RETRY
            }
        };
        if self.or(Vec::new(), now) != before {
            changed();
        }
        wait
    }
}

async fn read(client: &Client) -> Result<Issuer, ReadError> {
    let discovery = get(client, DISCOVERY).await?;
    let issuer = discovery["issuer"].as_str().unwrap_or_default().to_owned();
    let wrong = |path, problem| ReadError::Content { path, problem };
    if issuer.is_empty() {
        return Err(wrong(DISCOVERY, "names no issuer"));
    }
    let mut keys = get(client, KEYS).await?;
    let Some(list) = keys["keys"].as_array_mut().filter(|list| !list.is_empty()) else {
        return Err(wrong(KEYS, "has no keys"));
    };
    // Sort the keys, because several API servers may list them in different orders, and each new
    // order would be written to every cluster.
    list.sort_by_key(|key| key["kid"].as_str().unwrap_or_default().to_owned());
    if keys.to_string().len() > BYTES_MAX {
        return Err(wrong(KEYS, "is too long"));
    }
    Ok(Issuer { issuer, keys })
}

async fn get(client: &Client, path: &'static str) -> Result<Value, ReadError> {
    let request = Request::get(path).body(Vec::new());
    let request = request.expect("the path is a valid URL");
    let answer = client.request(request).await;
    answer.map_err(|source| ReadError::Api { path, source })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use axum::http::Method;
    use serde_json::json;

    use super::*;
    use crate::fakes::{Api, failure};

    #[tokio::test]
    async fn keys_stay_as_last_read_and_a_long_failure_is_told() {
        let (api, keys, changes) = (Api::default(), Keys::default(), Cell::new(0));
        let changed = || changes.set(changes.get() + 1);
        let listed = json!({ "keys": [{ "kid": "b" }, { "kid": "a" }] });
        api.has(DISCOVERY, json!({ "issuer": "https://issuer" }));
        api.has(KEYS, listed);

        assert_eq!(keys.refresh(&api.client(), &changed).await, EVERY);
        let read = keys.or(Vec::new(), Instant::now());
        assert_eq!(read.issuers[0].issuer, "https://issuer");
        let in_order = json!({ "keys": [{ "kid": "a" }, { "kid": "b" }] });
        assert_eq!(read.issuers[0].keys, in_order);
        assert_eq!(changes.get(), 1);

        let refused = failure(403, "Forbidden", "no right to the keys");
        api.answer(Method::GET, KEYS, 403, refused);
        assert_eq!(keys.refresh(&api.client(), &changed).await, RETRY);
        assert_eq!(keys.or(Vec::new(), Instant::now()), read);
        assert_eq!(changes.get(), 1);
        let later = keys.or(Vec::new(), Instant::now() + STALE_AFTER);
        assert_eq!(later.issuers, read.issuers);
        let trouble = later.trouble.unwrap();
        assert!(trouble.contains("no right to the keys"), "{trouble}");
    }

    #[tokio::test]
    async fn a_broker_that_misses_a_key_gets_those_of_the_next_reading() {
        let (api, keys) = (Api::default(), Keys::default());
        api.has(DISCOVERY, json!({ "issuer": "https://issuer" }));
        api.has(KEYS, json!({ "keys": [{ "kid": "a" }] }));
        let client = api.client();

        let (newest, _) = tokio::join!(keys.newest(), keys.refresh(&client, &|| {}));

        assert_eq!(newest[0].keys["keys"][0]["kid"], "a");
    }

    #[tokio::test]
    async fn keys_that_cannot_verify_the_own_token_are_told() {
        use base64::Engine as _;
        let part = |it: Value| base64::prelude::BASE64_URL_SAFE_NO_PAD.encode(it.to_string());
        let (header, claims) = (part(json!({ "kid": "a" })), part(json!({ "iss": "rke" })));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{header}.{claims}.signature")).unwrap();
        let (path, consequence) = (file.path().to_owned(), "refused");
        let (api, keys) = (
            Api::default(),
            Keys::checking(OwnToken { path, consequence }),
        );
        for (issuer, id, lack) in [
            (
                "rke",
                "b",
                Some("a key that the API server does not publish: refused"),
            ),
            ("https://issuer", "a", Some("has the issuer \"rke\"")),
            ("rke", "a", None),
        ] {
            api.has(DISCOVERY, json!({ "issuer": issuer }));
            api.has(KEYS, json!({ "keys": [{ "kid": id }] }));

            keys.refresh(&api.client(), &|| {}).await;

            let gap = keys.or(Vec::new(), Instant::now()).gap;
            assert_eq!(gap.is_some(), lack.is_some(), "{gap:?}");
            assert!(gap.zip(lack).is_none_or(|(gap, lack)| gap.contains(lack)));
        }
    }

    #[tokio::test]
    async fn keys_that_were_never_read_are_missed_at_once() {
        let (api, keys) = (Api::default(), Keys::default());

        keys.refresh(&api.client(), &|| {}).await;

        assert!(keys.or(Vec::new(), Instant::now()).trouble.is_some());
        let before = Issuer {
            issuer: "https://issuer".to_owned(),
            keys: json!({}),
        };
        let kept = keys.or(vec![before.clone()], Instant::now());
        assert_eq!((kept.issuers, kept.trouble), (vec![before], None));
    }
}
