//! Gets from the API server what brokers need to check clients: the keys that verify tokens of
//! ServiceAccounts, and decisions about rights.
//!
//! Promises: brokers never call the API server; while the API server does not answer, the keys stay
//! as they were last read, and no question is decided.

use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use millrace_crds::access::{AccessFile, Issuer, Mode};

use crate::brokers::Brokers;
use crate::names::{self, ClusterKey};
use crate::pods::Pod;
use crate::scope::Scope;

mod accounts;
mod desk;
mod desks;
mod keys;
mod office;
mod own_token;

use desks::Desks;
use keys::Keys;
use own_token::OwnToken;

/// The keys of the API server for tokens of ServiceAccounts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TokenKeys {
    /// Issuers with their keys, as last read; empty if they were never read.
    pub issuers: Vec<Issuer>,
    /// Why they have not been read for so long that a user should know; `None` otherwise.
    pub trouble: Option<String>,
    /// Why they cannot verify the operator's own token; `None` if they can.
    pub gap: Option<String>,
}

/// Keys and decisions for the brokers of all clusters.
pub(crate) struct Access {
    keys: Arc<Keys>,
    desks: Desks,
}

impl Access {
    /// Prepares the work for all clusters. Questions are answered from [`Access::attend`] on.
    pub(crate) fn new(client: Client, brokers: Arc<dyn Brokers>, scope: Scope) -> Self {
        let keys = Arc::new(Keys::checking(OwnToken::of_pod(&scope)));
        let desks = Desks::new(client, brokers, (scope, Arc::clone(&keys)));
        Self { keys, desks }
    }

    /// Reads the keys at intervals. Calls `changed` when the access files of the clusters need an
    /// update. Never returns.
    pub(crate) async fn read_keys(&self, client: &Client, changed: impl Fn()) {
        self.keys.run(client, changed).await;
    }

    /// The keys for the access file of a cluster. If the operator could not read them since it
    /// started, returns those that the cluster's access file already has.
    ///
    /// # Errors
    /// When that file is needed and cannot be read.
    pub(crate) async fn keys(&self, client: &Client, key: &ClusterKey) -> kube::Result<TokenKeys> {
        let before = match self.keys.are_known() {
            true => Vec::new(),
            false => written(client, key).await?,
        };
        Ok(self.keys.or(before, Instant::now()))
    }

    /// Answers the questions of a cluster's brokers from now on, at the addresses of these pods.
    /// Returns at once.
    pub(crate) fn attend(&self, key: &ClusterKey, mode: Mode, pods: &[Pod]) {
        let asks = mode != Mode::Open;
        let pods = pods.iter().filter(|pod| asks && !pod.leaving);
        let addresses = pods.filter_map(|pod| pod.address).collect();
        self.desks.attend(key, addresses);
    }

    /// Stops answering the questions of a cluster that is gone or has another operator.
    pub(crate) fn forget(&self, key: &ClusterKey) {
        self.desks.close(key);
    }
}

/// The issuers in the present access file of a cluster.
async fn written(client: &Client, key: &ClusterKey) -> kube::Result<Vec<Issuer>> {
    let settings: Api<ConfigMap> = Api::namespaced(client.clone(), &key.namespace);
    let settings = settings.get_opt(&key.config_map()).await?;
    let settings = settings.and_then(|settings| settings.data);
    let file = settings.and_then(|mut data| data.remove(names::ACCESS_FILE));
    let file = file.and_then(|file| serde_json::from_str::<AccessFile>(&file).ok());
    Ok(file.map_or_else(Vec::new, |file| file.service_accounts.issuers))
}
