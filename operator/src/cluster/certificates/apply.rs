//! Carries out the steps of a plan that concern the authority and the brokers' certificates.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::{DeleteParams, PostParams, Preconditions};

use super::{Authority, BrokerCertificate, BrokerIdentity, Certificate};
use crate::brokers::Unanswered;
use crate::cluster::apply::patches::annotate;
use crate::cluster::build::{self, Token};
use crate::cluster::desired::Desired;
use crate::cluster::facts::Observed;
use crate::cluster::outside::further_hosts;
use crate::cluster::plan::Step;
use crate::context::Context;
use crate::names::FIELD_MANAGER;
use crate::token::token;

/// Carries out a step that concerns certificates; does nothing for other steps. A broker that takes
/// no certificate holds up no other step: the next reconciliation tries again.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(in crate::cluster) async fn apply(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    step: &Step,
) -> kube::Result<()> {
    match step {
        Step::CreateAuthority => create(ctx, desired, PostParams::default()).await,
        Step::AmendSecret(name, patch) => {
            annotate::<Secret>(&ctx.client, &desired.key, name, patch).await
        }
        Step::DeleteAuthority { uid } => {
            let rehearsal = PostParams {
                dry_run: true,
                field_manager: None,
            };
            create(ctx, desired, rehearsal).await?;
            delete(ctx, desired, uid.clone()).await
        }
        Step::Certify {
            pod,
            node_id,
            authorities,
        } => {
            let node_id = node_id.as_deref();
            let cluster = &desired.key;
            match certify(ctx, desired, observed, (pod, node_id), authorities).await {
                Ok(()) => {
                    let is_signed = node_id.is_some();
                    tracing::info!(%cluster, pod, is_signed, "broker has its certificate");
                }
                Err(error) => {
                    tracing::warn!(%cluster, pod, %error, "broker takes no certificate");
                }
            }
            Ok(())
        }
        Step::RequireEncryption { pod, is_required } => {
            let cluster = &desired.key;
            match require_encryption(ctx, desired, observed, (pod, *is_required)).await {
                Ok(()) => tracing::info!(%cluster, pod, is_required, "encryption among brokers"),
                Err(error) => {
                    tracing::warn!(%cluster, pod, %error, "broker does not change its encryption");
                }
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Creates the Secret with a new authority. Never overwrites one that was created in the meantime.
async fn create(ctx: &Context, desired: &Desired, how: PostParams) -> kube::Result<()> {
    let authority = Authority::new(Timestamp::now());
    let authority = authority.map_err(|error| kube::Error::Service(Box::new(error)))?;
    let secret = build::authority_secret(desired, &authority);
    let parameters = PostParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..how
    };
    match secrets(ctx, desired).create(&parameters, &secret).await {
        Err(kube::Error::Api(status)) if status.is_already_exists() => return Ok(()),
        other => drop(other?),
    }
    let fingerprint = authority.certificate.fingerprint_text();
    tracing::info!(cluster = %desired.key, fingerprint, "the cluster has a new authority");
    Ok(())
}

/// Deletes the Secret with the authority. Succeeds also if it is gone or has another uid.
async fn delete(ctx: &Context, desired: &Desired, uid: String) -> kube::Result<()> {
    let parameters = DeleteParams::default().preconditions(Preconditions {
        uid: Some(uid),
        resource_version: None,
    });
    let name = desired.key.authority_secret();
    match secrets(ctx, desired).delete(&name, &parameters).await {
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(()),
        other => other.map(drop),
    }
}

async fn require_encryption(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    (pod, is_required): (&str, bool),
) -> Result<(), Unanswered> {
    let (address, token) = door(ctx, desired, observed, pod).await?;
    let set = ctx.brokers.require_encryption(address, &token, is_required);
    set.await
}

/// The address of a broker and the token for its control port.
async fn door(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    name: &str,
) -> Result<(IpAddr, Token), Unanswered> {
    let pod = observed.pods.iter().find(|pod| pod.name == name);
    let address = pod.and_then(|pod| pod.address);
    let address = address.ok_or_else(|| Unanswered("the pod has no address".to_owned()))?;
    let token = token(&ctx.client, &desired.key).await;
    let token = token.map_err(|error| Unanswered(crate::report(&error)))?;
    let token = token.ok_or_else(|| Unanswered("there is no control token".to_owned()))?;
    Ok((address, token))
}

/// Gives a broker the authorities that it has to trust and, if there is a node id, a certificate.
async fn certify(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    (name, node_id): (&str, Option<&str>),
    authorities: &[Certificate],
) -> Result<(), Unanswered> {
    let failed = |error: &(dyn std::error::Error + 'static)| Unanswered(crate::report(error));
    let (address, token) = door(ctx, desired, observed, name).await?;
    let request = match observed.certificates.brokers.get(name) {
        Some(BrokerCertificate::Supported { request, .. }) => request.as_slice(),
        _ => &[],
    };
    let certificate = match node_id {
        Some(node_id) => {
            let authority = read(ctx, desired).await.map_err(|error| failed(&error))?;
            let authority = authority.filter(|it| authorities.contains(&it.certificate));
            let authority = authority
                .ok_or_else(|| Unanswered("the CA has changed in the meantime".to_owned()))?;
            let mut names = desired.key.certificate_names(name);
            for host in further_hosts(desired, observed, name) {
                if !names.contains(&host) {
                    names.push(host);
                }
            }
            let broker = BrokerIdentity {
                names,
                cluster_id: desired.cluster_id.as_str().to_owned(),
                node_id: node_id.to_owned(),
            };
            let signed = authority.sign(request, &broker, Timestamp::now());
            Some(signed.map_err(|error| failed(&error))?)
        }
        None => None,
    };
    let certificate = certificate.as_ref();
    let installed = ctx
        .brokers
        .certify(address, &token, certificate, authorities);
    installed.await
}

async fn read(ctx: &Context, desired: &Desired) -> kube::Result<Option<Authority>> {
    let name = desired.key.authority_secret();
    let secret = secrets(ctx, desired).get_opt(&name).await?;
    let data = secret.and_then(|secret| secret.data);
    Ok(data.as_ref().and_then(Authority::from_secret))
}

fn secrets(ctx: &Context, desired: &Desired) -> Api<Secret> {
    Api::namespaced(ctx.client.clone(), &desired.key.namespace)
}
