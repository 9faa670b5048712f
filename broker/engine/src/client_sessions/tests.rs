//! Tests of the limits that are too high to be reached by commands: they set the usage instead.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use millrace_types::{
    Address, Elapsed, ErrorCode, LiveSource, LogId, NodeId, Offset, Qos, Refusal, ShardId, Stamp,
    SubjectFilter, SubjectSubscription,
};

use super::limits::{SENDER_IDLE_MS_MAX, SENDERS_MAX};
use super::*;
use crate::held::HeldBodies;
use crate::outbox::{OUTBOX_BYTES_MAX, Outbox, Outgoing};
use crate::outcome::Outcome;
use crate::shard::Changes;

#[derive(Default)]
struct Parts {
    table: ClientTable,
    held: HeldBodies,
    outbox: Outbox,
    stamp: Stamp,
    number: u64,
}

fn exchange(namespace: &str) -> Address {
    let (namespace, name) = (namespace.into(), "amq.topic".into());
    Address::Topic { namespace, name }
}

fn connect(namespace: &str, client_id: &str) -> ClientChange {
    ClientChange::Connect(Box::new(ClientConnect {
        exchange: exchange(namespace),
        revision: 0,
        client_id: client_id.into(),
        user: "ann".into(),
        start: SessionStart::Resume,
        takeover: Takeover::Force,
        expiry_ms: 1_000,
        receive_max: 1,
        will: None,
    }))
}

fn subscribe(epoch: u64) -> ClientChange {
    let filter = SubjectFilter::parse_pattern("#").unwrap();
    let subscriptions = vec![SubjectSubscription::new(filter, Qos::AtLeastOnce)];
    ClientChange::Subscribe {
        epoch,
        subscriptions,
    }
}

fn publish(packet_id: u16) -> ClientChange {
    ClientChange::PublishOnce {
        epoch: 1,
        packet_id,
        bytes: 1,
    }
}

impl Parts {
    /// One session in the namespace `full`, with epoch 1.
    fn with_usage(change: impl FnOnce(&mut ClientUsage)) -> Self {
        let mut parts = Self::default();
        parts.batch(1, vec![connect("full", "a")]);
        change(parts.table.index.namespaces.get_mut("full").unwrap());
        parts
    }

    fn apply(&mut self, command: &ClientCommand) -> Outcome {
        let changes = &mut Changes::default();
        let work = Work::new(&mut self.held, &mut self.outbox, changes, self.stamp, None);
        self.table.apply(command, work)
    }

    fn batch(
        &mut self,
        node: u64,
        changes: Vec<ClientChange>,
    ) -> Vec<Result<ClientAnswer, Refusal>> {
        self.number += 1;
        let host = ClientHost {
            node: NodeId::new(node),
            incarnation: 1,
        };
        let number = self.number;
        match self.apply(&ClientCommand::Batch {
            host,
            number,
            changes,
        }) {
            Outcome::Clients(ClientOutcome::Answers(answers)) => answers,
            other => panic!("{other:?}"),
        }
    }

    fn codes(&mut self, changes: Vec<ClientChange>) -> Vec<Option<ErrorCode>> {
        let answers = self.batch(1, changes).into_iter();
        answers.map(|answer| Some(answer.err()?.code)).collect()
    }

    fn deliver(&mut self, source: LiveSource) {
        self.number += 1;
        let offers = vec![Offer {
            number: self.number,
            subject: "a".into(),
            qos: Qos::AtLeastOnce,
            retain: false,
            sender: None,
            expires: None,
            bytes: 1,
        }];
        let exchange = exchange("full");
        self.apply(&ClientCommand::Deliver {
            source,
            exchange,
            offers,
        });
    }
}

#[test]
fn a_full_namespace_takes_back_its_clients_and_leaves_others_alone_until_the_shard_is_full() {
    let mut parts = Parts::with_usage(|it| it.sessions = NAMESPACE_CLIENTS_MAX);
    let changes = vec![
        connect("full", "b"),
        connect("full", "a"),
        connect("other", "b"),
    ];
    assert_eq!(
        parts.codes(changes),
        [Some(ErrorCode::LimitReached), None, None]
    );
    parts.table.index.total.sessions = SHARD_NAMESPACES_FULL * NAMESPACE_CLIENTS_MAX;
    assert_eq!(
        parts.codes(vec![connect("other", "c")]),
        [Some(ErrorCode::LimitReached)]
    );
}

#[test]
fn a_namespace_has_a_limit_of_subscriptions() {
    let mut parts = Parts::with_usage(|it| it.subscriptions = NAMESPACE_SUBSCRIPTIONS_MAX);
    let answer = parts.batch(1, vec![subscribe(1)]).remove(0);
    assert!(matches!(answer, Ok(ClientAnswer::Subscribed(each)) if each[0].is_err()));
    assert_eq!(parts.table.usage().subscriptions, 0);
}

#[test]
fn in_a_crowded_namespace_each_session_keeps_a_few_references() {
    let mut parts = Parts::with_usage(|it| it.inbox_messages = NAMESPACE_REFERENCES_MAX);
    let assured = u16::try_from(REFERENCES_ASSURED).unwrap();
    let codes = parts.codes((0..=assured).map(publish).collect());
    assert_eq!(
        codes.iter().position(Option::is_some),
        Some(REFERENCES_ASSURED)
    );

    let leave = ClientChange::Disconnect {
        epoch: 1,
        farewell: Farewell::Normal,
        expiry_ms: None,
        sent_end: None,
    };
    parts.batch(1, vec![subscribe(1), leave]);
    (0..assured + 4).for_each(|_| parts.deliver(LiveSource::Outbox(ShardId::new(1))));
    assert_eq!(parts.table.usage().inbox_messages, u64::from(assured));
    assert_eq!(parts.table.counts().dropped_full, 4);
}

#[test]
fn a_full_outbox_refuses_a_publish_and_those_behind_it_but_takes_a_will() {
    let mut parts = Parts::with_usage(|_| ());
    parts.batch(1, vec![publish(1)]);
    for _ in 0..OUTBOX_BYTES_MAX >> 30 {
        let (exchange, body) = (exchange("full"), Offset::default());
        let large = Outgoing {
            exchange,
            sender: None,
            body,
            bytes: 1 << 30,
        };
        parts
            .outbox
            .push(large, parts.stamp, &mut Changes::default());
    }
    let (full, before) = (Some(ErrorCode::QueueFull), parts.outbox.messages());
    assert_eq!(
        parts.codes(vec![publish(1), publish(2), publish(1)]),
        [None, full, full]
    );
    assert_eq!(parts.table.usage().packet_ids, 1);

    let mut with_will = connect("full", "a");
    if let ClientChange::Connect(connect) = &mut with_will {
        connect.will = Some(NewWill {
            bytes: 1,
            delay_ms: 0,
        });
    }
    parts.batch(1, vec![with_will, connect("full", "a")]);
    assert_eq!(parts.outbox.messages(), before + 1);
}

#[test]
fn idle_nodes_are_forgotten_but_no_outbox_and_no_node_with_connections() {
    let mut parts = Parts::with_usage(|_| ());
    parts.deliver(LiveSource::Outbox(ShardId::new(1)));
    let send = |parts: &mut Parts, node: u64| {
        parts.batch(node, Vec::new());
        parts.deliver(LiveSource::Node {
            node: NodeId::new(node),
            incarnation: 1,
        });
        let stored = &parts.table.stored;
        (
            stored.hosts.len(),
            stored.exchanges.get(&1).unwrap().passed.len(),
        )
    };
    let most = (2..400).map(|node| send(&mut parts, node)).max();
    assert_eq!(most, Some((SENDERS_MAX + 1, SENDERS_MAX + 1)));
    parts.stamp.elapsed = Elapsed::from_millis(SENDER_IDLE_MS_MAX + 1);
    assert_eq!(send(&mut parts, 400), (2, 2));
    // Queues have a bound of their own.
    (1..400).for_each(|it| parts.deliver(LiveSource::DeadLetters(LogId::new(it))));
    assert_eq!(send(&mut parts, 400), (2, 2 + SENDERS_MAX));
}
