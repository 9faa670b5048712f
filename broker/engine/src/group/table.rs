//! The groups of one shard: applies their changes, and keeps them within the limits.

mod pending;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use millrace_types::{Elapsed, ErrorCode, Refusal, Stamp};

use super::{
    COMMIT_CURSORS_MAX, CURSOR_TEXT_BYTES_MAX, Committer, CursorKey, Group, GroupChange,
    GroupCursors, GroupFault, GroupName, MEMBERS_BYTES_MAX, MEMBERS_MAX, Membership,
    NAMESPACE_GROUP_BYTES_MAX, NAMESPACE_GROUPS_MAX, SHARD_GROUP_BYTES_MAX, cursors,
};
use crate::command::Command;
use crate::outcome::Outcome;

pub(crate) use pending::Supersession;

/// Bytes that a group counts besides its members and cursors. They also bound the number of groups
/// that each frozen state copies.
const GROUP_BYTES: usize = 1_024;
/// Bytes by which present members may exceed the limits of namespace and shard, so that they can
/// finish a rebalance while new groups, members and cursors are refused.
const REBALANCE_RESERVE_BYTES: usize = 2 * MEMBERS_BYTES_MAX;

/// The groups as they are stored. Frozen copies of the state share each group until it changes.
pub(crate) type GroupMap = BTreeMap<Arc<GroupName>, Arc<Group>>;

/// The groups of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupTable {
    groups: GroupMap,
    /// Computed, not stored.
    namespaces: BTreeMap<String, GroupUsage>,
    /// Bytes of all groups. Computed, not stored.
    bytes: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct GroupUsage {
    groups: usize,
    bytes: usize,
}

impl GroupTable {
    /// True if the shard has no group.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The group with a name. A copy of the pointer keeps its present state.
    #[must_use]
    pub fn get(&self, name: &GroupName) -> Option<&Arc<Group>> {
        self.groups.get(name)
    }

    /// The groups of one namespace or of all, in order of their names, starting after one.
    pub fn after<'a>(
        &'a self,
        namespace: Option<&'a str>,
        after: Option<&GroupName>,
    ) -> impl Iterator<Item = (&'a GroupName, &'a Arc<Group>)> + use<'a> {
        let first = GroupName::before(namespace.unwrap_or_default());
        let after = after.filter(|after| **after > first).unwrap_or(&first);
        let bounds = (Bound::Excluded(after), Bound::Unbounded);
        let groups = self.groups.range::<GroupName, _>(bounds);
        let groups = groups.map(|(name, group)| (&**name, group));
        groups.take_while(move |(name, _)| namespace.is_none_or(|it| it == name.namespace()))
    }

    /// The refusal for a group that does not exist.
    #[must_use]
    pub fn missing(name: &GroupName) -> Refusal {
        let refusal = Refusal::new(ErrorCode::NoSuchGroup, format!("{name} does not exist"));
        refusal.with("group", name.to_string())
    }

    pub(crate) const fn new() -> Self {
        Self {
            groups: BTreeMap::new(),
            namespaces: BTreeMap::new(),
            bytes: 0,
        }
    }

    pub(crate) fn freeze(&self) -> GroupMap {
        self.groups.clone()
    }

    /// Restores the table and computes what is not stored.
    pub(crate) fn thaw(groups: GroupMap) -> Self {
        let mut table = Self::new();
        for (name, group) in groups {
            table.update(&name, |new| {
                *new = Arc::unwrap_or_clone(group);
                new.bytes = GROUP_BYTES + new.membership.bytes() + cursors::bytes(&new.cursors);
            });
        }
        table
    }

    /// Applies `Command::Group`.
    #[inline(never)]
    pub(crate) fn apply(&mut self, command: &Command, at: Stamp) -> Outcome {
        let Command::Group {
            group,
            group_change: Some(change),
        } = command
        else {
            return Outcome::Done;
        };
        let applied = self.change(group, change, at);
        applied.map_or_else(Outcome::Refused, |()| Outcome::Done)
    }

    /// Removes all members after a restore, since they may have been removed in lost entries.
    pub(crate) fn begin_anew(&mut self, now: Elapsed) {
        let groups = self.groups.iter();
        let groups = groups.filter(|(_, group)| group.member_count() > 0);
        let emptied = groups.map(|(name, group)| (Arc::clone(name), group.membership.emptied()));
        for (name, next) in emptied.collect::<Vec<_>>() {
            self.install(&name, next, now);
        }
    }

    /// Lets the time without use of all groups begin anew, since none could be used on hold.
    pub(crate) fn end_hold(&mut self, now: Elapsed) {
        for group in self.groups.values_mut() {
            Arc::make_mut(group).used = now;
        }
    }

    fn change(&mut self, name: &GroupName, change: &GroupChange, at: Stamp) -> Result<(), Refusal> {
        let (group, none) = (self.groups.get(name), Membership::default());
        let present = group.map_or(&none, |group| &group.membership);
        let (generation, fault) = (present.generation(), |it: GroupFault| it.refusal(name));
        let next = match change {
            GroupChange::Begin(next) => generation.begun(next).map(Membership::ByMember),
            GroupChange::Assign {
                generation: number,
                assignments,
            } => generation
                .assigned(*number, assignments)
                .map(Membership::ByMember),
            GroupChange::Remove(ids) => generation.without(ids).map(Membership::ByMember),
            GroupChange::Replace {
                old,
                new,
                member,
                stage,
            } => generation
                .replaced(old, (new, member), *stage)
                .map(Membership::ByMember),
            GroupChange::Reassign(change) => {
                let next = present.assignment().changed(change);
                next.map(Membership::ByBroker)
            }
            GroupChange::Commit {
                by,
                cursors,
                removed,
            } => {
                present.admit(by.as_ref(), cursors).map_err(fault)?;
                return self.commit(name, cursors, removed, at);
            }
            GroupChange::Advance(by, cursors) => {
                return self.advance(name, by.as_ref(), cursors, at);
            }
            GroupChange::Start(cursors) => return self.start(name, cursors, at),
            GroupChange::Forget(keys) => return self.forget(name, keys),
            GroupChange::Delete if present.len() > 0 => Err(GroupFault::HasMembers),
            GroupChange::Delete => return self.delete(name),
            GroupChange::Expire if group.is_some_and(|it| it.is_expired(at.elapsed)) => {
                return self.delete(name);
            }
            GroupChange::Expire => return Ok(()),
        };
        let next = next.map_err(fault)?;
        if !present.may_become(&next) {
            return Err(fault(GroupFault::OtherKind));
        }
        check_members(name, &next)?;
        let bytes = group.map_or(GROUP_BYTES, |group| group.bytes) - present.bytes() + next.bytes();
        let reserve = match next.len() > present.len() {
            true => 0,
            false => REBALANCE_RESERVE_BYTES,
        };
        self.check_room(name, bytes, reserve)?;
        self.install(name, next, at.elapsed);
        Ok(())
    }

    fn install(&mut self, name: &GroupName, next: Membership, now: Elapsed) {
        self.update(name, |group| {
            group.bytes = group.bytes - group.membership.bytes() + next.bytes();
            group.membership = next;
            group.used = now;
        });
    }

    /// Cursors in an earlier topic of the same name do not count.
    fn start(&mut self, name: &GroupName, new: &GroupCursors, at: Stamp) -> Result<(), Refusal> {
        let mut new = new.clone();
        new.retain(|topic, cursors| {
            let known = self.groups.get(name).and_then(|it| it.cursors.get(topic));
            let mut known = known.into_iter().flatten();
            !known.any(|(number, old)| cursors.get(number).is_none_or(|it| it.log <= old.log))
        });
        self.commit(name, &new, &[], at)
    }

    fn advance(
        &mut self,
        name: &GroupName,
        by: Option<&Committer>,
        new: &GroupCursors,
        at: Stamp,
    ) -> Result<(), Refusal> {
        self.admit_committer(name, by, new)?;
        let ahead = self.not_behind(name, new.clone());
        self.commit(name, &ahead, &[], at)
    }

    pub(crate) fn commit(
        &mut self,
        name: &GroupName,
        new: &GroupCursors,
        removed: &[CursorKey],
        at: Stamp,
    ) -> Result<(), Refusal> {
        check_cursors(name, new, removed.len())?;
        let bytes = match self.groups.get(name) {
            Some(group) => cursors::bytes_after(&group.cursors, new, group.bytes),
            None => cursors::bytes_after(&GroupCursors::new(), new, GROUP_BYTES),
        };
        self.check_room(name, bytes, 0)?;
        self.update(name, |group| {
            cursors::set(&mut group.cursors, new, at.wall);
            group.bytes = bytes - cursors::remove(&mut group.cursors, removed);
            group.used = at.elapsed;
        });
        Ok(())
    }

    fn forget(&mut self, name: &GroupName, keys: &[CursorKey]) -> Result<(), Refusal> {
        check_count(name, keys.len())?;
        self.get(name).ok_or_else(|| Self::missing(name))?;
        self.update(name, |group| {
            group.bytes -= cursors::remove(&mut group.cursors, keys);
        });
        Ok(())
    }

    fn delete(&mut self, name: &GroupName) -> Result<(), Refusal> {
        if self.get(name).is_some_and(|it| !it.pending.is_empty()) {
            return Err(GroupFault::HasMembers.because(name, "has offsets in an open transaction"));
        }
        let group = self.groups.remove(name);
        let group = group.ok_or_else(|| Self::missing(name))?;
        self.bytes -= group.bytes;
        if let Some(usage) = self.namespaces.get_mut(name.namespace()) {
            usage.groups -= 1;
            usage.bytes -= group.bytes;
            if usage.groups == 0 {
                self.namespaces.remove(name.namespace());
            }
        }
        Ok(())
    }

    /// Refuses a change after which a group would count `bytes`, unless it fits or adds nothing.
    fn check_room(&self, name: &GroupName, bytes: usize, reserve: usize) -> Result<(), Refusal> {
        let group = self.groups.get(name);
        let more = bytes.saturating_sub(group.map_or(0, |group| group.bytes));
        let usage = self.namespaces.get(name.namespace());
        let usage = usage.copied().unwrap_or_default();
        let (limit, what) = if more == 0 {
            return Ok(());
        } else if group.is_none() && usage.groups >= NAMESPACE_GROUPS_MAX {
            (NAMESPACE_GROUPS_MAX, "groups of a namespace in a shard")
        } else if usage.bytes + more > NAMESPACE_GROUP_BYTES_MAX + reserve {
            let what = "bytes for the groups of a namespace in a shard";
            (NAMESPACE_GROUP_BYTES_MAX, what)
        } else if self.bytes + more > SHARD_GROUP_BYTES_MAX + reserve {
            (SHARD_GROUP_BYTES_MAX, "bytes for the groups of a shard")
        } else {
            return Ok(());
        };
        Err(GroupFault::beyond(name, limit, what))
    }

    /// Changes a group, which is created if necessary, and counts the change of its bytes.
    fn update(&mut self, name: &GroupName, change: impl FnOnce(&mut Group)) {
        let usage = self.namespaces.entry(name.namespace().into()).or_default();
        if !self.groups.contains_key(name) {
            let group = Group {
                bytes: GROUP_BYTES,
                ..Group::default()
            };
            self.groups.insert(Arc::new(name.clone()), Arc::new(group));
            usage.groups += 1;
            usage.bytes += GROUP_BYTES;
            self.bytes += GROUP_BYTES;
        }
        let group = self.groups.get_mut(name).expect("the group was inserted");
        let (before, group) = (group.bytes, Arc::make_mut(group));
        change(group);
        usage.bytes = usage.bytes - before + group.bytes;
        self.bytes = self.bytes - before + group.bytes;
    }
}

fn check_members(name: &GroupName, next: &Membership) -> Result<(), Refusal> {
    let subscriptions = next.generation().subscription_bytes();
    let (limit, what) = if next.len() > MEMBERS_MAX {
        (MEMBERS_MAX, "members")
    } else if subscriptions + next.assignment().subscription_bytes() > MEMBERS_BYTES_MAX {
        (MEMBERS_BYTES_MAX, "bytes of subscriptions")
    } else if next.generation().assignment_bytes() > MEMBERS_BYTES_MAX {
        (MEMBERS_BYTES_MAX, "bytes of assignments")
    } else {
        return Ok(());
    };
    Err(GroupFault::beyond(name, limit, what))
}

fn check_cursors(name: &GroupName, new: &GroupCursors, removed: usize) -> Result<(), Refusal> {
    let mut all = new.values().flat_map(BTreeMap::values);
    check_count(name, all.clone().count() + removed)?;
    if all.any(|cursor| cursor.text.len() > CURSOR_TEXT_BYTES_MAX) {
        return Err(GroupFault::LongText.refusal(name));
    }
    Ok(())
}

fn check_count(name: &GroupName, cursors: usize) -> Result<(), Refusal> {
    if cursors > COMMIT_CURSORS_MAX {
        let what = "cursors in one call";
        return Err(GroupFault::beyond(name, COMMIT_CURSORS_MAX, what));
    }
    Ok(())
}
