//! Settings that a running node applies without a restart: a directory with one file for each, as
//! Kubernetes mounts a ConfigMap. The files are checked every few seconds.
//!
//! Promises: a setting that is unreadable or invalid is logged once, and the old value stays in
//! use.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum as _;
use millrace_server::config::{ClientQuotas, QuotasError};

use super::log::Filter;
use super::peering::NodeTlsMode;
use super::whereabouts::Whereabouts;

/// Time between two checks. The kubelet itself takes a minute or more to write a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Upper bound for a file. The longest one names every namespace that a shared cluster admits.
const BYTES_MAX: u64 = 128 << 10;
/// File with the filter of the log, in the format of `MILLRACE_LOG`.
const LOG: &str = "log";
/// File with the highest feature level that this node offers its cluster.
const FEATURE_LEVEL_MAX: &str = "feature_level_max";
/// File that says who may do what. The node itself reads and follows it.
pub(super) const ACCESS: &str = "access";
/// File with the id of the volume. Only the start of the node needs it, so changes are ignored.
pub(super) const VOLUME_ID: &str = "volume_id";
/// File with the number of queues and topics that clients may declare. Most directories have none.
const CLIENT_OBJECTS: &str = "client_objects";
/// File that says whether nodes have to encrypt their connections. Most directories have none.
const NODE_TLS: &str = "node_tls";

/// The settings directory, and the last content of each file.
pub(super) struct Settings {
    dir: Option<PathBuf>,
    log: Filter,
    seen: BTreeMap<&'static str, Result<String, String>>,
    feature_level_max: u32,
    client_quotas: Option<ClientQuotas>,
    requires_node_tls: Option<bool>,
    pub(super) whereabouts: Whereabouts,
}

impl Settings {
    /// Reads the settings. Without a directory, they never change.
    pub(super) fn open(dir: Option<PathBuf>, log: Filter) -> Self {
        let mut settings = Self {
            dir,
            log,
            seen: BTreeMap::new(),
            feature_level_max: u32::MAX,
            client_quotas: None,
            requires_node_tls: None,
            whereabouts: Whereabouts::default(),
        };
        settings.check();
        settings
    }

    /// The highest feature level, as last read.
    pub(super) const fn feature_level_max(&self) -> u32 {
        self.feature_level_max
    }

    /// How many queues and topics clients may declare, as last read; `None` if no file says it.
    pub(super) const fn client_quotas(&self) -> Option<&ClientQuotas> {
        self.client_quotas.as_ref()
    }

    /// Whether nodes have to encrypt their connections, as last read; `None` if no file says it.
    pub(super) const fn requires_node_tls(&self) -> Option<bool> {
        self.requires_node_tls
    }

    /// Applies changes of the files, and passes the settings to `take_over` each time. Never
    /// resolves. Cancel-safe.
    pub(super) async fn follow(&mut self, mut take_over: impl FnMut(&Self)) -> Infallible {
        if self.dir.is_none() {
            std::future::pending::<()>().await;
        }
        loop {
            take_over(self);
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.check();
        }
    }

    fn check(&mut self) {
        let Some(dir) = self.dir.clone() else { return };
        self.whereabouts.check(&dir);
        for name in [LOG, FEATURE_LEVEL_MAX, CLIENT_OBJECTS, NODE_TLS] {
            let said = read(&dir, name);
            let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
            let may_miss = [CLIENT_OBJECTS, NODE_TLS].contains(&name);
            if may_miss && said.as_ref().is_err_and(is_missing) {
                continue;
            }
            let said = said.map_err(|error| error.to_string());
            if self.seen.get(name) == Some(&said) {
                continue;
            }
            let taken = said.clone().and_then(|text| self.take(name, &text));
            match taken {
                Ok(()) => {
                    let value = said.as_deref().unwrap_or_default();
                    tracing::info!(setting = name, value, "a setting is taken over");
                }
                Err(error) => tracing::warn!(setting = name, error, "a setting stays as it was"),
            }
            self.seen.insert(name, said);
        }
    }

    fn take(&mut self, name: &str, text: &str) -> Result<(), String> {
        if name == LOG {
            return self.log.set(text);
        }
        if name == CLIENT_OBJECTS {
            let quotas = text
                .parse()
                .map_err(|error: QuotasError| error.to_string())?;
            self.client_quotas = Some(quotas);
            return Ok(());
        }
        if name == NODE_TLS {
            let wanted = NodeTlsMode::from_str(text, true);
            self.requires_node_tls = Some(wanted? == NodeTlsMode::Required);
            return Ok(());
        }
        self.feature_level_max = match text {
            "" => u32::MAX,
            text => text.parse().map_err(|_| format!("{text:?} is no level"))?,
        };
        Ok(())
    }
}

pub(super) fn read(dir: &Path, name: &str) -> io::Result<String> {
    let mut text = String::new();
    let file = File::open(dir.join(name))?;
    file.take(BYTES_MAX + 1).read_to_string(&mut text)?;
    if text.len() as u64 > BYTES_MAX {
        let message = format!("has more than {BYTES_MAX} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quotas_of_a_thousand_namespaces_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let quotas: Vec<_> = (0..1000).map(|n| format!("{n:063}=10000")).collect();
        std::fs::write(dir.path().join(CLIENT_OBJECTS), quotas.join(",")).unwrap();

        let text = read(dir.path(), CLIENT_OBJECTS).unwrap();

        let quotas: ClientQuotas = text.parse().unwrap();
        assert_eq!(quotas.of(&format!("{:063}", 999)), 10_000);
    }
}
