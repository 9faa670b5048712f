//! `millrace watch`: prints the messages of an exchange as they are published. If the watch breaks
//! off, the command opens another, and says on stderr that messages may be missing.

use std::pin::pin;
use std::time::Duration;

use millrace_client::{Client, Error, WatchEvent};
use millrace_proto::v1::WatchRequest;
use tokio::time::{Instant, sleep, sleep_until};

use crate::argument::duration;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::{self, MessageFormat, Reader};
use crate::subjects::{Subjects, payload_of};
use crate::{call, stdout, tell, terminal};

/// Text of `--help` after the options.
pub(crate) const HELP: &str = "\
Nothing is stored for a watch, and it takes no message from anybody. It sees what clients of any
protocol publish to the exchange while the command runs.

Examples:
  millrace watch 'devices.*.temp'
  millrace watch --mqtt 'devices/+/temp' --last-values
  millrace watch --exchange topic/events 'order.#' --count 1 --wait 30s
";

/// Pause before a watch is opened again, so that one which always breaks off causes no busy loop.
const REOPEN_AFTER: Duration = Duration::from_millis(250);

/// Options of `millrace watch`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Subjects to watch: words between dots, with * for one word and, at the end, # for any
    /// number of words
    #[arg(value_name = "PATTERN", default_value = "#")]
    patterns: Vec<String>,
    #[command(flatten)]
    pub(crate) subjects: Subjects,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Begin with the retained messages that match
    #[arg(short, long)]
    last_values: bool,
    /// Stop after this many messages
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop when no message has arrived for this long
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// How each message is written
    #[arg(long, value_enum, default_value = "json")]
    format: MessageFormat,
    /// How long to keep trying while the server cannot be reached
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
}

/// Runs `millrace watch`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let pattern = |text: &String| args.subjects.filter(text).map(|it| it.to_string());
    let request = WatchRequest {
        exchange: args.subjects.exchange()?.to_string(),
        patterns: (args.patterns.iter().map(pattern)).collect::<Result<_, _>>()?,
        last_values: args.last_values,
    };
    let client = args.connection.client()?;
    let mut interrupts = Interrupts::listen()?;
    tokio::select! {
        biased;
        () = interrupts.next() => Ok(()),
        () = stdout::closed() => Ok(()),
        outcome = follow(&args, &client, &request) => outcome,
    }
}

async fn follow(args: &Args, client: &Client, request: &WatchRequest) -> Result<(), Failure> {
    let exchange = &request.exchange;
    let open = async || {
        let watch = || client.watch(request.clone());
        let watch = call::repeat(client, exchange, args.timeout, watch).await?;
        tell::line(format_args!("watching {exchange}"));
        Ok::<_, Failure>(watch)
    };
    let mut watch = open().await?;
    let (mut heard, mut count) = (Instant::now(), 0_u64);
    while args.count.is_none_or(|limit| count < limit) {
        let idle = pin!(sleep_until(heard + args.wait.unwrap_or_default()));
        let event = tokio::select! {
            biased;
            event = watch.next() => event,
            () = idle, if args.wait.is_some() => return idle_after(args, exchange, count),
        };
        match event {
            Ok(WatchEvent::Message(watched)) => {
                let json = || args.subjects.json(&watched);
                if output::message(args.format, payload_of(&watched), json)? == Reader::Gone {
                    return Ok(());
                }
                (heard, count) = (Instant::now(), count + 1);
            }
            Ok(WatchEvent::LastValuesSent) => {}
            Ok(WatchEvent::Dropped(dropped)) => tell::line(format_args!(
                "{dropped} messages with QoS 0 were dropped, because the output is read too slowly"
            )),
            Err(error) if may_pass(&error) => {
                let why = terminal::inline(&error.message);
                tell::line(format_args!(
                    "the watch broke off, so messages may be missing: {why}"
                ));
                sleep(REOPEN_AFTER).await;
                watch = open().await?;
                heard = Instant::now();
            }
            Err(error) => return Err(Failure::call(exchange, client.url(), &error)),
        }
    }
    Ok(())
}

/// True if another watch may succeed.
fn may_pass(error: &Error) -> bool {
    error.is_retryable() || error.is_unreachable() || error.reason == Error::CREDENTIAL_EXPIRED
}

/// The end of `--wait` is a failure only if `--count` has asked for more.
fn idle_after(args: &Args, exchange: &str, count: u64) -> Result<(), Failure> {
    match args.count {
        Some(wanted) => Err(Failure::idle(format_args!(
            "{exchange}: --wait ran out after {count} of {wanted} messages"
        ))),
        None => Ok(()),
    }
}
