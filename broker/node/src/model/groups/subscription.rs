//! Reads the topics out of subscriptions and assignments of the protocol type `consumer`. All
//! versions of that format begin alike. Other protocol types stay opaque.

use millrace_engine::group::{Generation, Group, GroupMember, GroupName};
use millrace_types::Address;

use super::calls::MemberCall;

/// The protocol type of clients that read topics.
const CONSUMER: &str = "consumer";

/// The topics that a member subscribes to, sorted; `None` if that cannot be known.
pub(crate) fn subscribed(
    group: &GroupName,
    generation: &Generation,
    member: &GroupMember,
) -> Option<Vec<Address>> {
    let bytes = member.subscription(&generation.protocol)?;
    let mut topics = list(&generation.protocol_type, bytes, |rest| topic(group, rest))?;
    topics.sort_unstable();
    Some(topics)
}

/// The topics that the member with an id reads, in a group of either kind. If its format hides
/// them, they are those in which the group has cursors.
pub(crate) fn read_by(name: &GroupName, group: &Group, id: &str) -> Vec<Address> {
    let (generation, assignment) = (group.generation(), group.assignment());
    if let Some(member) = generation.members.get(id) {
        let of_cursors = || group.cursors().keys().cloned().collect();
        return subscribed(name, generation, member).unwrap_or_else(of_cursors);
    }
    let logs = assignment
        .members
        .get(id)
        .into_iter()
        .flat_map(|it| &it.topics);
    let topics = logs.filter_map(|log| assignment.topics.get(log));
    topics.map(|it| it.address.clone()).collect()
}

/// The topics that a call asks for, as far as they can be known.
pub(crate) fn asked_for(group: &GroupName, call: &MemberCall) -> Vec<Address> {
    match call {
        MemberCall::Join(join) => {
            let bytes = join.protocols.first().map_or(&[][..], |it| &it.bytes[..]);
            list(&join.protocol_type, bytes, |rest| topic(group, rest)).unwrap_or_default()
        }
        MemberCall::Beat(beat) => {
            let found = beat.found.iter().flat_map(|it| &it.topics);
            found.filter_map(|it| it.address.parse().ok()).collect()
        }
        MemberCall::Sync(_) | MemberCall::Heartbeat(_) | MemberCall::Leave(_) => Vec::new(),
    }
}

/// The partitions of a member, by topic; empty if they cannot be known.
#[must_use]
pub fn assigned_partitions(
    group: &GroupName,
    generation: &Generation,
    member: &GroupMember,
) -> Vec<(Address, Vec<u32>)> {
    let one = |rest: &mut &[u8]| {
        let topic = topic(group, rest)?;
        let partitions = (0..number(rest)?).map(|_| number(rest));
        Some((topic, partitions.collect::<Option<_>>()?))
    };
    list(&generation.protocol_type, &member.assignment, one).unwrap_or_default()
}

/// Reads the list that follows the version. Each element takes bytes, so these bound the memory.
fn list<T>(
    protocol_type: &str,
    bytes: &[u8],
    mut element: impl FnMut(&mut &[u8]) -> Option<T>,
) -> Option<Vec<T>> {
    let is_known = protocol_type == CONSUMER;
    let mut rest = bytes.get(2..).filter(|_| is_known)?;
    (0..number(&mut rest)?)
        .map(|_| element(&mut rest))
        .collect()
}

fn number(rest: &mut &[u8]) -> Option<u32> {
    let (bytes, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(u32::from_be_bytes(*bytes))
}

/// Reads `NAME`, which lies in the namespace of the group, or `NAMESPACE/NAME`.
fn topic(group: &GroupName, rest: &mut &[u8]) -> Option<Address> {
    let (length, after) = rest.split_first_chunk()?;
    let (text, after) = after.split_at_checked(u16::from_be_bytes(*length).into())?;
    *rest = after;
    let text = std::str::from_utf8(text).ok()?;
    let (namespace, name) = text.split_once('/').unwrap_or((group.namespace(), text));
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    Some(Address::Topic { namespace, name })
}
