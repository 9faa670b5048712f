//! Names, ports and addresses of everything that the operator creates or connects to. No other file
//! spells a derived name.
//!
//! Promises: every derived name is valid where Kubernetes uses it, if the name of the cluster has
//! at most [`CLUSTER_NAME_BYTES_MAX`] bytes.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use kube::Resource;
use kube::runtime::reflector::ObjectRef;
use millrace_crds::listeners::GRPC;

/// Upper bound of `spec.replicas`, the same as in the schema: each broker replicates to all others.
pub const NODES_MAX: u32 = 9;
/// Field manager of every object the operator applies.
pub const FIELD_MANAGER: &str = "millrace-operator";
/// Field manager of status. It differs from [`FIELD_MANAGER`], because an apply removes fields that
/// the same manager set earlier.
pub const STATUS_MANAGER: &str = "millrace-operator-status";
/// Default name of the Lease that elects the acting operator.
pub const LEADER_LEASE: &str = "millrace-operator";

/// Upper bound of a cluster's name. Pods carry the label `controller-revision-hash: NAME-HASH` with
/// a hash of up to 10 characters, and a label value has at most 63.
pub const CLUSTER_NAME_BYTES_MAX: usize = 63 - 11;

/// Port for clients.
pub const CLIENT_PORT: u16 = GRPC.port;
/// Port for administration; every call needs the control token.
pub const CONTROL_PORT: u16 = 7071;
/// Port for connections between brokers, which also accepts the founding record; every call needs
/// the control token.
pub const PEER_PORT: u16 = 7073;
/// Port of metrics and health.
pub const METRICS_PORT: u16 = 7072;

/// Name of the client port in Services and pods.
pub const CLIENT_PORT_NAME: &str = GRPC.name;
/// Name of the control port.
pub const CONTROL_PORT_NAME: &str = "control";
/// Name of the peer port.
pub const PEER_PORT_NAME: &str = "peer";
/// Name of the metrics and health port.
pub const METRICS_PORT_NAME: &str = "metrics";

/// Name of the broker's claim template. A claim's name consists of it and the pod's name.
pub const DATA_VOLUME: &str = "data";
/// Name of the broker container.
pub const BROKER_CONTAINER: &str = "broker";
/// Settings file that says who may do what.
pub const ACCESS_FILE: &str = "access";
/// Settings file with the namespaces in which clients may declare queues and topics, and how many.
pub const CLIENT_OBJECTS_FILE: &str = "client_objects";
/// Key of the token in the control Secret.
pub const TOKEN_KEY: &str = "token";
/// Key of the password in a Secret with an access key.
pub const PASSWORD_KEY: &str = "password";
/// Key of a second password in such a Secret, which counts while clients change to the first.
pub const PREVIOUS_PASSWORD_KEY: &str = "previous-password";
/// Key of a generated password in such a Secret, until the brokers accept it.
pub const NEXT_PASSWORD_KEY: &str = "next-password";
/// Key of the certificate in a Secret of type `kubernetes.io/tls`.
pub const TLS_CERTIFICATE_KEY: &str = "tls.crt";
/// Key of the private key in a Secret of type `kubernetes.io/tls`.
pub const TLS_PRIVATE_KEY: &str = "tls.key";
/// Key of the authorities in the ConfigMap for clients.
pub const AUTHORITIES_KEY: &str = "ca.crt";

/// Namespace and name of a BrokerCluster. Unlike the object, the key stays valid when the cluster
/// is deleted: its claims are found by it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterKey {
    /// Namespace of the cluster and of all that belongs to it.
    pub namespace: String,
    /// Name of the BrokerCluster.
    pub name: String,
}

impl ClusterKey {
    /// Creates the key of the cluster `NAMESPACE/NAME`.
    #[must_use]
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Reference to the cluster, typed for a store of `K`.
    #[must_use]
    pub fn object_ref<K: Resource<DynamicType = ()>>(&self) -> ObjectRef<K> {
        ObjectRef::new(&self.name).within(&self.namespace)
    }

    /// Name of the Service that clients connect to.
    #[must_use]
    pub fn client_service(&self) -> String {
        self.name.clone()
    }

    /// Name of the headless Service that gives each pod a DNS name.
    #[must_use]
    pub fn nodes_service(&self) -> String {
        format!("{}-nodes", self.name)
    }

    /// Name of the Service that has only one listener.
    #[must_use]
    pub fn listener_service(&self, listener: &str) -> String {
        format!("{}-{listener}", self.name)
    }

    /// Name of the Service of a single broker for a protocol.
    #[must_use]
    pub fn broker_service(&self, ordinal: u32, protocol: &str) -> String {
        format!("{}-{protocol}", self.pod(ordinal))
    }

    /// Name of the Secret with the token of the control port.
    #[must_use]
    pub fn control_secret(&self) -> String {
        format!("{}-control", self.name)
    }

    /// Name of the Secret with the cluster's own authority.
    #[must_use]
    pub fn authority_secret(&self) -> String {
        format!("{}-authority", self.name)
    }

    /// Name of the ConfigMap with the authorities that clients trust.
    #[must_use]
    pub fn authorities(&self) -> String {
        format!("{}-ca", self.name)
    }

    /// Name of the copies of that ConfigMap in other namespaces. No cluster's name has a dot.
    #[must_use]
    pub fn authorities_copy(&self) -> String {
        format!("{}.{}", self.namespace, self.authorities())
    }

    /// Name of the NetworkPolicy of the broker pods.
    #[must_use]
    pub fn network_policy(&self) -> String {
        self.name.clone()
    }

    /// DNS names at which clients and other brokers reach the broker in a pod.
    #[must_use]
    pub fn certificate_names(&self, pod: &str) -> Vec<String> {
        let namespace = &self.namespace;
        let hosts = [
            self.client_service(),
            format!("{pod}.{}", self.nodes_service()),
        ];
        let names = hosts.into_iter().flat_map(|host| {
            let domains = ["", ".svc", ".svc.cluster.local"];
            let long = domains.map(|domain| format!("{host}.{namespace}{domain}"));
            std::iter::once(host).chain(long)
        });
        // Clients that use a forwarded port connect to this one.
        names.chain([CERTIFIED_NAME.to_owned()]).collect()
    }

    /// The full names of the Service and of a pod in a Kubernetes cluster with this domain.
    #[must_use]
    pub fn full_names(&self, pod: &str, domain: &str) -> [String; 2] {
        [self.client_host(), self.pod_host(pod)].map(|host| format!("{host}.{domain}"))
    }

    /// Name of the ConfigMap with the brokers' settings.
    #[must_use]
    pub fn config_map(&self) -> String {
        format!("{}-config", self.name)
    }

    /// Name of the StatefulSet of the broker pods.
    #[must_use]
    pub fn stateful_set(&self) -> String {
        self.name.clone()
    }

    /// Name of the PodDisruptionBudget of the broker pods.
    #[must_use]
    pub fn budget(&self) -> String {
        self.name.clone()
    }

    /// Name of the ServiceAccount of the broker pods.
    #[must_use]
    pub fn service_account(&self) -> String {
        self.name.clone()
    }

    /// Name of the pod with an ordinal, which is counted from 0.
    #[must_use]
    pub fn pod(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.name)
    }

    /// Name of the claim of the pod with an ordinal, as the StatefulSet controller forms it.
    #[must_use]
    pub fn claim(&self, ordinal: u32) -> String {
        format!("{DATA_VOLUME}-{}", self.pod(ordinal))
    }

    /// Ordinal in the name of a pod; `None` if the name is not that of a broker pod of this
    /// cluster.
    #[must_use]
    pub fn ordinal(&self, pod: &str) -> Option<u32> {
        let digits = pod.strip_prefix(&self.name)?.strip_prefix('-')?;
        let canonical = digits == "0" || !digits.starts_with('0');
        let all_digits = digits.bytes().all(|b| b.is_ascii_digit());
        (canonical && all_digits).then(|| digits.parse().ok())?
    }

    /// DNS name that resolves to all broker pods, ready or not.
    #[must_use]
    pub fn nodes_host(&self) -> String {
        format!("{}.{}.svc", self.nodes_service(), self.namespace)
    }

    /// DNS name of one pod, which stays the same when its IP address changes.
    #[must_use]
    pub fn pod_host(&self, pod: &str) -> String {
        format!("{pod}.{}", self.nodes_host())
    }

    /// Address at which the other brokers reach the one in a pod.
    #[must_use]
    pub fn peer_address(&self, pod: &str) -> String {
        format!("{}:{PEER_PORT}", self.pod_host(pod))
    }

    /// Address for clients inside the Kubernetes cluster, with port.
    #[must_use]
    pub fn client_address(&self) -> String {
        format!("{}:{CLIENT_PORT}", self.client_host())
    }

    /// DNS name of the Service for clients.
    #[must_use]
    pub fn client_host(&self) -> String {
        format!("{}.{}.svc", self.client_service(), self.namespace)
    }
}

/// Name in the certificate of every broker. The operator reaches brokers by their IP addresses,
/// which their certificates do not have.
pub const CERTIFIED_NAME: &str = "localhost";
/// Key of the settings' ConfigMap that forbids brokers and operator to send the control token in
/// plaintext.
pub const TOKEN_TLS_VARIABLE: &str = "MILLRACE_REQUIRE_TOKEN_TLS";

/// URL of a port of a pod, for connections with TLS.
#[must_use]
pub fn encrypted_pod_url(address: IpAddr, port: u16) -> String {
    format!("https://{}", SocketAddr::new(address, port))
}

/// URL of a port of a pod. It contains the IP address and not the DNS name, so that the answer
/// certainly comes from this pod. Besides, DNS caches remember for half a minute that a new name
/// did not exist.
#[must_use]
pub fn pod_url(address: IpAddr, port: u16) -> String {
    format!("http://{}", SocketAddr::new(address, port))
}

impl fmt::Display for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Longest value of a label and longest DNS label.
    const LABEL_BYTES_MAX: usize = 63;
    /// Longest hash the StatefulSet controller appends to a revision's name.
    const REVISION_HASH_BYTES_MAX: usize = 10;

    #[test]
    fn the_longest_cluster_name_leaves_room_for_every_derived_name() {
        let key = ClusterKey::new("n".repeat(63), "c".repeat(CLUSTER_NAME_BYTES_MAX));

        assert!(key.name.len() + 1 + REVISION_HASH_BYTES_MAX <= LABEL_BYTES_MAX);
        for name in [
            key.client_service(),
            key.nodes_service(),
            key.control_secret(),
            key.authority_secret(),
            key.config_map(),
            key.pod(9),
            key.claim(9),
            key.broker_service(9, "kafka"),
        ] {
            assert!(name.len() <= LABEL_BYTES_MAX, "{name} is too long");
        }
    }

    #[test]
    fn the_ordinal_of_a_pod_is_in_its_name() {
        let key = ClusterKey::new("shop", "main");

        assert_eq!(key.ordinal(&key.pod(0)), Some(0));
        assert_eq!(key.ordinal(&key.pod(12)), Some(12));
        for other in ["main", "main-", "main-x", "main-01", "other-0", "main-0-0"] {
            assert_eq!(key.ordinal(other), None, "{other}");
        }
    }

    #[test]
    fn the_control_port_is_reached_by_addresses_of_both_families() {
        assert_eq!(
            pod_url("10.1.2.3".parse().unwrap(), CONTROL_PORT),
            "http://10.1.2.3:7071"
        );
        assert_eq!(
            pod_url("fd00::1".parse().unwrap(), CONTROL_PORT),
            "http://[fd00::1]:7071"
        );
    }
}
