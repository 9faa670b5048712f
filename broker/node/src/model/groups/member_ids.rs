//! Gives new members their ids, and remembers those that clients have yet to join with. A member
//! that was removed can never return under its id, so its commits stay refused.

use std::collections::VecDeque;

use millrace_engine::group::GroupName;

/// Upper bound of the ids that were told to clients and not used yet. The oldest is forgotten
/// first, and its client asks for another.
const OFFERED_MAX: usize = 4_096;
/// Upper bound of the characters of a client's name that its id begins with.
const PREFIX_CHARS_MAX: usize = 64;

/// The ids of one leader of a shard.
#[derive(Debug, Default)]
pub(super) struct MemberIds {
    /// Differs between all leaders that the shard ever has.
    leadership: String,
    count: u64,
    offered: VecDeque<(GroupName, String)>,
}

impl MemberIds {
    pub(super) fn new(leadership: String) -> Self {
        Self {
            leadership,
            ..Self::default()
        }
    }

    /// A new id that begins with the client's name: assignors sort by it, and people read it.
    pub(super) fn next(&mut self, client: &str) -> String {
        self.count += 1;
        let prefix = client.chars().filter(|it| !it.is_control());
        let prefix: String = prefix.take(PREFIX_CHARS_MAX).collect();
        format!("{prefix}-{}-{:06x}", self.leadership, self.count)
    }

    pub(super) fn offer(&mut self, group: &GroupName, client: &str) -> String {
        if self.offered.len() >= OFFERED_MAX {
            self.offered.pop_front();
        }
        let id = self.next(client);
        self.offered.push_back((group.clone(), id.clone()));
        id
    }

    /// True if the id was offered for this group. Each offer counts once.
    pub(super) fn take(&mut self, group: &GroupName, id: &str) -> bool {
        let mut offers = self.offered.iter();
        let at = offers.rposition(|(of, offered)| offered == id && of == group);
        at.and_then(|at| self.offered.remove(at)).is_some()
    }
}
