//! How a subscriber gets a message that matches one or more of its subscriptions. Pure.

use std::sync::Arc;

use millrace_types::{Qos, SubjectSubscription};

use super::message::LiveMessage;

/// One message for one subscriber, however many of its filters match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveDelivery {
    /// The message, which all of its subscribers share.
    pub message: Arc<LiveMessage>,
    /// The highest quality of the matching subscriptions, but not more than that of the message.
    pub qos: Qos,
    /// The retain flag to send.
    pub retain: bool,
    /// The ids of the matching subscriptions, each once and in ascending order.
    pub subscription_ids: Vec<u32>,
}

impl LiveDelivery {
    /// The delivery to the client with these subscriptions; `None` if none takes the message.
    #[must_use]
    pub fn matching<'a>(
        message: &Arc<LiveMessage>,
        client_id: Option<&str>,
        subscriptions: impl IntoIterator<Item = &'a SubjectSubscription>,
    ) -> Option<Self> {
        let all = subscriptions.into_iter();
        let matching = all.filter(|it| it.filter.matches(&message.subject));
        Self::of_matched(message, client_id, matching)
    }

    /// Like `matching`, for subscriptions whose filters are known to match.
    pub(super) fn of_matched<'a>(
        message: &Arc<LiveMessage>,
        client_id: Option<&str>,
        subscriptions: impl Iterator<Item = &'a SubjectSubscription>,
    ) -> Option<Self> {
        let is_own = || client_id.is_some() && client_id == message.sender.as_deref();
        let (mut qos, mut retain, mut subscription_ids) = (None, false, Vec::new());
        for subscription in subscriptions.filter(|it| !(it.no_local && is_own())) {
            qos = qos.max(Some(subscription.qos));
            retain |= subscription.retain_as_published && message.retain;
            subscription_ids.extend(subscription.id);
        }
        subscription_ids.sort_unstable();
        subscription_ids.dedup();
        Some(Self {
            qos: qos?.min(message.qos),
            message: Arc::clone(message),
            retain,
            subscription_ids,
        })
    }
}
