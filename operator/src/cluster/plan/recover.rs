//! Recovers shards that have lost a majority of their replicas, for good or because disks were
//! restored from copies. Pure.
//!
//! Promises: nothing happens without an order in `spec.recover`. Its value `confirm` is valid only
//! for the present disks, and only once. The order is recorded before the brokers get it, and they
//! get no other order before this one is complete: if two brokers continued alone, there would be
//! two different histories. The brokers refuse an order while enough of them answer.

use k8s_openapi::jiff::SignedDuration;
use millrace_crds::{OperationStatus, RecoveryStatus};

use super::only_copies::renewable;
use super::repair::{finish, numbers, steerable};
use super::{Plan, Record, Source, Step, Waiting, replace};
use crate::cluster::desired::Desired;
use crate::cluster::facts::{Leader, Observed, Reply, Said, Shard, View};
use crate::cluster::losses::{has_no_data, is_lost, report, surviving};
use crate::{hash, reasons};

/// Value of `status.operation.type` during a recovery.
pub const RECOVER: &str = "Recover";

/// Values of `status.recovery.state`.
pub mod state {
    /// The order is recorded, and perhaps sent to the broker.
    pub const ORDERED: &str = "Ordered";
    /// The brokers carry the order out.
    pub const ACCEPTED: &str = "Accepted";
    /// The shards have leaders.
    pub const DONE: &str = "Done";
    /// The brokers have refused the order, or the disk to recover from is gone.
    pub const REFUSED: &str = "Refused";
}

/// Time that the shards have to elect leaders. After that, an order without an answer is repeated,
/// and one that was accepted counts as done: if shards still have no leader then, they may need an
/// order for another broker.
const LED_WITHIN: SignedDuration = SignedDuration::from_secs(60);

/// Time that a new pod has to answer. Until then, status names no command that would go on without
/// its disk.
pub(super) const STARTS_WITHIN: SignedDuration = SignedDuration::from_secs(120);

/// Shards that have lost a majority of their replicas, and the pods that have some of them.
struct Loss {
    /// The shards; empty for all.
    shards: Vec<u32>,
    /// Pods whose disks lack nothing that their brokers had stored.
    sound: Vec<String>,
    /// Pods whose disks are older than what their brokers had stored.
    old: Vec<String>,
    /// Pods that do not answer. Their disks may have later entries than all others.
    silent: Vec<String>,
    /// True if a node is lost for good, so that the brokers cannot compare all copies.
    lacks_a_node: bool,
}

/// The next step of a recovery; `None` if no shard has lost a majority.
pub(super) fn recover(desired: &Desired, observed: &Observed) -> Option<Plan> {
    let is_open = recovery(observed).is_some_and(|it| it.finished_at.is_none());
    if let Some(operation) = under_way(observed).filter(|_| is_open) {
        return Some(go_on(desired, observed, operation));
    }
    let Some(loss) = loss(desired, observed) else {
        under_way(observed)?;
        return steerable(observed).map(|_| finish(desired, observed));
    };
    let confirm = confirm(observed);
    let waits = |message: String| {
        let reason = reasons::RECOVERY_NEEDED;
        Plan::waiting(Waiting { reason, message })
    };
    let Some(order) = desired.recover.as_ref().filter(|it| it.confirm == confirm) else {
        return Some(waits(loss.words(desired, observed, &confirm)));
    };
    let source = match &order.from {
        None => None,
        Some(pod) => {
            let Some(Said::Member { node_id, .. }) = observed.brokers.get(pod) else {
                return Some(waits(format!(
                    "spec.recover.from is {pod:?}, which is no pod that answers with a disk of the \
                     cluster"
                )));
            };
            let (pod, node_id) = (pod.clone(), node_id.clone());
            Some(Source { pod, node_id })
        }
    };
    let record = Record::Recovering {
        source: source.clone(),
        confirm,
    };
    let restart = source
        .as_ref()
        .and_then(|it| restart_of_learner(observed, it));
    let next = restart.unwrap_or(Step::Recover(source));
    Some(Plan::of(vec![Step::Record(record), next]))
}

/// A replica without a vote believes in its last leader until it restarts, and so ignores an order.
/// [`go_on`] sends the order afterwards.
fn restart_of_learner(observed: &Observed, source: &Source) -> Option<Step> {
    let metadata = observed.view.as_ref()?.shards.get(&0)?;
    let pod = observed.pods.iter().find(|pod| pod.name == source.pod)?;
    let is_due = metadata.leader == Leader::Nobody && !metadata.voters.contains(&source.node_id);
    is_due.then(|| Step::RestartPod {
        name: pod.name.clone(),
        uid: pod.uid.clone(),
        message: "its copy of the cluster metadata has no vote, and is recovered".to_owned(),
    })
}

/// Why `spec.recover` has no effect; `None` if it is absent, was carried out, or may be.
pub(in crate::cluster) fn objection(desired: &Desired, observed: &Observed) -> Option<String> {
    let order = desired.recover.as_ref()?;
    let last = recovery(observed);
    if let Some(last) = last.filter(|last| last.confirm == order.confirm) {
        let message = last.message.as_deref().unwrap_or_default();
        let is_refused = last.state == state::REFUSED;
        return is_refused.then(|| format!("spec.recover was refused: {message}"));
    }
    let is_needed = loss(desired, observed).is_some()
        || replace::is_confirmed(desired, observed)
        || renewable(desired, observed).is_some_and(|it| it.is_confirmed(desired));
    (!is_needed).then(|| {
        "spec.recover has no effect: no shard is known to have lost a majority of its replicas. \
         Remove it"
            .to_owned()
    })
}

/// The record that follows from a broker's reply.
#[must_use]
pub fn replied(reply: Reply) -> Record {
    match reply {
        Reply::Accepted(message) => Record::RecoveryAccepted { message },
        Reply::Refused(message) => Record::RecoveryOver {
            state: state::REFUSED,
            message: Some(message),
        },
    }
}

fn recovery(observed: &Observed) -> Option<&RecoveryStatus> {
    observed.status.as_ref()?.recovery.as_ref()
}

/// The recorded recovery.
fn under_way(observed: &Observed) -> Option<&OperationStatus> {
    let operation = observed.status.as_ref()?.operation.as_ref();
    operation.filter(|operation| operation.type_ == RECOVER)
}

/// Continues a recorded recovery until the shards have leaders.
fn go_on(desired: &Desired, observed: &Observed, operation: &OperationStatus) -> Plan {
    let source = operation.pod.clone().zip(operation.node_id.clone());
    let source = source.map(|(pod, node_id)| Source { pod, node_id });
    let is_late = observed.now.duration_since(operation.started_at.0) >= LED_WITHIN;
    let is_accepted = recovery(observed).is_some_and(|it| it.state == state::ACCEPTED);
    let standing = match &source {
        Some(Source { pod, node_id }) if is_lost(desired, observed, node_id) => {
            Progress::Other(format!("pod {pod} has lost the disk that the order names"))
        }
        Some(source) => of_source(observed, source),
        None if loss(desired, observed).is_some() => Progress::Old,
        None => Progress::GoneOn,
    };
    match standing {
        Progress::Away(why) => waits(why),
        Progress::Other(why) => over(state::REFUSED, Some(why)),
        // The last operator may have stopped before it sent the order, or the answer was lost.
        Progress::Old if !is_accepted || is_late => Plan::of(vec![Step::Recover(source)]),
        Progress::Old => waits("the brokers with the chosen copies start again".to_owned()),
        Progress::GoneOn if is_led(desired, observed, source.as_ref()) => over(state::DONE, None),
        Progress::GoneOn if !is_late => waits("the shards elect leaders".to_owned()),
        Progress::GoneOn if !is_accepted && loss(desired, observed).is_some() => {
            Plan::of(vec![Step::Recover(source)])
        }
        Progress::GoneOn => over(state::DONE, None),
    }
}

/// True if the shards that an order concerns have leaders.
fn is_led(desired: &Desired, observed: &Observed, source: Option<&Source>) -> bool {
    let waits = |shard: &Shard| {
        shard.leader == Leader::Nobody && source.is_none_or(|it| shard.voters.contains(&it.node_id))
    };
    steerable(observed).is_some()
        && surviving(desired, observed).is_some_and(|view| !view.shards.values().any(waits))
}

/// Progress of the brokers with an order to recover.
enum Progress {
    /// The broker to recover from does not answer. Contains the reason.
    Away(String),
    /// The pod has another disk than the one that the order names. Contains the explanation.
    Other(String),
    /// Some disks to recover from still have replicas that do not vote, so the order was not
    /// carried out.
    Old,
    /// The brokers continue from their disks, but may not have elected leaders yet.
    GoneOn,
}

fn of_source(observed: &Observed, source: &Source) -> Progress {
    let pod = &source.pod;
    match observed.brokers.get(pod) {
        None | Some(Said::Nothing(_)) => Progress::Away(match trouble(observed, pod) {
            Some(why) => why.to_owned(),
            None => format!("pod {pod} starts again, and goes on from its disk"),
        }),
        Some(said) if said.node_id() != Some(&source.node_id) => Progress::Other(format!(
            "pod {pod} has another disk than when it was ordered"
        )),
        Some(said) if said.outdated().is_empty() => Progress::GoneOn,
        Some(_) => Progress::Old,
    }
}

/// Why a pod does not start, if Kubernetes says so.
fn trouble<'a>(observed: &'a Observed, name: &str) -> Option<&'a str> {
    let pod = observed.pods.iter().find(|pod| pod.name == name)?;
    Some(&pod.trouble.as_ref()?.message)
}

fn waits(message: String) -> Plan {
    let reason = reasons::RECOVERING;
    Plan::waiting(Waiting { reason, message })
}

fn over(state: &'static str, message: Option<String>) -> Plan {
    Plan::of(vec![Step::Record(Record::RecoveryOver { state, message })])
}

/// Finds shards that cannot elect a leader any more, even if all silent brokers come back. `None`
/// while that is not certain.
fn loss(desired: &Desired, observed: &Observed) -> Option<Loss> {
    let view = surviving(desired, observed);
    let shards = match &view {
        Some(view) => Some(stuck(desired, observed, view)).filter(|it| !it.is_empty())?,
        None if has_lost_all(desired, observed) => Vec::new(),
        None => return None,
    };
    let mut nodes = observed.view.iter().flat_map(|view| view.nodes.keys());
    let mut loss = Loss {
        shards,
        sound: Vec::new(),
        old: Vec::new(),
        silent: Vec::new(),
        lacks_a_node: nodes.any(|node_id| is_lost(desired, observed, node_id)),
    };
    // One order recovers the shards of one broker, and the metadata shard has to be first. If all
    // its voters are lost, the copy of any member will do.
    let first = view.as_ref().zip(loss.shards.first());
    let voters = first.map(|(view, number)| &view.shards[number].voters);
    let voters = voters.filter(|all| !all.iter().all(|it| is_lost(desired, observed, it)));
    for ordinal in 0..desired.replicas {
        let pod = desired.key.pod(ordinal);
        match observed.brokers.get(&pod) {
            Some(Said::Member { node_id, .. })
                if voters.is_some_and(|it| !it.contains(node_id)) => {}
            Some(Said::Member { outdated, .. }) if outdated.is_empty() => loss.sound.push(pod),
            Some(Said::Member { .. }) => loss.old.push(pod),
            _ if has_no_data(desired, observed, ordinal) => loss.lacks_a_node = true,
            _ => loss.silent.push(pod),
        }
    }
    Some(loss)
}

/// Shards without a leader that have too few voters left to elect one.
fn stuck(desired: &Desired, observed: &Observed, view: &View) -> Vec<u32> {
    let is_stuck = |number: u32, shard: &Shard| {
        let cannot_vote = |node_id: &&String| {
            report(observed, node_id).is_some_and(|said| said.outdated().contains(&number))
                || is_lost(desired, observed, node_id)
        };
        let lost = shard.voters.iter().filter(cannot_vote).count();
        shard.leader == Leader::Nobody && lost > 0 && lost * 2 >= shard.voters.len()
    };
    let shards = view.shards.iter();
    let stuck = shards.filter(|(number, shard)| is_stuck(**number, shard));
    stuck.map(|(number, _)| *number).collect()
}

/// Whether a majority of the brokers that had votes have old, empty or lost disks. Other brokers
/// that do not answer may have all of theirs.
fn has_lost_all(desired: &Desired, observed: &Observed) -> bool {
    let (mut voters, mut lost) = (0, 0);
    for ordinal in 0..desired.replicas {
        let pod = &desired.key.pod(ordinal);
        let (votes, is_lost) = match observed.brokers.get(pod) {
            _ if has_no_data(desired, observed, ordinal) => {
                (has_voted(observed, pod), has_voted(observed, pod))
            }
            said => (true, said.is_some_and(|said| !said.outdated().is_empty())),
        };
        voters += usize::from(votes);
        lost += usize::from(is_lost);
    }
    lost > 0 && voters - lost <= voters / 2
}

/// Whether the last known node in a pod had a vote, according to status.
fn has_voted(observed: &Observed, pod: &str) -> bool {
    let nodes = observed.status.iter().flat_map(|status| &status.nodes);
    let mut nodes = nodes.filter(|node| node.pod == pod);
    nodes.any(|node| node.votes.is_some_and(|votes| votes > 0))
}

/// The value that confirms a recovery. It depends on the disks and on the last recovery, so that
/// each loss needs a new confirmation.
fn confirm(observed: &Observed) -> String {
    let claims = observed.claims.iter();
    let disks: Vec<&str> = claims.map(|claim| claim.uid.as_str()).collect();
    let last = recovery(observed).map(|last| (&last.confirm, &last.finished_at));
    hash::of_json(&(disks, last))
}

/// The command that sets `spec.recover`.
pub(super) fn command(desired: &Desired, from: Option<&str>, confirm: &str) -> String {
    let (name, namespace) = (&desired.key.name, &desired.key.namespace);
    let from = match (from, &desired.recover) {
        (Some(pod), _) => format!("\"from\": \"{pod}\", "),
        // A merge patch would keep the pod of the last order.
        (None, Some(_)) => "\"from\": null, ".to_owned(),
        (None, None) => String::new(),
    };
    format!(
        "kubectl patch brokercluster {name} -n {namespace} --type merge \
         -p '{{\"spec\": {{\"recover\": {{{from}\"confirm\": \"{confirm}\"}}}}}}'"
    )
}

/// Whether a pod was created a short time ago, so that its broker may still answer.
fn starts(observed: &Observed, name: &str) -> bool {
    let pod = observed.pods.iter().find(|pod| pod.name == name);
    let created_at = pod.and_then(|pod| pod.created_at);
    created_at.is_some_and(|at| observed.now.duration_since(at) < STARTS_WITHIN)
}

/// The pod to which a broker's refusal refers for a later replica.
fn pod_with_later_replica<'a>(observed: &'a Observed, refusal: &str) -> Option<&'a String> {
    let (before, _) = refusal.split_once(" has a later replica")?;
    let node_id = before.rsplit(' ').next()?;
    let has_it = |said: &Said| said.node_id().is_some_and(|it| it == node_id);
    let mut brokers = observed.brokers.iter();
    brokers.find_map(|(pod, said)| has_it(said).then_some(pod))
}

impl Loss {
    /// Explains the loss, and names the command that orders the recovery. The command comes first,
    /// because long messages are cut.
    fn words(&self, desired: &Desired, observed: &Observed, confirm: &str) -> String {
        let shards = match self.shards.as_slice() {
            [] => "the shards have".to_owned(),
            shards => format!("shards {} have", numbers(shards.iter().copied())),
        };
        let starting = self.silent.iter().filter(|pod| starts(observed, pod));
        let starting: Vec<&str> = starting.map(String::as_str).collect();
        if !starting.is_empty() {
            return format!(
                "{shards} lost a majority of their replicas, to empty disks or old copies. Pods \
                 that start may have more: {}. When they have answered, this message says how to \
                 go on",
                starting.join(", ")
            );
        }
        let explained = self.silent.iter().map(|pod| match trouble(observed, pod) {
            Some(why) => format!("{pod} ({why})"),
            None => pod.clone(),
        });
        let silent = explained.collect::<Vec<_>>().join(", ");
        let last = recovery(observed).filter(|last| last.state == state::REFUSED);
        let refusal = last.and_then(|last| last.message.as_deref());
        let later = refusal.and_then(|why| pod_with_later_replica(observed, why));
        let Some(first) = later.or(self.sound.first()).or(self.old.first()) else {
            return format!(
                "{shards} lost a majority of their replicas, and no broker that answers has one. \
                 Start these: {silent}"
            );
        };
        // If all copies are available, the brokers find the latest ones by themselves.
        let is_whole = self.silent.is_empty() && !self.lacks_a_node;
        let (what, from) = match is_whole {
            true => ("their latest copies".to_owned(), None),
            false => (format!("what {first} has"), Some(first.as_str())),
        };
        let mut words = vec![format!(
            "{shards} lost a majority of their replicas, to empty disks or old copies. To go on \
             from {what}, and lose what came later: {}",
            command(desired, from, confirm)
        )];
        if !is_whole && self.sound.is_empty() && self.old.len() > 1 {
            let old = self.old.join(", ");
            words.push(format!("Name the pod with the latest copy, of {old}"));
        }
        if !self.silent.is_empty() {
            words.push(format!("Start these first, which may have more: {silent}"));
        }
        if let Some(why) = refusal {
            words.push(format!("The last order was refused: {why}"));
        }
        words.join(". ")
    }
}
