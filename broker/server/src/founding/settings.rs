//! Checks the configuration of a node that is one of several. With an invalid configuration, the
//! node does not start. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use millrace_crds::listeners::{ListenerKind, ListenerOption};
use millrace_engine::catalogue::REPLICATION_MAX;
use millrace_node::{Advertised, NODE_ADDRESSES_MAX, NodeAddress, NodeFacts};
use millrace_types::{ADDRESS_BYTES_MAX, FEATURE_LEVEL, FOUNDERS_MAX};

use super::plan::{Terms, Way};
use crate::config::{Config, Meeting, Peering};

/// Upper bound for the name of a zone in bytes, the same as for the value of a Kubernetes label.
const ZONE_BYTES_MAX: usize = 63;
/// Option with the addresses for clients in other networks.
const NETWORKS: &str = "--advertise-in";

/// The facts that a node reports about itself, and how it enters a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) facts: NodeFacts,
    /// Addresses for clients of other protocols and networks.
    addresses: Vec<NodeAddress>,
    pub(crate) way: Way,
    pub(crate) terms: Terms,
}

/// The addresses on which a node listens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listening<'a> {
    pub(crate) peers: SocketAddr,
    pub(crate) clients: SocketAddr,
    pub(crate) others: &'a BoundAddresses,
}

/// The addresses of the ports for protocols other than gRPC, by the name of their listener.
type BoundAddresses = BTreeMap<&'static str, SocketAddr>;

/// The reason why the configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum PeeringError {
    /// Without a token, anyone could add a node to the cluster.
    #[error(
        "peer address {address} is not loopback: --control-token-file is needed, or everybody who \
         reaches it could be a node of the cluster"
    )]
    Open {
        /// Configured address.
        address: SocketAddr,
    },
    /// An address does not have the form `HOST:PORT`.
    #[error("{option} {address:?} is not of the form HOST:PORT")]
    Address {
        /// Option with the address.
        option: &'static str,
        /// The invalid address.
        address: String,
    },
    /// The address that a listener advertises does not have the form `HOST:PORT`.
    #[error("--{option} {address:?} is not of the form HOST:PORT")]
    Advertised {
        /// Option with the address, without its dashes.
        option: String,
        /// The invalid address.
        address: String,
    },
    /// A list has the same address twice.
    #[error("{option} names {address} twice")]
    Twice {
        /// Option with the list.
        option: &'static str,
        /// The repeated address.
        address: String,
    },
    /// The list of founders does not include this node.
    #[error(
        "--peers must name this node too: {own} is not among them (--peer-advertise says where \
         others find it)"
    )]
    NotListed {
        /// Address that this node advertises.
        own: String,
    },
    /// The node listens on all interfaces and advertises no address, so other nodes cannot reach
    /// it.
    #[error("--peer-listen {listen} is no address that others could use: give --peer-advertise")]
    Nowhere {
        /// Address of the peer port.
        listen: SocketAddr,
    },
    /// The address for a network is not of the right form.
    #[error("{NETWORKS} {0:?} is not of the form NETWORK=HOST:PORT, with a name of a-z, 0-9 and -")]
    Network(String),
    /// There are too many networks.
    #[error(
        "{NETWORKS} and the listeners have at most {NODE_ADDRESSES_MAX} addresses, not {given}"
    )]
    Networks {
        /// Configured number of addresses.
        given: usize,
    },
    /// The number of founders is out of bounds.
    #[error("--peers names {given} nodes; 1 to {FOUNDERS_MAX} can found a cluster")]
    Founders {
        /// Configured number of founders.
        given: usize,
    },
    /// The number of replicas is out of bounds.
    #[error("--replication must be 1..={REPLICATION_MAX}, not {given}")]
    Replication {
        /// Configured number of replicas.
        given: u32,
    },
    /// The name of the zone is too long.
    #[error("--zone has at most {ZONE_BYTES_MAX} bytes, not {bytes}")]
    Zone {
        /// Length of the name.
        bytes: usize,
    },
}

impl Settings {
    /// Checks the configuration.
    ///
    /// # Errors
    /// The first problem.
    pub(crate) fn new(
        config: &Config,
        peering: &Peering,
        listening: Listening<'_>,
    ) -> Result<Self, PeeringError> {
        let address = listening.peers;
        if !address.ip().is_loopback() && config.control_token_file.is_none() {
            return Err(PeeringError::Open { address });
        }
        let own = own_address(peering, address)?;
        let given = peering.replication;
        if !(1..=REPLICATION_MAX).contains(&given) {
            return Err(PeeringError::Replication { given });
        }
        check_zone(&peering.zone)?;
        let terms = Terms {
            cluster_id: config.cluster_id.clone(),
            shards: config.shards,
            replication: peering.replication,
        };
        let way = way(&peering.meeting, &own)?;
        let facts = NodeFacts {
            client_address: client_address(peering, listening.clients, &own)?,
            peer_address: own,
            zone: peering.zone.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: FEATURE_LEVEL,
        };
        let mut addresses = networks(&peering.networks)?;
        let own = Some(facts.peer_address.as_str());
        addresses.extend(listener_addresses(config, listening.others, own)?);
        if addresses.len() > NODE_ADDRESSES_MAX {
            let given = addresses.len();
            return Err(PeeringError::Networks { given });
        }
        Ok(Self {
            facts,
            addresses,
            way,
            terms,
        })
    }

    /// The addresses and the zone that the node advertises.
    pub(crate) fn advertised(&self) -> Advertised {
        Advertised {
            peer_address: self.facts.peer_address.clone(),
            client_address: self.facts.client_address.clone(),
            zone: self.facts.zone.clone(),
            addresses: self.addresses.clone(),
        }
    }
}

/// The entries of the listeners in the node directory. The network of each is the listener's name.
/// A listener on all interfaces of a node without a peer address has one only if it is told.
pub(crate) fn listener_addresses(
    config: &Config,
    bound: &BoundAddresses,
    peer_address: Option<&str>,
) -> Result<Vec<NodeAddress>, PeeringError> {
    let host = peer_address.and_then(|address| Some(address.rsplit_once(':')?.0));
    let mut addresses = Vec::new();
    for listener in &config.listeners {
        let kind = listener.settings.kind;
        let listen = bound.get(kind.name).unwrap_or(&listener.listen);
        let address = match (&listener.advertise, host) {
            (Some(address), _) if address.is_empty() && kind.address_file().is_some() => {
                String::new()
            }
            (Some(address), _) => listener_address(kind, address)?,
            (None, _) if !listen.ip().is_unspecified() => listen.to_string(),
            (None, Some(host)) => format!("{host}:{}", listen.port()),
            (None, None) => continue,
        };
        addresses.push(NodeAddress {
            protocol: kind.protocol.to_owned(),
            network: kind.name.to_owned(),
            address,
        });
    }
    Ok(addresses)
}

/// Checks the address that a listener advertises, and returns its usual spelling.
///
/// # Errors
/// If it does not have the form `HOST:PORT`.
pub fn listener_address(kind: &ListenerKind, address: &str) -> Result<String, PeeringError> {
    checked("", address).map_err(|_| PeeringError::Advertised {
        option: kind.flag(ListenerOption::Advertise),
        address: address.to_owned(),
    })
}

/// Checks the name of a zone.
///
/// # Errors
/// If it is too long.
pub fn check_zone(zone: &str) -> Result<(), PeeringError> {
    match zone.len() {
        0..=ZONE_BYTES_MAX => Ok(()),
        bytes => Err(PeeringError::Zone { bytes }),
    }
}

/// Checks the addresses for clients in other networks, and sorts them.
fn networks(given: &[String]) -> Result<Vec<NodeAddress>, PeeringError> {
    let mut addresses = BTreeMap::new();
    for text in given {
        let wrong = || PeeringError::Network(text.clone());
        let (network, address) = text.split_once('=').ok_or_else(wrong)?;
        let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if !(1..=ZONE_BYTES_MAX).contains(&network.len()) || !network.bytes().all(plain) {
            return Err(wrong());
        }
        let address = checked(NETWORKS, address)?;
        if addresses.insert(network, address).is_some() {
            return Err(PeeringError::Twice {
                option: NETWORKS,
                address: network.to_owned(),
            });
        }
    }
    if addresses.len() > NODE_ADDRESSES_MAX {
        return Err(PeeringError::Networks {
            given: addresses.len(),
        });
    }
    let addresses = addresses.into_iter().map(|(network, address)| NodeAddress {
        protocol: "grpc".to_owned(),
        network: network.to_owned(),
        address,
    });
    Ok(addresses.collect())
}

fn own_address(peering: &Peering, listen: SocketAddr) -> Result<String, PeeringError> {
    match &peering.advertise {
        Some(address) => checked("--peer-advertise", address),
        None if listen.ip().is_unspecified() => Err(PeeringError::Nowhere { listen }),
        None => Ok(listen.to_string()),
    }
}

fn client_address(
    peering: &Peering,
    listen: SocketAddr,
    peer_address: &str,
) -> Result<String, PeeringError> {
    if let Some(address) = &peering.client_advertise {
        return checked("--advertise", address);
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen.to_string());
    }
    let host = peer_address.rsplit_once(':').map_or("", |(host, _)| host);
    Ok(format!("{host}:{}", listen.port()))
}

fn way(meeting: &Meeting, own: &str) -> Result<Way, PeeringError> {
    match meeting {
        Meeting::Join(addresses) => Ok(Way::Join(set("--join", addresses)?)),
        Meeting::Found(addresses) => {
            let peers = set("--peers", addresses)?;
            let given = peers.len();
            if !(1..=FOUNDERS_MAX).contains(&given) {
                return Err(PeeringError::Founders { given });
            }
            if !peers.contains(own) {
                return Err(PeeringError::NotListed { own: own.into() });
            }
            if given % 2 == 0 {
                tracing::warn!(
                    peers = given,
                    "an even number of nodes survives no more failures than one node less"
                );
            }
            Ok(Way::Found(peers))
        }
    }
}

fn set(option: &'static str, addresses: &[String]) -> Result<BTreeSet<String>, PeeringError> {
    let mut set = BTreeSet::new();
    for address in addresses {
        let address = checked(option, address)?;
        if !set.insert(address.clone()) {
            return Err(PeeringError::Twice { option, address });
        }
    }
    Ok(set)
}

/// Checks that an address has the form `HOST:PORT`, and converts names to lower case, because the
/// case of a name has no meaning.
fn checked(option: &'static str, address: &str) -> Result<String, PeeringError> {
    let wrong = || PeeringError::Address {
        option,
        address: address.into(),
    };
    let (host, port) = address.rsplit_once(':').ok_or_else(wrong)?;
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_host = match bare {
        Some(ip) => ip.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(is_name),
    };
    let is_port = port.parse::<u16>().is_ok_and(|port| port > 0);
    if !is_host || !is_port || address.len() > ADDRESS_BYTES_MAX {
        return Err(wrong());
    }
    Ok(address.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peering(meeting: Meeting) -> Peering {
        Peering {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            client_advertise: None,
            networks: Vec::new(),
            meeting,
            zone: String::new(),
            replication: 3,
        }
    }

    fn listening(ip: [u8; 4]) -> Listening<'static> {
        static NONE: BoundAddresses = BTreeMap::new();
        Listening {
            others: &NONE,
            peers: SocketAddr::from((ip, 7073)),
            clients: SocketAddr::from((ip, 7070)),
        }
    }

    fn found(peers: &[&str]) -> Meeting {
        Meeting::Found(peers.iter().map(ToString::to_string).collect())
    }

    fn settings(peering: &Peering, ip: [u8; 4]) -> Result<Settings, PeeringError> {
        let mut config = Config::local("data");
        config.control_token_file = Some("token".into());
        Settings::new(&config, peering, listening(ip))
    }

    #[test]
    fn a_node_among_its_peers_is_where_it_says_or_where_it_listens() {
        let three = peering(found(&["127.0.0.1:7073", "B:7073", "[::1]:1"]));
        let here = settings(&three, [127, 0, 0, 1]).unwrap();
        assert_eq!(here.facts.peer_address, "127.0.0.1:7073");
        assert_eq!(here.facts.client_address, "127.0.0.1:7070");
        let Way::Found(peers) = here.way else {
            panic!("it founds")
        };
        assert!(peers.contains("b:7073"));

        let mut pod = peering(found(&["pod-0.nodes:7073"]));
        pod.advertise = Some("pod-0.nodes:7073".into());
        let pod = settings(&pod, [0, 0, 0, 0]).unwrap();
        assert_eq!(pod.facts.client_address, "pod-0.nodes:7070");
    }

    #[test]
    fn a_listener_is_where_it_says_or_where_it_listens() {
        let address = |listen: &str, advertise: Option<&str>, peer| {
            let mut config = Config::local("data");
            config.listeners.push(crate::config::ListenerConfig {
                listen: listen.parse().unwrap(),
                advertise: advertise.map(str::to_owned),
                ..crate::config::ListenerConfig::local(&millrace_crds::listeners::LISTENERS[0])
            });
            match listener_addresses(&config, &BTreeMap::new(), peer) {
                Ok(mut found) => found.pop().unwrap_or_default().address,
                Err(error) => error.to_string(),
            }
        };
        let pod = Some("pod-0.nodes:7073");
        assert_eq!(address("[::]:1", None, pod), "pod-0.nodes:1");
        assert_eq!(address("[::]:1", Some("Out:2"), pod), "out:2");
        assert_eq!(address("10.0.0.1:1", None, pod), "10.0.0.1:1");
        assert_eq!(address("[::]:1", None, None), "");
        let refused = "--sqs-advertise \"out\" is not of the form HOST:PORT";
        assert_eq!(address("[::]:1", Some("out"), None), refused);
    }

    #[test]
    fn nonsense_is_refused_in_the_words_of_the_command_line() {
        let cases: [(Peering, &str); 8] = [
            (
                peering(found(&["a:1", "b:1"])),
                "--peers must name this node too: 127.0.0.1:7073 is not among them \
                 (--peer-advertise says where others find it)",
            ),
            (
                peering(found(&["127.0.0.1:7073", "a:1", "A:1"])),
                "--peers names a:1 twice",
            ),
            (
                peering(found(&[])),
                "--peers names 0 nodes; 1 to 15 can found a cluster",
            ),
            (
                peering(found(&["http://a:1"])),
                "--peers \"http://a:1\" is not of the form HOST:PORT",
            ),
            (
                peering(Meeting::Join(vec!["a".into()])),
                "--join \"a\" is not of the form HOST:PORT",
            ),
            (
                Peering {
                    replication: 6,
                    ..peering(Meeting::Join(Vec::new()))
                },
                "--replication must be 1..=5, not 6",
            ),
            (
                Peering {
                    zone: "z".repeat(64),
                    ..peering(Meeting::Join(Vec::new()))
                },
                "--zone has at most 63 bytes, not 64",
            ),
            (
                Peering {
                    advertise: Some("a:0".into()),
                    ..peering(Meeting::Join(Vec::new()))
                },
                "--peer-advertise \"a:0\" is not of the form HOST:PORT",
            ),
        ];
        for (peering, text) in cases {
            let refused = settings(&peering, [127, 0, 0, 1]).unwrap_err();
            assert_eq!(refused.to_string(), text);
        }
        let nowhere = peering(found(&["a:7073"]));
        let refused = settings(&nowhere, [0, 0, 0, 0]).unwrap_err();
        assert!(matches!(refused, PeeringError::Nowhere { .. }));
        let open = Config::local("data");
        let refused = Settings::new(&open, &nowhere, listening([10, 0, 0, 1])).unwrap_err();
        assert!(matches!(refused, PeeringError::Open { .. }));
    }

    #[test]
    fn an_address_for_clients_elsewhere_has_a_network_of_its_own() {
        let given = |texts: &[&str]| {
            let texts: Vec<String> = texts.iter().map(|&text| text.into()).collect();
            networks(&texts).map_err(|error| error.to_string())
        };
        let sorted = given(&["out=b:1", "here=a:1"]).unwrap();
        let sorted: Vec<&str> = sorted.iter().map(|it| it.network.as_str()).collect();
        assert_eq!(sorted, ["here", "out"]);
        for (texts, why) in [
            (&["a:1"][..], "is not of the form NETWORK=HOST:PORT"),
            (&["Out=a:1"], "is not of the form NETWORK=HOST:PORT"),
            (&["out=a"], "is not of the form HOST:PORT"),
            (&["out=a:1", "out=b:1"], "--advertise-in names out twice"),
        ] {
            let refused = given(texts).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }
}
