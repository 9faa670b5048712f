//! Recognises the messages that reach a lasting session twice while its subscriptions change.
//!
//! Deliveries with QoS 0 come from the node's watcher, the others from the inbox. The two cannot
//! change at the same point of every publisher's messages. So when messages move from one to the
//! other, both take them for a moment, and the session drops the second copy. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_types::{FilterWord, Qos, SubjectFilter, SubjectSubscription, Wall};

use crate::services::live::message::LiveMessage;

/// How long copies are recognised after a change.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);
/// Upper bound of the messages that wait for their copy. Beyond it, a copy may be delivered.
const REMEMBERED_MAX: usize = 16_384;

/// A way by which messages reach a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    Watcher,
    Inbox,
}

/// The messages that have come by one path only.
#[derive(Debug)]
pub(super) struct Overlap {
    until: Instant,
    /// By time and checksum: the path that is ahead, and by how many equal messages.
    ahead: BTreeMap<(Wall, u32), (Path, u32)>,
}

impl Path {
    /// The path of the messages with QoS 1 or 2 that match only this subscription.
    pub(super) fn of(subscription: &SubjectSubscription) -> Self {
        match subscription.qos {
            Qos::AtMostOnce => Self::Watcher,
            Qos::AtLeastOnce | Qos::ExactlyOnce => Self::Inbox,
        }
    }

    pub(super) const fn other(self) -> Self {
        match self {
            Self::Watcher => Self::Inbox,
            Self::Inbox => Self::Watcher,
        }
    }
}

impl Overlap {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            until: now + REMEMBERED_FOR,
            ahead: BTreeMap::new(),
        }
    }

    pub(super) fn prolong(&mut self, now: Instant) {
        self.until = now + REMEMBERED_FOR;
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        now >= self.until
    }

    /// Notes a message. True if the other path has brought it before.
    pub(super) fn is_copy(&mut self, message: &LiveMessage, path: Path) -> bool {
        if message.qos == Qos::AtMostOnce {
            return false;
        }
        let sender = crc32c::crc32c(message.sender.as_deref().unwrap_or_default().as_bytes());
        let checksum = crc32c::crc32c_append(sender, &message.record);
        let (key, has_room) = (
            (message.published_at, checksum),
            self.ahead.len() < REMEMBERED_MAX,
        );
        match self.ahead.get_mut(&key) {
            Some((first, count)) if *first == path => *count += 1,
            Some((_, count)) => {
                *count -= 1;
                if *count == 0 {
                    self.ahead.remove(&key);
                }
                return true;
            }
            None if has_room => drop(self.ahead.insert(key, (path, 1))),
            None => {}
        }
        false
    }
}

/// True if a subject may match both filters. It ignores the rule about `$`.
pub(super) fn intersect(one: &SubjectFilter, other: &SubjectFilter) -> bool {
    let (mut one, mut other) = (one.words().iter(), other.words().iter());
    loop {
        match (one.next(), other.next()) {
            (None, None) | (Some(FilterWord::Rest), _) | (_, Some(FilterWord::Rest)) => {
                return true;
            }
            (None, Some(_)) | (Some(_), None) => return false,
            (Some(FilterWord::Text(a)), Some(FilterWord::Text(b))) if a != b => return false,
            (Some(_), Some(_)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::Message;

    use super::*;

    #[test]
    fn equal_messages_are_each_delivered_once_whichever_path_is_first() {
        let message = Message::default();
        let message = LiveMessage::new(&message, Qos::AtLeastOnce, false, None, Wall::default());
        let mut overlap = Overlap::new(Instant::now());
        use Path::{Inbox, Watcher};
        let paths = [Watcher, Watcher, Inbox, Inbox, Inbox, Watcher];

        let copies = paths.map(|path| overlap.is_copy(&message, path));

        assert_eq!(copies, [false, false, true, true, false, true]);
        assert!(overlap.ahead.is_empty());
    }

    #[test]
    fn filters_intersect_if_a_subject_matches_both() {
        let filter = |text| SubjectFilter::from_mqtt(text).unwrap();
        for (one, other, expected) in [
            ("a/+/c", "a/b/+", true),
            ("a/#", "a", true),
            ("a/b", "a/c", false),
            ("a/+", "a", false),
            ("a/b/#", "a/c/#", false),
        ] {
            assert_eq!(intersect(&filter(one), &filter(other)), expected);
            assert_eq!(intersect(&filter(other), &filter(one)), expected);
        }
    }
}
