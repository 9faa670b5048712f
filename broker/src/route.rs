//! `millrace route`: shows where an exchange would send a message, and stores nothing.

use millrace_proto::v1::{Header, Message, RouteRequest, header};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::target::Target;
use crate::{output, tell};

/// Options of `millrace route`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Subject of the message [default: none]
    #[arg(long)]
    subject: Option<String>,
    /// A header of the message with a text as its value; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = text_header)]
    header: Vec<Header>,
}

fn text_header(text: &str) -> Result<Header, &'static str> {
    let (name, value) = text.split_once('=').ok_or("not of the form NAME=VALUE")?;
    Ok(Header {
        name: name.to_owned(),
        value: Some(header::Value::Text(value.to_owned())),
    })
}

/// Runs `millrace route`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let address = args.target.address()?;
    let client = args.connection.client()?;
    let request = RouteRequest {
        address: address.to_string(),
        message: Some(Message {
            subject: args.subject.unwrap_or_default(),
            headers: args.header,
            ..Message::default()
        }),
        explain: false,
    };
    let targets = client.admin().route(request).await;
    let targets = targets.map_err(|error| Failure::call(&address, client.url(), &error))?;
    if targets.is_empty() {
        tell::line(format_args!(
            "{address} would drop the message: no binding takes it"
        ));
        return Ok(());
    }
    output::text(&targets.join("\n"))
}
