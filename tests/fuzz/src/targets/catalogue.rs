//! Commands and snapshots of the metadata shard.

use millrace_engine::command::Entry;
use millrace_engine::{Catalogue, CatalogueCommand, CatalogueEntry, Shard};
use millrace_types::{Elapsed, LogIndex, ShardId, Stamp, Wall};

use super::commands::{golden, golden_entries};
use crate::input::Input;

/// Upper bound for the entries of one input.
const ENTRIES_MAX: usize = 32;

/// Applies the entries of an input to a catalogue, and to a second one that is restored from a
/// snapshot in between. Both must always agree.
pub(crate) fn entries(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let restore_at = usize::from(input.byte()) % ENTRIES_MAX;
    let mut catalogue = Catalogue::new();
    let mut twin: Option<Catalogue> = None;
    for n in 0..ENTRIES_MAX {
        if input.is_empty() {
            break;
        }
        if n == restore_at {
            twin = Some(Catalogue::restore(&catalogue.snapshot()).expect("its own snapshot"));
        }
        let Ok(entry) = CatalogueEntry::decode(input.chunk()) else {
            continue;
        };
        let again = CatalogueEntry::decode(&entry.encode()).expect("its own encoding");
        assert_eq!(again, entry);
        let index = catalogue.applied().next();
        let applied = catalogue.apply(index, &entry);
        if let Some(twin) = &mut twin {
            let by_twin = twin.apply(index, &entry);
            assert_eq!(
                applied, by_twin,
                "a restored catalogue returns another result for {entry:?}"
            );
            assert_eq!(catalogue.checksum(), twin.checksum(), "after {entry:?}");
        }
    }
    if let Some(twin) = twin {
        assert!(
            catalogue == twin,
            "a restored catalogue differs from the original"
        );
    }
    configure_shards(catalogue);
}

/// Restores a catalogue from a snapshot with any content.
pub(crate) fn snapshot(bytes: &[u8]) {
    let Ok(catalogue) = Catalogue::restore(bytes) else {
        return;
    };
    let again = Catalogue::restore(&catalogue.snapshot()).expect("its own snapshot");
    assert!(
        again == catalogue,
        "restoring a second snapshot changes the catalogue"
    );
    configure_shards(catalogue);
}

/// Sends the catalogue's commands to all data shards, and reports back that they were applied.
fn configure_shards(mut catalogue: Catalogue) {
    let stamp = Stamp {
        wall: Wall::from_millis(1),
        elapsed: Elapsed::from_millis(1),
    };
    let shards = catalogue.topology().data_shards().min(4);
    for shard in (1..=shards).map(ShardId::new) {
        let mut data_shard = Shard::new(shard);
        for command in catalogue.commands_for(shard, 0) {
            let entry = Entry::new(stamp, command);
            let again = Entry::decode(&entry.encode());
            assert_eq!(again.as_ref(), Ok(&entry));
            data_shard.apply(data_shard.applied().next(), &entry);
        }
        let revision = catalogue.revision();
        let command = CatalogueCommand::ShardConfigured { shard, revision };
        let index = LogIndex::new(catalogue.applied().get().saturating_add(1));
        catalogue.apply(index, &CatalogueEntry { stamp, command });
    }
    let topology = catalogue.topology();
    for (address, _) in topology.iter().take(16) {
        drop(topology.problems(address));
        std::hint::black_box(topology.is_applied(address));
    }
    std::hint::black_box(topology.digest());
    let again = Catalogue::restore(&catalogue.snapshot()).expect("its own snapshot");
    assert!(
        again == catalogue,
        "restoring the last snapshot changes the catalogue"
    );
}

pub(crate) fn entry_seeds() -> Vec<Vec<u8>> {
    ["catalogue_entries.v2", "fields/link"]
        .map(|name| golden_entries(name, |bytes| CatalogueEntry::decode(bytes).is_ok()))
        .concat()
}

pub(crate) fn snapshot_seeds() -> Vec<Vec<u8>> {
    vec![golden("catalogue.v2"), Catalogue::new().snapshot()]
}
