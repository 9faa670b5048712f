//! Ports of a cluster for protocols other than gRPC: a field for each row of [`LISTENERS`].
#![expect(
    unreachable_pub,
    reason = "the derive repeats the types inside functions"
)]

use std::borrow::Cow;
use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use super::service::RANGE_FORM;
use super::{ClientService, HOST_PATTERN, SUBDOMAIN_PATTERN, annotations};
use crate::listeners::{Addressing, AnonymousAccess, LISTENERS, ListenerKind, TlsMode};
use crate::rules::{between, bytes_between};
use crate::{Size, Span};

/// The name of a Kubernetes object.
const TOPIC_PATTERN: &str = "^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$";
/// `VHOST=NAMESPACE`.
const VIRTUAL_HOST_PATTERN: &str = "^[^,]+=[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$";
/// `*`, or a scheme and a host with an optional port, as browsers write them.
const ORIGIN_PATTERN: &str = r"^(\*|[a-z][-a-z0-9+.]*://[-a-zA-Z0-9._:\[\]]+)$";
/// A URL without login, query or fragment.
const URL_PATTERN: &str = r"^https?://[-a-zA-Z0-9._:\[\]]+(/[-a-zA-Z0-9._~%/]*)?$";

/// The listeners that a cluster asks for, in the order of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listeners(pub Vec<(&'static ListenerKind, Listener)>);

/// A port for clients.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listener {
    /// Port of the Service that clients connect to. Can be changed at any time. 1 to 65535.
    #[schemars(range(min = 1, max = 65535))]
    #[x_kube(validation = Rule::new("self != 7070").message("is the port for gRPC"))]
    pub port: u16,
    /// A second port of the Service, for clients that expect TLS at a port of its own. Both lead to
    /// the same listener. 1 to 65535. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub tls_port: Option<u16>,
    /// `Required` closes connections without TLS, and `RequiredInEnforce` does so while `auth.mode`
    /// is `Enforce`. The brokers restart when it changes. Default: that of the listener.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsMode>,
    /// Secret of type `kubernetes.io/tls` with the certificate that all clients of this listener
    /// see. The brokers restart when the name changes. Default: the certificate of `spec.tls`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub tls_secret_name: Option<String>,
    /// Most connections at each broker. The brokers restart when it changes. 1 to 1048576. Default:
    /// as many as the memory of a broker allows, at least 4096.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_048_576))]
    pub max_connections: Option<u32>,
    /// Address ranges of proxies, which must send the PROXY protocol. The brokers restart when it
    /// changes. At most 32. Default: those of the Service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 43), regex(pattern = RANGE_FORM)))]
    pub proxy_protocol_from: Vec<String>,
    /// Whether a topic is created when a client first uses it, if the client may declare it. The
    /// brokers restart when it changes. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create_topics: Option<bool>,
    /// Whether a JMS queue is created when a client first uses it, if the client may declare it.
    /// The brokers restart when it changes. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create_queues: Option<bool>,
    /// DNS name or IP address at which clients reach the Service, such as that of its load
    /// balancer, or `localhost` for a forwarded port. Status, generated Secrets and the brokers'
    /// certificates get it. For Kafka, the brokers restart when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = HOST_PATTERN))]
    pub advertised_host: Option<String>,
    /// Port at which clients reach `advertisedHost`. For Kafka, the brokers restart when it
    /// changes. 1 to 65535. Default: `port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub advertised_port: Option<u16>,
    /// A Service with only this listener, `NAME-LISTENER`; `spec.service` then has it only while
    /// its type is ClusterIP. With `kafkanodes`, each broker gets one, `POD-kafka`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ClientService>,
    /// Settings of single brokers. Can be changed at any time, without a restart. At most 9.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 9))]
    pub brokers: Vec<BrokerOverride>,
    /// Whether the web UI shows the content of messages to users with the permission to browse. The
    /// brokers restart when it changes. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payloads: Option<bool>,
    /// DNS names and IP addresses under which the web UI answers, such as that of an Ingress,
    /// besides loopback and the Service's name. The brokers restart when it changes. At most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 253), regex(pattern = HOST_PATTERN)))]
    pub hosts: Vec<String>,
    /// What a visitor without a login gets unless `auth.mode` is `Enforce`: `Full` adds payloads
    /// and actions. The brokers restart when it changes. Default: `ReadOnly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anonymous: Option<AnonymousAccess>,
    /// A registry with Confluent's API, by which the web UI decodes Avro and Protobuf. The brokers
    /// restart when it changes. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema_registry: Option<SchemaRegistry>,
    /// The Topic, an exchange, whose subjects are the topics of MQTT, in the namespace of each
    /// client. The brokers restart when it changes. Default: `amq.topic`, which needs no YAML.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = TOPIC_PATTERN))]
    pub topic: Option<String>,
    /// The web pages that may connect by WebSocket, such as `https://app.example.com`, or `*` for
    /// all. The brokers restart when it changes. At most 64. Default: no page.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 300), regex(pattern = ORIGIN_PATTERN)))]
    pub allowed_origins: Vec<String>,
    /// Longest time for which a persistent session outlasts its connection. The brokers restart
    /// when it changes. 1s to 10 years. Default: 168h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = between("1s", "87600h"))]
    pub max_session_expiry: Option<Span>,
    /// Most messages that wait for an absent client; older ones are dropped. The brokers restart
    /// when it changes. 1 to 100000. Default: 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000))]
    pub max_inbox_messages: Option<u32>,
    /// Most bytes that wait for an absent client, as a quantity. The brokers restart when it
    /// changes. 1Ki to 1Gi. Default: 16Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = bytes_between("1Ki", "1Gi"))]
    pub max_inbox_bytes: Option<Size>,
    /// Most subscriptions of a persistent session. The brokers restart when it changes. 1 to 10000.
    /// Default: 10000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10_000))]
    pub max_subscriptions: Option<u32>,
    /// Namespaces of virtual hosts, such as `my_app=shop`; also for the HTTP API. The brokers
    /// restart when it changes. At most 256. Default: the namespace follows from the host's name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(max = 319), regex(pattern = VIRTUAL_HOST_PATTERN)))]
    pub virtual_hosts: Vec<String>,
}

/// Settings for the Service and the address of one broker.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BrokerOverride {
    /// Number at the end of the pod's name. 0 to 8.
    #[schemars(range(min = 0, max = 8))]
    pub ordinal: u32,
    /// DNS name or IP address at which clients reach the broker; its certificate gets it. Default:
    /// that of its load balancer, of its machine for NodePort, or of its Service for ClusterIP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = HOST_PATTERN))]
    pub advertised_host: Option<String>,
    /// Port at which clients reach that host. 1 to 65535. Default: the node port for NodePort,
    /// otherwise `port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub advertised_port: Option<u16>,
    /// Node port of the Service, unless its type is ClusterIP. 1 to 65535. Default: Kubernetes
    /// chooses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub node_port: Option<u16>,
    /// Further annotations of this broker's Service, such as a DNS name. At most 32.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations")]
    pub annotations: BTreeMap<String, String>,
}

/// Where the web UI finds the schemas of payloads.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SchemaRegistry {
    /// Base URL of the API, such as `http://karapace.shop.svc:8081`.
    #[schemars(length(max = 1024), regex(pattern = URL_PATTERN))]
    pub url: String,
    /// Secret in the cluster's namespace with `username` and `password`, or `token`, and with
    /// `ca.crt`. Each key is optional, and can change without a restart. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), regex(pattern = SUBDOMAIN_PATTERN))]
    pub secret_name: Option<String>,
}

/// Where clients reach a listener.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListenerStatus {
    /// Name of the field in `spec.listeners`.
    #[schemars(length(max = 16))]
    pub name: String,
    /// Address for clients: `HOST:PORT`. Where each broker has one, all of them with commas.
    #[schemars(length(max = 2400))]
    pub endpoint: String,
    /// Whether connections without TLS are closed.
    pub tls_required: bool,
}

impl Listeners {
    /// True if the row of one of the listeners has a property.
    #[must_use]
    pub fn any(&self, has: impl Fn(&ListenerKind) -> bool) -> bool {
        self.0.iter().any(|(kind, _)| has(kind))
    }
}

impl Serialize for Listeners {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(kind, listener)| (kind.name, listener)))
    }
}

/// Ignores the listeners of a newer version, like any unknown field.
impl<'de> Deserialize<'de> for Listeners {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = Map::deserialize(deserializer)?;
        let mut listeners = Vec::new();
        for kind in LISTENERS {
            if let Some(field) = fields.get(kind.name).filter(|field| !field.is_null()) {
                let listener = Listener::deserialize(field).map_err(D::Error::custom)?;
                listeners.push((kind, listener));
            }
        }
        Ok(Self(listeners))
    }
}

impl JsonSchema for Listeners {
    fn schema_name() -> Cow<'static, str> {
        "Listeners".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut fields = Map::new();
        for kind in LISTENERS {
            let (clients, port, tls) = (kind.clients, kind.port, kind.tls);
            let text = format!(
                "Port for clients of {clients}, usually {port}; `tls` is {tls:?} unless it is \
                 set.\nThe brokers restart when it is added or removed. Default: no such port."
            );
            let mut field = Listener::json_schema(generator);
            field.insert("description".to_owned(), text.into());
            fields.insert(kind.name.to_owned(), narrowed(field.into(), kind));
        }
        json_schema!({ "type": "object", "properties": fields })
    }
}

/// The schema of a listener without the fields that mean nothing for its row.
fn narrowed(mut schema: Value, kind: &ListenerKind) -> Value {
    let is_single = kind.addressing == Addressing::Single;
    let has_services = kind.addressing == Addressing::EachService;
    let has_any_address = kind.addressing == Addressing::AnyNode && !kind.is_for_page();
    if let Some(fields) = schema["properties"].as_object_mut() {
        fields.retain(|name, _| match name.as_str() {
            "createTopics" => kind.is_for_kafka(),
            "createQueues" | "virtualHosts" => kind.is_for_amqp(),
            "advertisedHost" | "advertisedPort" => is_single || has_any_address,
            "brokers" => has_services,
            "payloads" | "hosts" | "anonymous" | "schemaRegistry" => kind.is_for_page(),
            "topic" | "allowedOrigins" | "maxSessionExpiry" | "maxInboxMessages"
            | "maxInboxBytes" | "maxSubscriptions" => kind.is_for_mqtt(),
            "tlsPort" => !has_services,
            _ => true,
        });
    }
    if is_single {
        schema["required"] = ["advertisedHost", "port"].as_slice().into();
    }
    if has_services {
        schema["required"] = ["port", "service"].as_slice().into();
    }
    schema["properties"]["service"]["required"] = ["type"].as_slice().into();
    if let Some(fields) = schema["properties"]["service"]["properties"].as_object_mut() {
        fields.retain(|name, _| name != "appProtocol" && (name != "nodePorts" || !has_services));
    }
    schema
}
