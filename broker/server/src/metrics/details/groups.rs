//! What consumer groups have read, and how late they are.

use std::time::Duration;

use millrace_cluster::{ActivityDetail, WatchedObject};

use super::families::{GROUP_LATE, GROUP_READ};
use super::{Details, Labels, Series, Sources, objects};

pub(super) fn add(details: &mut Details, sources: Sources<'_>) {
    let all = objects(sources.sampled.watched, |namespace| &namespace.groups);
    let is_idle = |group: &WatchedObject| !group.is_recent && group.consumers == 0;
    let mut all: Vec<_> = all.map(|(_, group)| group).collect();
    all.sort_by_key(|&group| (is_idle(group), &group.name));
    let taken = details.fill(5, all.iter().map(|group| series(group)));
    let in_use = all.partition_point(|group| !is_idle(group));
    details.omit("group_counters", in_use, taken);
}

/// The same labels as those of the group's other metrics.
pub(super) fn labels(group: &WatchedObject) -> Labels {
    let tenant = group.name.namespace().to_owned();
    vec![("tenant", tenant), ("group", group.name.name().to_owned())]
}

fn series(group: &WatchedObject) -> Vec<Series> {
    let (activity, labels) = (group.activity(ActivityDetail::Counters), labels(group));
    let read = activity.counters.map(|it| it.read);
    let read = read.map(|read| Series::new(&GROUP_READ, &labels, read));
    let late = activity.late_by.and_then(|it| Duration::try_from(it).ok());
    let late = late.map(|late| Series::new(&GROUP_LATE, &labels, late.as_secs()));
    read.into_iter().chain(late).collect()
}
