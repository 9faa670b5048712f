//! A model of the machines and the scheduler.

use std::collections::BTreeSet;

use millrace_operator::cluster::facts::{Absence, Placement};
use serde_json::Value;

use super::{Disk, Machine, World};

const FULL: &str = "full";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Volumes {
    Local,
    Attachable,
}

impl World {
    /// Puts each broker on the machine that has this letter.
    pub(crate) fn place(&mut self, machines: &str, volumes: Volumes) {
        self.log.push(format!("* {volumes:?} on {machines}"));
        self.volumes = volumes;
        for ((ordinal, pod), host) in self.pods.iter_mut().zip(machines.chars()) {
            (pod.uid, pod.machine) = (format!("pod-{ordinal}"), Some(host.into()));
            self.disks.get_mut(ordinal).unwrap().host = Some(host.into());
        }
        self.hosts = machines.chars().map(String::from).collect();
        self.tick(usize::MAX);
    }

    pub(crate) fn add_machine(&mut self) {
        self.log.push("* a machine is added".to_owned());
        self.next_id += 1;
        self.hosts.insert(format!("new-{}", self.next_id));
    }

    /// Adds a machine that looks usable, and that the scheduler never chooses.
    pub(crate) fn add_full_machine(&mut self) {
        self.hosts.insert(FULL.to_owned());
    }

    /// Number of different machines with a broker.
    pub(crate) fn machines_in_use(&self) -> usize {
        let hosts = self.pods.values().filter_map(|pod| pod.machine.as_ref());
        hosts.collect::<BTreeSet<_>>().len()
    }

    /// Checks that no machine is free while brokers share one, unless a move was tried.
    pub(crate) fn assert_spread(&self) {
        let has_tried = self.log.iter().any(|it| it == "record spreading None");
        let most = self.hosts.len().min(self.pods.len());
        assert!(self.machines_in_use() == most || self.pods.len() < 3 || has_tried);
    }

    /// Checks that no broker waits for a deleted Node, unless the others need it or are in trouble.
    pub(crate) fn assert_healed(&self) {
        let waits = |(ordinal, disk): (&u32, &Disk)| {
            self.pods.contains_key(ordinal) && self.may_give_up(&disk.claim.name)
        };
        let is_stuck = |(ordinal, disk): (&u32, &Disk)| {
            let trouble = self.pods.get(ordinal).and_then(|it| it.trouble.as_ref());
            trouble.is_some() && !self.is_stranded(disk)
        };
        let is_led = self
            .brokers
            .view()
            .is_some_and(|it| it.leaderless().is_empty());
        assert!(!self.disks.iter().any(waits) || self.disks.iter().any(is_stuck) || !is_led);
    }

    /// Takes the machine of a broker away, and returns the ordinals of all disks on it.
    pub(super) fn power_off(&mut self, ordinal: u32) -> Vec<u32> {
        let Some(host) = self.disks.get(&ordinal).and_then(|it| it.host.clone()) else {
            return vec![ordinal];
        };
        self.hosts.remove(&host);
        if self.hosts.is_empty() {
            self.add_machine();
        }
        let on_it = self.disks.iter();
        let on_it = on_it.filter(|(_, it)| it.host.as_ref() == Some(&host));
        on_it.map(|(ordinal, _)| *ordinal).collect()
    }

    /// Scores as the scheduler does: each pod on a machine counts for its own rule, and for that of
    /// the new pod if it selects it. Ties fall on any machine.
    pub(super) fn schedule(&self, template: &Value) -> Option<String> {
        let rules = &template["spec"]["affinity"]["podAntiAffinity"];
        let term = &rules["preferredDuringSchedulingIgnoredDuringExecution"][0]["podAffinityTerm"];
        let ignored = term["labelSelector"]["matchExpressions"][0]["values"].as_array();
        let is_ignored = |name: &str| ignored.into_iter().flatten().any(|it| it == name);
        let penalty = |host: &&String| -> u32 {
            let on_it = self.pods.values();
            let on_it = on_it.filter(|pod| pod.machine.as_ref() == Some(*host));
            on_it.map(|pod| 2 - u32::from(is_ignored(&pod.name))).sum()
        };
        let hosts = self.hosts.iter().filter(|it| *it != FULL);
        let hosts = hosts.cycle().skip(self.next_id as usize);
        hosts.take(self.hosts.len()).min_by_key(penalty).cloned()
    }

    pub(super) fn placement(&self) -> Placement {
        let mut placement = Placement {
            usable: self.hosts.clone(),
            ..Placement::default()
        };
        for disk in self.disks.values() {
            let uid = &disk.claim.uid;
            let reach = placement.reach.entry(uid.clone()).or_default();
            if self.volumes == Volumes::Attachable {
                reach.clone_from(&self.hosts);
            }
            if self.is_stranded(disk) {
                let before = self.observed.placement.stranded.get(uid);
                let absence = before.cloned().unwrap_or_else(|| Absence {
                    machine: disk.host.clone().unwrap_or_default(),
                    since: self.observed.now,
                });
                placement.stranded.insert(uid.clone(), absence);
            }
        }
        placement
    }

    /// True if `spec.replaceLostAfter` allows the deletion of a claim now.
    pub(super) fn may_give_up(&self, claim: &str) -> bool {
        let disk = self.disks.values().find(|it| it.claim.name == claim);
        let disk = disk.unwrap();
        let Some(absence) = self.observed.placement.stranded.get(&disk.claim.uid) else {
            return false;
        };
        let gone_for = self.observed.now.duration_since(absence.since);
        let mut needed = self.brokers.shards_of(&disk.node_id).into_iter().chain([0]);
        Some(gone_for.unsigned_abs()) >= self.desired.replace_lost_after
            && needed.all(|shard| self.brokers.leader(shard).is_some())
    }

    fn is_stranded(&self, disk: &Disk) -> bool {
        self.desired.replace_lost_after.is_some()
            && !self.desired.hibernates
            && self.volumes == Volumes::Local
            && disk.machine == Machine::Deleted
            && disk.claim.volume.is_there()
    }
}
