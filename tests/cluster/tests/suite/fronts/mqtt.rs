//! MQTT on three nodes behind one address, with paho-mqtt. `mqtt_clients` has other libraries.
//!
//! In the scenarios of the test kit, publishers reach the queues through bindings, and consumers
//! subscribe to `$queue/NAME`. MQTT can neither fail a message nor count a backlog, so gRPC does
//! that, and consumes the one queue whose messages are failed.

pub(crate) mod client;
pub(crate) mod lasting;
mod requests;

use std::net::SocketAddr;
use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::cache;
use millrace_cluster_tests::python::Environment;
use millrace_test_kit::broker::Node;
use millrace_test_kit::fronts::{
    Answer, Connection, Driver, Front, Habits, NAMESPACE, Outgoing, Queue, Receipt, Refusal,
    STRICT, Taken,
};
use millrace_test_kit::ledger::Outcome;
use millrace_test_kit::wait::until;
use serde_json::json;

use self::client::{Client, FAILURE, LIMIT, Library, Session, UNKNOWN};
use super::grpc::Grpc;

const EXCHANGE: &str = "devices";

millrace_test_kit::scenarios!(Mqtt<Paho>);
millrace_test_kit::bad_days!(super::Mqtt<super::Paho>);

#[tokio::test(flavor = "multi_thread")]
async fn a_lasting_session_gets_each_message_once_while_nodes_die() -> Result<()> {
    lasting::gets_each_message_once_while_nodes_die::<Paho>().await
}

pub(crate) struct Paho;

impl Library for Paho {
    async fn program() -> Result<Command> {
        python("mqtt_driver.py").await
    }
}

async fn python(script: &str) -> Result<Command> {
    let mut python = Command::new(Environment::Mqtt.interpreter().await?);
    python.arg(cache::source("tests/cluster/python").join(script));
    python.env_clear();
    Ok(python)
}

pub(crate) struct Mqtt<L> {
    connection: Connection,
    /// Started at its first use.
    client: Option<Client<L>>,
    /// The reason code of the subscription, once there is one.
    suback: Option<i32>,
    grpc: Grpc,
}

impl<L: Library> Front for Mqtt<L> {
    type Driver = Self;

    // Publishers send the user property `x-dedup-id`, so each message is stored once.
    const HABITS: Habits = Habits {
        unauthenticated: "0x86",
        // A client cannot name another namespace, and its own lacks the listener's exchange.
        unauthorized: "0x83",
        over_quota: "0x97",
        ..Grpc::HABITS
    };
    const EXCHANGE: Option<&str> = Some(EXCHANGE);

    fn listen(node: &mut Node, address: SocketAddr) {
        listen(node, address);
        node.set(["--mqtt-namespace", NAMESPACE]);
        node.set(["--mqtt-topic", EXCHANGE]);
    }

    async fn connect(connection: &Connection) -> Result<Self> {
        Ok(Self {
            connection: connection.clone(),
            client: None,
            suback: None,
            grpc: Grpc::new(connection)?,
        })
    }
}

fn listen(node: &mut Node, address: SocketAddr) {
    node.set(["--mqtt-listen", &address.to_string()]);
    node.set(["--mqtt-tls", "optional"]);
    node.set(["--mqtt-allowed-origins", "*"]);
}

fn refusal(code: i32) -> Option<Refusal> {
    (code >= FAILURE).then(|| format!("{code:#x}"))
}

impl<L: Library> Mqtt<L> {
    async fn client(&mut self) -> Result<&mut Client<L>> {
        let (service, token_file) = (self.connection.service, &self.connection.token_file);
        let client = match self.client.take() {
            Some(client) => client,
            None => Client::connect(service, Session::Clean, token_file.as_deref()).await?,
        };
        Ok(self.client.insert(client))
    }

    /// The scenarios expect one name for a refusal in all calls.
    fn translated(refusal: Refusal) -> Refusal {
        match refusal.as_str() {
            it if it == Grpc::HABITS.unauthenticated => Self::HABITS.unauthenticated.to_owned(),
            it if it == Grpc::HABITS.unauthorized => Self::HABITS.unauthorized.to_owned(),
            _ => refusal,
        }
    }
}

impl<L: Library> Driver for Mqtt<L> {
    async fn publish(&mut self, queue: Queue, messages: &[Outgoing]) -> Result<Vec<Answer>> {
        let message = |it: &Outgoing| {
            // The subject is the key of the message.
            let topic = format!("{}/{}", queue.name, it.key);
            let properties = json!({"x-dedup-id": it.number.to_string()});
            json!({"topic": topic, "body": it.body, "properties": properties})
        };
        let messages: Vec<_> = messages.iter().map(message).collect();
        let client = self.client().await?;
        let codes = until("a PUBACK for each message", LIMIT, async || {
            let codes = match client.connack {
                0 => client.publish(&messages, 1).await?,
                refused => vec![refused; messages.len()],
            };
            Ok((!codes.contains(&UNKNOWN)).then_some(codes))
        });
        // 0x10 would say that the message has reached no queue.
        let answer = |code| Answer {
            outcome: if code == 0 {
                Outcome::Acknowledged
            } else {
                Outcome::Refused
            },
            refusal: (code != 0).then(|| format!("{code:#x}")),
            offset: None,
        };
        Ok(codes.await?.into_iter().map(answer).collect())
    }

    async fn take(&mut self, queue: Queue, max: usize) -> Result<Result<Vec<Taken>, Refusal>> {
        if queue.name == STRICT.name || !L::HOLDS_MESSAGES {
            return Ok(self.grpc.take(queue, max).await?.map_err(Self::translated));
        }
        if self.suback.is_none() {
            let filter = format!("$queue/{}", queue.name);
            self.suback = Some(self.client().await?.subscribe(&filter, 1).await?);
        }
        if let Some(refusal) = self.suback.and_then(refusal) {
            return Ok(Err(refusal));
        }
        let taken = |body| Taken {
            receipt: Receipt::new(),
            body,
            offset: None,
            copy: None,
            deliveries: None,
            failures: None,
        };
        let bodies = self.client().await?.take().await?;
        Ok(Ok(bodies.into_iter().map(taken).collect()))
    }

    async fn accept(&mut self, receipts: &[Receipt]) -> Result<Vec<Outcome>> {
        if self.suback.is_none() {
            return self.grpc.accept(receipts).await;
        }
        // The scenarios accept all that they hold of these queues. A PUBACK has no reply.
        self.client().await?.acknowledge().await?;
        Ok(vec![Outcome::Unknown; receipts.len()])
    }

    async fn fail(&mut self, receipts: &[Receipt]) -> Result<Vec<Outcome>> {
        self.grpc.fail(receipts).await
    }

    async fn backlog(&mut self, queue: Queue) -> Result<Result<u64, Refusal>> {
        Ok(self.grpc.backlog(queue).await?.map_err(Self::translated))
    }

    async fn die(self) -> Result<()> {
        drop(self.client);
        self.grpc.die().await
    }
}
