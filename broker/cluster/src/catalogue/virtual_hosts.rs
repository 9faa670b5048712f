//! Maps RabbitMQ's virtual hosts to namespaces. The first rule that applies decides:
//!
//! 1. The settings name the host.
//! 2. `/` is the client's own namespace; a DNS label, also after a slash, is that namespace.
//! 3. The namespace with the closest name claims the host in YAML. It can claim only one.
//! 4. The closest name with a hash of the host, so that `a_b`, `a.b` and `a-b` stay apart.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use millrace_node::CatalogueView;
use millrace_types::rabbitmq::{HOST_PREFIX, LABEL_BYTES_MAX, is_label, stem};
use millrace_types::{Address, NAME_BYTES_MAX, Refusal};

use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;

const HASH_BYTES: usize = 6;
/// A connection compares its namespace at most this often, however many queues are declared.
const COMPARE_EVERY: Duration = Duration::from_millis(500);

/// The virtual hosts that the settings name, each with its namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VirtualHosts(pub Vec<(String, String)>);

impl VirtualHosts {
    /// `home` is the client's own namespace. `None` for a name that is too long or has control
    /// characters. Call [`CatalogueLayer::learn_host`] first.
    #[must_use]
    pub fn namespace(&self, cluster: &CatalogueLayer, host: &str, home: &str) -> Option<String> {
        if let Some((_, namespace)) = self.0.iter().find(|it| it.0 == host) {
            return Some(namespace.clone());
        }
        let bare = bare(host);
        if bare.is_empty() {
            return Some(home.to_owned());
        }
        if host.len() > NAME_BYTES_MAX || host.contains(char::is_control) {
            return None;
        }
        let closest = stem(bare, LABEL_BYTES_MAX);
        if closest == bare || cluster.claimed_host(&closest).is_some_and(|it| it == host) {
            return Some(closest);
        }
        Some(hashed(host))
    }

    /// Resolves when YAML has moved a host out of the namespace that a connection works in.
    #[crate::boxed]
    pub async fn moved(&self, cluster: &CatalogueLayer, host: &str, namespace: &str) {
        if !is_claimable(host) {
            return std::future::pending().await;
        }
        let mut views = cluster.broker().catalogue();
        loop {
            let is_known = views.borrow_and_update().topology().is_ok();
            if is_known && self.namespace(cluster, host, namespace).as_deref() != Some(namespace) {
                return;
            }
            tokio::time::sleep(COMPARE_EVERY).await;
            if views.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// A virtual host that leads to a namespace.
    #[must_use]
    pub fn host(&self, cluster: &CatalogueLayer, namespace: &str, home: &str) -> String {
        let named = self.0.iter().filter(|it| it.1 == namespace);
        let named = named.map(|it| it.0.clone());
        let usual = ["/", namespace].map(str::to_owned);
        let mut hosts = named.chain(cluster.claimed_host(namespace)).chain(usual);
        let found =
            hosts.find(|it| self.namespace(cluster, it, home).as_deref() == Some(namespace));
        found.unwrap_or_else(|| format!("/{namespace}"))
    }
}

impl CatalogueLayer {
    /// Brings this node's catalogue up to date, if the namespace of a host can depend on it.
    ///
    /// # Errors
    /// A retryable refusal if the catalogue cannot be read now.
    #[crate::boxed]
    pub async fn learn_host(&self, caller: &Caller, host: &str) -> Result<(), Refusal> {
        if !is_claimable(host) {
            return Ok(());
        }
        let current = || self.broker().current_catalogue();
        self.awaiting_catalogue(caller, current).await.map(drop)
    }

    fn claimed_host(&self, namespace: &str) -> Option<String> {
        let view = self.broker().catalogue().borrow().clone();
        claimed(claim(&view, namespace)?).map(str::to_owned)
    }
}

/// The Topic by which a namespace claims a host. An orphan counts until there is another one.
pub(super) fn claim<'a>(view: &'a CatalogueView, namespace: &str) -> Option<&'a Address> {
    let before = Address::Topic {
        namespace: namespace.to_owned(),
        name: HOST_PREFIX.to_owned(),
    };
    let all = view.topology().ok()?.iter_after(&before);
    let all =
        all.take_while(|(it, _)| it.namespace() == namespace && it.name().starts_with(HOST_PREFIX));
    let claims = all.filter(|(it, _)| claimed(it).is_some() && view.is_from_yaml(it));
    claims
        .min_by_key(|(_, object)| object.orphaned)
        .map(|it| it.0)
}

/// The host that a Topic of this address can claim.
pub(super) fn claimed(topic: &Address) -> Option<&str> {
    let host = topic.name().strip_prefix(HOST_PREFIX)?;
    let is_closest = stem(bare(host), LABEL_BYTES_MAX) == topic.namespace();
    (!topic.is_queue() && is_closest && is_claimable(host)).then_some(host)
}

/// The namespace of a host that is no DNS label, and that nothing names or claims.
pub(super) fn hashed(host: &str) -> String {
    let mut hashed = stem(bare(host), LABEL_BYTES_MAX - 1 - 2 * HASH_BYTES) + "-";
    let hash = digest(&SHA256, host.as_bytes());
    hashed.extend(
        hash.as_ref()[..HASH_BYTES]
            .iter()
            .map(|it| format!("{it:02x}")),
    );
    hashed.trim_start_matches('-').to_owned()
}

fn is_claimable(host: &str) -> bool {
    !bare(host).is_empty() && !is_label(bare(host))
}

fn bare(host: &str) -> &str {
    host.strip_prefix('/').unwrap_or(host)
}
