//! Decides which image the brokers run. Pure.
//!
//! Promises: removing `spec.image` brings back the image from before it was set, unless the feature
//! level has risen since. An upgrade of the operator changes no image.

use millrace_crds::{BrokerClusterStatus, DefaultImageStatus};

use super::desired::Image;

/// Why a cluster has its image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageOrigin {
    /// `spec.image` names it.
    Spec,
    /// The spec names none.
    Default,
    /// The spec names none, and this earlier image may not support the feature level.
    InsteadOf(String),
}

/// The image of a cluster whose spec names none; `None` for a new cluster. `level` is the feature
/// level that brokers have just reported: the one in status may be a minute old.
pub(super) fn unnamed(
    status: &BrokerClusterStatus,
    level: Option<i32>,
) -> Option<(String, ImageOrigin)> {
    let present = status.image.clone()?;
    let Some(earlier) = status.default_image.clone() else {
        return Some((present, ImageOrigin::Default));
    };
    if earlier.name != present && status.feature_level.max(level) > earlier.feature_level {
        return Some((present, ImageOrigin::InsteadOf(earlier.name)));
    }
    let origin = earlier
        .instead_of
        .map_or(ImageOrigin::Default, ImageOrigin::InsteadOf);
    Some((earlier.name, origin))
}

impl Image {
    /// Calls off the return to an earlier image if the brokers report too high a feature level.
    pub fn heed_level(&mut self, status: &BrokerClusterStatus, level: u32) {
        if self.origin != ImageOrigin::Spec
            && let Some(chosen) = unnamed(status, level.try_into().ok())
        {
            (self.name, self.origin) = chosen;
        }
    }

    /// The new value of `status.defaultImage`.
    pub(super) fn as_default(&self, status: &BrokerClusterStatus) -> Option<DefaultImageStatus> {
        let instead_of = match &self.origin {
            ImageOrigin::Spec => {
                return Some(DefaultImageStatus {
                    instead_of: None,
                    ..status.default_image.clone()?
                });
            }
            ImageOrigin::Default => None,
            ImageOrigin::InsteadOf(earlier) => Some(earlier.clone()),
        };
        Some(DefaultImageStatus {
            name: self.name.clone(),
            feature_level: status.feature_level,
            instead_of,
        })
    }

    pub(super) fn warning(&self) -> Option<String> {
        let ImageOrigin::InsteadOf(earlier) = &self.origin else {
            return None;
        };
        Some(format!(
            "spec.image was removed, but the brokers keep {}: the feature level has risen since \
             they ran {earlier}",
            self.name
        ))
    }
}
