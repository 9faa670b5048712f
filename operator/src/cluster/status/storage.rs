//! Decides the condition `StorageOK` and the disk fields in status. Pure.
//!
//! Messages contain no figures that change all the time, because status would then be written at
//! every check.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use millrace_crds::{NodeStatus, Size};

use super::Inputs;
use crate::cluster::desired::Desired;
use crate::cluster::disks;
use crate::cluster::facts::{Claim, Observed, Room};
use crate::cluster::size::size;
use crate::condition::{Truth, Verdict, find};
use crate::reasons::{self, condition};

/// Status shows a new disk usage only if it differs by this many percentage points. Smaller steps
/// would cause a write whenever messages come and go.
const USED_STEP_PERCENT: i32 = 5;

/// Decides the condition `StorageOK`. Keeps the previous one if the disks were not observed.
pub(super) fn verdict(inputs: Inputs<'_>) -> Verdict {
    let verdict = |truth, reason: &str, message: &str| {
        Verdict::new(condition::STORAGE_OK, truth, reason, message)
    };
    let Some((desired, observed)) = inputs.desired.zip(inputs.observed) else {
        let message = "the disks were not checked yet";
        let before: &[Condition] = &inputs.previous.conditions;
        return find(before, condition::STORAGE_OK)
            .and_then(Verdict::again)
            .unwrap_or_else(|| verdict(Truth::Unknown, reasons::API_FAILED, message));
    };
    let brokers = size(desired, observed);
    let used = observed.claims.iter();
    let used = used.filter(|claim| claim.ordinal < brokers && claim.volume.is_there());
    let mut troubles: Vec<DiskTrouble> = used
        .filter_map(|claim| trouble(desired, observed, claim))
        .collect();
    troubles.sort_by_key(|trouble| trouble.rank);
    let Some(first) = troubles.first() else {
        let message = "every disk has the size that it should, and free space";
        return verdict(Truth::True, reasons::SETTLED, message);
    };
    let messages: Vec<&str> = troubles.iter().map(|it| it.message.as_str()).collect();
    verdict(Truth::False, first.reason, &messages.join("; "))
}

/// Why a disk in use is still smaller than `spec.storage.size`.
pub(super) fn too_small(desired: &Desired, observed: &Observed) -> Option<(&'static str, String)> {
    let is_small = |it: &&Claim| {
        it.ordinal < desired.replicas && (1..desired.disk.bytes).contains(&it.volume.given)
    };
    let small = observed.claims.iter().filter(is_small);
    let troubles = small.filter_map(|claim| growth(desired, observed, claim));
    troubles
        .min_by_key(|it| it.rank)
        .map(|it| (it.reason, it.message))
}

/// A problem of one disk.
struct DiskTrouble {
    /// Severity: the problem with the lowest rank determines the reason of the condition.
    rank: u8,
    reason: &'static str,
    message: String,
}

/// The most severe problem of a disk. For a full disk, the message also says why it does not grow.
fn trouble(desired: &Desired, observed: &Observed, claim: &Claim) -> Option<DiskTrouble> {
    let growth = growth(desired, observed, claim);
    let room = disks::room(desired, observed, claim);
    let Some(Room { reserve, .. }) = room.filter(|room| room.free < room.reserve) else {
        return growth;
    };
    let pod = desired.key.pod(claim.ordinal);
    let reserve = Size::of_bytes(reserve);
    let next = growth.map_or_else(
        || "raise spec.storage.size, or acknowledge or purge messages".to_owned(),
        |growth| growth.message,
    );
    let message = format!(
        "the disk of pod {pod} is full, publishes are refused: less than the reserve of {} is \
         free; {next}",
        reserve.as_str()
    );
    Some(DiskTrouble {
        rank: 0,
        reason: reasons::DISK_FULL,
        message,
    })
}

/// Advice on how to cancel a growth that cannot succeed.
const TAKE_BACK: &str = "lower spec.storage.size (or autoExpand.max) again";

/// Advice for disks that their driver expands only while no pod uses them. All pods have to be
/// removed, because a pending pod counts as a user, too.
const OFFLINE: &str = "its driver expands it only while no pod uses it: set spec.hibernate until \
                       the PVCs have grown";

/// The problem of a disk that should grow; `None` if it has the size that it should.
fn growth(desired: &Desired, observed: &Observed, claim: &Claim) -> Option<DiskTrouble> {
    /// Words by which the API server reports an exceeded quota.
    const QUOTA: &str = "exceeded quota";
    let trouble = |rank, reason, message| {
        Some(DiskTrouble {
            rank,
            reason,
            message,
        })
    };
    let (name, volume) = (&claim.name, &claim.volume);
    let has = Size::of_bytes(volume.given);
    let has = has.as_str();
    if let Some(refusal) = observed.refused.get(&claim.uid) {
        let wanted = Size::of_bytes(refusal.bytes);
        let (wanted, said) = (wanted.as_str(), &refusal.message);
        return if refusal.bytes < volume.asked {
            let message = format!(
                "PVC {name} has {has} and keeps requesting more: Kubernetes before 1.32 does \
                 not allow a lower request ({said})"
            );
            trouble(2, reasons::GROWTH_REFUSED, message)
        } else if said.contains(QUOTA) {
            let message = format!(
                "PVC {name} stays at {has} and should have {wanted}: raise the quota, or \
                 {TAKE_BACK} ({said})"
            );
            trouble(2, reasons::QUOTA_EXCEEDED, message)
        } else {
            let message = format!(
                "PVC {name} stays at {has} and should have {wanted}: its StorageClass must have \
                 allowVolumeExpansion, and a driver that can; or {TAKE_BACK} ({said})"
            );
            trouble(2, reasons::GROWTH_REFUSED, message)
        };
    }
    let wanted = volume.size().max(desired.disk.bytes);
    if wanted > volume.given {
        let wanted = Size::of_bytes(wanted);
        let wanted = wanted.as_str();
        if let Some(why) = &volume.trouble {
            let help = match volume.is_offline {
                true => OFFLINE.to_owned(),
                false => format!("kubectl describe pvc {name} has the storage provider's events"),
            };
            let message = format!(
                "PVC {name} stays at {has} and should have {wanted}; {help}, or {TAKE_BACK}: \
                 {why}"
            );
            return trouble(1, reasons::GROWTH_FAILED, message);
        }
        let message = format!("PVC {name} grows from {has} to {wanted}");
        return trouble(4, reasons::GROWING, message);
    }
    disks::is_at_its_end(desired, observed, claim).then(|| DiskTrouble {
        rank: 3,
        reason: reasons::CEILING_REACHED,
        message: format!(
            "PVC {name} has {has} and fills up: raise spec.storage.autoExpand.max, or acknowledge \
             or purge messages"
        ),
    })
}

/// Size and used percentage of the disk of a pod. Keeps the previous percentage while the broker
/// does not report it, or when it has hardly changed.
pub(super) fn disk(
    desired: &Desired,
    observed: &Observed,
    pod: &str,
    before: Option<&NodeStatus>,
) -> (Option<String>, Option<i32>) {
    let mut claims = observed.claims.iter();
    let its = |claim: &&Claim| desired.key.pod(claim.ordinal) == pod && claim.volume.is_there();
    let Some(claim) = claims.find(its) else {
        return (None, None);
    };
    let given = claim.volume.given;
    let size = Size::of_bytes(given).as_str().to_owned();
    let was = before.and_then(|before| before.disk_used_percent);
    // Volumes without a size limit of their own report the free space of the whole machine.
    let free = disks::room(desired, observed, claim).filter(|room| room.free <= given);
    let used = free.map(|room| {
        let used = u128::from(given - room.free) * 100 / u128::from(given);
        i32::try_from(used).unwrap_or(100)
    });
    let used = match (was, used) {
        (Some(was), Some(used)) if (used - was).abs() < USED_STEP_PERCENT => Some(was),
        (was, used) => used.or(was),
    };
    (Some(size), used)
}
