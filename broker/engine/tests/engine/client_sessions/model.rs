//! Compares the engine with MQTT's rules for any order of connections, messages, time and repeated
//! commands. After each step, no body has leaked and the shard goes on from its snapshot.

mod rules;

use millrace_engine::client_sessions::packet_id;
use millrace_types::ErrorCode;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use rules::{Rules, Sent};

const IDS: [&str; 3] = ["a", "b", "c"];
const HOSTS: [ClientHost; 2] = [HOST, host(2, 1)];

#[derive(Clone, Debug)]
enum Step {
    Connect(ClientHost, ClientConnect),
    /// Something that a client does if it is connected.
    Client(&'static str, Action),
    /// A message, and its time to live.
    Deliver(Offer, Option<u64>),
    HostGone(ClientHost),
    Delete(&'static str),
    Pass(u64),
    /// One of the earlier commands arrives again.
    Repeat(Index),
}

#[derive(Clone, Debug)]
enum Action {
    Disconnect(Farewell, Option<u64>, Sent),
    Subscribe(SubjectSubscription),
    Unsubscribe(SubjectFilter),
    /// The node sends the first messages of the inbox.
    Send(usize),
    /// The client answers one of the messages that it got.
    Answer(Index),
    Publish(u16),
    Release(u16),
}

struct Run {
    fleet: Fleet,
    rules: Rules,
    commands: Vec<ClientCommand>,
    /// The size of the latest message.
    bytes: u32,
}

fn any_qos() -> impl Strategy<Value = Qos> {
    select(vec![
        Qos::AtMostOnce,
        Qos::AtLeastOnce,
        Qos::ExactlyOnce,
        Qos::ExactlyOnce,
    ])
}

fn any_subscription() -> impl Strategy<Value = SubjectSubscription> {
    let pattern = select(vec!["#", "x.#", "x.*", "x.y", "*.y", "$s.#"]);
    let options = (any::<[bool; 2]>(), prop::option::of(1..3_u32));
    (pattern, any_qos(), options).prop_map(|(pattern, qos, (flags, id))| SubjectSubscription {
        no_local: flags[0],
        retain_as_published: flags[1],
        id,
        ..subscription(pattern, qos)
    })
}

fn any_step() -> impl Strategy<Value = Step> {
    let (id, host) = (|| select(&IDS[..]), || select(&HOSTS[..]));
    let time = || select(vec![0, 1, 4_000, 10_000, 60_000, 60_000]);
    let rare = || prop::bool::weighted(0.15);
    let connect = (id(), rare(), rare(), time(), prop::option::of(time()));
    let connect = connect.prop_map(|(id, is_clean, is_other, expiry_ms, delay)| ClientConnect {
        start: [SessionStart::Resume, SessionStart::Clean][usize::from(is_clean)],
        user: ["ann", "bob"][usize::from(is_other)].into(),
        will: delay.map(|delay_ms| NewWill { bytes: 0, delay_ms }),
        expiry_ms,
        ..lasting(id)
    });
    let farewell = select(vec![Farewell::Normal, Farewell::WithWill, Farewell::Drain]);
    let sent = select(vec![Sent::Known, Sent::Unknown]);
    let disconnect = (farewell, prop::option::weighted(0.2, time()), sent);
    let action = prop_oneof![
        2 => disconnect.prop_map(|(how, expiry, sent)| Action::Disconnect(how, expiry, sent)),
        4 => any_subscription().prop_map(Action::Subscribe),
        1 => any_subscription().prop_map(|it| Action::Unsubscribe(it.filter)),
        2 => (1..4_usize).prop_map(Action::Send),
        3 => any::<Index>().prop_map(Action::Answer),
        1 => (1..3_u16).prop_map(Action::Publish),
        1 => (1..3_u16).prop_map(Action::Release),
    ];
    let subject = select(vec!["x", "x.y", "z.y", "$s.y"]);
    let offer = (subject, any_qos(), any::<bool>(), id());
    let offer = offer.prop_map(|(subject, qos, retain, id)| Offer {
        retain,
        sender: Some(id.into()),
        ..message(subject, qos, 0)
    });
    prop_oneof![
        10 => (host(), connect).prop_map(|(host, connect)| Step::Connect(host, connect)),
        30 => (id(), action).prop_map(|(id, action)| Step::Client(id, action)),
        15 => (offer, prop::option::of(time())).prop_map(|(it, ttl)| Step::Deliver(it, ttl)),
        1 => host().prop_map(Step::HostGone),
        1 => id().prop_map(Step::Delete),
        4 => select(vec![1, 3_999, 4_000, 10_000]).prop_map(Step::Pass),
        4 => any::<Index>().prop_map(Step::Repeat),
    ]
}

impl Run {
    fn new() -> Self {
        let mut fleet = Fleet::with_balance();
        // An exchange without sessions forgets the numbers that it has passed.
        fleet.connect_at(host(9, 1), lasting("anchor"));
        Self {
            fleet,
            rules: Rules::default(),
            commands: Vec::new(),
            bytes: 0,
        }
    }

    fn order(&mut self, command: ClientCommand) -> ClientOutcome {
        self.commands.push(command.clone());
        self.fleet.order(command)
    }

    fn change(&mut self, host: ClientHost, change: ClientChange) -> Result<ClientAnswer, Refusal> {
        let command = self.fleet.next_batch(host, vec![change]);
        match self.order(command) {
            ClientOutcome::Answers(mut answers) => answers.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn step(&mut self, step: Step) {
        self.bytes += 1;
        match step {
            Step::Connect(host, mut connect) => {
                connect.will.iter_mut().for_each(|it| it.bytes = self.bytes);
                let is_present = self.rules.connect(host, &connect);
                match self.change(host, ClientChange::Connect(connect.into())) {
                    Ok(ClientAnswer::Connected { is_resumed, .. }) => {
                        assert_eq!(Some(is_resumed), is_present);
                    }
                    other => {
                        assert_eq!(
                            (other.unwrap_err().code, is_present),
                            (ErrorCode::Forbidden, None)
                        );
                    }
                }
            }
            Step::Client(id, action) => {
                if let Some(link) = self.fleet.session(id).and_then(StoredSession::link) {
                    self.act(id, link.host, link.epoch, action);
                }
            }
            Step::Deliver(mut offer, ttl_ms) => {
                offer.bytes = self.bytes;
                offer.expires = ttl_ms.map(|ttl| self.fleet.wall().plus_millis(ttl));
                let hits = vec![self.rules.deliver(&offer)];
                let clients = self.fleet.shard.clients();
                assert_eq!(
                    clients.hits(&exchange(), std::slice::from_ref(&offer)),
                    hits
                );
                let command = self.fleet.next_delivery([offer]);
                assert_eq!(self.order(command), ClientOutcome::Hits(hits));
            }
            Step::HostGone(host) => {
                for id in IDS {
                    if self
                        .rules
                        .sessions
                        .get(id)
                        .is_some_and(|it| it.host == Some(host))
                    {
                        self.rules.close(id, Farewell::WithWill, Sent::Unknown);
                    }
                }
                let batch = self.fleet.number;
                self.order(ClientCommand::HostGone { host, batch });
            }
            Step::Delete(id) => {
                self.rules.end(id);
                self.order(ClientCommand::Delete {
                    exchange: exchange(),
                    client_id: id.into(),
                    upto: self.fleet.shard.clients().latest_epoch(),
                });
            }
            Step::Pass(millis) => {
                self.rules.pass(millis);
                self.fleet.pass(millis);
            }
            Step::Repeat(_) if self.commands.is_empty() => {}
            Step::Repeat(index) => drop(self.fleet.order(index.get(&self.commands).clone())),
        }
    }

    fn act(&mut self, id: &str, host: ClientHost, epoch: u64, action: Action) {
        let (window, bytes) = (self.fleet.window(epoch), self.bytes);
        let session = self.rules.sessions.get_mut(id).unwrap();
        let (change, answer) = match action {
            Action::Disconnect(farewell, expiry_ms, sent) => {
                let pairs = session.pending.iter().zip(&window);
                let got = pairs.filter(|(pending, _)| pending.packet_id.is_some());
                let sent_end = got.map(|(_, entry)| entry.number + 1).max().unwrap_or(0);
                let sent_end = (sent == Sent::Known).then_some(sent_end);
                // 3.14.2.2.2
                if session.expiry_ms > 0 {
                    session.expiry_ms = expiry_ms.unwrap_or(session.expiry_ms);
                }
                self.rules.close(id, farewell, sent);
                let change = ClientChange::Disconnect {
                    epoch,
                    farewell,
                    expiry_ms,
                    sent_end,
                };
                (change, ClientAnswer::Done)
            }
            Action::Subscribe(_) if !session.is_lasting => return,
            Action::Subscribe(new) => {
                let is_new = session
                    .subscriptions
                    .insert(new.filter.clone(), new.clone())
                    .is_none();
                let change = ClientChange::Subscribe {
                    epoch,
                    subscriptions: vec![new],
                };
                (change, ClientAnswer::Subscribed(vec![Ok(is_new)]))
            }
            Action::Unsubscribe(filter) => {
                let was_there = session.subscriptions.remove(&filter).is_some();
                let change = ClientChange::Unsubscribe {
                    epoch,
                    filters: vec![filter],
                };
                (change, ClientAnswer::Unsubscribed(vec![was_there]))
            }
            Action::Send(count) => {
                for (pending, entry) in session.pending.iter_mut().zip(&window).take(count) {
                    pending.packet_id = Some(packet_id(entry.number));
                }
                return;
            }
            Action::Answer(index) => match answer(session, index, epoch, &window) {
                Some(answered) => answered,
                None => return,
            },
            // 4.3.3
            Action::Publish(packet_id) => {
                let is_new = session.packet_ids.insert(packet_id);
                self.rules.published.extend(is_new.then_some(bytes));
                let change = ClientChange::PublishOnce {
                    epoch,
                    packet_id,
                    bytes,
                };
                (change, ClientAnswer::Changed(is_new))
            }
            Action::Release(packet_id) => {
                let answer = ClientAnswer::Changed(session.packet_ids.remove(&packet_id));
                (ClientChange::Release { epoch, packet_id }, answer)
            }
        };
        assert_eq!(self.change(host, change), Ok(answer));
    }

    fn compare(&mut self) {
        self.fleet.check();
        let mut outgoing = self.fleet.outgoing();
        outgoing.sort_unstable();
        self.rules.published.sort_unstable();
        assert_eq!(outgoing, self.rules.published);
        for id in IDS {
            let (found, expected) = (self.fleet.session(id), self.rules.sessions.get(id));
            assert_eq!(found.is_some(), expected.is_some(), "{id}");
            let Some((found, expected)) = found.zip(expected) else {
                continue;
            };
            assert_eq!(found.link().map(|link| link.host), expected.host);
            assert!(
                found
                    .subscriptions()
                    .iter()
                    .eq(expected.subscriptions.values())
            );
            assert_eq!(*found.packet_ids(), expected.packet_ids);
            let Some(link) = found.link() else {
                continue;
            };
            assert_eq!(found.is_lasting(), expected.is_lasting);
            let (window, mut ids) = (self.fleet.window(link.epoch), BTreeSet::new());
            assert_eq!(window.len(), expected.pending.len());
            for (entry, pending) in window.iter().zip(&expected.pending) {
                let id = packet_id(entry.number);
                assert!(ids.insert(id) && pending.packet_id.is_none_or(|known| known == id));
                assert_eq!((entry.qos, entry.retain), (pending.qos, pending.retain));
                assert!(entry.subscription_ids.iter().eq(&pending.subscription_ids));
                assert_eq!(entry.is_received, pending.is_received);
                if !pending.is_received {
                    assert_eq!(entry.is_repeat, pending.is_repeat);
                    assert_eq!(
                        self.fleet.shard.held().size(entry.body),
                        Some(pending.bytes)
                    );
                }
            }
        }
    }
}

/// The client's next packet for one of the messages that it got: PUBACK, PUBREC or PUBCOMP.
fn answer(
    session: &mut rules::Session,
    index: Index,
    epoch: u64,
    window: &[InboxEntry],
) -> Option<(ClientChange, ClientAnswer)> {
    let got = session
        .pending
        .iter()
        .take_while(|it| it.packet_id.is_some());
    let at = index.index(Some(got.count()).filter(|count| *count > 0)?);
    let (pending, number) = (&mut session.pending[at], window[at].number);
    if pending.qos == Qos::ExactlyOnce && !pending.is_received {
        pending.is_received = true;
        return Some((
            ClientChange::Received { epoch, number },
            ClientAnswer::Changed(true),
        ));
    }
    session.pending.remove(at);
    let numbers = vec![number];
    Some((
        ClientChange::Acknowledge { epoch, numbers },
        ClientAnswer::Done,
    ))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn sessions_follow_the_rules_of_mqtt(steps in prop::collection::vec(any_step(), 1..200)) {
        let mut run = Run::new();
        for step in steps {
            run.step(step);
            run.compare();
        }
        for id in IDS {
            run.step(Step::Delete(id));
        }
        run.compare();
        prop_assert_eq!(run.fleet.shard.held().len(), run.rules.published.len());
    }
}
