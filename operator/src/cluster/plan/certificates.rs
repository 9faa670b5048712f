//! Decides which authority signs the certificates of the brokers, which ones are trusted, and which
//! broker gets a certificate. Pure.
//!
//! An authority that is new in the Secret takes over in steps. Each is recorded in status before a
//! broker learns of it, and ends when every broker has reported it. Promises: no broker gets a
//! certificate that another one does not trust yet; no authority is forgotten while one of its
//! certificates is in use.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use millrace_crds::{AuthorityStatus, NodeCertificates};

use super::{Record, Step, encryption};
use crate::cluster::build;
use crate::cluster::certificates::{AuthorityState, BrokerCertificate, Certificate};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Observed, Said};
use crate::cluster::object::{Holder, Kind, holder};
use crate::cluster::outside::further_hosts;
use crate::cluster::size::size;

/// Age at which a broker's certificate is renewed. It lives for 180 days, so that a cluster can be
/// without an operator for five months.
const RENEWED_AFTER: SignedDuration = SignedDuration::from_hours(24 * 30);
/// Users are told of a certificate that ends within this time.
const TOLD_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 14);
/// Time before its end at which an authority is replaced. Longer than a broker's certificate lives.
const REPLACED_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 365);
/// Time that clients have to learn of a new authority. The kubelet looks for a changed ConfigMap
/// once a minute, and keeps what it has read for another one.
const CLIENTS_LEARN: SignedDuration = SignedDuration::from_mins(5);

/// A step of the change to a new authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorityStep {
    /// Brokers and clients learn to trust the new authority beside the old one.
    Trust,
    /// Every broker gets a certificate of the new authority.
    Sign,
    /// Brokers and clients forget the old authority.
    Forget,
}

impl AuthorityStep {
    /// The step as recorded in status.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Trust => "Trust",
            Self::Sign => "Sign",
            Self::Forget => "Forget",
        }
    }

    /// Reads the step from status. Begins anew after a word that only a later operator knows.
    pub(in crate::cluster) fn of(status: &AuthorityStatus) -> Option<Self> {
        let steps = [Self::Sign, Self::Forget];
        let step = status.step.as_deref()?;
        let known = steps.into_iter().find(|known| known.as_str() == step);
        Some(known.unwrap_or(Self::Trust))
    }
}

/// The next steps for authority and certificates. None if no broker can have a certificate.
pub(super) fn certificates(desired: &Desired, observed: &Observed) -> Vec<Step> {
    let known = &observed.certificates;
    if desired.node_certificates == NodeCertificates::None {
        return encryption::steps(observed, false).collect();
    }
    if !known.are_supported() || obstacle(desired, observed).is_some() {
        return Vec::new();
    }
    let replace = |uid: &String| {
        let uid = uid.clone();
        vec![Step::DeleteAuthority { uid }, Step::CreateAuthority]
    };
    let signing = match &known.authority {
        AuthorityState::Missing => return vec![Step::CreateAuthority],
        AuthorityState::Taken => return Vec::new(),
        AuthorityState::Unusable { uid } => return replace(uid),
        AuthorityState::Present { uid, certificate } => {
            if certificate.ends.duration_since(observed.now) < REPLACED_BEFORE {
                return replace(uid);
            }
            certificate
        }
    };
    let (step, since) = next(desired, observed, signing);
    let mut trusted = vec![signing.clone()];
    if matches!(step, Some(AuthorityStep::Trust | AuthorityStep::Sign)) {
        trusted.extend(others(observed, signing).cloned());
    }
    let status = AuthorityStatus {
        fingerprint: signing.fingerprint_text(),
        expires_at: Time(signing.ends),
        step: step.map(|step| step.as_str().to_owned()),
        step_since: since,
        encryption_required_since: encryption::required_since(desired, observed),
    };
    let requires_encryption = status.encryption_required_since.is_some();
    let mut steps = Vec::new();
    // Before the record, because the time that clients have begins with that.
    let for_clients = build::trusted_authorities(desired, &trusted);
    if !observed.has(&for_clients) {
        steps.push(Step::Apply(for_clients));
    }
    if recorded(observed) != Some(&status) {
        steps.push(Step::Record(Record::Authority(status)));
    }
    steps.extend(encryption::steps(observed, requires_encryption));
    steps.extend(certify(desired, observed, step, &trusted));
    steps
}

/// One step for each broker that needs a certificate, or should trust other authorities. The first
/// of those in `trusted` signs.
fn certify(
    desired: &Desired,
    observed: &Observed,
    step: Option<AuthorityStep>,
    trusted: &[Certificate],
) -> Vec<Step> {
    let fingerprints: BTreeSet<Vec<u8>> = trusted.iter().map(Certificate::fingerprint).collect();
    let is_begun = step == Some(AuthorityStep::Trust);
    // Others would refuse a broker with a certificate of an authority that they do not know.
    let may_sign = !is_begun || waits_for(desired, observed, AuthorityStep::Trust).is_empty();
    let brokers = observed.certificates.brokers.iter();
    let steps = brokers.filter_map(|(pod, broker)| {
        let BrokerCertificate::Supported {
            certificate,
            trusted: reported,
            ..
        } = broker
        else {
            return None;
        };
        let node_id = member(desired, observed, pod)?;
        let is_due = certificate.as_ref().is_none_or(|certificate| {
            let is_old = observed.now.duration_since(certificate.begins) > RENEWED_AFTER;
            let is_of_another = trusted
                .first()
                .is_some_and(|it| !certificate.is_signed_by(it));
            let lacks_host = !further_hosts(desired, observed, pod)
                .iter()
                .all(|it| certificate.has_host(it));
            ends_soon(certificate, observed.now)
                || (!is_begun && (is_old || is_of_another || lacks_host))
        });
        let is_signed = may_sign && is_due;
        let trusts_others = certificate.is_some() && *reported != fingerprints;
        (is_signed || trusts_others).then(|| Step::Certify {
            pod: pod.clone(),
            node_id: is_signed.then(|| node_id.to_owned()),
            authorities: trusted.to_vec(),
        })
    });
    steps.collect()
}

/// The step of the change to the signing authority, and its beginning; `None` if it is complete.
fn next(
    desired: &Desired,
    observed: &Observed,
    signing: &Certificate,
) -> (Option<AuthorityStep>, Option<Time>) {
    let now = observed.now;
    let has_others = others(observed, signing).next().is_some();
    let fingerprint = signing.fingerprint_text();
    let recorded = recorded(observed).filter(|status| status.fingerprint == fingerprint);
    let begins = |step| (Some(step), Some(Time(now)));
    if has_others && recorded.is_none() {
        return begins(AuthorityStep::Trust);
    }
    let step = recorded.and_then(AuthorityStep::of);
    let since = recorded.and_then(|status| status.step_since.clone());
    let have_learnt = since
        .as_ref()
        .is_none_or(|since| now.duration_since(since.0) >= CLIENTS_LEARN);
    let is_over = |step| waits_for(desired, observed, step).is_empty();
    match step {
        // Somebody has deleted the ConfigMap, so that nobody knows the old authority any more.
        Some(AuthorityStep::Trust) if !has_others => begins(AuthorityStep::Sign),
        Some(AuthorityStep::Trust) if have_learnt && is_over(AuthorityStep::Trust) => {
            begins(AuthorityStep::Sign)
        }
        Some(AuthorityStep::Sign) if is_over(AuthorityStep::Sign) => begins(AuthorityStep::Forget),
        Some(AuthorityStep::Forget) if !has_others && is_over(AuthorityStep::Forget) => {
            (None, None)
        }
        step => (step, since),
    }
}

/// The pods whose brokers have not reported the end of a step. Those of an earlier version, which
/// have no certificates, are not waited for; those that do not answer are.
pub(in crate::cluster) fn waits_for(
    desired: &Desired,
    observed: &Observed,
    step: AuthorityStep,
) -> Vec<String> {
    let AuthorityState::Present {
        certificate: signing,
        ..
    } = &observed.certificates.authority
    else {
        return Vec::new();
    };
    let fingerprint = signing.fingerprint();
    let is_done = |pod: &String| match observed.certificates.brokers.get(pod) {
        Some(BrokerCertificate::Unsupported) => true,
        None | Some(BrokerCertificate::Unknown) => false,
        Some(BrokerCertificate::Supported {
            certificate,
            trusted,
            ..
        }) => match step {
            // Without a certificate, a broker uses no authority and reports none.
            AuthorityStep::Trust => certificate.is_none() || trusted.contains(&fingerprint),
            AuthorityStep::Sign => {
                let certificate = certificate.as_ref();
                certificate.is_some_and(|certificate| certificate.is_signed_by(signing))
            }
            AuthorityStep::Forget => trusted.len() == 1 && trusted.contains(&fingerprint),
        },
    };
    let pods = (0..size(desired, observed)).map(|ordinal| desired.key.pod(ordinal));
    pods.filter(|pod| !is_done(pod)).collect()
}

/// The pods whose certificates end within two weeks, or have ended.
pub(in crate::cluster) fn endings(observed: &Observed) -> Vec<(&str, Timestamp)> {
    let brokers = observed.certificates.brokers.iter();
    let ends = brokers.filter_map(|(pod, broker)| match broker {
        BrokerCertificate::Supported {
            certificate: Some(certificate),
            ..
        } => ends_soon(certificate, observed.now).then_some((pod.as_str(), certificate.ends)),
        _ => None,
    });
    ends.collect()
}

/// Why the cluster cannot have an authority of its own; `None` if it can.
pub(in crate::cluster) fn obstacle(desired: &Desired, observed: &Observed) -> Option<String> {
    let place = (Kind::ConfigMap, desired.key.authorities());
    let there = observed.objects.get(&place);
    let owner = there.map(|there| holder(there, &desired.key.name, &desired.owner.uid));
    let taken = match (&observed.certificates.authority, owner) {
        (AuthorityState::Taken, _) => format!("Secret {}", desired.key.authority_secret()),
        (_, Some(Holder::Leaving | Holder::Other)) => {
            format!("ConfigMap {}", desired.key.authorities())
        }
        _ => return None,
    };
    Some(format!(
        "{taken} is being deleted or belongs to another owner; the cluster needs that name for \
         its own CA"
    ))
}

fn ends_soon(certificate: &Certificate, now: Timestamp) -> bool {
    certificate.ends.duration_since(now) < TOLD_BEFORE
}

fn recorded(observed: &Observed) -> Option<&AuthorityStatus> {
    observed.status.as_ref()?.authority.as_ref()
}

/// The authorities that clients trust beside the signing one, and that have not ended.
fn others<'a>(
    observed: &'a Observed,
    signing: &'a Certificate,
) -> impl Iterator<Item = &'a Certificate> {
    let trusted = observed.certificates.trusted.iter();
    trusted.filter(move |other| *other != signing && other.ends > observed.now)
}

/// Id of the node in a pod, if it belongs to the cluster.
fn member<'a>(desired: &Desired, observed: &'a Observed, pod: &str) -> Option<&'a str> {
    match observed.brokers.get(pod)? {
        Said::Member {
            node_id,
            cluster_id,
            ..
        } if cluster_id == desired.cluster_id.as_str() => Some(node_id),
        _ => None,
    }
}
