//! The id of an order for a backup. Pure.
//!
//! It is derived from what the order is for, so that an operator that has lost the answer gives the
//! same order again. Brokers report it with the result, so that the operator learns from them what
//! has been done.

use std::fmt;

use k8s_openapi::jiff::Timestamp;

use super::policy::BackupPolicy;
use crate::hash;

/// Hexadecimal digits of each hash in an id.
const DIGITS: usize = 12;

/// Identifies one attempt to take one backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OrderId {
    /// Hash of the resource's uid.
    resource: String,
    /// Time at which the backup became due.
    pub(super) due: Timestamp,
    /// Hash of the annotation that asks for a backup now.
    request: String,
    /// Hash of the versions of spec and Secret.
    settings: String,
    /// Number of attempts that had failed before.
    failures: u32,
}

impl OrderId {
    pub(super) fn new(
        policy: &BackupPolicy,
        due: Timestamp,
        settings: &str,
        failures: u32,
    ) -> Self {
        Self {
            resource: short(Some(&policy.uid)),
            due,
            request: short(policy.request.as_deref()),
            settings: short(Some(settings)),
            failures,
        }
    }

    /// `None` for an order that was not given for this resource.
    pub(super) fn parse(text: &str, policy: &BackupPolicy) -> Option<Self> {
        let mut parts = text.split('-');
        let id = Self {
            resource: parts.next()?.to_owned(),
            due: Timestamp::from_second(parts.next()?.parse().ok()?).ok()?,
            request: parts.next()?.to_owned(),
            settings: parts.next()?.to_owned(),
            failures: parts.next()?.parse().ok()?,
        };
        (id.resource == short(Some(&policy.uid))).then_some(id)
    }

    /// True if the order was given after the present request for a backup.
    pub(super) fn has_request_of(&self, policy: &BackupPolicy) -> bool {
        self.request == short(policy.request.as_deref())
    }

    pub(super) fn has_settings(&self, settings: &str) -> bool {
        self.settings == short(Some(settings))
    }
}

impl fmt::Display for OrderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            resource,
            request,
            settings,
            failures,
            ..
        } = self;
        let due = self.due.as_second();
        write!(f, "{resource}-{due}-{request}-{settings}-{failures}")
    }
}

fn short(text: Option<&str>) -> String {
    let mut hash = hash::of_json(&text);
    hash.truncate(DIGITS);
    hash
}
