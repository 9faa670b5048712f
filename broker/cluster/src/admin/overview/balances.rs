//! The balances in an overview: each node's part within the caller's rights, and their sum. Pure.

use std::cmp::Reverse;

use millrace_access::Resource;
use millrace_engine::balance::{Balance, BalanceObject, Fate, FateClass, HeldIn, Intake, Total};
use millrace_node::ShardBalances;
use millrace_proto::v1;

use super::sight::Sight;
use crate::base::wire::{timestamp, wall};

/// An overview has the balances of the first namespaces by name. Each node reports its first ones,
/// so these are whole.
const NAMESPACES_MAX: usize = 100;

/// The balances of the namespaces whose queues and topics the caller may all browse.
pub(super) fn visible(
    all: &ShardBalances,
    sight: &Sight,
    rows: usize,
) -> Vec<v1::NamespaceBalance> {
    let sees = |resource, namespace: &str| sight.names(resource, namespace).is_all;
    let namespaces = all.namespaces.iter();
    let visible =
        namespaces.filter(|(it, _)| sees(Resource::Queues, it) && sees(Resource::Topics, it));
    let encode = |(namespace, balance): (&String, &Balance)| {
        let mut one = v1::NamespaceBalance {
            namespace: namespace.clone(),
            since: all.since.map(timestamp),
            ..encoded(balance)
        };
        if !sees(Resource::Groups, namespace) {
            for items in [&mut one.missed, &mut one.objects] {
                items.retain(|it| it.name != Fate::MissedByGroup.name());
            }
        }
        keep_latest(&mut one.objects, rows);
        one
    };
    visible.take(NAMESPACES_MAX).map(encode).collect()
}

/// Adds up the parts of all nodes.
pub(super) fn sum(
    mut parts: Vec<v1::NamespaceBalance>,
    is_complete: bool,
    rows: usize,
) -> Vec<v1::NamespaceBalance> {
    parts.sort_by(|a, b| a.namespace.cmp(&b.namespace));
    parts.dedup_by(|part, sum| {
        let is_same = part.namespace == sum.namespace;
        if is_same {
            add(sum, part);
        }
        is_same
    });
    parts.truncate(NAMESPACES_MAX);
    for one in &mut parts {
        one.complete = is_complete;
        one.entered.sort_by_key(|it| Intake::from_name(&it.name));
        one.held.sort_by_key(|it| HeldIn::from_name(&it.name));
        for items in [&mut one.left, &mut one.missed] {
            items.sort_by_key(|it| Fate::from_name(&it.name));
        }
        keep_latest(&mut one.objects, rows);
    }
    parts
}

fn encoded(balance: &Balance) -> v1::NamespaceBalance {
    let entered = balance.entered.iter();
    let held = balance
        .held
        .iter()
        .map(|(place, messages)| v1::BalanceItem {
            name: place.name().to_owned(),
            text: place.words().to_owned(),
            messages: *messages,
            ..v1::BalanceItem::default()
        });
    let left = |is_missed: bool| {
        let fates = balance.left.iter();
        let fates = fates.filter(|(fate, _)| (fate.class() == FateClass::Missed) == is_missed);
        fates.map(|(fate, total)| of_fate(*fate, total)).collect()
    };
    let of_object = |object: &BalanceObject, fate, total| v1::BalanceItem {
        object: object.to_string(),
        ..of_fate(fate, total)
    };
    let mut objects = Vec::new();
    for (object, own) in balance.objects.iter() {
        objects.extend(
            own.fates
                .iter()
                .map(|(fate, total)| of_object(object, *fate, total)),
        );
    }
    v1::NamespaceBalance {
        entered: entered
            .map(|(way, total)| item(way.name(), way.words(), total))
            .collect(),
        held: held.collect(),
        left: left(false),
        missed: left(true),
        objects,
        unaccounted: balance.unaccounted(),
        ..v1::NamespaceBalance::default()
    }
}

fn of_fate(fate: Fate, total: &Total) -> v1::BalanceItem {
    v1::BalanceItem {
        lost: fate.class() >= FateClass::Lost,
        ..item(fate.name(), fate.words(), total)
    }
}

fn item(name: &str, words: &str, total: &Total) -> v1::BalanceItem {
    v1::BalanceItem {
        name: name.to_owned(),
        text: words.to_owned(),
        messages: total.messages,
        first: Some(timestamp(total.first)),
        last: Some(timestamp(total.last)),
        ..v1::BalanceItem::default()
    }
}

fn add(sum: &mut v1::NamespaceBalance, part: &v1::NamespaceBalance) {
    sum.since = std::cmp::min_by_key(sum.since, part.since, |it| wall(*it));
    sum.unaccounted = sum.unaccounted.saturating_add(part.unaccounted);
    for (sums, items) in [
        (&mut sum.entered, &part.entered),
        (&mut sum.held, &part.held),
        (&mut sum.left, &part.left),
        (&mut sum.missed, &part.missed),
        (&mut sum.objects, &part.objects),
    ] {
        for item in items {
            let is_same =
                |it: &&mut v1::BalanceItem| it.name == item.name && it.object == item.object;
            match sums.iter_mut().find(is_same) {
                Some(sum) => {
                    sum.messages = sum.messages.saturating_add(item.messages);
                    sum.first = std::cmp::min_by_key(sum.first, item.first, |it| wall(*it));
                    sum.last = std::cmp::max_by_key(sum.last, item.last, |it| wall(*it));
                }
                None => sums.push(item.clone()),
            }
        }
    }
}

fn keep_latest(objects: &mut Vec<v1::BalanceItem>, rows: usize) {
    objects.sort_by_key(|it| Reverse(wall(it.last)));
    objects.truncate(rows);
}

#[cfg(test)]
mod tests {
    use millrace_types::Wall;

    use super::*;

    /// The report of a node that has seen messages without a route between two times.
    fn part(namespace: &str, messages: u64, first: u64, last: u64) -> Vec<v1::NamespaceBalance> {
        let (first, last) = (Wall::from_millis(first), Wall::from_millis(last));
        let total = Total {
            messages,
            first,
            last,
        };
        let balance = Balance {
            entered: [(Intake::Confirmed, total)].into(),
            left: [(Fate::Unroutable, total), (Fate::MissedByGroup, total)].into(),
            ..Balance::default()
        };
        let all = ShardBalances {
            since: Some(first),
            namespaces: [(namespace.to_owned(), balance)].into(),
            ..ShardBalances::default()
        };
        visible(&all, &Sight::all().narrowed("shop"), 12)
    }

    #[test]
    fn the_parts_of_nodes_add_up_within_the_namespaces_that_the_caller_sees() {
        let parts = [
            part("shop", 3, 20, 90),
            part("bank", 1, 1, 1),
            part("shop", 4, 10, 50),
        ];
        let all = sum(parts.concat(), true, 12);
        let [shop] = &all[..] else { panic!("{all:?}") };
        assert_eq!((wall(shop.since).as_millis(), shop.unaccounted), (10, 0));
        for (items, name) in [
            (&shop.left, "unroutable"),
            (&shop.missed, "missed_by_group"),
        ] {
            let [it] = &items[..] else {
                panic!("{items:?}")
            };
            let times = [it.first, it.last].map(|at| wall(at).as_millis());
            assert_eq!(
                (&*it.name, it.messages, times, it.lost),
                (name, 7, [10, 90], true)
            );
        }
    }
}
