//! Computes the targets of a group's members. Each partition of a topic that has subscribers is in
//! the target of exactly one of them.

use std::collections::BTreeSet;

use millrace_engine::group::{AssignedMember, Assignment, Assignor, TopicPartition};
use millrace_types::LogId;

/// A topic while it is divided.
struct Division {
    topic: LogId,
    partitions: u32,
    /// The subscribers by their places in the list of members, each with its partitions.
    shares: Vec<(usize, Vec<u32>)>,
}

/// The target of each member.
pub(super) fn targets(group: &Assignment) -> Vec<(String, BTreeSet<TopicPartition>)> {
    // A static member keeps its place, and so its range, when it returns under another id.
    let mut sorted: Vec<(&String, &AssignedMember)> = Vec::new();
    sorted.extend(group.members.iter().map(|(id, member)| (id, &**member)));
    sorted.sort_by_key(|(id, member)| member.instance.as_ref().unwrap_or(*id));
    let members: Vec<&AssignedMember> = sorted.iter().map(|(_, member)| *member).collect();
    let divisions = group.topics.iter().map(|(&topic, known)| {
        let places = (0..members.len()).filter(|at| members[*at].topics.contains(&topic));
        Division {
            topic,
            partitions: known.partitions,
            shares: places.map(|at| (at, Vec::new())).collect(),
        }
    });
    let mut divisions: Vec<Division> = divisions.filter(|it| !it.shares.is_empty()).collect();
    match group.assignor() {
        Assignor::Range => divisions.iter_mut().for_each(Division::cut_into_ranges),
        Assignor::Uniform => spread(&mut divisions, &members),
    }
    let empty = sorted
        .iter()
        .map(|(id, _)| ((*id).clone(), BTreeSet::new()));
    let mut targets: Vec<(String, BTreeSet<TopicPartition>)> = empty.collect();
    for Division { topic, shares, .. } in divisions {
        for (at, numbers) in shares {
            let partitions = numbers.into_iter();
            let partitions = partitions.map(|number| TopicPartition { topic, number });
            targets[at].1.extend(partitions);
        }
    }
    targets
}

/// Keeps the former targets, gives the rest to the members with the fewest partitions, and then
/// moves single partitions while that evens the numbers out.
fn spread(divisions: &mut [Division], members: &[&AssignedMember]) {
    let mut loads = vec![0_usize; members.len()];
    // Topics with few subscribers leave the least choice, so they come first.
    divisions.sort_by_key(|division| division.shares.len());
    let rest = divisions.iter_mut().map(|it| it.keep(members, &mut loads));
    let rest: Vec<BTreeSet<u32>> = rest.collect();
    for (division, numbers) in divisions.iter_mut().zip(rest) {
        for number in numbers {
            division.give(number, &mut loads);
        }
    }
    // Each move lowers the sum of the squares of the loads, so this ends.
    let mut is_moving = true;
    while is_moving {
        is_moving = false;
        let most = loads.iter().copied().max().unwrap_or_default();
        // The fullest members give first, or a partition would move twice.
        for least in [most, 0] {
            for division in divisions.iter_mut() {
                is_moving |= division.even_out(least, &mut loads);
            }
            if is_moving {
                break;
            }
        }
    }
}

impl Division {
    fn cut_into_ranges(&mut self) {
        let (count, mut numbers) = (self.shares.len(), 0..self.partitions);
        let (each, extra) = (numbers.len() / count, numbers.len() % count);
        for (place, (_, share)) in self.shares.iter_mut().enumerate() {
            share.extend(numbers.by_ref().take(each + usize::from(place < extra)));
        }
    }

    /// Gives each subscriber its former target, and returns the other partitions. Those that a
    /// member does not own yet come last, since moving them interrupts no reader.
    fn keep(&mut self, members: &[&AssignedMember], loads: &mut [usize]) -> BTreeSet<u32> {
        let (topic, mut rest) = (self.topic, (0..self.partitions).collect::<BTreeSet<_>>());
        let partition = |number| TopicPartition { topic, number };
        for (at, share) in &mut self.shares {
            let member = members[*at];
            let former = member.target.range(partition(0)..=partition(u32::MAX));
            share.extend(former.map(|it| it.number).filter(|it| rest.remove(it)));
            share.sort_by_key(|number| !member.owned.contains_key(&partition(*number)));
            loads[*at] += share.len();
        }
        rest
    }

    fn give(&mut self, number: u32, loads: &mut [usize]) {
        let shares = self.shares.iter_mut();
        if let Some((at, share)) = shares.min_by_key(|(at, share)| (loads[*at], share.len())) {
            share.push(number);
            loads[*at] += 1;
        }
    }

    /// Moves one partition from a member with at least `least` to one that has two fewer.
    fn even_out(&mut self, least: usize, loads: &mut [usize]) -> bool {
        let fewest = self.shares.iter().map(|(at, _)| loads[*at]).min();
        let least = least.max(fewest.unwrap_or_default() + 2);
        let givers = self.shares.iter_mut();
        let givers = givers.filter(|(at, share)| loads[*at] >= least && !share.is_empty());
        let giver = givers.max_by_key(|(at, _)| loads[*at]);
        let Some((at, number)) = giver.and_then(|(at, share)| Some((*at, share.pop()?))) else {
            return false;
        };
        loads[at] -= 1;
        self.give(number, loads);
        true
    }
}
