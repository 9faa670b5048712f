//! Checks what the cluster's feature level allows. This node logs and sends nothing that a broker
//! of an earlier version in its cluster could not read.

use millrace_engine::Needs;
use millrace_engine::catalogue::{Declared, DeclaredSpec};
use millrace_types::{ErrorCode, Refusal};

use super::Core;
use crate::base::options::ASK_WAIT_MAX;
use crate::base::refusals::not_yet;

impl Core {
    /// Refuses a field that the cluster's feature level does not allow yet.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` with the level that the field needs; `SHARD_UNAVAILABLE` while the level
    /// is unknown.
    pub(crate) fn check_level(&self, needs: Option<Needs>) -> Result<(), Refusal> {
        let Some(needs) = needs else {
            return Ok(());
        };
        check_level(self.catalogue.view.borrow().roster().feature_level(), needs)
    }

    /// Whether the cluster has reached a feature level.
    pub(crate) fn has_level(&self, level: u32) -> bool {
        self.catalogue.view.borrow().roster().feature_level() >= level
    }

    /// As `check_level`, but waits for the feature level of a new cluster, which has one once every
    /// node has registered.
    ///
    /// # Errors
    /// As `check_level`.
    pub(crate) async fn await_level(&self, needs: Option<Needs>) -> Result<(), Refusal> {
        if needs.is_some() {
            self.await_first_level().await;
        }
        self.check_level(needs)
    }

    /// Waits for the feature level of a new cluster, if a default of these objects depends on it.
    pub(crate) async fn await_defaults(&self, objects: &[Declared]) {
        let is_bounded = |it: &Declared| match &it.spec {
            DeclaredSpec::Topic(topic) => topic.partition.has_bounds(),
            DeclaredSpec::Queue(_) | DeclaredSpec::Exchange(_) => false,
        };
        if objects.iter().any(is_bounded) {
            self.await_first_level().await;
        }
    }

    async fn await_first_level(&self) {
        let known = self.await_view(|view| view.roster().feature_level() > 0);
        self.host.within(ASK_WAIT_MAX, known).await;
    }
}

/// Refuses a field that a cluster of this feature level does not allow yet.
///
/// # Errors
/// `INVALID_ARGUMENT` with the level that the field needs; `SHARD_UNAVAILABLE` while the level is
/// unknown, which is 0.
pub fn check_level(feature_level: u32, needs: Needs) -> Result<(), Refusal> {
    let Needs { level, field } = needs;
    match feature_level {
        0 => {
            let text = "not every node has said yet what it can do";
            Err(not_yet(text))
        }
        has if has < level => {
            let text = format!(
                "{field} needs feature level {level}, and the cluster has {has}: it rises when \
                 every broker has been upgraded"
            );
            let refusal = Refusal::new(ErrorCode::InvalidArgument, text);
            Err(refusal.with("feature_level", level.to_string()))
        }
        _ => Ok(()),
    }
}
