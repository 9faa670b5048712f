//! A backup keeps the whole state of each shard and of the catalogue. This lists what a link does
//! with each part of that state, so a new part fails here until it is listed.

use std::collections::BTreeSet;
use std::fmt::Debug;

use millrace_engine::{Catalogue, Shard};

use super::SHARD;

/// How a link treats a part, and the names of such parts.
type Treatment = (&'static str, &'static str);

const OF_SHARDS: [Treatment; 7] = [
    ("copied with their messages and ids", "queues partitions"),
    (
        "copied",
        "groups producers delays last_values clients client_limits held",
    ),
    ("copied in a planned promotion", "transactions"),
    (
        "not copied: the values are, and a client that subscribes again gets them",
        "retained_backlogs",
    ),
    (
        "on its way: a round waits for it, copies a stuck lane, and counts what is left",
        "outbox deleted departed participations later_runs",
    ),
    ("ends with the leases that it has settled", "commits"),
    (
        "describes this shard, and nothing of its clients",
        "id applied stamp configured leaders detaching semantics guard has_long_transactions \
         imported_transactions cuts hold first_offset links balances copies session_copies",
    ),
];

const OF_THE_TOPOLOGY: [Treatment; 3] = [
    (
        "copied, or counted as not copied",
        "objects client_routes policies listeners",
    ),
    ("computed from these", "routes waiting_bindings builtins"),
    (
        "describes this cluster, and nothing of its clients",
        "revision data_shards configured resources files restored hold_revision renumbered_at \
         keeps_orphans links handovers copies deletions deleted_promoted",
    ),
];

const OF_THE_CATALOGUE: [Treatment; 3] = [
    ("has a list of its own", "topology"),
    ("as `deleted` of a shard", "outboxes"),
    (
        "describes this cluster, and nothing of its clients",
        "applied last_log removed roster backups",
    ),
];

fn fields(value: &impl Debug) -> BTreeSet<String> {
    let text = format!("{value:#?}");
    let own = text.lines().filter_map(|it| it.strip_prefix("    "));
    let names = own.filter_map(|it| Some(it.split_once(':')?.0));
    let names = names.filter(|it| !it.starts_with(' '));
    names.map(String::from).collect()
}

#[test]
fn each_kind_of_state_is_copied_or_counted() {
    let catalogue = Catalogue::new();
    for (found, listed) in [
        (fields(&Shard::new(SHARD).freeze()), &OF_SHARDS[..]),
        (fields(catalogue.topology()), &OF_THE_TOPOLOGY[..]),
        (fields(&catalogue.freeze()), &OF_THE_CATALOGUE[..]),
    ] {
        let listed = listed.iter().flat_map(|it| it.1.split_whitespace());
        let listed = BTreeSet::from_iter(listed.map(String::from));
        let differing = Vec::from_iter(found.symmetric_difference(&listed));
        assert!(
            differing.is_empty(),
            "copy {differing:?} in a link or count it in `uncopied.rs`, and list it here"
        );
    }
}
