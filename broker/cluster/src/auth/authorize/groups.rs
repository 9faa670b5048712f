//! Checks the rights to consumer groups. They say nothing about the topics that a group reads.

use std::borrow::Cow;

use millrace_access::{ConsumerGroup, Mode, Verb};
use millrace_engine::group::GroupName;
use millrace_types::{Address, AddressError, Refusal};

use super::Lapse;
use crate::auth::AuthLayer;
use crate::base::argument::invalid;
use crate::base::caller::Caller;

impl AuthLayer {
    /// Checks that a caller has one of several rights to a group, which need not exist. The caller
    /// that is returned passes every later check, so topics are checked with the original one.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`, `AUTHORIZATION_UNAVAILABLE`, `QUOTA_EXCEEDED`;
    /// `FORBIDDEN` with the `resource` `groups`; `INVALID_ARGUMENT` for a malformed namespace.
    #[crate::boxed]
    pub async fn admit_group<'a, 'c: 'a>(
        &self,
        caller: &'c Caller,
        verbs: &[Verb],
        group: &ConsumerGroup,
    ) -> Result<Cow<'c, Caller>, Refusal> {
        check_namespace(&group.namespace)?;
        self.admit_to(caller, verbs, group).await
    }

    /// True if a list shows a group to a caller whose identity was checked.
    #[crate::boxed]
    pub async fn may_see_group(&self, caller: &Caller, group: &ConsumerGroup) -> bool {
        self.may_browse(caller, group).await
    }

    /// True if a list of the groups in a namespace, or in all, may lack some because of the
    /// caller's rights. The answer does not depend on what exists.
    #[crate::boxed]
    pub async fn filters_group_list<'a>(
        &self,
        caller: &Caller,
        namespace: Option<&'a str>,
    ) -> bool {
        if self.access().mode() != Mode::Enforce {
            return false;
        }
        let Ok(caller) = self.admit_known(caller).await else {
            return true;
        };
        // Only a right to all names covers the name `*`.
        let all = ConsumerGroup {
            namespace: namespace.unwrap_or("*").to_owned(),
            name: "*".to_owned(),
        };
        match (check_namespace(&all.namespace), caller.principal()) {
            // The operator can be asked about single namespaces only.
            (Err(_), Some(principal)) => !self.access().grants(principal, Verb::Browse, &all),
            _ => !self.may_browse(&caller, &all).await,
        }
    }

    /// Watches the rights of which a member of a group needs one.
    #[must_use]
    pub fn group_lapse(
        &self,
        caller: &Caller,
        verbs: &'static [Verb],
        group: ConsumerGroup,
    ) -> Lapse {
        self.lapse_of(caller, Some((verbs, group)))
    }
}

/// Checks a namespace before it becomes part of a question to the API server.
fn check_namespace(namespace: &str) -> Result<(), Refusal> {
    match format!("topic/{namespace}/any").parse::<Address>() {
        Ok(_) => Ok(()),
        Err(_) => {
            let error = AddressError::Namespace(namespace.chars().take(64).collect());
            Err(invalid("group", error.to_string()))
        }
    }
}

/// A group as the object of rights.
pub(crate) fn protected(group: &GroupName) -> ConsumerGroup {
    ConsumerGroup {
        namespace: group.namespace().to_owned(),
        name: group.name().to_owned(),
    }
}
