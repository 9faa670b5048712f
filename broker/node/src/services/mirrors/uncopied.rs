//! Counts, by kind, what a promotion would leave at the source although it matters to the link's
//! objects. What has not been checked is named too. Pure.

use std::collections::BTreeSet;

use millrace_engine::catalogue::{ClusterLink, CopyOptions, Topology};
use millrace_proto::v1::{self, UncopiedState};
use millrace_records::encoded_time;
use millrace_types::Address;

use super::book::{Cautions, LinkBook};
use super::state_calls::{Inventory, KeyKind};
use super::wire::{ObjectPage, SourceSurvey};

const EXAMPLES_MAX: usize = 5;
const SET_ASIDE_SHOWN_MAX: usize = 1_000;
const UNCHECKED: &str = "deduplication ids, MQTT sessions, retained messages and policies";
const ADD_EXCHANGE: &str = "add the exchange to the link's topics";

/// All kinds, for the status.
pub(super) fn all(link: &ClusterLink, book: &LinkBook) -> Vec<UncopiedState> {
    if link.is_promoted() {
        return Vec::new();
    }
    let kind = match v1::LinkSpec::is_kafka_source(&link.address) {
        true => "the offsets of groups",
        false => UNCHECKED,
    };
    let unasked = || vec![unchecked(kind, "the source has not been asked yet")];
    let of_state = book.state.uncopied.clone().unwrap_or_else(unasked);
    [book.cautions.uncopied.clone(), of_state].concat()
}

/// What follows from the declarations of the source.
pub(super) fn of_objects(
    link: &ClusterLink,
    offer: &ObjectPage,
    here: &Topology,
    cautions: &Cautions,
) -> Vec<UncopiedState> {
    let lacking = offer.objects.iter();
    let lacking = lacking.flat_map(|it| it.object.lacks(link, here));
    let widen = "add them to the link's patterns";
    let kinds = [
        counted(
            "bindings and dead-letter routes to exchanges outside the link",
            lacking,
            ADD_EXCHANGE,
        ),
        counted(
            "exchanges that also route to objects outside the link",
            &cautions.split,
            widen,
        ),
        counted(
            "objects whose settings a promotion would change",
            &cautions.regoverned,
            "delete the policies that the source lacks, and copy the source's",
        ),
    ];
    kinds.into_iter().flatten().collect()
}

/// What the shards of the source have; without an inventory, one of the clusters is too old.
pub(super) fn of_state(link: &ClusterLink, inventory: Option<&Inventory>) -> Vec<UncopiedState> {
    let Some(inventory) = inventory else {
        let why = "they are copied when both clusters have feature level 6";
        return vec![unchecked(UNCHECKED, why)];
    };
    let outside = |kind: KeyKind| {
        let all = inventory.keys.iter();
        let own = all.filter(move |((exchange, of), _)| *of == kind && !link.matches(exchange));
        own.map(|((exchange, _), count)| (exchange.to_string(), *count))
    };
    let kinds = [
        summed("MQTT sessions", outside(KeyKind::Sessions), ADD_EXCHANGE),
        summed("retained messages", outside(KeyKind::Values), ADD_EXCHANGE),
        counted(
            "exchanges whose rules by subject hide their MQTT sessions and retained messages",
            &inventory.restricted,
            "let the link's login subscribe to # in their spec.subjects",
        ),
    ];
    kinds.into_iter().flatten().collect()
}

/// The source sends these consumers away, and this cluster lacks some of their topics.
pub(super) fn split_consumers(link: &ClusterLink, survey: &SourceSurvey) -> Option<UncopiedState> {
    let split = survey.running.iter().filter_map(|(group, topics)| {
        let outside = topics.iter().find(|it| !link.matches(it))?;
        Some(format!("{group} reads {outside}"))
    });
    counted(
        "groups whose consumers would stop, since they also read topics outside the link",
        split,
        "add these topics to the link, or give them consumers of their own",
    )
}

pub(super) fn sessions_in_use(clients: Vec<String>) -> Option<UncopiedState> {
    let kind = "MQTT sessions whose client ids are connected to this cluster";
    counted(kind, clients, "disconnect these clients")
}

pub(super) fn policies(missing: Vec<String>, hidden: u64) -> Option<UncopiedState> {
    let advice = match missing.is_empty() {
        true => "let the link's login browse their queues",
        false => "set --copy-policies or spec.copyPolicies, or apply them here",
    };
    let hidden = (hidden > 0).then(|| ("hidden ones".to_owned(), hidden));
    summed(
        "policies",
        missing.into_iter().map(|it| (it, 1)).chain(hidden),
        advice,
    )
}

/// For the exchanges of MQTT that the link may not browse.
pub(super) fn hidden_exchanges() -> UncopiedState {
    let why = "the link's login may not browse amq.topic in some of its namespaces";
    unchecked("MQTT sessions and retained messages", why)
}

/// The exchanges of MQTT that the patterns select in the namespaces of the source's objects.
pub(super) fn usual_exchanges(link: &ClusterLink, offer: &ObjectPage) -> Vec<Address> {
    let addresses = offer.objects.iter().map(|it| &it.object.declared.address);
    let namespaces = BTreeSet::from_iter(addresses.map(Address::namespace));
    let all = namespaces.into_iter().map(|it| Address::Topic {
        namespace: it.to_owned(),
        name: "amq.topic".to_owned(),
    });
    all.filter(|it| link.matches(it)).collect()
}

pub(super) fn set_aside(topology: &Topology, link: &ClusterLink) -> Vec<v1::SetAsideCopy> {
    let own = topology.set_aside().filter(|it| it.1.link == link.name);
    let shown = own.map(|(address, aside)| v1::SetAsideCopy {
        address: address.to_string(),
        original: aside.original.to_string(),
        since: Some(encoded_time(aside.since)),
        until: aside.until.map(encoded_time),
    });
    shown.take(SET_ASIDE_SHOWN_MAX).collect()
}

pub(super) fn options(topology: &Topology, link: &ClusterLink) -> v1::LinkOptions {
    encoded(topology.link_options(&link.name).unwrap_or_default())
}

pub(super) fn encoded(options: CopyOptions) -> v1::LinkOptions {
    let keep = std::time::Duration::from_millis(options.keep_deleted_ms.unwrap_or(0));
    v1::LinkOptions {
        follow_deletions: Some(options.follows_deletions),
        copy_policies: Some(options.copies_policies),
        keep_deleted: keep.try_into().ok(),
    }
}

fn unchecked(kind: &str, advice: &str) -> UncopiedState {
    UncopiedState {
        kind: kind.to_owned(),
        advice: advice.to_owned(),
        ..UncopiedState::default()
    }
}

pub(super) fn counted<T: ToString>(
    kind: &str,
    items: impl IntoIterator<Item = T>,
    advice: &str,
) -> Option<UncopiedState> {
    summed(
        kind,
        items.into_iter().map(|it| (it.to_string(), 1)),
        advice,
    )
}

fn summed(
    kind: &str,
    parts: impl Iterator<Item = (String, u64)>,
    advice: &str,
) -> Option<UncopiedState> {
    let mut all = unchecked(kind, advice);
    for (name, count) in parts {
        all.count = Some(all.count.unwrap_or(0).saturating_add(count));
        if all.examples.len() < EXAMPLES_MAX && !all.examples.contains(&name) {
            all.examples.push(name);
        }
    }
    all.count.is_some().then_some(all)
}
