//! Decides whether brokers refuse connections among themselves that are not encrypted. Pure.
//!
//! Promises: that begins only when every broker has reported that all its connections are
//! encrypted, and ends when one could not get in. It is recorded in status, so that a broker which
//! restarts or does not answer changes nothing.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use millrace_crds::TokenCertificate;

use super::Step;
use crate::cluster::certificates::{BrokerCertificate, PeerEncryption};
use crate::cluster::desired::Desired;
use crate::cluster::facts::Observed;
use crate::cluster::size::size;

/// The time since which encryption is required; `None` if it is not.
pub(super) fn required_since(desired: &Desired, observed: &Observed) -> Option<Time> {
    match recorded(observed) {
        Some(since) => (!is_one_shut_out(observed)).then(|| since.clone()),
        None => is_complete(desired, observed).then_some(Time(observed.now)),
    }
}

/// True if no broker can be older than version 0.4.0, so that the control token never has to travel
/// in plaintext. What an unauthenticated broker says cannot make this false.
pub(in crate::cluster) fn requires_token_tls(desired: &Desired, observed: &Observed) -> bool {
    let level = observed.status.as_ref().and_then(|it| it.feature_level);
    let is_reached = level.map(i64::from) >= Some(TokenCertificate::LEVEL.into());
    // With a lower limit, the cluster may return to an older image.
    let may_reach = desired
        .feature_level_max
        .is_none_or(|it| it >= TokenCertificate::LEVEL);
    let mut images = observed
        .pods
        .iter()
        .map(|pod| &pod.image)
        .chain([&desired.image.name]);
    is_reached || (may_reach && images.all(|it| has_own_version(it)))
}

/// Other tags say nothing, because users may number their copies of an image as they like.
fn has_own_version(image: &str) -> bool {
    let name = image.split('@').next().unwrap_or_default();
    name.ends_with(concat!(":", env!("CARGO_PKG_VERSION")))
}

/// One step for each broker that has to be told.
pub(super) fn steps(observed: &Observed, is_required: bool) -> impl Iterator<Item = Step> {
    let brokers = observed.certificates.brokers.iter();
    brokers.filter_map(move |(pod, broker)| {
        let BrokerCertificate::Supported {
            certificate, peers, ..
        } = broker
        else {
            return None;
        };
        let can = certificate.is_some() || !is_required;
        (can && peers.is_required != is_required).then(|| Step::RequireEncryption {
            pod: pod.clone(),
            is_required,
        })
    })
}

/// Whether a broker may still refuse connections that are not encrypted, because it was told to and
/// has not reported the end of that.
pub(in crate::cluster) fn is_in_force(desired: &Desired, observed: &Observed) -> bool {
    let may_refuse = |pod: String| match observed.certificates.brokers.get(&pod) {
        None | Some(BrokerCertificate::Unknown) => true,
        Some(BrokerCertificate::Unsupported) => false,
        Some(BrokerCertificate::Supported { peers, .. }) => peers.is_required,
    };
    let mut pods = (0..size(desired, observed)).map(|ordinal| desired.key.pod(ordinal));
    recorded(observed).is_some() && pods.any(may_refuse)
}

pub(in crate::cluster) fn recorded(observed: &Observed) -> Option<&Time> {
    let authority = observed.status.as_ref()?.authority.as_ref()?;
    authority.encryption_required_since.as_ref()
}

/// Whether a broker answers that has no certificate, because it is new or of an earlier version.
fn is_one_shut_out(observed: &Observed) -> bool {
    let mut brokers = observed.certificates.brokers.values();
    brokers.any(|broker| match broker {
        BrokerCertificate::Unknown => false,
        BrokerCertificate::Unsupported => true,
        BrokerCertificate::Supported { certificate, .. } => certificate.is_none(),
    })
}

/// Whether every broker has encrypted connections with all others. A single broker has none, and
/// the next one will have no certificate at first.
fn is_complete(desired: &Desired, observed: &Observed) -> bool {
    let size = size(desired, observed);
    let is_encrypted = |pod: String| match observed.certificates.brokers.get(&pod) {
        Some(BrokerCertificate::Supported {
            certificate: Some(_),
            peers:
                PeerEncryption {
                    encrypted,
                    plain: 0,
                    ..
                },
            ..
        }) => encrypted + 1 == size,
        _ => false,
    };
    let mut pods = (0..size).map(|ordinal| desired.key.pod(ordinal));
    size > 1 && pods.all(is_encrypted)
}
