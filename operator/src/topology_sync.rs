//! Brings the queues and topics on a cluster's brokers up to what is declared, and reports the
//! result.
//!
//! Promises: every exchange produces a report, also if it fails; nothing is removed unless the
//! deletion of its resource is confirmed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::controller::Action;
use millrace_crds::{BrokerCluster, Queue, Topic};
use millrace_proto::v1::TopologyObject;
use sha2::{Digest, Sha256};

use crate::brokers::addresses;
use crate::brokers::facts::ClusterId;
use crate::context::Context;
use crate::figures::{Door, Findings};
use crate::names::{self, ClusterKey};
use crate::owner::is_foreign;
use crate::pods::pods;
use crate::stores::{Guarded, Stores, aims_at};
use crate::token::token;
use crate::topology::convert;
use crate::topology::declared::{Declared, resource_of};
use crate::topology::delta::{self, Candidate, Delta, Page, delta, pages};
use crate::topology::exchange::{self, Exchange, Looked, Pushed};
use crate::topology::removal::{
    Confirmed, Definitions, Frozen, confirm, data_since, definitions, is_returning,
};
use crate::topology::report::{BrokerContact, BrokerTopology, Refused, Report};
use crate::topology::subscriptions;
use crate::{labels, reasons};

/// Interval between exchanges when everything is applied. They find brokers that were restored from
/// older disks, which no event reports.
const RESYNC: Duration = Duration::from_secs(60);
/// Waits before an exchange is repeated because the topology had changed. Either two operators act
/// for a moment, or the broker that was asked had not caught up yet.
const CONFLICTS_MS: [u64; 2] = [50, 250];
/// Longest wait while shards have not applied everything: no event reports when they have, and
/// users wait for their changes.
const UNSETTLED_MAX: Duration = Duration::from_secs(15);
/// Longest wait while no broker answers. A broker can return without a change of its pod, and
/// should learn of deletions within a minute.
const UNREACHABLE_MAX: Duration = Duration::from_secs(30);
/// Waits between questions to a broker after a change was sent. Shards take a few syncs to apply
/// it, and a broker that does not lead the metadata shard learns of it from the leader.
const SETTLING_MS: [u64; 6] = [10, 20, 40, 80, 160, 320];

/// Why an exchange failed before a broker was called.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SyncError {
    #[error("cannot read what is needed to reach the broker")]
    Api(#[from] kube::Error),
}

/// Sends the declared queues and topics to a cluster's brokers, as far as possible now.
///
/// # Errors
/// When the API server fails. A broker that does not answer leads to a report, not to an error.
pub(crate) async fn reconcile(
    cluster: Arc<Guarded<BrokerCluster>>,
    ctx: Arc<Context>,
) -> Result<Action, SyncError> {
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let Ok(cluster) = &cluster.0 else {
        return Ok(Action::await_change());
    };
    if cluster.metadata.deletion_timestamp.is_some() {
        ctx.reports.forget(&key);
        ctx.departures.forget(&key);
        return Ok(Action::await_change());
    }
    if is_foreign(cluster, &ctx.us) {
        ctx.reports.forget(&key);
        ctx.samples.forget(&key);
        return Ok(Action::await_change());
    }
    let report = Arc::new(report(&ctx, &key, cluster).await?);
    let before = ctx.reports.put(key.clone(), Arc::clone(&report));
    if before.as_deref() != Some(&*report) {
        let reachable = report.answer().is_some();
        tracing::info!(cluster = %key, reachable, frozen = ?report.frozen, "report has changed");
        ctx.bells
            .report_changed(&key, before.as_deref(), &report, &ctx.stores);
    }
    Ok(Action::requeue(wait(
        &ctx,
        &key,
        before.as_deref(),
        &report,
    )))
}

/// Time until the next exchange if no event triggers one. It grows while the exchange fails or
/// makes no progress.
fn wait(ctx: &Context, key: &ClusterKey, before: Option<&Report>, report: &Report) -> Duration {
    let object = ("topology", key.to_string());
    let revisions = |report: &Report| {
        let answer = report.answer()?;
        Some((answer.revision, answer.applied_revision))
    };
    let gets_on = revisions(report).is_some() && before.and_then(revisions) != revisions(report);
    let is_done = report.is_settled() && report.frozen.is_none();
    if gets_on || is_done {
        ctx.backoffs.reset(&object);
    }
    let due = ctx.departures.due(key, Instant::now()).unwrap_or(RESYNC);
    if is_done {
        return due.min(RESYNC);
    }
    let pause = ctx.backoffs.fail(object).min(due);
    match report.answer() {
        Some(_) => pause.min(UNSETTLED_MAX),
        None => pause.min(UNREACHABLE_MAX),
    }
}

async fn report(
    ctx: &Context,
    key: &ClusterKey,
    cluster: &BrokerCluster,
) -> Result<Report, SyncError> {
    let unavailable = |message: String| Report::unavailable(reasons::BROKER_UNAVAILABLE, message);
    let id = cluster
        .status
        .as_ref()
        .and_then(|status| status.cluster_id.as_deref());
    let Some(id) = id.and_then(ClusterId::parse) else {
        return Ok(unavailable("the cluster has no id yet".to_owned()));
    };
    let pods = pods(&ctx.client, key).await?;
    let addresses = addresses(&pods);
    if cluster.spec.hibernate == Some(true) && pods.iter().all(|pod| pod.leaving) {
        return Ok(Report::unavailable(
            reasons::HIBERNATED,
            "the cluster hibernates",
        ));
    }
    if addresses.is_empty() {
        return Ok(unavailable("no broker pod runs".to_owned()));
    }
    let Some(token) = token(&ctx.client, key).await? else {
        let message = format!("Secret {} holds no token", key.control_secret());
        return Ok(Report::unavailable(reasons::CONTROL_TOKEN_MISSING, message));
    };
    let mut last = exchange::ExchangeError::Conflict;
    // One broker that answers is enough, because it forwards changes to the leader.
    for address in addresses {
        let trusting = ctx.brokers.trust(address, &token).await;
        let is_encrypted = trusting.is_some();
        let token = trusting.unwrap_or_else(|| token.clone());
        let url = match is_encrypted {
            true => names::encrypted_pod_url(address, ctx.control_port),
            false => names::pod_url(address, ctx.control_port),
        };
        let exchanged = match Exchange::open(&url, &token, &id) {
            Ok(exchange) => agree(ctx, key, cluster, &exchange).await,
            Err(failure) => Err(failure),
        };
        match exchanged {
            Ok(report) => {
                // Brokers without a certificate report the contents of queues only on the port for
                // clients.
                let url = match is_encrypted {
                    true => url,
                    false => names::pod_url(address, names::CLIENT_PORT),
                };
                if ctx.samples.open(key, Door { url, token }) {
                    ctx.bells.opened(key);
                }
                let serves = pods.iter().any(|pod| pod.ready && !pod.leaving);
                return Ok(Report { serves, ..report });
            }
            Err(failure) => last = failure,
        }
    }
    Ok(match last {
        exchange::ExchangeError::Unavailable { reason, message } => {
            Report::unavailable(reason, message)
        }
        exchange::ExchangeError::Conflict | exchange::ExchangeError::Behind { .. } => {
            unavailable(last.to_string())
        }
    })
}

/// Runs an exchange, and repeats it at most twice if the topology changed during it.
async fn agree(
    ctx: &Context,
    key: &ClusterKey,
    cluster: &BrokerCluster,
    exchange: &Exchange<'_>,
) -> Result<Report, exchange::ExchangeError> {
    for wait_ms in CONFLICTS_MS {
        match converse(ctx, key, cluster, exchange).await {
            Err(exchange::ExchangeError::Conflict) => {}
            other => return other,
        }
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
    }
    converse(ctx, key, cluster, exchange).await
}

/// Reads the broker's topology, sends the difference, and reads the topology again. The caller sets
/// `serves` in the report.
async fn converse(
    ctx: &Context,
    key: &ClusterKey,
    cluster: &BrokerCluster,
    exchange: &Exchange<'_>,
) -> Result<Report, exchange::ExchangeError> {
    let declared = declared(ctx, key);
    let before = ctx.reports.of(key);
    let newest = before.as_deref().map_or(0, Report::known_revision);
    let known = before.as_deref().and_then(Report::answer);
    let looked = look(exchange, known, newest).await?;
    let Delta {
        mut upserts,
        candidates,
        barred,
    } = delta(&ctx.stores.scope, &declared, &looked.answer);
    let mut resent_at = sent_in_vain(before.as_deref(), &looked);
    let seems_same = upserts.is_empty() && candidates.is_empty() && resent_at.is_none();
    if seems_same && !agrees(&declared, &looked) {
        tracing::info!(cluster = %key, "digests differ, all objects are sent again");
        upserts = delta::everything(&declared);
        resent_at = Some(looked.digest.clone());
    }
    upserts.extend(barred.iter().cloned());
    let served = looked.answer.served();
    let (removals, frozen) = match confirmed(ctx, key, cluster, candidates, served).await {
        Ok(Confirmed { gone, frozen }) => (gone, frozen),
        Err(frozen) => (Vec::new(), Some(frozen)),
    };
    let frozen = frozen.map(|frozen| frozen.told());
    if upserts.is_empty() && removals.is_empty() {
        return Ok(Report {
            sent: looked.answer.revision,
            broker: BrokerContact::Answered(looked.answer),
            serves: false,
            refused: BTreeMap::new(),
            duplicates: declared.duplicates,
            unsent: 0,
            resent_at,
            frozen,
        });
    }
    tracing::info!(
        cluster = %key, upserts = upserts.len(), removals = removals.len(), "topology is sent"
    );
    let known = before.as_deref().map(|report| &report.refused);
    let pages = ordered(known, upserts, removals);
    let pushed = subscriptions::push(exchange, &looked.answer, pages).await?;
    let Pushed {
        revision,
        mut refused,
        unsent,
    } = freeze(exchange, pushed, barred).await?;
    for object in unsent.iter().flat_map(|page| &page.upserts) {
        let refusal = refusal(known, object).cloned();
        refused.extend(refusal.map(|refusal| (object.address.clone(), refusal)));
    }
    let answer = settled(exchange, revision).await?;
    made_empty(ctx, key, &looked.answer, &answer);
    Ok(Report {
        broker: BrokerContact::Answered(answer),
        sent: revision,
        serves: false,
        refused,
        duplicates: declared.duplicates,
        unsent: unsent.iter().map(Page::len).sum(),
        resent_at,
        frozen,
    })
}

/// The broker's digest if it is the same as when all objects were last sent again, which was
/// therefore useless. `None` after an upgrade of the broker, because the new version may store
/// fields that the old one ignored.
fn sent_in_vain(before: Option<&Report>, looked: &Looked) -> Option<Vec<u8>> {
    let before = before?;
    let is_same = before.answer()?.version == looked.answer.version;
    let digest = before.resent_at.clone().filter(|_| is_same)?;
    (digest == looked.digest).then_some(digest)
}

/// Orders the pages: objects that were refused before come last, so that finding them again does
/// not use up the calls for new ones.
fn ordered(
    known: Option<&BTreeMap<String, Refused>>,
    upserts: Vec<TopologyObject>,
    removals: Vec<Candidate>,
) -> VecDeque<Page> {
    let (again, new) = upserts
        .into_iter()
        .partition(|object| refusal(known, object).is_some());
    let mut ordered = pages(new, removals);
    ordered.extend(pages(again, Vec::new()));
    ordered
}

/// Removes objects from namespaces that the cluster no longer accepts. Before that, the broker
/// stores that their messages must be kept.
async fn freeze(
    exchange: &Exchange<'_>,
    pushed: Pushed,
    barred: Vec<TopologyObject>,
) -> Result<Pushed, exchange::ExchangeError> {
    let is_taken = |it: &TopologyObject| !pushed.refused.contains_key(&it.address);
    let taken = barred.into_iter().filter(is_taken);
    let removals: Vec<Candidate> = taken.map(Candidate::of).collect();
    if removals.is_empty() || !pushed.unsent.is_empty() {
        return Ok(pushed);
    }
    let frozen = exchange.push(pushed.revision, pages(Vec::new(), removals));
    Ok(Pushed {
        revision: frozen.await?.revision,
        ..pushed
    })
}

/// Records that new queues and topics are empty, so that their first status shows figures.
fn made_empty(ctx: &Context, key: &ClusterKey, before: &BrokerTopology, after: &BrokerTopology) {
    let cluster = ctx.stores.clusters.get(&key.object_ref());
    let level = cluster.and_then(|it| it.0.as_ref().ok()?.status.as_ref()?.feature_level);
    let made = after.objects.keys();
    let made = made.filter(|address| !before.objects.contains_key(*address));
    let nothing = |address: &String| {
        let kind = resource_of(address)?.kind;
        Some((address.clone(), Findings::nothing(kind).at_level(level)))
    };
    ctx.samples.made(key, made.filter_map(nothing));
}

/// The broker's earlier refusal of an object, if it was about the same generation.
fn refusal<'a>(
    known: Option<&'a BTreeMap<String, Refused>>,
    object: &TopologyObject,
) -> Option<&'a Refused> {
    let refusal = known?.get(&object.address)?;
    (refusal.generation == object.generation).then_some(refusal)
}

/// Reads the broker's topology, and waits until its revision is at least `known`. A difference
/// computed from an outdated topology would be refused, or changes would be overlooked.
async fn look(
    exchange: &Exchange<'_>,
    before: Option<&BrokerTopology>,
    known: u64,
) -> Result<Looked, exchange::ExchangeError> {
    let looked = look_until(exchange, before, |answer| answer.revision >= known).await?;
    let shown = looked.answer.revision;
    if shown < known {
        return Err(exchange::ExchangeError::Behind { shown, known });
    }
    Ok(looked)
}

/// Reads the broker's topology once all shards have applied it, or after a short wait. A report of
/// each intermediate state would cause a write to every resource.
async fn settled(
    exchange: &Exchange<'_>,
    sent: u64,
) -> Result<BrokerTopology, exchange::ExchangeError> {
    let is_done = |answer: &BrokerTopology| answer.revision >= sent && answer.is_settled();
    Ok(look_until(exchange, None, is_done).await?.answer)
}

/// Reads the broker's topology until `is_enough` accepts it, at most seven times; then returns the
/// last one.
async fn look_until(
    exchange: &Exchange<'_>,
    known: Option<&BrokerTopology>,
    is_enough: impl Fn(&BrokerTopology) -> bool,
) -> Result<Looked, exchange::ExchangeError> {
    let mut looked = exchange.look(known).await?;
    for wait_ms in SETTLING_MS {
        if is_enough(&looked.answer) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        looked = exchange.look(Some(&looked.answer)).await?;
    }
    Ok(looked)
}

/// The queues and topics that the watched resources declare for a cluster.
pub(crate) fn declared(ctx: &Context, key: &ClusterKey) -> Declared {
    let Stores { topics, queues, .. } = &ctx.stores;
    let candidates = |home: &str| ctx.stores.candidates(&key.namespace, home);
    let mut declared = Declared::default();
    let aim = |topic: &Guarded<Topic>| aims_at(topic, &key.namespace);
    declared.add::<Topic>(key, candidates, topics.state_filter(aim));
    let aim = |queue: &Guarded<Queue>| aims_at(queue, &key.namespace);
    declared.add::<Queue>(key, candidates, queues.state_filter(aim));
    declared
}

/// Whether the broker's digest matches what is declared. Returns true if that cannot be decided,
/// because the broker serves other objects, too, which its digest includes.
fn agrees(declared: &Declared, looked: &Looked) -> bool {
    if looked.digest.is_empty() || !serves_exactly(declared, &looked.answer) {
        return true;
    }
    let mut hash = Sha256::new();
    for encoded in convert::encoded(&declared.objects) {
        hash.update(encoded);
    }
    hash.finalize().as_slice() == looked.digest
}

fn serves_exactly(declared: &Declared, answer: &BrokerTopology) -> bool {
    let own_dead_letters = |address: &str| address.split('/').count() > 3;
    let served = answer
        .objects
        .iter()
        .filter(|(address, held)| !held.orphaned && !own_dead_letters(address))
        .map(|(address, _)| address);
    served.eq(declared.objects.keys())
}

/// Returns those candidates whose resources were certainly deleted, so that the brokers may remove
/// them now. `served` is the number of objects that the brokers serve: if a large share of them
/// would go, a user has to confirm it.
async fn confirmed(
    ctx: &Context,
    key: &ClusterKey,
    cluster: &BrokerCluster,
    candidates: Vec<Candidate>,
    served: usize,
) -> Result<Confirmed, Frozen> {
    if !ctx.departures.is_lull(key, &candidates, Instant::now()) || candidates.is_empty() {
        return Ok(Confirmed::default());
    }
    let candidates = match definitions(&ctx.client).await? {
        Definitions::Established { youngest } => {
            let data_since = data_since(&ctx.client, key).await?;
            if is_returning(youngest, data_since, Timestamp::now()) {
                return Err(Frozen::Returning);
            }
            candidates
        }
        Definitions::Leaving(name) => return Err(Frozen::Definitions(name)),
        Definitions::Unreadable => ctx.departures.long(key, &candidates, Instant::now()),
    };
    if candidates.is_empty() {
        return Ok(Confirmed::default());
    }
    let uid = cluster.uid().unwrap_or_default();
    let Confirmed { gone, frozen } = confirm(&ctx.client, key, &uid, candidates).await?;
    let word = cluster.annotations().get(labels::CONFIRM_REMOVAL);
    let word = word.map(String::as_str);
    let judged = ctx
        .departures
        .judge(key, gone, served, word, Instant::now());
    let unconfirmed = judged.many.map(|many| Frozen::Many {
        cluster: key.clone(),
        many,
    });
    Ok(Confirmed {
        gone: judged.gone,
        frozen: unconfirmed.or(frozen),
    })
}

#[cfg(test)]
mod tests;
