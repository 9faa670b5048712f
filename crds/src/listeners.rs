//! The table of the listeners for clients. From a row follow the options of `millrace serve`, the
//! field in `spec.listeners`, the ports of pods and Services, and the NetworkPolicy.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The listener for gRPC. Every broker has it, so it has no field in a BrokerCluster.
pub const GRPC: ListenerKind = ListenerKind {
    name: "grpc",
    protocol: "grpc",
    clients: "gRPC",
    port: 7070,
    alpn: &["h2"],
    scheme: "http",
    tls: TlsMode::Optional,
    addressing: Addressing::AnyNode,
    clients_declare: false,
    since: "0.1.0",
};

/// The listeners that a broker has if it is asked to. A protocol can have several.
pub const LISTENERS: &[ListenerKind] = &[
    ListenerKind {
        name: "sqs",
        protocol: "sqs",
        clients: "Amazon SQS",
        port: 9324,
        alpn: &["http/1.1"],
        scheme: "http",
        tls: TlsMode::Optional,
        addressing: Addressing::AnyNode,
        clients_declare: false,
        since: "0.2.0",
    },
    ListenerKind {
        name: "kafka",
        protocol: "kafka",
        clients: "Apache Kafka",
        port: 9092,
        alpn: &[],
        scheme: "kafka",
        tls: TlsMode::RequiredInEnforce,
        addressing: Addressing::EachNode,
        clients_declare: true,
        since: "0.3.0",
    },
    ListenerKind {
        name: "kafkasingle",
        protocol: "kafka",
        clients: "Apache Kafka behind one address",
        port: 9094,
        alpn: &[],
        scheme: "kafka",
        tls: TlsMode::RequiredInEnforce,
        addressing: Addressing::Single,
        clients_declare: true,
        since: "0.3.0",
    },
    ListenerKind {
        name: "kafkanodes",
        protocol: "kafka",
        clients: "Apache Kafka with an outside address for each node",
        port: 9095,
        alpn: &[],
        scheme: "kafka",
        tls: TlsMode::RequiredInEnforce,
        addressing: Addressing::EachService,
        clients_declare: true,
        since: "0.3.0",
    },
    ListenerKind {
        name: "amqp",
        protocol: "amqp",
        clients: "RabbitMQ (AMQP 0-9-1)",
        port: 5672,
        alpn: &[],
        scheme: "amqp",
        tls: TlsMode::RequiredInEnforce,
        addressing: Addressing::AnyNode,
        clients_declare: true,
        since: "0.3.0",
    },
    ListenerKind {
        name: "rabbithttp",
        protocol: "rabbithttp",
        clients: "RabbitMQ's HTTP API",
        port: 15672,
        alpn: &["http/1.1"],
        scheme: "http",
        tls: TlsMode::RequiredInEnforce,
        addressing: Addressing::AnyNode,
        clients_declare: false,
        since: "0.3.0",
    },
    ListenerKind {
        name: "ui",
        protocol: "ui",
        clients: "the web UI",
        port: 7074,
        alpn: &["http/1.1"],
        scheme: "http",
        tls: TlsMode::RequiredInEnforce,
        addressing: Addressing::AnyNode,
        clients_declare: false,
        since: "0.3.0",
    },
    ListenerKind {
        name: "mqtt",
        protocol: "mqtt",
        clients: "MQTT",
        port: 1883,
        alpn: &["mqtt", "http/1.1"],
        scheme: "mqtt",
        tls: TlsMode::RequiredInEnforce,
        addressing: Addressing::AnyNode,
        clients_declare: false,
        since: "0.3.0",
    },
];

/// A row of the table. Its name and port are public, and never change after a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerKind {
    /// Name of the field, the port and the network in the node directory, and the first word of the
    /// options. Up to 11 lower-case letters and digits, since `NAME-tls` names a port, too.
    pub name: &'static str,
    /// Selects the front. The label `protocol` of metrics has this value.
    pub protocol: &'static str,
    /// Completes "clients of" in help texts.
    pub clients: &'static str,
    /// Port in a pod, and the usual one of the protocol.
    pub port: u16,
    /// Names of the protocol in a TLS handshake. A client that offers only other names is refused;
    /// with an empty list, none is.
    pub alpn: &'static [&'static str],
    /// Scheme of the URLs by which clients connect without TLS.
    pub scheme: &'static str,
    /// The default. New protocols take [`TlsMode::RequiredInEnforce`].
    pub tls: TlsMode,
    /// Which addresses the listener tells its clients.
    pub addressing: Addressing,
    /// True if clients of the protocol usually create what they use. With such a listener,
    /// `sameNamespace` includes the verb `declare`, and the operator turns `clientObjects` on.
    pub clients_declare: bool,
    /// First version of the broker with this listener.
    pub since: &'static str,
}

/// Which addresses a listener tells its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addressing {
    /// Clients need no other address than the one that they were given.
    AnyNode,
    /// Clients learn the address of each node, and connect to the leaders.
    EachNode,
    /// Like `EachNode`, but in Kubernetes each pod has a Service of its own, and the operator tells
    /// the running node its address.
    EachService,
    /// Clients learn one address, such as that of a load balancer, and take the cluster for one
    /// node. The node that they reach forwards their calls.
    Single,
}

/// Whether clients have to use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TlsMode {
    /// Clients choose.
    Optional,
    /// Connections without TLS are closed.
    Required,
    /// `Required` while the access mode is `Enforce`, otherwise `Optional`.
    RequiredInEnforce,
}

/// What the web UI offers to a visitor without a login, in the access modes `Open` and `Audit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AnonymousAccess {
    /// Names and figures, but neither payloads nor actions.
    ReadOnly,
    /// Also payloads and actions.
    Full,
}

/// A setting of a listener, which `millrace serve` reads from an option or a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerOption {
    /// The address to listen on.
    Listen,
    /// The address at which clients reach this node.
    Advertise,
    /// The namespace of clients that name none.
    Namespace,
    /// A [`TlsMode`].
    Tls,
    /// The file with a certificate for this listener alone.
    TlsCertificate,
    /// The file with the private key of that certificate.
    TlsKey,
    /// Upper bound for open connections.
    MaxConnections,
    /// The address ranges that speak the PROXY protocol, separated by commas.
    ProxyProtocolFrom,
    /// Whether a topic is created at its first use.
    CreateTopics,
    /// Whether a queue of JMS is created at its first use.
    CreateQueues,
    /// Whether the web page shows the content of messages.
    Payloads,
    /// The names under which the web page answers, separated by commas.
    Hosts,
    /// An [`AnonymousAccess`].
    Anonymous,
    /// The URL of the schema registry by which the web page decodes payloads.
    SchemaRegistry,
    /// The directory with the login and the CA for that registry.
    SchemaRegistryCredentials,
    /// The exchange whose subjects are the topics of MQTT.
    Topic,
    /// The web pages that may open a WebSocket, separated by commas.
    AllowedOrigins,
    /// Longest time for which a persistent session outlasts its connection.
    MaxSessionExpiry,
    /// Upper bound for the messages that wait for an absent client.
    MaxInboxMessages,
    /// The same in bytes.
    MaxInboxBytes,
    /// Upper bound for the subscriptions of a persistent session.
    MaxSubscriptions,
    /// Pairs `VHOST=NAMESPACE`, separated by commas.
    VirtualHosts,
}

impl ListenerKind {
    /// The row with a name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        LISTENERS.iter().find(|kind| kind.name == name)
    }

    /// True for the listeners that can create a topic at its first use, and offer SCRAM.
    #[must_use]
    pub fn is_for_kafka(&self) -> bool {
        self.protocol == "kafka"
    }

    /// True for the listener of both versions of AMQP.
    #[must_use]
    pub fn is_for_amqp(&self) -> bool {
        self.protocol == "amqp"
    }

    /// True for the listener of the web page.
    #[must_use]
    pub fn is_for_page(&self) -> bool {
        self.protocol == "ui"
    }

    /// True for the listener of MQTT.
    #[must_use]
    pub fn is_for_mqtt(&self) -> bool {
        self.protocol == "mqtt"
    }

    /// The option without its dashes, such as `sqs-listen`.
    #[must_use]
    pub fn flag(&self, option: ListenerOption) -> String {
        let word = match option {
            ListenerOption::Listen => "listen",
            ListenerOption::Advertise => "advertise",
            ListenerOption::Namespace => "namespace",
            ListenerOption::Tls => "tls",
            ListenerOption::TlsCertificate => "tls-certificate",
            ListenerOption::TlsKey => "tls-key",
            ListenerOption::MaxConnections => "max-connections",
            ListenerOption::ProxyProtocolFrom => "proxy-protocol-from",
            ListenerOption::CreateTopics => "create-topics",
            ListenerOption::CreateQueues => "create-queues",
            ListenerOption::Payloads => "payloads",
            ListenerOption::Hosts => "hosts",
            ListenerOption::Anonymous => "anonymous",
            ListenerOption::SchemaRegistry => "schema-registry",
            ListenerOption::SchemaRegistryCredentials => "schema-registry-credentials",
            ListenerOption::Topic => "topic",
            ListenerOption::AllowedOrigins => "allowed-origins",
            ListenerOption::MaxSessionExpiry => "max-session-expiry",
            ListenerOption::MaxInboxMessages => "max-inbox-messages",
            ListenerOption::MaxInboxBytes => "max-inbox-bytes",
            ListenerOption::MaxSubscriptions => "max-subscriptions",
            ListenerOption::VirtualHosts => "virtual-hosts",
        };
        format!("{}-{word}", self.name)
    }

    /// The settings file with the address that the node advertises; `None` unless that address can
    /// change while the node runs.
    #[must_use]
    pub fn address_file(&self) -> Option<String> {
        (self.addressing == Addressing::EachService).then(|| format!("{}_advertise", self.name))
    }

    /// The environment variable of an option, such as `MILLRACE_SQS_LISTEN`.
    #[must_use]
    pub fn variable(&self, option: ListenerOption) -> String {
        let flag = self.flag(option).to_ascii_uppercase();
        format!("MILLRACE_{}", flag.replace('-', "_"))
    }
}

impl TlsMode {
    /// All modes, from the most to the least permissive.
    pub const ALL: [Self; 3] = [Self::Optional, Self::RequiredInEnforce, Self::Required];

    /// The value on the command line.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Optional => "optional",
            Self::Required => "required",
            Self::RequiredInEnforce => "required-in-enforce",
        }
    }
}

impl AnonymousAccess {
    /// All values, from the least to the most permissive.
    pub const ALL: [Self; 2] = [Self::ReadOnly, Self::Full];

    /// The value on the command line.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::ReadOnly => "read-only",
            Self::Full => "full",
        }
    }
}

/// Variable with the address of the API server, which Kubernetes sets in every container.
pub const API_SERVER_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";

/// The address that a pod listens on in place of `address`. Where the API server has an IPv6
/// address, probes and Services use IPv6, so `0.0.0.0` becomes `[::]`, which takes both families.
#[must_use]
pub fn in_pod(address: SocketAddr, api_server: Option<&str>) -> SocketAddr {
    let is_ipv6 = api_server.is_some_and(|host| host.parse::<Ipv6Addr>().is_ok());
    match is_ipv6 && address.ip() == Ipv4Addr::UNSPECIFIED {
        true => SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port())),
        false => address,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_row_has_a_name_and_a_port_of_its_own() {
        let mut names = BTreeSet::from([GRPC.name, "clients", "control", "metrics", "peers"]);
        names.extend(["peer", "node"]);
        let mut ports = BTreeSet::from([GRPC.port, 7071, 7072, 7073]);
        for kind in LISTENERS {
            let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
            assert!(kind.name.bytes().all(is_plain), "{kind:?}");
            assert!((1..=11).contains(&kind.name.len()), "{kind:?}");
            assert!(names.insert(kind.name), "{kind:?}");
            assert!(ports.insert(kind.port), "{kind:?}");
        }
    }

    #[test]
    fn all_interfaces_include_those_of_ipv6_where_the_cluster_uses_it() {
        for (address, api_server, expected) in [
            ("0.0.0.0:1", Some("fd00::1"), "[::]:1"),
            ("127.0.0.1:1", Some("fd00::1"), "127.0.0.1:1"),
            ("0.0.0.0:1", Some("10.96.0.1"), "0.0.0.0:1"),
            ("0.0.0.0:1", None, "0.0.0.0:1"),
        ] {
            let found = in_pod(address.parse().unwrap(), api_server);
            assert_eq!(found.to_string(), expected);
        }
    }

    #[test]
    fn the_released_names_stay() {
        let sqs = ListenerKind::named("sqs").unwrap();
        assert_eq!(sqs.flag(ListenerOption::Listen), "sqs-listen");
        let variable = sqs.variable(ListenerOption::Namespace);
        assert_eq!(variable, "MILLRACE_SQS_NAMESPACE");
        assert_eq!((sqs.port, sqs.tls), (9324, TlsMode::Optional));
    }
}
