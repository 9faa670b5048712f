//! `millrace serve`: runs a node until it is stopped or fails. This module has the options, the
//! log, signals and exit codes. The node itself is in `millrace_server`.

mod descriptors;
mod dev;
mod listeners;
mod log;
mod memory;
mod peering;
mod restoring;
mod settings;
mod whereabouts;

use std::convert::Infallible;
use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use millrace_cli::{duration, tell};
use millrace_crds::listeners::ListenerKind;
use millrace_server::config::{
    AccessSource, CONTROL_LISTEN_DEFAULT, ClientQuotas, DRAIN_TIMEOUT_DEFAULT, EmptyTopology,
    LISTEN_DEFAULT, ListenerConfig, METRICS_LISTEN_DEFAULT, SHARDS_DEFAULT, TlsFiles, fronts,
};
use millrace_server::{Addresses, Config, Running, Server, exit, report};
use settings::Settings;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long a node stays after an order to restart, so that its reply to the order can leave.
const REPLY_TIME: Duration = Duration::from_secs(1);
/// A lower `--memory-limit` gets a warning: the share for arriving publishes is then below 1 MiB.
/// The node starts all the same, so that existing configurations keep working.
const MEMORY_BYTES_ADVISED_MIN: u64 = 8 << 20;

/// Text at the end of `millrace serve --help`, because supervisors depend on the exit codes.
const EXIT_CODES: &str = "\
Exit codes:
  0    stopped by a signal, after draining
  1    any other failure
  2    the command line, the control token file, the access file or the TLS certificate is wrong
  10   cannot listen on an address: it is in use, or not an address of this machine
  11   the data directory cannot be read or written
  12   another process holds the data directory
  13   the data directory belongs to another cluster or node, or has an unfinished restore
  14   a newer version wrote the data directory
  15   the data directory is damaged
  16   the topology file is wrong or cannot be applied
  17   the backup cannot be restored: its bucket, one of its objects, its version or its size
  70   the disk failed while the node was running
  75   the node has to be started again, to carry out `restore` or `recover`
  130  stopped by a second SIGINT, without waiting for the drain
  143  stopped by a second SIGTERM, without waiting for the drain";

/// Options of `millrace serve`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct Args {
    // First, because these options read --dev, --listen and --memory-limit, and clap removes each
    // value when it fills its field.
    #[command(flatten)]
    listeners: listeners::ListenerOptions,
    /// Run a broker for development: every protocol and the web UI at the host of --listen, on
    /// their usual ports or, if those are taken, on free ones. Prints the URLs, lets clients
    /// declare, and logs only warnings. Without --data-dir, the data is deleted at exit
    #[arg(long)]
    dev: bool,
    /// Directory for all data; created if it does not exist. Required without --dev
    #[arg(
        long,
        value_name = "DIR",
        env = "MILLRACE_DATA_DIR",
        required_unless_present = "dev"
    )]
    data_dir: Option<PathBuf>,
    /// Address and port for clients; port 0 takes a free port
    #[arg(long, value_name = "ADDR", env = "MILLRACE_LISTEN", default_value = LISTEN_DEFAULT)]
    listen: SocketAddr,
    /// PEM file with the server's certificate and its intermediate certificates: lets clients
    /// connect with TLS. Read again when it changes
    #[arg(
        long,
        value_name = "FILE",
        env = "MILLRACE_TLS_CERTIFICATE",
        requires = "tls_key"
    )]
    tls_certificate: Option<PathBuf>,
    /// PEM file with the private key of the certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "MILLRACE_TLS_KEY",
        requires = "tls_certificate"
    )]
    tls_key: Option<PathBuf>,
    /// Address and port for administration, used by the operator and by commands such as `drain`.
    /// Any address but loopback needs --control-token-file
    #[arg(
        long,
        value_name = "ADDR",
        env = "MILLRACE_CONTROL_LISTEN",
        default_value = CONTROL_LISTEN_DEFAULT
    )]
    control_listen: SocketAddr,
    /// Address and port for /metrics, /livez and /readyz, over HTTP
    #[arg(
        long,
        value_name = "ADDR",
        env = "MILLRACE_METRICS_LISTEN",
        default_value = METRICS_LISTEN_DEFAULT
    )]
    metrics_listen: SocketAddr,
    /// File with the token that the control port asks for. Read again when it changes
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONTROL_TOKEN_FILE")]
    control_token_file: Option<PathBuf>,
    /// Directory with the files by which links log in at their sources. LINK/ has ca.crt, and
    /// token, or username and password, or tls.crt and tls.key [default: link-credentials in the
    /// data directory]
    #[arg(long, value_name = "DIR", env = "MILLRACE_LINK_CREDENTIALS")]
    link_credentials: Option<PathBuf>,
    /// YAML file that says who may do what. Without it, every client may do everything. Read again
    /// when it changes
    #[arg(long, value_name = "FILE", env = "MILLRACE_AUTH")]
    auth: Option<PathBuf>,
    /// YAML file that declares the queues and topics, in the format of the Kubernetes resources.
    /// Without it, the node keeps the queues and topics that it has
    #[arg(long, value_name = "FILE", env = "MILLRACE_TOPOLOGY")]
    topology: Option<PathBuf>,
    /// Let a topology file that declares nothing remove all queues and topics of earlier files.
    /// Without this, such a file is ignored
    #[arg(long, env = "MILLRACE_ALLOW_EMPTY_TOPOLOGY")]
    allow_empty_topology: bool,
    /// How many queues and topics clients may declare in each namespace, with `millrace declare`
    /// and the like: 1000 for all namespaces, or shop=1000,billing=50 [default: 10000 with --dev,
    /// or on loopback without --topology; otherwise 0]
    #[arg(long, value_name = "N", env = "MILLRACE_CLIENT_OBJECTS")]
    client_objects: Option<ClientQuotas>,
    /// Id of the cluster that this node belongs to; the data directory of another cluster is
    /// refused
    #[arg(long, value_name = "ID", env = "MILLRACE_CLUSTER_ID")]
    cluster_id: Option<String>,
    /// Unique id of the volume that the data directory is on. A changed id tells the node that its
    /// volume was restored from a snapshot
    #[arg(long, value_name = "ID", env = "MILLRACE_VOLUME_ID")]
    volume_id: Option<String>,
    /// Number of data shards of a new cluster; `millrace set-shards` raises it later
    #[arg(
        long,
        value_name = "N",
        env = "MILLRACE_SHARDS",
        default_value_t = SHARDS_DEFAULT
    )]
    shards: u32,
    /// Threads that process the shards [default: half of the cores]
    #[arg(
        long,
        value_name = "N",
        env = "MILLRACE_WORKERS",
        value_parser = clap::value_parser!(u16).range(1..=256)
    )]
    workers: Option<u16>,
    /// Memory for messages, arriving requests and unread responses, such as 512Mi [default: half of
    /// the cgroup's limit or else of the machine's memory; in a pod without a limit 512Mi]
    #[arg(long, value_name = "SIZE", env = "MILLRACE_MEMORY_LIMIT", value_parser = size)]
    memory_limit: Option<u64>,
    /// Refuse new messages while the disk has less free space than this; consumers can still take
    /// and acknowledge messages [default: 64Mi]
    #[arg(long, value_name = "SIZE", env = "MILLRACE_DISK_RESERVE", value_parser = size)]
    disk_reserve: Option<u64>,
    /// Bytes per second at which this broker copies replicas to others, such as 200Mi. Copying
    /// gives way to clients at any rate [default: no limit]
    #[arg(long, value_name = "SIZE", env = "MILLRACE_COPY_RATE", value_parser = size)]
    copy_rate: Option<u64>,
    /// Size of a journal file, which is also the amount of journal after which a shard writes a
    /// checkpoint. With a small size, tests see checkpoints within seconds instead of hours
    #[arg(long, value_name = "SIZE", hide = true, value_parser = size)]
    journal_file_size: Option<u64>,
    /// How long a cause holds before it becomes a health status. The other times of health statuses
    /// follow from it, so that tests see them within seconds [default: 30s]
    #[arg(
        long,
        value_name = "DURATION",
        hide = true,
        env = "MILLRACE_VERDICT_HOLD",
        value_parser = duration
    )]
    verdict_hold: Option<Duration>,
    /// Format of the log on stderr. The environment variable `MILLRACE_LOG` sets the level, such as
    /// `warn` or `info,millrace_node=debug`
    #[arg(
        long,
        value_name = "FORMAT",
        env = "MILLRACE_LOG_FORMAT",
        default_value = "auto"
    )]
    log_format: log::LogFormat,
    /// Directory with settings that can change while the node runs, one file each: `log` has the
    /// log filter, `feature_level_max` the highest feature level that the node offers its cluster,
    /// `client_objects` replaces --client-objects, `node_tls` --node-tls, `access` --auth, and
    /// `kafkanodes_advertise` --kafkanodes-advertise; `zone` counts without --zone.
    /// `volume_id` is read at the start, unless --volume-id is given; if that file is empty, the
    /// node waits up to 15s for its content
    #[arg(long, value_name = "DIR", env = "MILLRACE_SETTINGS_DIR")]
    settings_dir: Option<PathBuf>,
    /// Longest `transaction.timeout.ms` that Kafka's producers may ask for, up to 168h
    /// [default: 1h]
    #[arg(
        long,
        value_name = "DURATION",
        env = "MILLRACE_MAX_TRANSACTION_TIMEOUT",
        value_parser = transaction_timeout
    )]
    max_transaction_timeout: Option<Duration>,
    /// How long clients have to finish their work when the node stops [default: 15s]
    #[arg(
        long,
        value_name = "DURATION",
        env = "MILLRACE_DRAIN_TIMEOUT",
        value_parser = duration
    )]
    drain_timeout: Option<Duration>,
    /// How long the client port stays open after a stop began, if other nodes serve: Services and
    /// load balancers send clients here until they know of the stop
    /// [default: 5s in a pod of Kubernetes, otherwise 0s]
    #[arg(
        long,
        value_name = "DURATION",
        env = "MILLRACE_DEREGISTRATION_DELAY",
        value_parser = duration
    )]
    deregistration_delay: Option<Duration>,
    /// File to write when the node is ready: its addresses, as JSON
    #[arg(long, value_name = "FILE", env = "MILLRACE_READY_FILE")]
    ready_file: Option<PathBuf>,
    // These options come last, because clap puts all options after them under the same heading.
    #[command(flatten)]
    peering: peering::Options,
    #[command(flatten)]
    restoring: restoring::RestoreFlags,
}

/// Runs a node until it is stopped, and returns the exit code.
pub(crate) fn run(mut args: Args) -> ExitCode {
    let (default_filter, greet): (_, fn(&Addresses)) = match args.dev {
        true => ("warn", dev::print_urls),
        false => ("", print_addresses),
    };
    let log = match log::start(args.log_format, default_filter) {
        Ok(log) => log,
        Err(error) => {
            tell(format_args!("error: {error}"));
            return ExitCode::from(exit::USAGE);
        }
    };
    let _temporary = match dev::prepare(&mut args) {
        Ok(directory) => directory,
        Err(error) => {
            tell(format_args!(
                "error: cannot create a temporary directory: {error}; use --data-dir"
            ));
            return ExitCode::from(exit::FAILURE);
        }
    };
    descriptors::raise();
    if let Some(limit_bytes) = args.memory_limit
        && limit_bytes < MEMORY_BYTES_ADVISED_MIN
    {
        tracing::warn!(
            limit_bytes,
            advised_bytes_min = MEMORY_BYTES_ADVISED_MIN,
            "--memory-limit is too low for the broker to work well"
        );
    }
    let is_dry_run = args.restoring.dry_run;
    let settings = Settings::open(args.settings_dir.clone(), log);
    let mut config = Config {
        feature_level_max: settings.feature_level_max(),
        ..config(args)
    };
    if let Some(quotas) = settings.client_quotas() {
        config.client_quotas = quotas.clone();
    }
    if let Some(is_required) = settings.requires_node_tls() {
        config.node_tls.is_required = is_required;
    }
    settings.whereabouts.configure(&mut config);
    let started = memory::start().and_then(|()| millrace_server::runtime());
    let runtime = match started {
        Ok(runtime) => runtime,
        Err(error) => {
            tell(format_args!("error: cannot start: {error}"));
            return ExitCode::from(exit::FAILURE);
        }
    };
    let code = match is_dry_run {
        true => runtime.block_on(restoring::dry_run(config)),
        false => runtime.block_on(serve(config, settings, greet)),
    };
    // Do not wait for clients that still keep their connections open.
    runtime.shutdown_background();
    ExitCode::from(code)
}

async fn serve(config: Config, mut settings: Settings, greet: fn(&Addresses)) -> u8 {
    let listening = Signals::listen().and_then(|it| Ok((it, signal(SignalKind::hangup())?)));
    let (mut signals, hangup) = match listening {
        Ok(signals) => signals,
        Err(error) => {
            tell(format_args!("error: cannot listen for signals: {error}"));
            return exit::FAILURE;
        }
    };
    let started = tokio::select! {
        biased;
        // The node has not accepted any message yet, so the start can be interrupted at any point.
        code = signals.next() => return code,
        started = Server::start(config) => started,
        never = settings.follow(|_| {}) => match never {},
    };
    let running = match started {
        Ok(running) => running,
        Err(error) => {
            tell(format_args!("error: {}", report(&error)));
            return error.exit_code();
        }
    };
    let greeting = async {
        running.ready().await;
        greet(&running.addresses());
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        reason = running.failed() => {
            tracing::error!(reason, "the node cannot go on");
            let code = exit::of_failure(&reason);
            if code == exit::RESTART {
                tokio::time::sleep(REPLY_TIME).await;
            }
            code
        }
        _ = signals.next() => drain(running, signals).await,
        never = settings.follow(|settings| take_over(settings, &running)) => match never {},
        never = greeting => match never {},
        never = reload(&running, hangup) => match never {},
    }
}

/// Reads the topology file again at each SIGHUP.
async fn reload(running: &Running, mut hangup: Signal) -> Infallible {
    while hangup.recv().await.is_some() {
        running.reload_topology().await;
    }
    std::future::pending().await
}

/// Drains the node. A second signal ends the process at once. Acknowledged messages are on disk in
/// both cases.
async fn drain(running: Running, mut signals: Signals) -> u8 {
    tokio::select! {
        biased;
        code = signals.next() => code,
        () = running.stop() => exit::OK,
    }
}

/// Receives the signals that stop a node.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for a signal. Returns the exit code of a process that the signal ends. Cancel-safe.
    async fn next(&mut self) -> u8 {
        tokio::select! {
            _ = self.interrupt.recv() => exit::INTERRUPTED,
            _ = self.terminate.recv() => exit::TERMINATED,
        }
    }
}

/// Gives a running node the settings that it can take over.
fn take_over(settings: &Settings, running: &Running) {
    running.offer_feature_level(settings.feature_level_max());
    settings.whereabouts.tell(running);
    if let Some(quotas) = settings.client_quotas() {
        running.cluster().allow_clients(quotas.clone());
    }
    if let Some(is_required) = settings.requires_node_tls() {
        running.require_node_tls(is_required);
    }
}

/// Queues and topics that clients may declare in each namespace of a broker that only this machine
/// can reach: enough for any trial, and few enough to notice a mistake.
const CLIENT_OBJECTS_ON_LOOPBACK: u32 = 10_000;

/// The default for `--client-objects`: nobody needs YAML to try a broker on their own machine.
fn client_quotas(args: &Args) -> ClientQuotas {
    let others = args.listeners.others.iter().map(|it| it.listen);
    let mut ports = others.chain([args.listen]);
    match args.dev || (ports.all(|port| port.ip().is_loopback()) && args.topology.is_none()) {
        true => ClientQuotas::everywhere(CLIENT_OBJECTS_ON_LOOPBACK),
        false => ClientQuotas::default(),
    }
}

fn config(args: Args) -> Config {
    let client_quotas = args.client_objects.clone();
    let client_quotas = client_quotas.unwrap_or_else(|| self::client_quotas(&args));
    let tls = args.tls_certificate.zip(args.tls_key);
    Config {
        client_quotas,
        data_dir: args
            .data_dir
            .expect("it is required, or --dev has made one"),
        clients: ListenerConfig {
            listen: args.listen,
            advertise: None,
            certificate: None,
            settings: args.listeners.grpc,
        },
        tls: tls.map(|(certificate, key)| TlsFiles { certificate, key }),
        listeners: args.listeners.others,
        fronts: fronts(),
        control_listen: args.control_listen,
        metrics_listen: args.metrics_listen,
        control_token_file: args.control_token_file,
        link_credentials: args.link_credentials,
        access: access(args.auth, args.settings_dir.as_deref()),
        topology: args.topology,
        empty_topology: match args.allow_empty_topology {
            true => EmptyTopology::Apply,
            false => EmptyTopology::Ignore,
        },
        node_tls: args.peering.node_tls(),
        peering: args.peering.peering(),
        cluster_id: args.cluster_id,
        volume_id_file: args
            .settings_dir
            .filter(|_| args.volume_id.is_none())
            .map(|dir| dir.join(settings::VOLUME_ID)),
        volume_id: args.volume_id,
        shards: args.shards,
        workers: args.workers.map(usize::from),
        memory_limit: args.memory_limit,
        disk_reserve: args.disk_reserve,
        copy_rate: args.copy_rate.unwrap_or(0),
        journal_file_size: args.journal_file_size,
        lead_at_least: None,
        verdict_hold: args.verdict_hold,
        transaction_timeout_max: args.max_transaction_timeout,
        drain_timeout: args.drain_timeout.unwrap_or(DRAIN_TIMEOUT_DEFAULT),
        deregistration_delay: args
            .deregistration_delay
            .unwrap_or_else(deregistration_delay),
        feature_level_max: u32::MAX,
        ready_file: args.ready_file,
        restore: args.restoring.config(),
    }
}

fn transaction_timeout(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(168 * 3600);
    let timeout = Some(duration(text)?).filter(|it| allowed.contains(it));
    timeout.ok_or_else(|| "must be between 1s and 168h".to_owned())
}

/// The file that says who may do what: the one that a person named, or the operator's.
fn access(auth: Option<PathBuf>, settings_dir: Option<&Path>) -> Option<AccessSource> {
    let operator = |dir: &Path| AccessSource::Operator(dir.join(settings::ACCESS));
    let person = auth.map(AccessSource::Person);
    person.or_else(|| settings_dir.map(operator))
}

/// Time that Kubernetes usually needs to remove a pod from its Services on all nodes. It only
/// begins to do so when it sends SIGTERM.
const DEREGISTRATION_DELAY_IN_POD: Duration = Duration::from_secs(5);

/// The default for `--deregistration-delay`. In a pod, Kubernetes sets `KUBERNETES_SERVICE_HOST`.
fn deregistration_delay() -> Duration {
    match std::env::var_os("KUBERNETES_SERVICE_HOST") {
        Some(_) => DEREGISTRATION_DELAY_IN_POD,
        None => Duration::ZERO,
    }
}

fn print_addresses(addresses: &Addresses) {
    if !std::io::stderr().is_terminal() {
        return;
    }
    let Addresses {
        clients,
        control,
        metrics,
        listeners,
        peers: _,
    } = addresses;
    let others = listeners.iter().filter_map(|(name, address)| {
        let ListenerKind {
            clients, scheme, ..
        } = ListenerKind::named(name)?;
        Some(format!("{clients} on {scheme}://{address}, "))
    });
    let others: String = others.collect();
    tell(format_args!(
        "ready: clients on http://{clients}, {others}control on http://{control}, metrics on \
         http://{metrics}/metrics; Ctrl-C stops"
    ));
}

/// Parses a number of bytes such as `1048576`, `512Mi`, `2Gi` or `500M`, as in Kubernetes.
fn size(text: &str) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a size like 1048576, 512Mi or 2G");
    let digits = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let factor: u64 = match unit {
        "" => 1,
        "k" => 1_000,
        "M" => 1_000_000,
        "G" => 1_000_000_000,
        "Ki" => 1 << 10,
        "Mi" => 1 << 20,
        "Gi" => 1 << 30,
        "Ti" => 1 << 40,
        _ => return Err(wrong()),
    };
    let number: u64 = number.parse().map_err(|_| wrong())?;
    number
        .checked_mul(factor)
        .filter(|bytes| *bytes > 0)
        .ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listeners_see_the_other_options() {
        use clap::{Args as _, FromArgMatches as _};

        let command = Args::augment_args(clap::Command::new("serve"));
        let line = "serve --dev --listen 127.0.0.9:1 --memory-limit 8Mi";
        let args = Args::from_arg_matches(&command.get_matches_from(line.split(' '))).unwrap();
        assert_eq!(args.listeners.others.len(), fronts().len());
        for listener in args.listeners.others {
            assert_eq!(listener.listen.ip(), args.listen.ip());
            assert_eq!(listener.settings.connections_max, 4096);
        }
    }

    #[test]
    fn sizes_are_read_as_kubernetes_writes_them() {
        assert_eq!(size("1048576"), Ok(1 << 20));
        assert_eq!(size("512Mi"), Ok(512 << 20));
        assert_eq!(size("2G"), Ok(2_000_000_000));
        for wrong in ["", "Mi", "0", "5m", "1.5Gi", "-1", "99999999999Ti"] {
            assert!(size(wrong).is_err(), "{wrong:?} was taken");
        }
    }
}
