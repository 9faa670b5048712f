//! Reads Nodes and PersistentVolumes, to learn where a broker can go and whether its volume is
//! stranded. Needs cluster-wide rights. A healthy cluster whose brokers are spread causes no read,
//! except for the check of those rights with `spec.replaceLostAfter`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};

use super::desired::Desired;
use super::facts::{Absence, Claim, Observed, Placement, Said};
use super::sharing;
use crate::context::Context;
use crate::scope::Scope;

mod selectors;

use selectors::{NAME_FIELD, can_attach, pins, takes_broker};

/// Nodes in one response, and responses in one reconciliation: a Node can have tens of kilobytes.
const PAGE_NODES: u32 = 100;
const PAGES_MAX: usize = 10;

/// # Errors
/// When the API server fails. A missing right is part of the result.
pub(super) async fn read(
    ctx: &Context,
    desired: &Desired,
    observed: &Observed,
) -> kube::Result<Placement> {
    if ctx.stores.scope != Scope::All && desired.replace_lost_after.is_none() {
        return Ok(Placement::default());
    }
    let reader = PlacementReader {
        nodes: Api::all(ctx.client.clone()),
        volumes: Api::all(ctx.client.clone()),
        desired,
        observed,
    };
    let mut placement = match reader.read().await {
        Err(kube::Error::Api(status)) if status.is_forbidden() => Placement {
            is_forbidden: true,
            ..Placement::default()
        },
        other => other?,
    };
    let (absences, now) = (&ctx.refusals.absences, Instant::now());
    let before = absences.of(&desired.key, now);
    absences.clear(&desired.key);
    for (uid, absence) in &mut placement.stranded {
        absence.since = before.get(uid).copied().unwrap_or(absence.since);
        absences.note(&desired.key, uid, absence.since, now);
    }
    Ok(placement)
}

struct PlacementReader<'a> {
    nodes: Api<Node>,
    volumes: Api<PersistentVolume>,
    desired: &'a Desired,
    observed: &'a Observed,
}

impl PlacementReader<'_> {
    async fn read(&self) -> kube::Result<Placement> {
        let (desired, observed) = (self.desired, self.observed);
        let mut placement = Placement::default();
        if desired.replace_lost_after.is_some() && !desired.hibernates {
            self.check_rights().await?;
            placement.stranded = self.stranded().await?;
        }
        if desired.replicas_asked < sharing::BROKERS_MIN || sharing::pairs(desired, observed) == 0 {
            return Ok(placement);
        }
        let usable = self.usable().await?;
        placement.usable = usable.iter().map(Node::name_any).collect();
        let is_due = observed.status.iter().any(|it| it.spreading.is_some());
        for claim in observed.claims.iter().filter(|_| is_due) {
            if let Some(volume) = self.volume(claim).await? {
                let within = usable.iter().filter(|node| can_attach(&volume, node));
                let within: BTreeSet<String> = within.map(Node::name_any).collect();
                placement.reach.insert(claim.uid.clone(), within);
            }
        }
        Ok(placement)
    }

    /// A missing right has to show before the day on which a machine is lost.
    async fn check_rights(&self) -> kube::Result<()> {
        self.nodes.list(&ListParams::default().limit(1)).await?;
        if let Some(claim) = self.observed.claims.first() {
            self.volume(claim).await?;
        }
        Ok(())
    }

    async fn stranded(&self) -> kube::Result<BTreeMap<String, Absence>> {
        let mut stranded = BTreeMap::new();
        for claim in &self.observed.claims {
            let pod = self.desired.key.pod(claim.ordinal);
            let said = self.observed.brokers.get(&pod);
            if said.and_then(Said::node_id).is_some() {
                continue;
            }
            if let Some(volume) = self.volume(claim).await?
                && let Some(machine) = self.lost_machine(&volume).await?
            {
                let since = self.observed.now;
                stranded.insert(claim.uid.clone(), Absence { machine, since });
            }
        }
        Ok(stranded)
    }

    /// Names the Nodes that a volume is pinned to, if none of them exists.
    async fn lost_machine(&self, volume: &PersistentVolume) -> kube::Result<Option<String>> {
        let Some(pins) = pins(volume) else {
            return Ok(None);
        };
        for (key, value) in &pins {
            // A storage driver labels a Node only once it runs there.
            if self.nodes.get_opt(value).await?.is_some() {
                return Ok(None);
            }
            let labelled = ListParams::default().labels(&format!("{key}={value}"));
            if *key != NAME_FIELD && !self.nodes.list(&labelled).await?.items.is_empty() {
                return Ok(None);
            }
        }
        let names: Vec<&str> = pins.iter().map(|(_, value)| *value).collect();
        Ok(Some(names.join(", ")))
    }

    /// Nodes that would take a broker. Stops reading once one of them has none.
    async fn usable(&self) -> kube::Result<Vec<Node>> {
        let taken = sharing::by_machine(self.desired, self.observed);
        let labels = self.desired.node_selector.iter();
        let labels: Vec<String> = labels.map(|(key, it)| format!("{key}={it}")).collect();
        let mut page = ListParams::default().limit(PAGE_NODES);
        page.label_selector = (!labels.is_empty()).then(|| labels.join(","));
        let mut usable = Vec::new();
        for _ in 0..PAGES_MAX {
            let listed = self.nodes.list(&page).await?;
            let nodes = listed.items.into_iter();
            usable.extend(nodes.filter(|node| takes_broker(self.desired, node)));
            page.continue_token = listed.metadata.continue_.filter(|it| !it.is_empty());
            let is_free = |node: &Node| !taken.contains_key(node.name_any().as_str());
            if page.continue_token.is_none() || usable.iter().any(is_free) {
                break;
            }
        }
        Ok(usable)
    }

    async fn volume(&self, claim: &Claim) -> kube::Result<Option<PersistentVolume>> {
        match claim.bound_to.as_deref() {
            None | Some("") => Ok(None),
            Some(name) => self.volumes.get_opt(name).await,
        }
    }
}
