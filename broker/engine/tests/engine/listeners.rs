//! The listeners of exchanges in the catalogue.

use millrace_engine::catalogue::{
    DeclaredSpec, ExchangeCommand, ExchangeListener, HomeStep, ListenerChange,
};
use millrace_engine::exchange::{DeclaredExchange, ExchangeType};
use millrace_engine::{CatalogueCommand, Restored};
use millrace_types::{ErrorCode, NodeId, ShardId};

use crate::catalogue::{Desk, declared, queue, removed, topic};
use crate::support::address;

const BUILT_IN: &str = "topic/t/amq.topic";
const X: &str = "topic/t/x";
const NODE: NodeId = NodeId::new(7);

fn desk() -> Desk {
    let mut desk = Desk::new(1);
    let exchange = DeclaredSpec::Exchange(DeclaredExchange::plain(ExchangeType::Topic));
    let all = vec![
        declared(X, exchange),
        queue("queue/t/q"),
        topic("topic/t/kept", 1),
    ];
    desk.change(all, Vec::new()).unwrap();
    desk
}

impl Desk {
    fn listen(&mut self, change: ListenerChange) -> Result<u64, ErrorCode> {
        let exchange = Some(ExchangeCommand::Listen(change));
        let applied = self.apply(CatalogueCommand::Exchange { exchange });
        applied.outcome.map_err(|refusal| refusal.code)
    }

    fn watch(&mut self, exchange: &str, node: NodeId) -> Result<u64, ErrorCode> {
        let exchange = address(exchange);
        self.listen(ListenerChange::Watch { exchange, node })
    }

    fn unwatch(&mut self, exchange: Option<&str>, seen: u64) {
        let (exchange, node) = (exchange.map(address), NODE);
        self.listen(ListenerChange::Unwatch {
            exchange,
            node,
            seen,
        })
        .unwrap();
    }

    fn step(&mut self, shard: u32, step: HomeStep) -> u64 {
        let (exchange, shard) = (address(X), ShardId::new(shard));
        self.listen(ListenerChange::Home {
            exchange,
            shard,
            step,
        })
        .unwrap()
    }

    fn homes(&self) -> Vec<u32> {
        let homes = self
            .catalogue
            .topology()
            .session_homes(&address(X))
            .unwrap();
        (1..=16)
            .filter(|it| homes.lists(ShardId::new(*it)))
            .collect()
    }

    fn since(&self, exchange: &str, node: NodeId) -> Option<u64> {
        self.catalogue
            .topology()
            .watched_since(&address(exchange), node)
    }
}

#[test]
fn a_node_is_listed_once_and_the_revision_of_resources_stays() {
    let mut desk = desk();
    let resources = desk.catalogue.topology().resources_revision();
    let revision = desk.watch(BUILT_IN, NODE).unwrap();
    assert_eq!(desk.watch(BUILT_IN, NODE), Ok(revision));
    assert_eq!(
        (desk.since(BUILT_IN, NODE), desk.since(X, NODE)),
        (Some(revision), None)
    );
    assert_eq!(desk.catalogue.topology().resources_revision(), resources);
}

#[test]
fn only_an_exchange_of_the_type_topic_has_listeners() {
    let mut desk = desk();
    assert_eq!(
        desk.watch("topic/t/none", NODE),
        Err(ErrorCode::NoSuchTopic)
    );
    for other in ["topic/t/amq.direct", "topic/t/kept", "queue/t/q"] {
        assert_eq!(
            desk.watch(other, NODE),
            Err(ErrorCode::WrongKind),
            "{other}"
        );
    }
    assert!(!desk.catalogue.topology().has_listeners());
}

#[test]
fn a_removal_spares_later_entries_other_exchanges_and_other_nodes() {
    let (mut desk, other) = (desk(), NodeId::new(8));
    let others = desk.watch(X, other).unwrap();
    let first = desk.watch(BUILT_IN, NODE).unwrap();
    let second = desk.watch(X, NODE).unwrap();
    desk.unwatch(None, first);
    assert_eq!(
        (desk.since(BUILT_IN, NODE), desk.since(X, NODE)),
        (None, Some(second))
    );

    let again = desk.watch(BUILT_IN, NODE).unwrap();
    desk.unwatch(Some(X), again);
    assert_eq!(
        (desk.since(BUILT_IN, NODE), desk.since(X, NODE)),
        (Some(again), None)
    );
    assert_eq!(desk.since(X, other), Some(others));
}

#[test]
fn the_nodes_go_with_their_exchange_and_the_record_of_sessions_stays() {
    let mut desk = desk();
    desk.watch(X, NODE).unwrap();
    desk.listen(ListenerChange::Sessions {
        exchange: address(X),
    })
    .unwrap();
    desk.change(Vec::new(), vec![removed(X)]).unwrap();
    let left: Vec<_> = desk.catalogue.topology().listeners(&address(X)).collect();
    assert_eq!(left, [ExchangeListener::Sessions]);
}

#[test]
fn a_shard_is_removed_only_if_it_has_been_marked_since_it_was_found_empty() {
    let mut desk = desk();
    desk.step(1, HomeStep::Enter);
    let seen = desk.step(16, HomeStep::Enter);
    desk.step(16, HomeStep::Remove { seen });
    assert_eq!(desk.homes(), [1, 16]);

    let outdated = desk.step(16, HomeStep::Mark);
    assert_eq!(desk.step(16, HomeStep::Mark), outdated);
    desk.step(16, HomeStep::Enter);
    let seen = desk.step(16, HomeStep::Mark);
    desk.step(16, HomeStep::Remove { seen: outdated });
    assert_eq!(desk.homes(), [1, 16]);

    desk.step(16, HomeStep::Remove { seen });
    assert_eq!(desk.homes(), [1]);
}

#[test]
fn a_link_a_restore_and_a_recovery_list_all_shards_again() {
    let at = millrace_types::Wall::from_millis(1);
    let events: [&dyn Fn(&mut Desk); 3] = [
        &|desk| {
            assert!(
                desk.listen(ListenerChange::Sessions {
                    exchange: address(X)
                })
                .is_ok()
            )
        },
        &|desk| desk.catalogue.mark_restored(&Restored::default()),
        &|desk| {
            assert!(
                desk.apply(CatalogueCommand::BeginAnew { at })
                    .outcome
                    .is_ok()
            )
        },
    ];
    for event in events {
        let mut desk = desk();
        desk.step(1, HomeStep::Enter);
        let outdated = desk.step(1, HomeStep::Mark);
        event(&mut desk);
        let seen = desk.step(1, HomeStep::Mark);
        desk.step(1, HomeStep::Remove { seen: outdated });
        assert_eq!(desk.homes(), Vec::from_iter(1..=16));
        desk.step(1, HomeStep::Remove { seen });
        assert_eq!(desk.homes(), Vec::from_iter(2..=16));
    }
}
