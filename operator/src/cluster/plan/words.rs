//! Describes steps in words, for errors and for `status.pending`.

use super::Step;

impl Step {
    /// What the step does, as a phrase that follows "cannot".
    #[must_use]
    pub fn words(&self) -> String {
        match self {
            Self::Record(_) => "write status".to_owned(),
            Self::CreateToken => "create the control Secret".to_owned(),
            Self::Apply(object) => format!("apply {}", object.title()),
            Self::Remake { object, .. } => {
                format!("make {} anew", object.title())
            }
            Self::Resize { claim, message, .. } => format!("resize PVC {claim} {message}"),
            Self::Adopt { claim, .. } => format!("annotate PVC {claim}"),
            Self::AmendClaim(claim, _) => format!("patch PVC {claim}"),
            Self::AmendSecret(name, _) => format!("amend Secret {name}"),
            Self::Release { claim, .. } => format!("take the node off PVC {claim}"),
            Self::DeleteClaim { claim, .. } => format!("delete PVC {claim}"),
            Self::Bootstrap { pod, .. } => format!("tell pod {pod} to found the cluster"),
            Self::Steer { act, node_id } => format!("{} node {node_id}", act.verb()),
            Self::TellVolume { pod, .. } => format!("tell pod {pod} which volume it has"),
            Self::Annotate { pod, key, .. } => format!("annotate pod {pod} with {key}"),
            Self::Refresh { pod, .. } => format!("bring pod {pod} the latest access file"),
            Self::Recover(Some(source)) => format!("go on from pod {}", source.pod),
            Self::Recover(None) => "go on from the latest copies".to_owned(),
            Self::BeginEmpty(_, shards) => format!("begin shards {shards:?} empty"),
            Self::SetShards(shards) => format!("raise the number of shards to {shards}"),
            Self::SetReplication(copies) => format!("raise the replication to {copies}"),
            Self::Resume => "end the hold".to_owned(),
            Self::Delete { kind, name, .. } => format!("delete {} {name}", kind.name()),
            Self::CreateAuthority => "create the cluster's CA".to_owned(),
            Self::DeleteAuthority { .. } => "replace the cluster's CA".to_owned(),
            Self::Certify { pod, .. } => format!("give pod {pod} its certificate"),
            Self::RequireEncryption { pod, .. } => {
                format!("tell pod {pod} whether connections with it have to be encrypted")
            }
            Self::RestartPod { name, .. } => format!("delete pod {name}"),
        }
    }

    /// Equal for repetitions of one write. A corrected object has another, and is tried at once.
    #[must_use]
    pub fn id(&self) -> String {
        match self {
            Self::Apply(object) | Self::Remake { object, .. } => {
                format!("{} {}", self.words(), crate::hash::of_json(&object.body))
            }
            _ => self.words(),
        }
    }

    /// Whether the step changes something of the cluster that users see.
    #[must_use]
    pub const fn is_change(&self) -> bool {
        !matches!(
            self,
            Self::TellVolume { .. }
                | Self::Annotate { .. }
                | Self::AmendClaim(..)
                | Self::AmendSecret(..)
                | Self::Refresh { .. }
                | Self::Certify { .. }
                | Self::RequireEncryption { .. }
        )
    }

    /// Whether the step is part of a restart or a removal, which `status.pending` describes in one
    /// line, or only writes status.
    pub(super) const fn is_of_a_restart(&self) -> bool {
        let is_its = matches!(self, Self::Steer { .. } | Self::RestartPod { .. });
        is_its || matches!(self, Self::Record(_))
    }
}
