//! An administrator who does what the conditions say, and nothing else.

use millrace_operator::reasons;
use serde_json::{Value, json};

use super::{Machine, World};

impl World {
    /// Follows the conditions until they name no further action.
    pub(crate) fn repair(&mut self) {
        for _ in 0..40 {
            self.settle();
            if self.obey().is_none() {
                return;
            }
        }
        panic!("the conditions ask for actions without end");
    }

    /// Deletes the Nodes of the machines that are lost.
    pub(crate) fn delete_nodes(&mut self) {
        self.log.push("* lost Nodes are deleted".to_owned());
        let lost = self
            .disks
            .values_mut()
            .filter(|it| it.machine == Machine::Dead);
        lost.for_each(|it| it.machine = Machine::Deleted);
    }

    /// Takes one action; `None` if the conditions name none.
    pub(crate) fn obey(&mut self) -> Option<()> {
        let [ready, stable] = ["Ready", "Stable"].map(|it| self.condition(it).clone());
        let text = format!("{} {}", ready.message, stable.message);
        let between = |start: &str, end: &str| Some(text.split_once(start)?.1.split_once(end)?.0);
        if let Some(patch) = between(" -p '", "'") {
            let owner =
                between("node ", " is ").filter(|_| ready.reason == reasons::LOSS_UNCONFIRMED);
            self.given_up.extend(owner.map(str::to_owned));
            let patch: Value = serde_json::from_str(patch).unwrap();
            let mut order = self.spec["recover"].clone();
            for (key, value) in patch["spec"]["recover"].as_object().unwrap() {
                order[key] = value.clone();
            }
            self.set("recover", order);
        } else if text.contains("out-of-service") {
            self.delete_nodes();
        } else if let Some(id) = between("good, add ", " to spec.replaceNodes") {
            self.log.push(format!("* replace {id}"));
            self.desired.replace_nodes.push(id.to_owned());
        } else if let Some(ordinal) = between("good, delete PVC data-orders-", " ") {
            self.lose_volume(ordinal.parse().unwrap());
        } else if text.contains(reasons::IMAGE_UNAVAILABLE) {
            self.set("image", json!("millrace:corrected"));
        } else if text.contains("until spec.hibernate is removed") {
            self.set("hibernate", Value::Null);
        } else if text.contains(reasons::STORAGE_CLASS_MISSING) {
            self.set_class("corrected");
        } else if text.contains("maintenance window") {
            self.set("update", json!({}));
        } else if text.contains("it serves, and only a lost node") {
            self.log
                .push("* nodes that serve are not named any more".to_owned());
            self.desired
                .replace_nodes
                .retain(|id| !self.brokers.up.contains(id));
        } else {
            return None;
        }
        Some(())
    }

    /// Checks that all work is done, and that the cluster is stable unless data is truly lost.
    pub(crate) fn assert_repaired(&self) {
        match self.has_lost_data() {
            true => assert_eq!(self.says("Stable"), ("False", reasons::DATA_LOST)),
            false => assert_eq!(self.says("Stable"), ("True", reasons::SETTLED)),
        }
        let has = |type_| self.status().conditions.iter().any(|it| it.type_ == type_);
        assert_eq!(
            (has("Stalled"), has("Reconciling")),
            (self.has_lost_data(), false)
        );
        if self.brokers.view().is_none() {
            return assert_eq!(self.says("Ready"), ("False", reasons::DATA_LOST));
        }
        assert_eq!(self.says("Ready").0, "True");
        assert_eq!(self.status().operation, None);
        assert_eq!(self.status().moving_to_storage_class, None);
        assert_eq!(self.pods.len(), self.desired.replicas as usize);
        for (ordinal, pod) in &self.pods {
            assert!(
                pod.ready && pod.image.ends_with(&self.desired.image.name),
                "{pod:?}"
            );
            // A claim that was retained at a scale-down keeps its class.
            let claim = &self.disks[ordinal].claim;
            assert!(claim.class == self.desired.disk.class || self.retained.contains(&claim.uid));
            let node = &self.brokers.nodes[&self.disks[ordinal].node_id];
            assert!(
                !node.is_drained && !node.is_cordoned,
                "{}: {node:?}",
                pod.name
            );
        }
    }
}
