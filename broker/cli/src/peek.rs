//! `millrace peek`: shows the messages of a queue and their state, without taking them.

use std::time::Duration;

use millrace_client::Client;
use millrace_proto::v1::summary::Stats;
use millrace_types::Address;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{self, MessageFormat, Reader};
use crate::target::Target;
use crate::{call, json, tell};

/// Number of messages that are requested in one call.
const PAGE_MESSAGES: u64 = 1000;

/// Options of `millrace peek`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// The lowest offset to show
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    from: u64,
    /// Show at most this many messages
    #[arg(short, long, value_name = "N", default_value_t = 10)]
    count: u64,
    /// How each message is written
    #[arg(long, value_enum, default_value = "json")]
    format: MessageFormat,
}

/// Runs `millrace peek`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    args.target.queue()?;
    let client = args.connection.client()?;
    let address = call::reach(&client, &args.target, Duration::ZERO).await?;
    let (mut from, mut left) = (Some(args.from), args.count);
    while let Some(first) = from.filter(|_| left > 0) {
        let page = u32::try_from(left.min(PAGE_MESSAGES)).unwrap_or(u32::MAX);
        let answer = client.peek(&address.to_string(), first, page).await;
        let (messages, next) =
            answer.map_err(|error| Failure::call(&address, client.url(), &error))?;
        for message in &messages {
            let payload = &message.message.payload;
            let reader = output::message(args.format, payload, || json::peeked(message))?;
            if reader == Reader::Gone {
                return Ok(());
            }
            left = left.saturating_sub(1);
        }
        from = next.filter(|&next| next > first);
    }
    if let Some(next) = from.filter(|_| args.count > 0) {
        let all = match total(&client, &address).await {
            Some(all) if all > args.count => format!(" of {all}"),
            _ => String::new(),
        };
        tell::line(format_args!(
            "{address}: these are {}{all} messages; --from {next} goes on, and --count shows more",
            args.count
        ));
    }
    Ok(())
}

/// Number of messages in a queue, in any state.
async fn total(client: &Client, address: &Address) -> Option<u64> {
    let described = client.admin().describe(&address.to_string()).await.ok()?;
    let Stats::Queue(stats) = described.summary?.stats? else {
        return None;
    };
    let blocked = described.condition.unwrap_or_default().blocked;
    Some(stats.ready + stats.in_flight + stats.delayed + stats.dying + blocked)
}
