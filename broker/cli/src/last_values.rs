//! `millrace last-values`: lists, reads, sets and deletes the last values of an exchange's
//! subjects, which are MQTT's retained messages.

use std::time::Duration;

use clap::ValueEnum;
use millrace_client::{Client, Error, Header, Message};
use millrace_proto::v1::{ListLastValuesRequest, PublishLastValueRequest, WatchedMessage};
use millrace_types::{Address, SubjectFilter};

use crate::argument::duration;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{self, MessageFormat, Reader};
use crate::subjects::{Subjects, payload_of, subject_of};
use crate::table::{age, bytes, table};
use crate::{input, publish, tell, terminal};

/// Text of `--help` after the options.
pub(crate) const HELP: &str = "\
`set` and `delete` also publish their message to the exchange, as a retained publish of MQTT does.

Examples:
  millrace last-values list 'devices.*.state'
  millrace last-values set devices.7.config --message '{\"interval\": 60}'
  millrace last-values get --mqtt devices/7/config
  millrace last-values delete devices.7.config
";

/// Values in one call: the most that brokers give.
const PAGE_VALUES: u32 = 1000;
/// Characters of a payload in the table.
const PREVIEW_CHARS: usize = 48;

/// What `millrace last-values` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ValueAction {
    /// List the retained messages of the subjects that match a pattern
    List,
    /// Print the retained message of one subject
    Get,
    /// Make stdin, or --message, the retained message of a subject
    Set,
    /// Delete the retained message of a subject
    Delete,
}

/// How retained messages are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Subject, age, size and the beginning of the payload
    Table,
    /// One JSON object per line, as `watch` writes it
    Json,
    /// The payload alone, followed by a line end
    Raw,
}

/// Options of `millrace last-values`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to do
    #[arg(value_enum, default_value = "list", value_name = "ACTION")]
    action: ValueAction,
    /// The subject. With `list`: a pattern, with * for one word and, at the end, # for any number
    /// of words; without one, all are listed
    #[arg(value_name = "SUBJECT")]
    subject: Option<String>,
    #[command(flatten)]
    pub(crate) subjects: Subjects,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// With `list` and `get`: how values are written [default: table for `list`, raw for `get`]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// With `set`: this text instead of stdin
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
    /// With `set`: a header, such as unit=celsius; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = publish::header)]
    header: Vec<Header>,
    /// With `set`: the content type, such as application/json
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// With `set`: the value expires after this time, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<Duration>,
    /// With `set` and `delete`: the highest QoS with which MQTT's clients get the message
    /// [default: 1]
    #[arg(long, value_name = "0|1|2", value_parser = clap::value_parser!(u32).range(0..=2))]
    qos: Option<u32>,
}

/// Runs `millrace last-values`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    args.check()?;
    let exchange = args.subjects.exchange()?;
    let named = args.subject.as_deref().unwrap_or("#");
    let client = args.connection.client()?;
    match args.action {
        ValueAction::List => {
            let (filter, format) = (args.subjects.filter(named)?, Format::Table);
            if print(&args, &client, &filter, args.format.unwrap_or(format)).await? == 0 {
                tell::line(format_args!("{exchange} has no such retained messages"));
            }
            Ok(())
        }
        ValueAction::Get => {
            let filter = args.subjects.exact(named)?;
            match print(&args, &client, &filter, args.format.unwrap_or(Format::Raw)).await? {
                0 => Err(Failure::not_found(format_args!(
                    "{exchange} has no retained message for {}",
                    terminal::inline(named)
                ))),
                _ => Ok(()),
            }
        }
        ValueAction::Set | ValueAction::Delete => {
            change(&args, &client, &exchange, named).await?;
            let changed = serde_json::json!({"exchange": exchange.to_string(), "subject": named});
            args.format
                .map_or(Ok(()), |_| output::text(&changed.to_string()))
        }
    }
}

impl Args {
    /// Refuses options that the action would ignore.
    fn check(&self) -> Result<(), Failure> {
        let reads = matches!(self.action, ValueAction::List | ValueAction::Get);
        let has_content = self.message.is_some()
            || !self.header.is_empty()
            || self.content_type.is_some()
            || self.ttl.is_some();
        let wrong = if self.subject.is_none() && self.action != ValueAction::List {
            "`get`, `set` and `delete` need a subject"
        } else if has_content && self.action != ValueAction::Set {
            "--message, --header, --content-type and --ttl are for `set`"
        } else if self.qos.is_some() && reads {
            "--qos is for `set` and `delete`"
        } else if self.format.is_some_and(|it| it != Format::Json) && !reads {
            "--format is for `list` and `get`; the others take only json"
        } else {
            return Ok(());
        };
        Err(Failure::usage(wrong))
    }

    fn payload(&self) -> Result<Vec<u8>, Failure> {
        let payload = match (self.action, &self.message) {
            (ValueAction::Delete, _) => return Ok(Vec::new()),
            (_, Some(text)) => text.clone().into_bytes(),
            (_, None) => input::whole().map_err(|it| Failure::local("cannot read stdin", &it))?,
        };
        if payload.is_empty() {
            return Err(Failure::usage(
                "a retained message cannot be empty; `delete` removes one",
            ));
        }
        Ok(payload)
    }
}

/// Prints the last values that match, and returns their number.
async fn print(
    args: &Args,
    client: &Client,
    filter: &SubjectFilter,
    format: Format,
) -> Result<u64, Failure> {
    let mut request = ListLastValuesRequest {
        exchange: args.subjects.exchange()?.to_string(),
        pattern: filter.to_string(),
        page_size: PAGE_VALUES,
        page_token: String::new(),
    };
    let (mut rows, mut count) = (Vec::new(), 0);
    loop {
        let page = client.last_values(request.clone()).await;
        let page = page.map_err(|error| Failure::call(&request.exchange, client.url(), &error))?;
        // A level `*` of MQTT is text, but a wildcard in the request's pattern.
        for value in (page.values.iter()).filter(|it| filter.matches(subject_of(it))) {
            count += 1;
            let format = match format {
                Format::Json => MessageFormat::Json,
                Format::Raw => MessageFormat::Raw,
                Format::Table => {
                    rows.push(row(&args.subjects, value));
                    continue;
                }
            };
            let json = || args.subjects.json(value);
            if output::message(format, payload_of(value), json)? == Reader::Gone {
                return Ok(count);
            }
        }
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    if !rows.is_empty() {
        output::text(&table(&["SUBJECT", "AGE", "QOS", "SIZE", "PAYLOAD"], &rows))?;
    }
    Ok(count)
}

fn row(subjects: &Subjects, value: &WatchedMessage) -> Vec<String> {
    let payload = payload_of(value);
    let preview = match str::from_utf8(payload) {
        Ok(text) => match text.char_indices().nth(PREVIEW_CHARS) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text.to_owned(),
        },
        Err(_) => "<binary>".to_owned(),
    };
    vec![
        subjects.spelled(subject_of(value)),
        age(value.published_at),
        value.qos.to_string(),
        bytes(payload.len() as u64),
        preview,
    ]
}

async fn change(
    args: &Args,
    client: &Client,
    exchange: &Address,
    named: &str,
) -> Result<(), Failure> {
    let message = Message {
        subject: args.subjects.exact(named)?.prefix(),
        payload: args.payload()?.into(),
        headers: args.header.clone(),
        content_type: args.content_type.clone().unwrap_or_default(),
        // The option takes no duration that is long enough for an overflow.
        ttl: args.ttl.and_then(|ttl| ttl.try_into().ok()),
        ..Message::default()
    };
    let request = PublishLastValueRequest {
        exchange: exchange.to_string(),
        message: Some(message),
        qos: args.qos,
    };
    let failed = |error: Error| Failure::call(exchange, client.url(), &error);
    client.publish_last_value(request).await.map_err(failed)?;
    let done = match args.action {
        ValueAction::Delete => "deleted",
        _ => "set",
    };
    let named = terminal::inline(named);
    tell::line(format_args!(
        "{exchange}: the retained message of {named} is {done}"
    ));
    Ok(())
}
