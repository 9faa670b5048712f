//! `millrace route`: shows where a message would go from an exchange or stored topic, and why.
//! Stores nothing.

use millrace_proto::v1::{Header, Message, RouteRequest, TestedBinding, header};
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::describe::bindings::conditions;
use crate::exit::Failure;
use crate::output::TableOrJson;
use crate::table::table;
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
    /// The message as one line of `publish --format json`, whose headers can also be numbers
    #[arg(long, value_name = "JSON", value_parser = json_message)]
    #[arg(conflicts_with_all = ["subject", "header"])]
    message: Option<Box<Message>>,
    /// List each binding, and why it takes the message or not
    #[arg(long)]
    explain: bool,
    #[command(flatten)]
    format: TableOrJson,
}

fn text_header(text: &str) -> Result<Header, &'static str> {
    let (name, value) = text.split_once('=').ok_or("not of the form NAME=VALUE")?;
    Ok(Header {
        name: name.to_owned(),
        value: Some(header::Value::Text(value.to_owned())),
    })
}

fn json_message(text: &str) -> Result<Box<Message>, String> {
    crate::json::message::message(text.as_bytes()).map(Box::new)
}

/// Runs `millrace route`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let address = args.target.address()?;
    let client = args.connection.client()?;
    let request = RouteRequest {
        address: address.to_string(),
        message: Some(args.message.map(|it| *it).unwrap_or(Message {
            subject: args.subject.unwrap_or_default(),
            headers: args.header,
            ..Message::default()
        })),
        explain: args.explain,
    };
    let tested = client.admin().route(request).await;
    let tested = tested.map_err(|error| Failure::call(&address, client.url(), &error))?;
    if args.format.is_json() {
        let mut all = json!({"targets": tested.targets});
        if args.explain {
            all["bindings"] = tested.bindings.iter().map(as_json).collect();
            all["more_bindings"] = tested.more_bindings.into();
        }
        return output::text(&format!("{all:#}"));
    }
    if !tested.bindings.is_empty() {
        let head = ["FITS", "FROM", "TO", "PATTERN", "HEADERS", "WHY"];
        let rows: Vec<_> = tested.bindings.iter().map(row).collect();
        output::text(&table(&head, &rows))?;
    } else if args.explain {
        tell::line(format_args!("{address} has no binding that you may see"));
    } else if !tested.targets.is_empty() {
        output::text(&tested.targets.join("\n"))?;
    }
    if tested.more_bindings > 0 {
        let more = tested.more_bindings;
        tell::line(format_args!("{more} more bindings are not listed"));
    }
    if tested.targets.is_empty() {
        tell::line(format_args!(
            "{address} would drop the message, unless it goes to a queue that you may not browse"
        ));
    }
    Ok(())
}

fn row(tested: &TestedBinding) -> Vec<String> {
    let bound = tested.binding.clone().unwrap_or_default();
    let binding = bound.binding.unwrap_or_default();
    let or_none = |text: String| match text.is_empty() {
        true => "<none>".to_owned(),
        false => text,
    };
    let headers = conditions(&binding);
    vec![
        if tested.fits { "yes" } else { "no" }.to_owned(),
        binding.topic,
        bound.queue,
        or_none(binding.pattern),
        or_none(headers),
        tested.why.clone(),
    ]
}

fn as_json(tested: &TestedBinding) -> Value {
    let bound = tested.binding.clone().unwrap_or_default();
    let binding = bound.binding.unwrap_or_default();
    json!({
        "fits": tested.fits,
        "topic": binding.topic,
        "destination": bound.queue,
        "subject": binding.pattern,
        "headers": conditions(&binding),
        "why": tested.why,
    })
}
