//! Links and roles in the catalogue.

use std::sync::Arc;

use millrace_engine::catalogue::{ExchangeCommand, LinkCommand, LinkStage, link_matches};
use millrace_engine::exchange::ExchangeBinding;
use millrace_engine::mirror::Promotion;
use millrace_engine::outcome::Outcome;
use millrace_engine::{CatalogueCommand, CatalogueEntry};
use millrace_types::{ErrorCode, Stamp};

use super::{EVENTS, JOBS, Site, pair, put, reason, usual};
use crate::catalogue::{binding, queue, topic};
use crate::formats::{framed, golden};
use crate::support::{PARTITION, QUEUE, address, at};

#[test]
fn a_link_is_refused_if_another_can_select_the_same_object() {
    for (one, other, overlap) in [
        ("shop/*", "queue/*/jobs", true),
        ("shop/a*", "shop/*z", true),
        ("shop/a*b*c", "shop/abbc", true),
        ("shop/a*b*c", "shop/ac", false),
        ("shop/a*a", "shop/a", false),
        ("shop/a*", "shop/b*", false),
        ("topic/shop/*", "queue/shop/*", false),
        ("queue/jobs", "queue/shop/jobs", false),
    ] {
        let mut site = Site::new("west", Vec::new());
        site.order(put("one", one)).unwrap();
        let code = site.order(put("other", other)).err().map(|it| it.code);
        assert_eq!(
            code,
            overlap.then_some(ErrorCode::InUse),
            "{one} and {other}"
        );
    }
    assert!(link_matches(&["queue/t*/*ob*".into()], &address(JOBS)));
    assert!(!link_matches(&["topic/*/*".into()], &address(JOBS)));
}

#[test]
fn the_same_resources_can_be_applied_before_or_after_the_link() {
    for before in [usual(), Vec::new()] {
        let (east, mut west) = (Site::new("east", usual()), Site::new("west", before));
        west.link_to(&east);
        west.desk.change(usual(), Vec::new()).unwrap();
        west.desk.now = west.desk.now.plus_millis(1_000);
        for (name, log) in [(JOBS, QUEUE), (EVENTS, PARTITION)] {
            assert_eq!(west.order(west.following(&east, name)), Ok(false));
            assert_eq!(reason(west.publish(log, 1)), "mirror");
        }
        assert_eq!(
            west.desk.catalogue.topology().digest(),
            east.desk.catalogue.topology().digest()
        );
    }
}

#[test]
fn partitions_and_the_periods_of_bindings_are_followed() {
    let (mut east, mut west) = pair(usual());
    let route = Arc::new(ExchangeBinding {
        destination: address(JOBS),
        source: address("topic/test/amq.topic"),
        selector: (&binding(EVENTS, "#").filter).into(),
    });
    let exchange = Some(ExchangeCommand::Bind {
        made: vec![Arc::clone(&route)],
        removed: Vec::new(),
    });
    east.desk
        .apply(CatalogueCommand::Exchange { exchange })
        .outcome
        .unwrap();
    for objects in [vec![queue(JOBS)], usual(), vec![topic(EVENTS, 3)]] {
        east.desk.now = east.desk.now.plus_millis(1_000);
        east.desk.change(objects, Vec::new()).unwrap();
    }
    east.configure();
    west.link_to(&east);
    assert_eq!(west.bench.queue().spec().partitions().count(), 6);
    assert_eq!(west.bench.queue().spec(), east.bench.queue().spec());
    assert!(
        west.desk
            .catalogue
            .topology()
            .exchange_bindings()
            .contains(&route)
    );
}

#[test]
fn an_object_that_was_made_anew_at_the_source_is_only_copied_under_new_logs() {
    let (_, mut west) = pair(usual());
    let anew = Site::new("east", vec![topic(EVENTS, 1), queue(JOBS)]);
    let mut follow = west.following(&anew, JOBS);
    assert_eq!(
        west.order(follow.clone()).unwrap_err().metadata["reason"],
        "SourceReplaced"
    );
    if let LinkCommand::Follow { anew, .. } = &mut follow {
        *anew = true;
    }
    west.order(follow).unwrap();
    assert!(west.bench.shard.queue(QUEUE).is_none());
    assert_eq!(reason(west.publish(west.desk.log(JOBS).1, 1)), "mirror");
}

#[test]
fn mirrors_and_other_clusters_are_not_followed_and_nothing_after_a_restore() {
    let (east, mut west) = pair(usual());
    let of_mirror = west.order(west.following(&west, JOBS));
    assert_eq!(of_mirror.unwrap_err().code, ErrorCode::DeclaredDifferently);
    assert_eq!(
        west.order(west.note()).unwrap_err().code,
        ErrorCode::WrongCluster
    );

    west.desk
        .apply(CatalogueCommand::BeginAnew { at: west.desk.now });
    assert_eq!(
        west.desk.catalogue.topology().link("dr").unwrap().stage,
        LinkStage::Paused
    );
    assert_eq!(
        west.order(west.following(&east, JOBS)).unwrap_err().code,
        ErrorCode::RevisionConflict
    );
}

#[test]
fn an_object_that_its_link_no_longer_copies_stays_read_only_and_is_promoted_by_force() {
    let (east, mut west) = pair(usual());
    west.order(LinkCommand::Delete("dr".into())).unwrap();
    assert_eq!(reason(west.publish(PARTITION, 1)), "mirror");
    west.order(put("dr", "queue/test/*")).unwrap();
    west.order(east.note()).unwrap();
    west.order(west.following(&east, JOBS)).unwrap();
    west.promote(Promotion::Planned);
    assert_eq!(west.publish(QUEUE, 1), Outcome::Appended(at(0)..at(1)));
    assert!(west.facts(PARTITION).end > at(1 << 50));
}

#[test]
fn the_format_of_links_stays_what_it_is() {
    let (east, west) = pair(usual());
    let commands = [
        put("dr", "test/*"),
        east.note(),
        west.following(&east, JOBS),
        west.following(&east, EVENTS),
    ];
    let commands = commands.map(CatalogueCommand::from);
    assert!(commands.iter().all(|it| it.needs().unwrap().level == 5));
    let all = [CatalogueCommand::Init { data_shards: 1 }]
        .into_iter()
        .chain(commands);
    let entries = all.map(|command| {
        CatalogueEntry {
            stamp: Stamp::default(),
            command,
        }
        .encode()
    });
    golden("fields/link", &framed(entries));
    golden("fields/links", &west.desk.catalogue.snapshot());
}
