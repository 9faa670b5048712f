//! Runs the real planner and status against a model of Kubernetes and of the brokers. Every step is
//! checked: no second bootstrap, and no deletion of an only copy that a person has not confirmed.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::SignedDuration;
use millrace_crds::BrokerClusterStatus;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{self, Claim, Observed, Pod, PodTrouble, Rejection, Said};
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::{Record, Step, plan, question, replied};
use millrace_operator::cluster::status::{Inputs, Outcome, recorded, status};
use millrace_operator::{condition, labels, reasons};
use serde_json::{Value, json};

use crate::statuses::says;
use crate::support::{
    FRESH_ID, claim_of, claimless, converged, node, pod_of, validated, volume, with_spec, words,
};

mod api_server;
mod brokers;
mod machines;
mod person;

pub(crate) use api_server::Rule;
use brokers::{Brokers, SHARDS};
pub(crate) use machines::Volumes;

/// An image that cannot be pulled.
pub(crate) const BAD_IMAGE: &str = "millrace:missing";
/// A StorageClass whose claims get no volume.
pub(crate) const BAD_CLASS: &str = "missing";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Machine {
    Runs,
    /// Its Node still exists, so its pod never finishes stopping.
    Dead,
    Deleted,
}

struct Disk {
    claim: Claim,
    node_id: String,
    machine: Machine,
    /// Name of the machine; `None` if each disk has one of its own.
    host: Option<String>,
}

pub(crate) struct World {
    pub(crate) brokers: Brokers,
    pub(crate) observed: Observed,
    pub(crate) desired: Desired,
    spec: Value,
    disks: BTreeMap<u32, Disk>,
    pods: BTreeMap<u32, Pod>,
    /// The machines that run; empty if each disk has one of its own.
    hosts: BTreeSet<String>,
    volumes: Volumes,
    next_id: u32,
    /// Nodes whose only copies a person has given up.
    given_up: BTreeSet<String>,
    /// Uids of the claims that have been beyond `spec.replicas`.
    retained: BTreeSet<String>,
    /// What the API server refuses and changes.
    rules: Vec<Rule>,
    log: Vec<String>,
}

impl World {
    /// A stable cluster that has adopted its claims.
    pub(crate) fn new(replicas: u32, own_replication: usize) -> Self {
        let spec = json!({
            "replicas": replicas, "auth": { "mode": "Open" }, "config": { "shards": SHARDS },
        });
        let desired = validated(&with_spec(spec.clone()), claimless());
        let observed = converged(&desired);
        let disk = |claim: &Claim| Disk {
            claim: claim.clone(),
            node_id: node(claim.ordinal),
            machine: Machine::Runs,
            host: None,
        };
        let ids: Vec<String> = (0..replicas).map(node).collect();
        let mut world = Self {
            brokers: Brokers::found(&ids, own_replication),
            disks: (0..).zip(observed.claims.iter().map(disk)).collect(),
            pods: (0..).zip(observed.pods.clone()).collect(),
            hosts: BTreeSet::new(),
            volumes: Volumes::Local,
            next_id: 10,
            given_up: BTreeSet::new(),
            retained: BTreeSet::new(),
            rules: Vec::new(),
            log: vec![format!(
                "{replicas} brokers, own replication {own_replication}"
            )],
            observed,
            desired,
            spec,
        };
        world.tick(usize::MAX);
        world
    }

    pub(crate) fn set(&mut self, field: &str, value: Value) {
        self.log.push(format!("* spec.{field} = {value}"));
        self.spec[field] = value;
        let desired = validated(&with_spec(self.spec.clone()), claimless());
        let before = std::mem::replace(&mut self.desired, desired);
        self.desired.replace_nodes = before.replace_nodes;
    }

    pub(crate) fn set_class(&mut self, class: &str) {
        let mut storage = self.spec["storage"].clone();
        storage["storageClassName"] = json!(class);
        self.set("storage", storage);
    }

    /// Adds the node that status shows for a pod to `spec.replaceNodes`.
    pub(crate) fn replace(&mut self, ordinal: u32) {
        let node = self.status().nodes.get(ordinal as usize);
        let node_id = node.and_then(|node| node.node_id.clone());
        self.log.push(format!("* replace {node_id:?}"));
        self.desired.replace_nodes.extend(node_id);
    }

    pub(crate) fn lose_pod(&mut self, ordinal: u32) {
        self.log.push(format!("* pod {ordinal} is deleted"));
        self.pods
            .entry(ordinal)
            .and_modify(|pod| pod.leaving = true);
    }

    pub(crate) fn lose_volume(&mut self, ordinal: u32) {
        self.log.push(format!("* claim {ordinal} is deleted"));
        self.disks
            .entry(ordinal)
            .and_modify(|it| it.claim.leaving = true);
        self.lose_pod(ordinal);
    }

    pub(crate) fn lose_machine(&mut self, ordinal: u32) {
        self.log.push(format!("* machine {ordinal} is lost"));
        for ordinal in self.power_off(ordinal) {
            self.disks
                .entry(ordinal)
                .and_modify(|it| it.machine = Machine::Dead);
            self.lose_pod(ordinal);
        }
    }

    pub(crate) fn status(&self) -> &BrokerClusterStatus {
        self.observed.status.as_ref().unwrap()
    }

    pub(crate) fn says(&self, type_: &str) -> (&str, &str) {
        says(self.status(), type_)
    }

    pub(crate) fn condition(&self, type_: &str) -> &Condition {
        condition::find(&self.status().conditions, type_).unwrap()
    }

    /// True if some shard has no voter with a disk that works, and cannot begin empty.
    pub(crate) fn has_lost_data(&self) -> bool {
        let can_begin = self.brokers.feature_level >= 5 && self.brokers.view().is_some();
        let works = |id: &String| {
            self.disks
                .values()
                .any(|it| it.node_id == *id && it.machine == Machine::Runs)
        };
        self.brokers
            .voters
            .range(1..)
            .any(|(_, voters)| !voters.iter().any(works) && (voters.len() > 1 || !can_begin))
    }

    /// Runs until nothing has changed for longer than the operator's time limits.
    pub(crate) fn settle(&mut self) {
        let mut quiet = 0;
        for _ in 0..200 {
            let before = (self.log.len(), self.pods.clone(), self.brokers.view());
            self.tick(usize::MAX);
            let is_same = before == (self.log.len(), self.pods.clone(), self.brokers.view());
            quiet = if is_same { quiet + 1 } else { 0 };
            match quiet {
                0 => {}
                1 => self.observed.now += SignedDuration::from_secs(120),
                _ => return,
            }
        }
        panic!("the operator never comes to rest");
    }

    /// Lets Kubernetes and the brokers move on, and reconciles once. The operator is killed if it
    /// has more than `steps_max` steps.
    pub(crate) fn tick(&mut self, steps_max: usize) {
        self.observed.now += SignedDuration::from_secs(5);
        self.run_pods();
        let beyond = self.disks.range(self.desired.replicas..);
        self.retained
            .extend(beyond.map(|(_, it)| it.claim.uid.clone()));
        self.run_brokers();
        self.observe();
        let second = self.observed.now.as_second().unsigned_abs();
        if second.is_multiple_of(Rejection::SECONDS) {
            self.observed.rejected.clear();
        }
        let mut observed = self.observed.clone();
        let Some(outcome) = self.reconcile(&mut observed, steps_max) else {
            self.observed.rejected.clear();
            self.observed.receipts.clear();
            return self.log.push("* the operator is killed".to_owned());
        };
        let inputs = Inputs {
            previous: self.status(),
            generation: 1,
            desired: Some(&self.desired),
            observed: Some(&observed),
            outcome: &outcome,
            report: None,
        };
        self.observed.status = Some(status(inputs, observed.now));
    }

    /// Plans again after each refused write, as the operator does. `None` if it is killed.
    fn reconcile(&mut self, observed: &mut Observed, steps_max: usize) -> Option<Outcome> {
        let mut done = Vec::new();
        'planning: loop {
            let plan = plan(&self.desired, observed);
            for (step, message) in plan.steps.iter().zip(words(&plan)) {
                if done.contains(step) {
                    continue;
                }
                if done.len() == steps_max {
                    return None;
                }
                if let Some(rejection) = self.rejection(step) {
                    let before = observed.rejected.insert(step.id(), rejection);
                    assert_eq!(before, None, "a refused write is repeated at once");
                    self.observed.rejected.clone_from(&observed.rejected);
                    continue 'planning;
                }
                if self.apply(step).is_none() {
                    let reason = reasons::BROKER_UNAVAILABLE;
                    return Some(Outcome::Failed { reason, message });
                }
                self.log.push(message);
                done.push(step.clone());
            }
            return Some(Outcome::done(&plan));
        }
    }

    fn run_pods(&mut self) {
        let key = (Kind::StatefulSet, "orders".to_owned());
        let Some(set) = self.observed.objects.get(&key).cloned() else {
            return;
        };
        self.disks
            .retain(|at, it| !it.claim.leaving || self.pods.contains_key(at));
        for ordinal in 0..9 {
            let is_wanted = Some(u64::from(ordinal)) < set["spec"]["replicas"].as_u64();
            if let Some(pod) = self.pods.get_mut(&ordinal) {
                let is_stopped = pod.leaving && self.disks[&ordinal].machine != Machine::Dead;
                pod.leaving |= !is_wanted;
                if is_stopped {
                    self.pods.remove(&ordinal);
                }
            } else if is_wanted {
                self.create_pod(ordinal, &set);
            }
        }
    }

    fn create_pod(&mut self, ordinal: u32, set: &Value) {
        let template = &set["spec"]["template"];
        let class = set["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"].as_str();
        let hash = template["metadata"]["annotations"][labels::TEMPLATE_HASH].as_str();
        let image = template["spec"]["containers"][0]["image"].as_str();
        self.next_id += 1;
        let host = self.schedule(template);
        let disk = self.disks.entry(ordinal).or_insert_with(|| Disk {
            claim: Claim {
                uid: format!("claim-{}", self.next_id),
                created_at: Some(self.observed.now),
                node_id: None,
                volume: volume(self.desired.disk.bytes >> 30),
                class: class.map(str::to_owned),
                ..claim_of(ordinal, FRESH_ID)
            },
            node_id: node(self.next_id),
            machine: Machine::Runs,
            host: host.clone(),
        });
        if disk.claim.class.as_deref() == Some(BAD_CLASS) {
            (disk.claim.volume.given, disk.machine, disk.host) = (0, Machine::Deleted, None);
        } else if self.volumes == Volumes::Attachable {
            (disk.machine, disk.host) = (Machine::Runs, host);
        }
        let reason = match disk.machine {
            Machine::Runs => image
                .is_some_and(|it| it.ends_with(BAD_IMAGE))
                .then_some(reasons::IMAGE_UNAVAILABLE),
            Machine::Dead | Machine::Deleted => Some(reasons::POD_UNSCHEDULABLE),
        };
        let mut pod = Pod {
            uid: format!("pod-{}", self.next_id),
            created_at: Some(self.observed.now),
            revision: set["status"]["updateRevision"].as_str().map(str::to_owned),
            image: image.unwrap().to_owned(),
            machine: disk.host.clone().filter(|_| disk.machine == Machine::Runs),
            volume_id: Some(disk.claim.uid.clone()),
            trouble: reason.map(|reason| PodTrouble {
                reason,
                message: reason.to_owned(),
            }),
            ..pod_of(ordinal, hash.unwrap())
        };
        if self.rules.iter().any(|it| matches!(it, Rule::StripPods)) {
            pod.template_hash = None;
        }
        self.pods.insert(ordinal, pod);
    }

    /// A broker starts one tick after its pod was created.
    fn run_brokers(&mut self) {
        let now = Some(self.observed.now);
        let runs = |pod: &Pod| !pod.leaving && pod.trouble.is_none() && pod.created_at != now;
        let running = self.pods.iter().filter(|(_, pod)| runs(pod));
        self.brokers.up = running
            .map(|(at, _)| self.disks[at].node_id.clone())
            .collect();
        self.brokers.place();
        for (ordinal, pod) in &mut self.pods {
            let id = &self.disks[ordinal].node_id;
            if runs(pod) {
                self.brokers.join(*ordinal, id);
            }
            pod.ready = runs(pod) && self.brokers.is_ready(id);
        }
    }

    fn observe(&mut self) {
        let said = |(ordinal, pod): (&u32, &Pod)| {
            let Disk {
                node_id, machine, ..
            } = &self.disks[ordinal];
            let node_id = node_id.clone();
            let said = if pod.trouble.is_some() && *machine != Machine::Runs {
                return None;
            } else if !self.brokers.up.contains(&node_id) {
                Said::Nothing("no answer".to_owned())
            } else if self.brokers.nodes.contains_key(&node_id) {
                let cluster_id = FRESH_ID.to_owned();
                Said::Member {
                    node_id,
                    cluster_id,
                    room: None,
                    outdated: Vec::new(),
                    applied: Default::default(),
                }
            } else {
                Said::Empty { node_id }
            };
            Some((pod.name.clone(), said))
        };
        self.observed.brokers = self.pods.iter().filter_map(said).collect();
        self.observed.pods = self.pods.values().cloned().collect();
        for (ordinal, pod) in self.pods.keys().zip(&mut self.observed.pods) {
            let class = &self.disks[ordinal].claim.class;
            if class.as_deref() == Some(BAD_CLASS) && *class == self.desired.disk.class {
                let reason = reasons::STORAGE_CLASS_MISSING;
                let message = reason.to_owned();
                pod.trouble = Some(PodTrouble { reason, message });
            }
        }
        self.observed.claims = self.disks.values().map(|it| it.claim.clone()).collect();
        self.observed.placement = self.placement();
        self.observed.view = self.brokers.view();
        self.observed.answer = None;
        let question = question(&self.desired, &self.observed);
        self.observed.answer = question.and_then(|it| Some((it.clone(), self.brokers.ask(&it)?)));
    }

    /// `None` if the step fails.
    fn apply(&mut self, step: &Step) -> Option<()> {
        match step {
            Step::Record(record) => self.record(record),
            Step::Apply(object) => self.store(object),
            Step::Adopt {
                claim,
                node_id,
                heir,
                ..
            } => {
                let claim = &mut self.disk(claim).claim;
                (claim.node_id, claim.heir) = (node_id.clone(), heir.clone());
            }
            Step::Release { claim, .. } => self.disk(claim).claim.node_id = None,
            Step::DeleteClaim { claim, .. } => self.delete_claim(claim),
            Step::RestartPod { name, .. } => {
                self.pods
                    .values_mut()
                    .find(|pod| pod.name == *name)?
                    .leaving = true;
            }
            Step::Steer { act, node_id } => self.brokers.act(*act, node_id)?,
            Step::Recover(Some(source)) => {
                self.brokers.up.get(&source.node_id)?;
                let reply = self.brokers.recover(&source.node_id);
                self.record(&replied(reply));
            }
            Step::Delete { kind, name, .. } => {
                drop(self.observed.objects.remove(&(*kind, name.clone())))
            }
            Step::BeginEmpty(host, shards) => {
                for shard in shards {
                    let old = self.brokers.begin_empty(&host.node_id, *shard)?;
                    assert!(self.given_up.contains(&old), "shard {shard} begins empty");
                }
            }
            Step::Remake { object, .. } if self.can_update(object) => self.store(object),
            Step::Remake { object, .. } => {
                self.observed
                    .objects
                    .remove(&(object.kind, object.name.clone()));
            }
            Step::Bootstrap { .. } => panic!("a cluster that had data begins empty"),
            other => panic!("unexpected: {other:?}"),
        }
        Some(())
    }

    fn delete_claim(&mut self, claim: &str) {
        let is_given_up = self.may_give_up(claim);
        self.disk(claim).claim.leaving = true;
        let id = self.disk(claim).node_id.clone();
        assert!(
            self.desired.replace_nodes.contains(&id)
                || self.brokers.shards_of(&id).is_empty()
                || is_given_up,
            "{claim} had replicas, and no person has named its node"
        );
        for shard in self.brokers.shards_of(&id) {
            let voters = &self.brokers.voters[&shard];
            let has_copy = |disk: &Disk| !disk.claim.leaving && voters.contains(&disk.node_id);
            assert!(
                self.disks.values().any(has_copy) || self.given_up.contains(&id),
                "{claim} had the only copy of shard {shard}"
            );
        }
    }

    fn record(&mut self, record: &Record) {
        self.observed.status = Some(recorded(self.status(), record, self.observed.now));
    }

    fn disk(&mut self, claim: &str) -> &mut Disk {
        self.disks
            .values_mut()
            .find(|it| it.claim.name == claim)
            .unwrap()
    }
}

impl Drop for World {
    /// Prints the history of a test that fails.
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.log.join("; "));
            println!("{:?}\n{:?}", self.brokers.voters, self.status().operation);
            for it in
                ["Ready", "Stable"].map(|type_| condition::find(&self.status().conditions, type_))
            {
                println!("{:?}", it.map(|it| (&it.reason, &it.message)));
            }
        }
    }
}
