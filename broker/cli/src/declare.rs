//! `millrace declare`: creates queues and topics without YAML, unless they exist.

mod compaction;
mod existing;
mod flags;
mod resource;
mod setting;
#[cfg(test)]
mod tests;

use std::time::Duration;

use millrace_proto::v1::DeclareRequest;
use serde_json::json;

use crate::argument::duration;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::TableOrJson;
use crate::{call, target, tell};

pub(crate) use compaction::CompactionOptions;
pub(crate) use flags::KeyHash;
use flags::SettingFlags;
use resource::Compiler;

/// Options of `millrace declare`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// queue/NAME or topic/NAME, or in full queue/NAMESPACE/NAME or topic/NAMESPACE/NAME. Either
    /// all of them exist afterwards, or none is created
    #[arg(value_name = "ADDRESS", required = true)]
    addresses: Vec<String>,
    /// Namespace of addresses that have none
    /// [default: default]
    #[arg(short, long, env = "MILLRACE_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// How long to keep trying while the server cannot be reached
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    format: TableOrJson,
    #[command(flatten)]
    settings: Box<SettingFlags>,
}

/// Runs `millrace declare`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let namespace = args.namespace.as_deref();
    let addresses = args.addresses.iter();
    let addresses = addresses.map(|text| target::address(text, namespace));
    let addresses: Vec<_> = addresses.collect::<Result<_, _>>()?;
    let declarations: Vec<_> = {
        let mut compiler = Compiler::new(args.settings.all(namespace)?);
        let compiled = addresses.iter().map(|address| compiler.compile(address));
        compiled.collect::<Result<_, _>>()?
    };
    let client = args.connection.client()?;
    for declaration in &declarations {
        existing::compare(&client, declaration, args.timeout).await?;
    }
    let objects = declarations.into_iter().map(|it| it.object).collect();
    let request = DeclareRequest { objects };
    let admin = client.admin();
    let declare = || admin.declare_with_warnings(request.clone());
    let declared = call::repeat(&client, "cannot declare", args.timeout, declare).await?;
    for object in &request.objects {
        tell::line(format_args!("{} is declared", object.address));
    }
    args.format.result(&json!({
        "declared": Vec::from_iter(request.objects.iter().map(|it| &it.address)),
        "warnings": tell::warnings(&declared.warnings),
    }))
}

pub(crate) fn span(duration: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(duration.subsec_nanos()).unwrap_or(0),
    }
}
