//! Options of `millrace serve` for the listeners of clients. They follow from the table in
//! `millrace_crds::listeners`.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use clap::builder::{
    NonEmptyStringValueParser, PossibleValuesParser, RangedU64ValueParser, TypedValueParser as _,
};
use clap::{Arg, ArgMatches, Command, value_parser};
use millrace_crds::listeners::{
    AnonymousAccess, GRPC, LISTENERS, ListenerKind, ListenerOption, TlsMode,
};
use millrace_server::config::{
    CONNECTIONS_DEFAULT, ListenerConfig, ListenerSettings, MqttSettings, PageSettings,
    SessionLimits, TlsFiles, VirtualHosts, host_mapping, memory_limit_default,
};

use super::{descriptors, dev};

/// Highest value of `--NAME-max-connections`: the file descriptors that Linux gives a process.
const CONNECTIONS_MAX: u64 = 1 << 20;
/// Open files that are left to segments, other nodes, and the first connections of other listeners.
const DESCRIPTORS_KEPT: u64 = 4_096;
/// Upper estimate for the memory of a light connection with a consumer. `--memory-limit` does not
/// cover it, but is half of the memory by default, and connections may take the other half.
const LIGHT_CONNECTION_BYTES: u64 = 32 << 10;
/// The same for a connection of any other protocol, with its buffers and a few streams.
const CONNECTION_BYTES: u64 = 256 << 10;
/// A listener of such a protocol may have this part of the open files, so that all of them together
/// leave most to light connections.
const DESCRIPTOR_PARTS: u64 = 16;

/// The listeners that the command line asks for.
#[derive(Debug)]
pub(super) struct ListenerOptions {
    /// The address of this listener is `--listen`.
    pub(super) grpc: ListenerSettings,
    pub(super) others: Vec<ListenerConfig>,
}

impl clap::Args for ListenerOptions {
    fn augment_args(command: Command) -> Command {
        let others = LISTENERS.iter().flat_map(|kind| {
            let own = addresses(kind).into_iter().chain(namespace(kind));
            let own = own.chain(certificate(kind));
            let own = own.chain(limits(kind)).chain(create_topics(kind));
            own.chain(create_queues(kind))
                .chain(page_options(kind))
                .chain(mqtt_options(kind))
                .chain(session_options(kind))
                .chain(virtual_hosts(kind))
        });
        let all = limits(&GRPC).into_iter().chain(others);
        command.args(all.map(|arg| arg.help_heading("Listeners")))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for ListenerOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let others = LISTENERS.iter().filter_map(|kind| {
            let certificate = given(matches, kind, ListenerOption::TlsCertificate);
            let files = certificate.zip(given(matches, kind, ListenerOption::TlsKey));
            Some(ListenerConfig {
                listen: listen(matches, kind)?,
                advertise: given(matches, kind, ListenerOption::Advertise),
                certificate: files.map(|(certificate, key)| TlsFiles { certificate, key }),
                settings: settings(matches, kind),
            })
        });
        Ok(Self {
            grpc: settings(matches, &GRPC),
            others: others.collect(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn listen(matches: &ArgMatches, kind: &ListenerKind) -> Option<SocketAddr> {
    given(matches, kind, ListenerOption::Listen).or_else(|| dev::address(matches, kind))
}

fn addresses(kind: &ListenerKind) -> [Arg; 2] {
    let (clients, listen) = (kind.clients, kind.flag(ListenerOption::Listen));
    [
        option(kind, ListenerOption::Listen, "ADDR")
            .value_parser(value_parser!(SocketAddr))
            .help(format!("Address and port for clients of {clients}")),
        option(kind, ListenerOption::Advertise, "HOST:PORT").help(format!(
            "Address at which clients of {clients} reach this node [default: --{listen}, or its \
             port at the host of --peer-advertise]"
        )),
    ]
}

fn certificate(kind: &ListenerKind) -> [Arg; 2] {
    let file = |which| option(kind, which, "FILE").value_parser(value_parser!(PathBuf));
    let certificate = file(ListenerOption::TlsCertificate);
    let key = file(ListenerOption::TlsKey).requires(certificate.get_id());
    [
        certificate.requires(key.get_id()).help(format!(
            "Certificate for clients of {}, in PEM [default: --tls-certificate]",
            kind.clients
        )),
        key.help("Private key of that certificate, in PEM"),
    ]
}

fn namespace(kind: &ListenerKind) -> Option<Arg> {
    let clients = kind.clients;
    (!kind.is_for_page()).then(|| {
        option(kind, ListenerOption::Namespace, "NAMESPACE")
            .default_value(millrace_crds::DEFAULT_NAMESPACE)
            .help(format!(
                "Namespace of clients of {clients}, unless their login or request names another one"
            ))
    })
}

fn page_options(kind: &ListenerKind) -> Vec<Arg> {
    if !kind.is_for_page() {
        return Vec::new();
    }
    let all = AnonymousAccess::ALL;
    let anonymous = PossibleValuesParser::new(all.map(AnonymousAccess::word)).map(move |word| {
        let access = all.into_iter().find(|access| access.word() == word);
        access.expect("the parser knows only these words")
    });
    vec![
        option(kind, ListenerOption::Payloads, "BOOL")
            .value_parser(value_parser!(bool))
            .help("Whether the web UI shows the content of messages [default: true]"),
        option(kind, ListenerOption::Hosts, "HOST,...")
            .value_parser(host)
            .value_delimiter(',')
            .action(clap::ArgAction::Append)
            .help("Names under which the web UI answers, besides loopback and its own address"),
        option(kind, ListenerOption::Anonymous, "ACCESS")
            .value_parser(anonymous)
            .help(
                "What the web UI offers without a login, unless permissions are enforced; `full` \
                 adds payloads and actions [default: full on loopback, otherwise read-only]",
            ),
        option(kind, ListenerOption::SchemaRegistry, "URL")
            .value_parser(base_url)
            .help("Schema registry by which the web UI decodes Avro and Protobuf payloads"),
        option(kind, ListenerOption::SchemaRegistryCredentials, "DIR")
            .value_parser(directory)
            .help("Directory with any of the files username, password, token and ca.crt for it"),
    ]
}

fn base_url(text: &str) -> Result<String, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]~%/".contains(&byte);
    let url = text.trim_end_matches('/');
    match url.split_once("://") {
        Some(("http" | "https", rest)) if !rest.starts_with('/') && rest.bytes().all(is_plain) => {
            Ok(url.to_owned())
        }
        _ => Err("must be http[s]://HOST[:PORT][/PATH], without a login or query"),
    }
}

fn directory(text: &str) -> Result<PathBuf, &'static str> {
    let path = Some(PathBuf::from(text)).filter(|path| path.is_dir());
    path.ok_or("is no directory")
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let is_name = !text.is_empty() && text.bytes().all(is_plain);
    match is_name || text.parse::<Ipv6Addr>().is_ok() {
        true => Ok(text.to_ascii_lowercase()),
        false => Err("must be a DNS name or an IP address, without scheme, port or wildcard"),
    }
}

fn page_settings(matches: &ArgMatches, kind: &ListenerKind) -> PageSettings {
    PageSettings {
        hides_payloads: given(matches, kind, ListenerOption::Payloads) == Some(false),
        hosts: all_given(matches, kind, ListenerOption::Hosts),
        anonymous: given(matches, kind, ListenerOption::Anonymous),
        schema_registry: given(matches, kind, ListenerOption::SchemaRegistry),
        schema_registry_credentials: given(
            matches,
            kind,
            ListenerOption::SchemaRegistryCredentials,
        ),
    }
}

fn mqtt_options(kind: &ListenerKind) -> Vec<Arg> {
    if !kind.is_for_mqtt() {
        return Vec::new();
    }
    vec![
        option(kind, ListenerOption::Topic, "NAME")
            .value_parser(NonEmptyStringValueParser::new())
            .help("Exchange whose subjects are the topics of MQTT [default: amq.topic]"),
        option(kind, ListenerOption::AllowedOrigins, "ORIGIN,...")
            .value_parser(origin)
            .value_delimiter(',')
            .action(clap::ArgAction::Append)
            .help(
                "Web pages that may connect to MQTT by WebSocket, such as https://app.example.com, \
                 or * for all [default: none]",
            ),
    ]
}

fn session_options(kind: &ListenerKind) -> Vec<Arg> {
    const MAX: SessionLimits = SessionLimits::MAX;
    if !kind.is_for_mqtt() {
        return Vec::new();
    }
    let expiry = |text: &str| match u64::try_from(millrace_cli::duration(text)?.as_millis()) {
        Ok(millis) if (1_000..=MAX.expiry_ms).contains(&millis) => Ok(millis),
        _ => Err("must be 1s to 87600h".to_owned()),
    };
    let bytes = |text: &str| match super::size(text)? {
        bytes if (1 << 10..=MAX.inbox_bytes).contains(&bytes) => Ok(bytes),
        _ => Err("must be 1Ki to 1Gi".to_owned()),
    };
    vec![
        option(kind, ListenerOption::MaxSessionExpiry, "DURATION")
            .value_parser(expiry)
            .help("Longest time that a persistent session waits for its client [default: 168h]"),
        option(kind, ListenerOption::MaxInboxMessages, "N")
            .value_parser(value_parser!(u32).range(1..=i64::from(MAX.inbox_messages)))
            .help("Most messages that wait for an absent client [default: 1000]"),
        option(kind, ListenerOption::MaxInboxBytes, "SIZE")
            .value_parser(bytes)
            .help("Most bytes that wait for an absent client [default: 16Mi]"),
        option(kind, ListenerOption::MaxSubscriptions, "N")
            .value_parser(value_parser!(u32).range(1..=i64::from(MAX.subscriptions)))
            .help("Most subscriptions of a persistent session [default: 10000]"),
    ]
}

fn session_limits(matches: &ArgMatches, kind: &ListenerKind) -> SessionLimits {
    use ListenerOption::{MaxInboxBytes, MaxInboxMessages, MaxSessionExpiry, MaxSubscriptions};
    let usual = SessionLimits::default();
    SessionLimits {
        expiry_ms: given(matches, kind, MaxSessionExpiry).unwrap_or(usual.expiry_ms),
        inbox_messages: given(matches, kind, MaxInboxMessages).unwrap_or(usual.inbox_messages),
        inbox_bytes: given(matches, kind, MaxInboxBytes).unwrap_or(usual.inbox_bytes),
        subscriptions: given(matches, kind, MaxSubscriptions).unwrap_or(usual.subscriptions),
    }
}

fn virtual_hosts(kind: &ListenerKind) -> Option<Arg> {
    kind.is_for_amqp().then(|| {
        option(kind, ListenerOption::VirtualHosts, "VHOST=NAMESPACE,...")
            .value_parser(host_mapping)
            .value_delimiter(',')
            .action(clap::ArgAction::Append)
            .help("Namespaces of virtual hosts, also in the HTTP API [default: by their names]")
    })
}

fn origin(text: &str) -> Result<String, &'static str> {
    let is_made_of = |part: &str, others: &[u8]| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || others.contains(&byte);
        !part.is_empty() && part.bytes().all(is_plain)
    };
    let is_origin = |(scheme, host)| is_made_of(scheme, b"+-.") && is_made_of(host, b"-._:[]");
    match text == "*" || text.split_once("://").is_some_and(is_origin) {
        true => Ok(text.to_ascii_lowercase()),
        false => Err("must be * or SCHEME://HOST[:PORT], without a path or wildcard"),
    }
}

fn limits(kind: &ListenerKind) -> [Arg; 3] {
    let clients = kind.clients;
    let default = format!("as open files and --memory-limit allow, at least {CONNECTIONS_DEFAULT}");
    let modes = PossibleValuesParser::new(TlsMode::ALL.map(TlsMode::word)).map(|word| {
        let mode = TlsMode::ALL.into_iter().find(|mode| mode.word() == word);
        mode.expect("the parser knows only these words")
    });
    [
        option(kind, ListenerOption::Tls, "MODE")
            .value_parser(modes)
            .default_value(kind.tls.word())
            .help(format!("Whether clients of {clients} have to use TLS")),
        option(kind, ListenerOption::MaxConnections, "N")
            .value_parser(RangedU64ValueParser::<usize>::new().range(1..=CONNECTIONS_MAX))
            .help(format!(
                "Most connections of clients of {clients} [default: {default}]"
            )),
        option(kind, ListenerOption::ProxyProtocolFrom, "CIDR,...")
            .value_parser(value_parser!(ipnet::IpNet))
            .value_delimiter(',')
            .action(clap::ArgAction::Append)
            .help("Proxies that must send the PROXY protocol, such as 10.0.1.0/24 [default: none]"),
    ]
}

fn create_queues(kind: &ListenerKind) -> Option<Arg> {
    kind.is_for_amqp().then(|| {
        option(kind, ListenerOption::CreateQueues, "BOOL")
            .value_parser(value_parser!(bool))
            .help("Whether a JMS queue is created when a client first uses it [default: true]")
    })
}

fn create_topics(kind: &ListenerKind) -> Option<Arg> {
    kind.is_for_kafka().then(|| {
        option(kind, ListenerOption::CreateTopics, "BOOL")
            .value_parser(value_parser!(bool))
            .help(format!(
                "Whether a topic is created when a client of {} first uses it [default: true]",
                kind.clients
            ))
    })
}

fn option(kind: &ListenerKind, option: ListenerOption, value: &'static str) -> Arg {
    // clap wants static names, and the options are built once in a process.
    let flag: &'static str = kind.flag(option).leak();
    let variable: &'static str = kind.variable(option).leak();
    Arg::new(flag).long(flag).env(variable).value_name(value)
}

fn settings(matches: &ArgMatches, kind: &'static ListenerKind) -> ListenerSettings {
    let usual = ListenerSettings::of(kind);
    let connections_max = given(matches, kind, ListenerOption::MaxConnections);
    let creates_topics = given(matches, kind, ListenerOption::CreateTopics);
    let creates_queues = given(matches, kind, ListenerOption::CreateQueues);
    ListenerSettings {
        kind,
        creates_topics: creates_topics.unwrap_or(usual.creates_topics),
        creates_queues: creates_queues.unwrap_or(usual.creates_queues),
        advertised: None,
        proxies: all_given(matches, kind, ListenerOption::ProxyProtocolFrom),
        page: page_settings(matches, kind),
        mqtt: MqttSettings {
            topic: given(matches, kind, ListenerOption::Topic),
            origins: all_given(matches, kind, ListenerOption::AllowedOrigins),
            sessions: session_limits(matches, kind),
        },
        virtual_hosts: VirtualHosts(all_given(matches, kind, ListenerOption::VirtualHosts)),
        namespace: given(matches, kind, ListenerOption::Namespace).unwrap_or(usual.namespace),
        tls: given(matches, kind, ListenerOption::Tls).unwrap_or(usual.tls),
        connections_max: connections_max
            .unwrap_or_else(|| ProcessLimits::of(matches).connections(kind)),
    }
}

/// True for a protocol whose connections are known to take little memory.
fn has_light_connections(kind: &ListenerKind) -> bool {
    kind.protocol == "amqp" || kind.is_for_mqtt()
}

/// What the default numbers of connections follow from.
#[derive(Clone, Copy, Debug)]
struct ProcessLimits {
    descriptors: u64,
    memory_bytes: u64,
    /// Number of listeners whose connections are not light.
    heavy_listeners: u64,
}

impl ProcessLimits {
    fn of(matches: &ArgMatches) -> Self {
        let memory = matches.try_get_one("memory_limit").ok().flatten().copied();
        let listens = |kind| listen(matches, kind).is_some();
        let others = LISTENERS.iter();
        let others = others.filter(|kind| listens(*kind) && !has_light_connections(kind));
        Self {
            descriptors: descriptors::limit(),
            memory_bytes: memory.unwrap_or_else(memory_limit_default),
            heavy_listeners: 1 + others.count() as u64,
        }
    }

    fn connections(self, kind: &ListenerKind) -> usize {
        let least = CONNECTIONS_DEFAULT as u64;
        let files = self.descriptors.saturating_sub(DESCRIPTORS_KEPT);
        let heavy = (files / DESCRIPTOR_PARTS).min(self.memory_bytes / CONNECTION_BYTES);
        let heavy = heavy.clamp(least, CONNECTIONS_MAX);
        let most = match has_light_connections(kind) {
            true => {
                let files = files.saturating_sub((heavy - least) * self.heavy_listeners);
                files.min(self.memory_bytes / LIGHT_CONNECTION_BYTES)
            }
            false => heavy,
        };
        usize::try_from(most.clamp(least, CONNECTIONS_MAX)).unwrap_or(usize::MAX)
    }
}

/// The value of an option; `None` also if the listener has no such option.
fn given<T: Clone + Send + Sync + 'static>(
    matches: &ArgMatches,
    kind: &ListenerKind,
    option: ListenerOption,
) -> Option<T> {
    matches.try_get_one(&kind.flag(option)).ok()?.cloned()
}

/// The values of an option that is a list.
fn all_given<T: Clone + Send + Sync + 'static>(
    matches: &ArgMatches,
    kind: &ListenerKind,
    option: ListenerOption,
) -> Vec<T> {
    let values = matches.try_get_many::<T>(&kind.flag(option));
    values.into_iter().flatten().flatten().cloned().collect()
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn parse(line: &str) -> Result<ListenerOptions, clap::Error> {
        let command = ListenerOptions::augment_args(Command::new("serve").no_binary_name(true));
        ListenerOptions::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)
    }

    #[test]
    fn connections_follow_open_files_and_memory() {
        let amqp = LISTENERS.iter().find(|kind| kind.name == "amqp").unwrap();
        for (descriptors, memory_bytes, heavy, light) in [
            (1_024, 4 << 30, 4_096, 4_096),
            (20_000, 4 << 30, 4_096, 15_904),
            (135_168, 4 << 30, 8_192, 122_880),
            (1 << 20, 1 << 20, 4_096, 4_096),
            (1 << 20, 512 << 20, 4_096, 16_384),
            (1 << 20, 4 << 30, 16_384, 131_072),
            (u64::MAX, u64::MAX, 1 << 20, 1 << 20),
        ] {
            let process = ProcessLimits {
                descriptors,
                memory_bytes,
                heavy_listeners: 2,
            };
            let most = (process.connections(&GRPC), process.connections(amqp));
            assert_eq!(most, (heavy, light), "{process:?}");
        }
    }

    #[test]
    fn each_row_of_the_table_has_its_options() {
        for kind in LISTENERS.iter().filter(|kind| !kind.is_for_page()) {
            let line = "--X-listen=[::]:1 --X-advertise=a:2 --X-namespace=shop --X-tls=required \
                        --X-tls-certificate=cert --X-tls-key=key \
                        --X-max-connections=7 --grpc-max-connections=4096";
            let options = parse(&line.replace('X', kind.name)).unwrap();
            let expected = ListenerConfig {
                listen: "[::]:1".parse().unwrap(),
                advertise: Some("a:2".to_owned()),
                certificate: Some(TlsFiles {
                    certificate: "cert".into(),
                    key: "key".into(),
                }),
                settings: ListenerSettings {
                    namespace: "shop".to_owned(),
                    tls: TlsMode::Required,
                    connections_max: 7,
                    ..ListenerSettings::of(kind)
                },
            };
            assert_eq!(options.others, [expected]);
            assert_eq!(options.grpc, ListenerSettings::of(&GRPC));
        }
    }

    #[test]
    fn the_web_page_has_options_of_its_own() {
        let page = |line: &str| parse(line).map(|it| it.others[0].settings.page.clone());
        assert_eq!(page("--ui-listen=[::]:1").unwrap(), PageSettings::default());
        let line = "--ui-listen=[::]:1 --ui-payloads=false --ui-hosts=A.b,::2 --ui-anonymous=full";
        let expected = PageSettings {
            hides_payloads: true,
            hosts: vec!["a.b".to_owned(), "::2".to_owned()],
            anonymous: Some(AnonymousAccess::Full),
            ..PageSettings::default()
        };
        assert_eq!(page(line).unwrap(), expected);
        for wrong in [
            "--ui-hosts=a:80",
            "--ui-hosts=*",
            "--sqs-payloads=false",
            "--ui-schema-registry=a:8081",
            "--ui-schema-registry=http://",
            "--ui-schema-registry=https://user:secret@a",
            "--ui-schema-registry-credentials=Cargo.toml",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_listener_for_mqtt_has_options_of_its_own() {
        let mqtt = |line: &str| parse(line).map(|it| it.others[0].settings.mqtt.clone());
        assert_eq!(
            mqtt("--mqtt-listen=[::]:1").unwrap(),
            MqttSettings::default()
        );
        let line = "--mqtt-listen=[::]:1 --mqtt-topic=fleet \
                    --mqtt-allowed-origins=https://A.b,http://[::1]:80,*";
        let origins = ["https://a.b", "http://[::1]:80", "*"];
        let expected = MqttSettings {
            topic: Some("fleet".to_owned()),
            origins: origins.map(str::to_owned).into(),
            sessions: SessionLimits::default(),
        };
        assert_eq!(mqtt(line).unwrap(), expected);
        for wrong in ["a.b", "https://a.b/", "https://*.b", "null", "://a"] {
            let line = format!("--mqtt-allowed-origins={wrong}");
            assert!(parse(&line).is_err(), "{wrong}");
        }
        assert!(parse("--amqp-topic=fleet").is_err());
    }

    #[test]
    fn only_listeners_for_kafka_can_be_told_to_create_no_topics() {
        let creates = |line: &str| parse(line).map(|it| it.others[0].settings.creates_topics);
        assert!(creates("--kafka-listen=[::]:1").unwrap());
        assert!(!creates("--kafka-listen=[::]:1 --kafka-create-topics=false").unwrap());
        assert!(creates("--amqp-listen=[::]:1 --amqp-create-topics=false").is_err());
    }

    #[test]
    fn only_the_listener_for_grpc_exists_without_an_address() {
        let options = parse("--grpc-tls=required-in-enforce --sqs-namespace=shop").unwrap();
        assert_eq!(options.grpc.tls, TlsMode::RequiredInEnforce);
        assert_eq!(options.others, []);
        for wrong in [
            "--sqs-tls=yes",
            "--grpc-max-connections=0",
            "--sqs-listen=9324",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
