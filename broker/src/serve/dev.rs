//! `millrace serve --dev`: the defaults of a broker for development.

use std::fs::Permissions;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;

use clap::ArgMatches;
use millrace_cli::tell;
use millrace_crds::listeners::{GRPC, LISTENERS, ListenerKind};
use millrace_server::Addresses;
use millrace_server::config::{CONTROL_LISTEN_DEFAULT, METRICS_LISTEN_DEFAULT, fronts};
use tempfile::TempDir;

use super::Args;

/// The address that `--dev` gives the main listener of each protocol in this binary.
pub(super) fn address(matches: &ArgMatches, kind: &ListenerKind) -> Option<SocketAddr> {
    let is_dev = *matches.try_get_one::<bool>("dev").ok()??;
    let grpc = matches.try_get_one::<SocketAddr>("listen").ok()??;
    let is_main = fronts().iter().any(|front| front.protocol == kind.name);
    (is_dev && is_main).then(|| SocketAddr::new(grpc.ip(), kind.port))
}

/// With `--dev`, replaces usual ports that are taken, and creates a data directory if none is
/// named. Dropping the result deletes that directory.
pub(super) fn prepare(args: &mut Args) -> io::Result<Option<TempDir>> {
    if !args.dev {
        return Ok(None);
    }
    let port = |default: &str| default.parse().map_or(0, |it: SocketAddr| it.port());
    let (control, metrics) = (port(CONTROL_LISTEN_DEFAULT), port(METRICS_LISTEN_DEFAULT));
    avoid_taken(&mut args.listen, GRPC.port, GRPC.clients);
    avoid_taken(&mut args.control_listen, control, "control");
    avoid_taken(&mut args.metrics_listen, metrics, "metrics");
    for listener in &mut args.listeners.others {
        let kind = listener.settings.kind;
        avoid_taken(&mut listener.listen, kind.port, kind.clients);
    }
    if args.data_dir.is_some() {
        return Ok(None);
    }
    let directory = tempfile::Builder::new()
        .prefix("millrace-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    tell(format_args!(
        "the data in {} is deleted at exit; use --data-dir to keep data",
        directory.path().display()
    ));
    args.data_dir = Some(directory.path().to_owned());
    Ok(Some(directory))
}

/// A port other than the usual one is the user's choice, and fails the start if it is taken.
fn avoid_taken(address: &mut SocketAddr, usual_port: u16, purpose: &str) {
    let is_taken = |error: io::Error| error.kind() == io::ErrorKind::AddrInUse;
    if address.port() == usual_port && TcpListener::bind(*address).is_err_and(is_taken) {
        tell(format_args!(
            "warning: {address} is in use, so {purpose} gets another port"
        ));
        address.set_port(0);
    }
}

/// Prints each listener's address in the form that its clients take.
pub(super) fn print_urls(addresses: &Addresses) {
    let row = |name: &str, scheme: &str, mut address: SocketAddr| {
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let name = name.trim_start_matches("the ");
        match scheme {
            "kafka" => format!("{name:<23} {address}"),
            _ => format!("{name:<23} {scheme}://{address}"),
        }
    };
    let mut rows = vec![row(GRPC.clients, GRPC.scheme, addresses.clients)];
    for kind in LISTENERS {
        let address = addresses.listeners.get(kind.name);
        rows.extend(address.map(|address| row(kind.clients, kind.scheme, *address)));
    }
    rows.push(row("control", "http", addresses.control));
    rows.push(row("metrics", "http", addresses.metrics) + "/metrics");
    tell(format_args!("ready; Ctrl-C stops\n  {}", rows.join("\n  ")));
}
