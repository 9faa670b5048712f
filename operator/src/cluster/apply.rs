//! Carries out a plan, step by step. Only writes; all decisions are in the plan.
//!
//! Promises: no step follows one that has failed, unless a new plan says so; a pod is deleted only
//! if it still has the uid that the plan names.

use std::net::IpAddr;
use std::time::Instant;

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolumeClaim, Pod as KubePod, Secret};
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::{Api, Client};
use millrace_crds::{BrokerCluster, BrokerClusterStatus, FoundingStatus};

use super::build::{self, Token};
use super::certificates;
use super::desired::Desired;
use super::facts::{Act, Observed, Rejection};
use super::plan::{Plan, Record, Source, Step, plan, replied};
use super::status::recorded;
use super::write_status;
use crate::brokers::{Unanswered, addresses, first, first_reply};
use crate::context::Context;
use crate::events::Note;
use crate::names::FIELD_MANAGER;
use crate::token::token;
use crate::{labels, reasons};

mod claims;
mod objects;
pub(super) mod patches;

use claims::{Marks, Resizing};
use patches::{Stripped, annotate_pod, merge};

/// HTTP status by which the API server refuses an invalid object.
const UNPROCESSABLE: u16 = 422;

/// Why a step of a plan failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    /// The API server refused the call or did not answer.
    #[error("cannot {what}")]
    Api {
        /// What the step does, such as "apply Service main".
        what: String,
        /// The error of the Kubernetes client.
        source: kube::Error,
    },
    /// The API server refuses this write, and may accept others.
    #[error("{}", .0.message)]
    Rejected(Rejection),
    /// A broker refused the call or did not answer.
    #[error("cannot {what}")]
    Broker {
        /// What the step does, such as "drain node 00000000000000a1".
        what: String,
        /// The broker's error.
        source: Unanswered,
    },
    /// The operating system provided no random bytes for the control token.
    #[error("cannot make a token")]
    Random(#[from] getrandom::Error),
}

/// Plans the next steps and carries them out. After a write that the API server refuses, it plans
/// again, and goes on with what does not depend on that write. Returns the last plan.
///
/// `status` is the status as stored in the API server; steps that record something write it there
/// and update the argument.
///
/// # Errors
/// When a step fails in another way; later steps are not tried.
pub(crate) async fn apply(
    ctx: &Context,
    cluster: &BrokerCluster,
    desired: &Desired,
    observed: &mut Observed,
    status: &mut BrokerClusterStatus,
) -> Result<Plan, ApplyError> {
    let mut done = Vec::new();
    // Ends, because a plan has no step that is in `observed.rejected`.
    'planning: loop {
        let plan = plan(desired, observed);
        for step in &plan.steps {
            if done.contains(step) {
                continue;
            }
            match carry_out(ctx, cluster, desired, observed, step, status).await {
                Ok(()) => ctx.metrics.wrote(),
                Err(ApplyError::Rejected(rejection)) => {
                    let (key, id) = (&desired.key, step.id());
                    tracing::warn!(cluster = %key, error = rejection.message, "write is refused");
                    let noted = rejection.clone();
                    ctx.refusals.writes.note(key, &id, noted, Instant::now());
                    observed.rejected.insert(id, rejection);
                    continue 'planning;
                }
                Err(error) => return Err(error),
            }
            done.push(step.clone());
        }
        return Ok(plan);
    }
}

async fn carry_out(
    ctx: &Context,
    cluster: &BrokerCluster,
    desired: &Desired,
    observed: &Observed,
    step: &Step,
    status: &mut BrokerClusterStatus,
) -> Result<(), ApplyError> {
    let what = step.words();
    let api = |source| failed(&what, source);
    let record = match step {
        Step::Record(record) => Some(record.clone()),
        Step::Bootstrap { .. }
        | Step::Steer { .. }
        | Step::Recover(_)
        | Step::BeginEmpty(..)
        | Step::Resume
        | Step::SetReplication(_)
        | Step::SetShards(_) => {
            let done = on_brokers(ctx, desired, observed, step).await;
            done.map_err(unanswered(&what))?
        }
        Step::CreateToken => {
            let token = new_token()?;
            return create_token(&ctx.client, desired, &token)
                .await
                .map_err(api);
        }
        Step::Apply(_) | Step::Remake { .. } | Step::Delete { .. } => {
            return objects::write(ctx, desired, observed, step).await;
        }
        Step::CreateAuthority
        | Step::AmendSecret(..)
        | Step::DeleteAuthority { .. }
        | Step::Certify { .. }
        | Step::RequireEncryption { .. } => {
            return certificates::apply(ctx, desired, observed, step)
                .await
                .map_err(api);
        }
        Step::Adopt { .. }
        | Step::AmendClaim(..)
        | Step::Release { .. }
        | Step::Resize { .. }
        | Step::DeleteClaim { .. } => {
            return on_claim(ctx, cluster, desired, step).await.map_err(api);
        }
        Step::TellVolume { .. }
        | Step::Annotate { .. }
        | Step::Refresh { .. }
        | Step::RestartPod { .. } => {
            return on_pod(ctx, cluster, desired, step).await.map_err(api);
        }
    };
    let Some(record) = record else { return Ok(()) };
    // No plan can do without status, so this is never a rejection.
    let written = write_record(ctx, cluster, &record, status).await;
    written.map_err(|source| ApplyError::Api { what, source })
}

fn failed(what: &str, source: kube::Error) -> ApplyError {
    if let kube::Error::Api(status) = &source
        && let Some(rejection) = Rejection::of(what, status.code, &status.message)
    {
        return ApplyError::Rejected(rejection);
    }
    if let kube::Error::Service(cause) = &source
        && let Some(Stripped(field)) = cause.downcast_ref()
    {
        return ApplyError::Rejected(Rejection::of_change(what, field));
    }
    let what = what.to_owned();
    ApplyError::Api { what, source }
}

fn unanswered(what: &str) -> impl FnOnce(Unanswered) -> ApplyError + use<> {
    let what = what.to_owned();
    |source| ApplyError::Broker { what, source }
}

/// Writes a record to status.
async fn write_record(
    ctx: &Context,
    cluster: &BrokerCluster,
    record: &Record,
    status: &mut BrokerClusterStatus,
) -> kube::Result<()> {
    let next = recorded(status, record, Timestamp::now());
    write_status(ctx, cluster, &next).await?;
    let before = std::mem::replace(status, next);
    announce(ctx, cluster, &before, record).await;
    Ok(())
}

/// Publishes an event for records that users should notice: a broker that is removed or replaced,
/// and the end of an operation.
async fn announce(
    ctx: &Context,
    cluster: &BrokerCluster,
    before: &BrokerClusterStatus,
    record: &Record,
) {
    let (reason, action, message) = match record {
        Record::Emptying { pod, message, .. } => (
            reasons::REMOVING_BROKER,
            "ScaleDown",
            format!("Removing pod {pod} once its copies of shards have moved: {message}"),
        ),
        Record::Replacing {
            pod,
            node_id,
            message,
        } => (
            reasons::REPLACING_NODE,
            "Replace",
            format!("Pod {pod} gets an empty disk in place of node {node_id}: {message}"),
        ),
        Record::Recovering { source, .. } => {
            let from = source.as_ref().map(|source| source.pod.as_str());
            let from = from.unwrap_or("their latest copies");
            let message = format!("Shards go on from {from}, as spec.recover orders");
            (reasons::RECOVERING_SHARDS, "Recover", message)
        }
        Record::Finished => {
            let Some(operation) = &before.operation else {
                return;
            };
            let of = operation.pod.as_ref().map(|pod| format!(" of pod {pod}"));
            let of = of.unwrap_or_default();
            let message = format!("Operation {}{of} has ended", operation.type_);
            (reasons::OPERATION_OVER, "Finish", message)
        }
        _ => return,
    };
    let note = Note {
        reason,
        action,
        message,
        related: None,
    };
    ctx.events.normal(cluster, note).await;
}

fn new_token() -> Result<Token, getrandom::Error> {
    let mut random = [0; Token::BYTES];
    getrandom::fill(&mut random)?;
    Ok(Token::from_random(random))
}

/// Creates the control Secret. Never overwrites one: a token that was created in the meantime
/// stays.
async fn create_token(client: &Client, desired: &Desired, token: &Token) -> kube::Result<()> {
    let api: Api<Secret> = Api::namespaced(client.clone(), &desired.key.namespace);
    let parameters = PostParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PostParams::default()
    };
    let secret = build::control_secret(desired, token);
    match api.create(&parameters, &secret).await {
        Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(()),
        other => other.map(drop),
    }
}

/// Carries out a step that calls brokers. Returns the record of a reply that later reconciliations
/// need.
async fn on_brokers(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    step: &Step,
) -> Result<Option<Record>, Unanswered> {
    match step {
        Step::Bootstrap { pod, founding } => {
            bootstrap(ctx, desired, observed, pod, founding).await?;
        }
        Step::Steer { act, node_id } => steer(ctx, desired, observed, *act, node_id).await?,
        Step::Resume => {
            let (token, all) = (
                control_token(ctx, desired).await?,
                addresses(&observed.pods),
            );
            let resumed = first_reply(&all, |at| ctx.backups.resume(at, &token)).await;
            resumed.map_err(|refusal| Unanswered(refusal.to_string()))?;
            tracing::info!(cluster = %desired.key, "hold has ended");
        }
        Step::SetReplication(copies) => {
            let token = control_token(ctx, desired).await?;
            let all = addresses(&observed.pods);
            first(&all, |at| ctx.brokers.set_replication(at, &token, *copies)).await?;
            return Ok(Some(Record::Replication(*copies)));
        }
        Step::SetShards(shards) => {
            let token = control_token(ctx, desired).await?;
            let all = addresses(&observed.pods);
            first(&all, |at| ctx.brokers.set_shards(at, &token, *shards)).await?;
            tracing::info!(cluster = %desired.key, shards, "number of shards is raised");
        }
        Step::BeginEmpty(Source { pod, node_id }, shards) => {
            let (at, token) = (address(observed, pod)?, control_token(ctx, desired).await?);
            ctx.brokers.begin_empty(at, &token, node_id, shards).await?;
            tracing::warn!(cluster = %desired.key, ?shards, "lost shards begin empty");
        }
        Step::Recover(source) => {
            let record = recover(ctx, desired, observed, source.as_ref()).await?;
            return Ok(Some(record));
        }
        _ => {}
    }
    Ok(None)
}

/// Sends the founding record to one broker, at the address that its pod had when it was observed.
async fn bootstrap(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    name: &str,
    founding: &FoundingStatus,
) -> Result<(), Unanswered> {
    let token = control_token(ctx, desired).await?;
    let address = address(observed, name)?;
    let id = &desired.cluster_id;
    tracing::info!(cluster = %desired.key, pod = name, "founding record is sent to a broker");
    ctx.brokers.bootstrap(address, &token, id, founding).await?;
    // Until now, the broker refused every topology, so the wait of the topology controller has
    // grown. Start with a short wait again.
    ctx.backoffs.reset(&("topology", desired.key.to_string()));
    ctx.bells.broker_founded(&desired.key);
    Ok(())
}

/// Asks the brokers to drain, cordon or forget a node. Any broker of the cluster can do it.
async fn steer(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    act: Act,
    node_id: &str,
) -> Result<(), Unanswered> {
    let token = control_token(ctx, desired).await?;
    let addresses = addresses(&observed.pods);
    tracing::info!(cluster = %desired.key, node_id, ?act, "brokers carry out an action on a node");
    first(&addresses, |at| ctx.brokers.act(at, &token, act, node_id)).await
}

/// Orders shards to continue without a majority. Returns the record of the brokers' reply.
async fn recover(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
    source: Option<&Source>,
) -> Result<Record, Unanswered> {
    let token = control_token(ctx, desired).await?;
    let reply = if let Some(Source { pod, node_id }) = source {
        let address = address(observed, pod)?;
        ctx.brokers.recover(address, &token, node_id).await?
    } else {
        let addresses = addresses(&observed.pods);
        first(&addresses, |at| ctx.brokers.restore(at, &token)).await?
    };
    tracing::warn!(cluster = %desired.key, ?source, ?reply, "recovery is ordered");
    Ok(replied(reply))
}

fn address(observed: &Observed, name: &str) -> Result<IpAddr, Unanswered> {
    let pod = observed.pods.iter().find(|pod| pod.name == name);
    let address = pod.and_then(|pod| pod.address);
    address.ok_or_else(|| Unanswered(format!("pod {name} has no address")))
}

async fn control_token(ctx: &Context, desired: &Desired) -> Result<Token, Unanswered> {
    let found = token(&ctx.client, &desired.key).await;
    let found = found.map_err(|error| Unanswered(crate::report(&error)))?;
    found.ok_or_else(|| Unanswered("there is no control token".to_owned()))
}

/// Carries out a step that changes a claim; does nothing for other steps.
async fn on_claim(
    ctx: &Context,
    cluster: &BrokerCluster,
    desired: &Desired,
    step: &Step,
) -> kube::Result<()> {
    match step {
        Step::Adopt {
            claim,
            id,
            node_id,
            heir,
        } => {
            let (node_id, heir) = (node_id.as_deref(), heir.as_deref());
            let marks = Marks { id, node_id, heir };
            claims::adopt(ctx, desired, claim, marks).await
        }
        Step::AmendClaim(claim, patch) => {
            merge::<PersistentVolumeClaim>(&ctx.client, &desired.key, claim, patch).await
        }
        Step::Release { claim, id } => {
            let (node_id, heir) = (None, None);
            let marks = Marks { id, node_id, heir };
            claims::adopt(ctx, desired, claim, marks).await
        }
        Step::Resize {
            reason,
            claim,
            uid,
            version,
            bytes,
            message,
        } => {
            let resizing = Resizing {
                reason,
                claim,
                uid,
                version,
                bytes: *bytes,
                message,
            };
            claims::resize(ctx, cluster, desired, resizing).await
        }
        Step::DeleteClaim { claim, uid } => {
            delete_claim(&ctx.client, desired, claim, uid.clone()).await
        }
        _ => Ok(()),
    }
}

/// Carries out a step that changes or deletes a pod; does nothing for other steps.
async fn on_pod(
    ctx: &Context,
    cluster: &BrokerCluster,
    desired: &Desired,
    step: &Step,
) -> kube::Result<()> {
    match step {
        Step::TellVolume {
            pod,
            uid,
            volume_id,
        } => {
            annotate_pod(
                &ctx.client,
                &desired.key,
                (pod, uid),
                (labels::VOLUME_ID, volume_id),
            )
            .await
        }
        Step::Refresh {
            pod,
            uid,
            access_hash,
        } => {
            let note = (labels::ACCESS_HASH, access_hash.as_str());
            annotate_pod(&ctx.client, &desired.key, (pod, uid), note).await
        }
        Step::Annotate {
            pod,
            uid,
            key,
            value,
        } => annotate_pod(&ctx.client, &desired.key, (pod, uid), (key, value)).await,
        Step::RestartPod { name, uid, message } => {
            let pod = pod_ref(&desired.key.namespace, name, uid);
            restart(ctx, cluster, pod, message).await
        }
        _ => Ok(()),
    }
}

/// Deletes a claim. Succeeds also if it is gone or has another uid: then it was deleted already.
async fn delete_claim(
    client: &Client,
    desired: &Desired,
    claim: &str,
    uid: String,
) -> kube::Result<()> {
    let namespace = &desired.key.namespace;
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    let parameters = DeleteParams::default().preconditions(Preconditions {
        uid: Some(uid),
        resource_version: None,
    });
    tracing::info!(namespace, claim, "claim is deleted");
    match api.delete(claim, &parameters).await {
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(()),
        other => other.map(drop),
    }
}

fn pod_ref(namespace: &str, name: &str, uid: &str) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Pod".to_owned()),
        namespace: Some(namespace.to_owned()),
        name: Some(name.to_owned()),
        uid: Some(uid.to_owned()),
        ..ObjectReference::default()
    }
}

/// Publishes an event, then deletes the pod for the StatefulSet to create it again. Background
/// deletion keeps the pod's address working until the broker has stopped. Succeeds also if the pod
/// is gone or has another uid: then it was deleted already.
async fn restart(
    ctx: &Context,
    cluster: &BrokerCluster,
    pod: ObjectReference,
    why: &str,
) -> kube::Result<()> {
    let name = pod.name.clone().unwrap_or_default();
    let namespace = pod.namespace.clone().unwrap_or_default();
    let parameters = DeleteParams::background().preconditions(Preconditions {
        uid: pod.uid.clone(),
        resource_version: None,
    });
    let note = Note {
        reason: reasons::RESTARTING_POD,
        action: "Restart",
        message: format!("Restarting pod {name}: {why}"),
        related: Some(pod),
    };
    ctx.events.normal(cluster, note).await;
    tracing::info!(namespace, pod = name, why, "pod is restarted");
    let api: Api<KubePod> = Api::namespaced(ctx.client.clone(), &namespace);
    match api.delete(&name, &parameters).await {
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(()),
        other => other.map(drop),
    }
}
