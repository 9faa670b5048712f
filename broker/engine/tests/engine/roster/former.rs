//! Reports of replicas that a shard has left behind, by beginning empty or by a move.

use super::*;

#[test]
fn a_shard_that_has_begun_empty_ignores_its_lost_replica() {
    let mut town = Town::new();
    for (node, at) in [(A, "a:7073"), (B, "b:7073"), (C, "c:7073")] {
        town.make(registration(node, at, 5));
    }
    town.make(RosterCommand::CordonNode { node: A });
    let shards = BTreeSet::from([SHARD]);
    let command = CatalogueCommand::BeginEmpty { shards, node: B };

    town.0.apply(command.clone()).outcome.unwrap();

    assert!(town.roster().is_gone(SHARD, ReplicaId::new(11)));
    assert_eq!(town.apply(report(9, &[(11, A, Role::Voter)])), Ok(false));
    assert!(town.0.apply(command.clone()).outcome.is_err());
    let (stamp, state) = (Stamp::default(), town.0.catalogue.snapshot());
    assert_eq!(Catalogue::restore(&state), Ok(town.0.catalogue));
    let entry = CatalogueEntry { stamp, command }.encode().to_vec();
    golden("fields/roster_emptied", &framed([entry, state]));
}

#[test]
fn from_level_6_a_removed_replica_that_goes_on_alone_is_ignored() {
    for (level, counts) in [(5, true), (6, false)] {
        let mut town = Town::new();
        for (node, at) in [(A, "a:7073"), (B, "b:7073"), (C, "c:7073")] {
            town.make(registration(node, at, level));
        }
        town.place(&[new(B)], None).unwrap();
        town.make(report(5, &[(1, B, Role::Voter)]));

        let fork = report(1 << 52, &[(11, A, Role::Voter)]);

        assert_eq!(town.apply(fork), Ok(counts), "level {level}");
    }
}
