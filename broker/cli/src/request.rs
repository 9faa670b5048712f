//! `millrace request`: publishes a request, and prints its answer.

use std::time::Duration;

use millrace_client::{Error, Header, Message};

use crate::argument::duration;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{self, MessageFormat};
use crate::target::Target;
use crate::{call, input, json, publish};

/// Options of `millrace request`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Send this text instead of stdin
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
    /// Key: messages that have the same key keep their order, where the queue or topic says so
    #[arg(long, default_value = "", hide_default_value = true)]
    key: String,
    /// Subject: words joined by dots, such as rate.eur
    #[arg(long, default_value = "", hide_default_value = true)]
    subject: String,
    /// Header, such as region=eu; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = publish::header)]
    header: Vec<Header>,
    /// How the reply is written
    #[arg(long, value_enum, default_value = "raw")]
    format: MessageFormat,
    /// How long to wait for the reply
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
}

/// Runs `millrace request`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    args.target.address()?;
    let client = args.connection.client()?;
    let address = call::find(&client, &args.target, args.timeout).await?;
    let payload = match args.message {
        Some(text) => text.into_bytes(),
        None => input::whole().map_err(|error| Failure::local("cannot read stdin", &error))?,
    };
    let request = Message {
        payload: payload.into(),
        key: args.key,
        subject: args.subject,
        headers: args.header,
        ..Message::default()
    };
    let target = address.to_string();
    let answer = client.request(&target, request, args.timeout).await;
    let answer = answer.map_err(|error| match &*error.reason {
        Error::NO_ANSWER => Failure::idle(format_args!("{address}: {}", error.message)),
        _ => Failure::call(&address, client.url(), &error),
    })?;
    output::message(args.format, &answer.payload, || json::answer(&answer)).map(drop)
}
