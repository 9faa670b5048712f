//! Brings the authorities for certificates of clients to the brokers: from the Secrets and
//! ConfigMaps that `spec.auth.certificates` names into the access file. Nothing but certificates is
//! copied.

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::{Api, Client};
use millrace_crds::access::ClientAuthority;
use millrace_crds::{BrokerCluster, CertificateAuthority};

use super::certificates::Certificate;
use crate::names::{AUTHORITIES_KEY, ClusterKey};

/// Upper bound for the authorities of a cluster, in bytes of PEM text: room for a dozen. The access
/// file is also an environment variable of the brokers, and these have at most 128 KiB.
const BYTES_MAX: usize = 24 << 10;

/// Reads the certificates of each authority, in the order of the spec. An authority that is missing
/// has none.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(super) async fn read(
    client: &Client,
    key: &ClusterKey,
    cluster: &BrokerCluster,
) -> kube::Result<Vec<Vec<Certificate>>> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), &key.namespace);
    let config_maps: Api<ConfigMap> = Api::namespaced(client.clone(), &key.namespace);
    let mut all = Vec::new();
    for listed in &cluster.spec.auth.certificates {
        let text = match (&listed.secret_name, &listed.config_map_name) {
            (Some(name), _) => {
                let data = secrets.get_opt(name).await?.and_then(|secret| secret.data);
                let text = data.and_then(|mut data| data.remove(AUTHORITIES_KEY));
                text.and_then(|text| String::from_utf8(text.0).ok())
            }
            (None, Some(name)) => {
                let data = config_maps.get_opt(name).await?.and_then(|map| map.data);
                data.and_then(|mut data| data.remove(AUTHORITIES_KEY))
            }
            (None, None) => None,
        };
        all.push(Certificate::all_in(&text.unwrap_or_default()));
    }
    Ok(all)
}

/// The authorities for the access file. Those that cannot be used are left out, and the text says
/// why.
pub(super) fn entries(
    key: &ClusterKey,
    listed: &[CertificateAuthority],
    read: &[Vec<Certificate>],
) -> (Vec<ClientAuthority>, Option<String>) {
    let (mut entries, mut troubles, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (at, authority) in listed.iter().enumerate() {
        let (what, name) = match (&authority.secret_name, &authority.config_map_name) {
            (Some(name), _) => (format!("Secret {name}"), name),
            (None, Some(name)) => (format!("ConfigMap {name}"), name),
            (None, None) => continue,
        };
        let certificates = read.get(at).map_or(&[][..], Vec::as_slice);
        let pem: String = certificates.iter().map(Certificate::pem).collect();
        if [key.authority_secret(), key.authorities()].contains(name) {
            troubles.push(format!("{what} has the CA of the brokers"));
        } else if pem.is_empty() {
            troubles.push(format!("{what} has no certificate in {AUTHORITIES_KEY}"));
        } else if bytes + pem.len() > BYTES_MAX {
            troubles.push(format!("{what} is too long"));
        } else {
            bytes += pem.len();
            entries.push(ClientAuthority {
                authority_file: None,
                authority: Some(pem),
                trust_domain: authority.trust_domain.clone(),
                prefix: format!("tls:{name}:"),
            });
        }
    }
    let trouble = (!troubles.is_empty()).then(|| {
        let troubles = troubles.join("; ");
        format!("clients are refused although spec.auth.certificates lists them: {troubles}")
    });
    (entries, trouble)
}
