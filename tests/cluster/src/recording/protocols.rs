//! What clients of other protocols than gRPC leave in a recording, from feature level 4 on.

use std::path::Path;

use anyhow::{Context as _, Result};
use millrace_proto::v1::client_sessions_client::ClientSessionsClient;
use millrace_proto::v1::groups_client::GroupsClient;
use millrace_proto::v1::live_client::LiveClient;
use millrace_proto::v1::{
    DescribeClientSessionRequest, DescribeClientSessionResponse, DescribeGroupRequest,
    DescribeGroupResponse, ListClientSessionsRequest, ListGroupsRequest, ListLastValuesRequest,
    WatchedMessage,
};
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::{ports, program};
use tonic::transport::Channel;

use crate::cache;
use crate::python::Environment;

/// The namespace of the clients, and the exchange of those of MQTT.
const NAMESPACE: &str = "default";
const EXCHANGE: &str = "topic/default/amq.topic";

/// The scripts in `tests/cluster/python`, each with the feature level that it needs.
const SCRIPTS: [(u32, Environment, &str); 4] = [
    (4, Environment::Recorded, "recorded.py"),
    (5, Environment::Recorded, "recorded_links.py"),
    (5, Environment::Recorded, "recorded_level_5.py"),
    (5, Environment::Proton, "recorded_jms.py"),
];

/// The state of clients that is in no queue or topic.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClientState {
    /// Consumer groups with their cursors.
    #[prost(message, repeated, tag = "1")]
    pub groups: Vec<DescribeGroupResponse>,
    /// Sessions of MQTT with their subscriptions, inboxes and wills.
    #[prost(message, repeated, tag = "2")]
    pub sessions: Vec<DescribeClientSessionResponse>,
    /// Retained messages.
    #[prost(message, repeated, tag = "3")]
    pub last_values: Vec<WatchedMessage>,
}

impl ClientState {
    /// Asks a broker, with calls that change nothing.
    ///
    /// # Errors
    /// When the broker refuses a call.
    pub async fn fetch(channel: &Channel) -> Result<Self> {
        let mut state = Self::default();
        let mut groups = GroupsClient::new(channel.clone());
        let all = ListGroupsRequest {
            namespace: NAMESPACE.into(),
            ..ListGroupsRequest::default()
        };
        for group in groups.list(all).await?.into_inner().groups {
            let (namespace, name) = (group.namespace, group.name);
            let described = groups.describe(DescribeGroupRequest { namespace, name });
            state.groups.push(described.await?.into_inner());
        }
        let mut sessions = ClientSessionsClient::new(channel.clone());
        let all = ListClientSessionsRequest {
            namespace: NAMESPACE.into(),
            ..ListClientSessionsRequest::default()
        };
        for session in sessions.list(all).await?.into_inner().sessions {
            let described = sessions.describe(DescribeClientSessionRequest {
                exchange: session.exchange,
                client_id: session.client_id,
            });
            state.sessions.push(described.await?.into_inner());
        }
        let all = ListLastValuesRequest {
            exchange: EXCHANGE.into(),
            pattern: "#".into(),
            ..ListLastValuesRequest::default()
        };
        let mut live = LiveClient::new(channel.clone());
        state.last_values = live.list_last_values(all).await?.into_inner().values;
        Ok(state)
    }
}

/// The clients of the scripts `python/recorded*.py`.
#[derive(Debug)]
pub struct Clients {
    ports: Vec<String>,
}

impl Clients {
    /// Gives a node listeners for the clients, from its next start on.
    ///
    /// # Errors
    /// When no port is free.
    pub fn of(node: &mut Node) -> Result<Self> {
        let mut ports = Vec::new();
        for option in ["--kafka-listen", "--amqp-listen", "--mqtt-listen"] {
            let address = ports::free()?;
            node.set([option, &address.to_string()]);
            ports.push(address.port().to_string());
        }
        node.set(["--sqs-listen", "127.0.0.1:0"]);
        Ok(Self { ports })
    }

    /// Lets the clients `write` the data of a feature level, or `read` it. `binary` is that of the
    /// broker.
    ///
    /// # Errors
    /// When a client is refused, or misses something.
    pub async fn run(&self, verb: &str, level: u32, binary: &Path, broker: &Broker) -> Result<()> {
        let at = broker.addresses();
        let sqs = at.sqs.context("the port for SQS")?;
        let ports = [sqs, at.clients, at.control, at.metrics].map(|it| it.port().to_string());
        for (_, environment, script) in SCRIPTS.into_iter().filter(|it| it.0 <= level) {
            let mut python = program::command_of(&environment.interpreter().await?, "-B");
            python.arg(cache::source(&format!("tests/cluster/python/{script}")));
            python.arg(verb).args(&self.ports).args(&ports).arg(binary);
            program::succeed(python).await?;
        }
        Ok(())
    }
}
