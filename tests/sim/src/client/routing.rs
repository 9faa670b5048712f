//! Clients that bind queues to an exchange and publish to it. Nothing is unbound or consumed.
//!
//! Checks that no node routes without a binding that was answered, and that a copy is in its queue
//! once if it was acknowledged, and not at all if it was refused. Only copies for shards that the
//! node leads are stored, because forwarding is not simulated.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_engine::balance::Intake;
use millrace_engine::catalogue::ExchangeCommand;
use millrace_engine::exchange::{ExchangeBinding, Matching, Passage, Selector};
use millrace_node::{Acknowledge, Batch, Peek, ReachCounts, Wanted};
use millrace_storage::records::push_record;
use millrace_types::{Address, Applied, Offset, Refusal};

use super::declaring::QUOTA;
use super::{Client, PEEK_MESSAGES_MAX};
use crate::declared;
use crate::event::Event;
use crate::message::{self, Asked};
use crate::plan::{QUEUES_BY_CLIENTS, ROUTED_QUEUES, Routing};

/// The numbers of these messages begin here, above those of all others.
const FIRST_MESSAGE: u64 = 1 << 41;

/// What clients know of the exchange.
#[derive(Debug, Default)]
pub(super) struct Routes {
    /// The key of the latest binding that was answered.
    bound: Option<u64>,
    /// The messages with a known outcome in each queue; true if it was acknowledged.
    outcomes: BTreeMap<Address, Vec<(u64, bool)>>,
}

fn queues() -> impl Iterator<Item = Address> {
    (QUEUES_BY_CLIENTS..QUEUES_BY_CLIENTS + ROUTED_QUEUES).map(declared::by_client)
}

fn exchange() -> Address {
    Address::Topic {
        namespace: declared::by_client(0).namespace().to_owned(),
        name: "amq.topic".to_owned(),
    }
}

fn batch(number: u64) -> Batch {
    let mut records = Vec::new();
    push_record(
        &mut records,
        &message::make(number, 0, Asked::default()).bytes,
    );
    Batch {
        partition: None,
        count: 1,
        records: records.into(),
        dedup: None,
        pipeline: None,
        produced: None,
        is_packed: false,
    }
}

impl Client {
    pub(crate) fn route(&self, call: Routing) {
        let (client, number) = (self.clone(), self.state.call());
        self.run(async move {
            let result = match call {
                Routing::Bind => client.bind_key(number).await,
                Routing::Publish => client.publish_routed(FIRST_MESSAGE + number).await,
                Routing::Peek => client.peek_routed().await,
            };
            let what = format!("{call:?} {number}: {result:?}");
            client.tell(&Event::Routed { what });
        });
    }

    async fn bind_key(&self, key: u64) -> Result<(), Refusal> {
        if self.state.numbers().routes.bound.is_none() {
            let wanted = (0..ROUTED_QUEUES).map(|place| Wanted {
                object: declared::declared_by_client(QUEUES_BY_CLIENTS + place),
                compare: Arc::new(|_| Ok(())),
            });
            let wanted: Vec<Wanted> = wanted.collect();
            let quotas = BTreeMap::from([(exchange().namespace().to_owned(), QUOTA)]);
            self.broker.declare(&wanted, &quotas).await?;
        }
        let made = queues().map(|destination| ExchangeBinding {
            destination,
            source: exchange(),
            selector: Selector::new(format!("{key}.*"), Vec::new(), Matching::All),
        });
        let command = ExchangeCommand::Bind {
            made: made.map(Arc::new).collect(),
            removed: Vec::new(),
        };
        self.broker.change_exchanges(command).await?;
        self.state.numbers().routes.bound = Some(key);
        Ok(())
    }

    async fn publish_routed(&self, number: u64) -> Result<(), Refusal> {
        let Some(key) = self.state.numbers().routes.bound else {
            return Ok(());
        };
        let (view, exchange) = (self.broker.routing_view().await?, exchange());
        let targets = view.route(
            &exchange,
            &[format!("{key}.a").as_str()],
            &Default::default(),
        )?;
        if targets.len() != ROUTED_QUEUES {
            let node = self.place.node;
            self.misrouted(format!("node {node} routes the key {key} to {targets:?}"));
        }
        // A second message has a key that no binding has.
        let stray = view.routes(&exchange, &["none"], &Default::default(), Passage::Direct)?;
        let counts = ReachCounts::one(view.reach(&stray));
        (self.broker).note_reach(&exchange, Intake::Confirmed, &counts);
        self.state.watch.with(|state| {
            state.facts.sent_besides += targets.len() as u64;
            state.facts.unrouted += 1;
        });
        let send = |to: &&Address| {
            let batches = vec![batch(number)];
            self.broker.publish_as(to, batches, Acknowledge::Synced)
        };
        let sending = async { targets.iter().map(send).collect::<Vec<_>>() };
        let sent = self.broker.bundled(sending).await;
        for (target, sent) in targets.iter().zip(sent) {
            let is_stored = match sent.await.pop() {
                Some(Ok(_)) => true,
                Some(Err(refusal)) if refusal.applied == Applied::No => false,
                Some(Err(_)) | None => continue,
            };
            let outcomes = &mut self.state.numbers().routes.outcomes;
            let known = outcomes.entry((*target).clone()).or_default();
            known.push((number, is_stored));
        }
        Ok(())
    }

    async fn peek_routed(&self) -> Result<(), Refusal> {
        for address in queues() {
            let known = self.state.numbers().routes.outcomes.get(&address).cloned();
            let peek = Peek {
                address: address.clone(),
                from: Offset::default(),
                messages_max: PEEK_MESSAGES_MAX,
                bytes_max: 1 << 20,
            };
            let Ok(held) = self.broker.peek(peek).await else {
                continue;
            };
            for (number, is_stored) in known.unwrap_or_default() {
                let sent = message::make(number, 0, Asked::default()).bytes;
                let copies = held.messages.iter().filter(|it| it.message[..] == sent[..]);
                let (copies, wanted) = (copies.count(), usize::from(is_stored));
                if held.next.is_none() && copies != wanted {
                    self.misrouted(format!(
                        "{address} has {number} {copies} times, not {wanted}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn misrouted(&self, what: String) {
        let watch = &self.state.watch;
        // After such damage, acknowledged changes may be missing.
        if !watch.with(|state| state.facts.damage.may_lose()) {
            watch.violated("routed", what);
        }
    }
}
