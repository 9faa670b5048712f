//! Counts the brokers that share a machine. Only those within `spec.replicas` count. Pure.

use std::collections::BTreeMap;

use super::desired::Desired;
use super::facts::{Observed, Pod};

/// Fewer brokers stop with the loss of any machine, wherever they are.
pub(super) const BROKERS_MIN: u32 = 3;

/// The pods on each machine.
pub(super) fn by_machine<'a>(
    desired: &Desired,
    observed: &'a Observed,
) -> BTreeMap<&'a str, Vec<&'a Pod>> {
    let mut machines = BTreeMap::<_, Vec<_>>::new();
    for pod in observed.pods.iter().filter(|pod| !pod.leaving) {
        let ordinal = desired.key.ordinal(&pod.name);
        let stays = ordinal.is_some_and(|it| it < desired.replicas_asked);
        if let Some(machine) = pod.machine.as_deref().filter(|_| stays) {
            machines.entry(machine).or_default().push(pod);
        }
    }
    machines
}

/// True if every broker has a machine.
pub(super) fn is_placed(desired: &Desired, observed: &Observed) -> bool {
    let placed = by_machine(desired, observed).into_values().flatten();
    placed.count() == desired.replicas_asked as usize
}

/// Number of pairs of brokers that share a machine. Every useful move lowers it.
pub(super) fn pairs(desired: &Desired, observed: &Observed) -> i32 {
    let machines = by_machine(desired, observed).into_values();
    let pairs: usize = machines.map(|it| it.len() * (it.len() - 1) / 2).sum();
    i32::try_from(pairs).unwrap_or(i32::MAX)
}

/// Each pod with each usable machine on which it would have fewer neighbours.
pub(super) fn moves<'a>(desired: &Desired, observed: &'a Observed) -> Vec<(&'a Pod, &'a str)> {
    let machines = by_machine(desired, observed);
    let mut moves = Vec::new();
    for target in &observed.placement.usable {
        let there = machines.get(target.as_str()).map_or(0, Vec::len);
        let crowded = machines.values().filter(|pods| pods.len() > there + 1);
        moves.extend(crowded.flatten().map(|pod| (*pod, target.as_str())));
    }
    moves
}
