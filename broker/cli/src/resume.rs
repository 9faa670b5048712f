//! `millrace resume`: ends the pause of a queue, or with `--all` the hold of a restored cluster.
//! The first needs the port for clients, and the second the control port.

use serde_json::json;
use std::path::PathBuf;

use crate::connection::{Connection, ControlPort};
use crate::exit::Failure;
use crate::manage::{self, QueueArgs};
use crate::output::TableOrJson;
use crate::target::Target;
use crate::tell;

/// Options of `millrace resume`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// queue/NAME, or in full queue/NAMESPACE/NAME
    #[arg(value_name = "ADDRESS", required_unless_present = "all")]
    address: Option<String>,
    /// Namespace of the queue, unless the address has one
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// End the hold of a restored cluster, and remove the expired messages that it has kept, in all
    /// namespaces. Paused queues stay paused
    #[arg(long, conflicts_with = "address")]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// With --all: URL of the control port of any broker of the cluster; https:// for TLS
    #[arg(
        long,
        value_name = "URL",
        env = "MILLRACE_CONTROL",
        default_value = "http://127.0.0.1:7071"
    )]
    control: String,
    /// With --all: file with the control token
    #[arg(long, value_name = "FILE", env = "MILLRACE_CONTROL_TOKEN_FILE")]
    control_token_file: Option<PathBuf>,
    #[command(flatten)]
    format: TableOrJson,
    #[arg(skip)]
    port: Option<ControlPort>,
}

impl Args {
    /// The control port that the options name, unless it has been changed since.
    pub(crate) fn port(&mut self) -> &mut ControlPort {
        self.port.get_or_insert_with(|| {
            let token_file = self.control_token_file.clone();
            self.connection.control_port(&self.control, token_file)
        })
    }
}

/// Runs `millrace resume`.
pub(crate) async fn run(mut args: Args) -> Result<(), Failure> {
    if let Some(address) = args.address {
        let (target, connection) = (Target::new(address, args.namespace), args.connection);
        let format = args.format;
        return manage::resume(QueueArgs {
            target,
            connection,
            format,
        })
        .await;
    }
    // Ignoring the option would end the hold of another cluster than the one that was meant.
    if args.connection.has_server_option() {
        return Err(Failure::usage(
            "--all needs the control port: give --control, not --server",
        ));
    }
    let port = args.port();
    let resumed = port.open()?.resume_cluster().await;
    let resumed = resumed.map_err(|error| port.failed("cannot end the hold", &error))?;
    tell::line(match resumed.was_held {
        true => "the hold has ended: deliveries, expiry and retention go on",
        false => "the cluster is not held",
    });
    args.format.result(&json!({"was_held": resumed.was_held}))
}
