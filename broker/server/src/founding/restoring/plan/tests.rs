//! Which node restores, and when none does.

use millrace_types::{Founder, FoundingDraft};

use super::*;
use crate::founding::plan::Terms;

const SOURCE: &str = "s3://b (latest)";
/// The node with the lowest address has the highest id.
const NODES: [(&str, u64); 3] = [("a:1", 30), ("b:1", 20), ("c:1", 10)];

const fn terms() -> Terms {
    Terms {
        cluster_id: None,
        shards: 4,
        replication: 3,
    }
}

fn own(place: usize) -> Own {
    Own {
        node: NodeId::new(NODES[place].1),
        way: Way::Found(NODES.map(|(address, _)| address.to_owned()).into()),
        terms: terms(),
    }
}

fn restore(source: &str) -> OwnRestore {
    OwnRestore {
        source: source.into(),
        founders_source: source.into(),
        order: None,
    }
}

fn answer(place: usize, state: PeerState, source: Option<&str>) -> (String, Answer) {
    let (address, node) = NODES[place];
    let peer = Peer {
        node: NodeId::new(node),
        address: address.into(),
        state,
        restore: source.map(|source| RestoreReport {
            source: source.into(),
            ..RestoreReport::default()
        }),
    };
    (address.into(), Answer::Peer(peer))
}

fn empty(sources: [Option<&str>; 3]) -> BTreeMap<String, Answer> {
    let peers = NODES.map(|(address, _)| address.to_owned()).into();
    let state = PeerState::Empty {
        peers,
        terms: terms(),
    };
    let answer = |(place, source)| answer(place, state.clone(), source);
    sources.into_iter().enumerate().map(answer).collect()
}

fn record(places: &[usize]) -> Founding {
    let founder = |place: &usize| Founder {
        node: NodeId::new(NODES[*place].1),
        peer: NODES[*place].0.into(),
    };
    let draft = FoundingDraft {
        cluster_id: "new".into(),
        shards: 4,
        replication: 2,
        founders: places.iter().map(founder).collect(),
    };
    Founding::try_from(draft).unwrap()
}

#[test]
fn only_the_founder_with_the_lowest_address_restores_and_only_when_all_answer() {
    let (mut answers, restore) = (empty([Some(SOURCE); 3]), restore(SOURCE));

    let steps = [0, 1, 2].map(|place| next(&own(place), Some(&restore), &answers));

    let FoundingStep::Restore(terms) = &steps[0] else {
        panic!("{steps:?}");
    };
    assert_eq!((terms.nodes, terms.replication), (3, 3));
    let waits = FoundingStep::Wait("waits until a:1 has restored the backup".into());
    assert_eq!(steps[1..], [waits.clone(), waits]);

    // The silent node may be a member of the cluster that was restored before.
    answers.insert("c:1".into(), Answer::Silence("down".into()));
    let step = next(&own(0), Some(&restore), &answers);
    assert!(matches!(step, FoundingStep::Usual(Next::Wait(_), _)));
}

#[test]
fn founders_that_differ_in_their_backups_found_nothing() {
    let choices = [None, Some(SOURCE), Some("s3://other (latest)")];
    for number in 0..27 {
        let sources = [1, 3, 9].map(|digit| choices[number / digit % 3]);
        if sources.iter().all(|source| *source == sources[0]) {
            continue;
        }
        for (place, source) in sources.iter().enumerate() {
            let step = next(&own(place), source.map(restore).as_ref(), &empty(sources));
            assert!(matches!(step, FoundingStep::Disagree(_)), "{sources:?}");
        }
    }
}

#[test]
fn an_empty_node_joins_the_cluster_that_was_restored_from_its_source_and_no_other() {
    let step = |ours: Option<&str>, theirs| {
        let member = PeerState::Member {
            cluster_id: "new".into(),
            founding: Some(record(&[1])),
        };
        let mut answers = empty([Some(SOURCE); 3]);
        answers.extend([answer(1, member, theirs)]);
        next(&own(0), ours.map(restore).as_ref(), &answers)
    };

    for ours in [Some(SOURCE), None] {
        let FoundingStep::Usual(Next::Join { .. }, source) = step(ours, Some(SOURCE)) else {
            panic!("it does not join");
        };
        assert_eq!(source.as_deref(), Some(SOURCE));
    }
    for theirs in [None, Some("s3://other (latest)")] {
        let refused = step(Some(SOURCE), theirs);
        assert!(matches!(refused, FoundingStep::Disagree(_)), "{refused:?}");
    }
}

#[test]
fn a_node_that_only_joins_restores_when_a_record_names_it_first() {
    let step = |place, order| {
        let joins = Own {
            way: Way::Join(["all:1".to_owned()].into()),
            ..own(place)
        };
        let answers = [0, 1, 2].map(|place| answer(place, PeerState::Joining, Some(SOURCE)));
        let restore = OwnRestore {
            order,
            ..restore(SOURCE)
        };
        next(&joins, Some(&restore), &answers.into())
    };
    let order = || Some(record(&[0, 1, 2]));

    assert!(matches!(
        step(0, None),
        FoundingStep::Usual(Next::Wait(_), _)
    ));
    assert!(matches!(step(2, order()), FoundingStep::Wait(_)));
    let terms = RestoreTerms {
        cluster_id: Some("new".into()),
        peer_address: "a:1".into(),
        replication: 2,
        nodes: 3,
        persistence: Persistence::Always,
    };
    assert_eq!(step(0, order()), FoundingStep::Restore(terms));
}
