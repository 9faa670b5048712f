//! The balance of each namespace in the shards that this node leads. These are gauges, because a
//! shard's part moves to another node with its leader. Their sum over all nodes only grows.

use millrace_node::balance::{Balance, Fate, FateClass, Total};

use super::families::{BALANCE_ENTERED, BALANCE_HELD, BALANCE_LAST, BALANCE_LEFT, BALANCE_MISSED};
use super::{Details, Series, Sources};

pub(super) fn add(details: &mut Details, sources: Sources<'_>) {
    let all = &sources.balances.namespaces;
    let taken = details.fill(4, all.iter().map(|(name, it)| series(name, it)));
    details.omit("balances", all.len(), taken);
}

fn series(namespace: &str, balance: &Balance) -> Vec<Series> {
    let labels = [("namespace", namespace.to_owned())];
    let mut all = Vec::new();
    for (way, total) in &balance.entered {
        all.push(Series::new(&BALANCE_ENTERED, &labels, total.messages).with("way", way.name()));
    }
    for (place, messages) in &balance.held {
        all.push(Series::new(&BALANCE_HELD, &labels, *messages).with("place", place.name()));
    }
    let mut add = |fate: &Fate, total: &Total| {
        let of = |family, number| Series::new(family, &labels, number).with("cause", fate.name());
        all.push(match fate.class() {
            FateClass::Missed => of(&BALANCE_MISSED, total.messages),
            _ => of(&BALANCE_LEFT, total.messages),
        });
        if fate.class() >= FateClass::Lost {
            all.push(of(&BALANCE_LAST, total.last.as_millis() / 1_000));
        }
    };
    balance
        .left
        .iter()
        .for_each(|(fate, total)| add(fate, total));
    all
}
