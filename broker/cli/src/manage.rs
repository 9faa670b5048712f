//! `millrace purge`, `pause`, `resume`, `retry` and `cancel`: change what is in a queue and what it
//! does, without another declaration.

use std::time::Duration;

use clap::ValueEnum;
use millrace_client::{Client, Paused};
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::{PurgeRequest, PurgeResponse};
use millrace_types::Address;
use serde_json::json;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::TableOrJson;
use crate::target::Target;
use crate::{call, tell};

/// Options of commands that act on a queue.
#[derive(Debug, clap::Args)]
pub(crate) struct QueueArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    #[command(flatten)]
    pub(crate) format: TableOrJson,
}

/// Options of `millrace purge`.
#[derive(Debug, clap::Args)]
pub(crate) struct PurgeArgs {
    #[command(flatten)]
    pub(crate) queue: QueueArgs,
    /// Also remove the messages that consumers hold
    #[arg(long)]
    in_flight: bool,
    /// Also forget dedup ids, so that the same messages can be published again
    #[arg(long)]
    dedup_ids: bool,
    /// Also skip the messages of bound topics that have not been copied yet
    #[arg(long)]
    copies: bool,
    /// Only print how many messages would be removed now; needs the permission to browse
    #[arg(long)]
    dry_run: bool,
}

/// Options of `millrace pause`.
#[derive(Debug, clap::Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    pub(crate) queue: QueueArgs,
    /// What is stopped from now on; this replaces an earlier pause
    #[arg(long, value_enum, default_value = "delivery")]
    stop: Part,
}

/// The part of a queue's work that `millrace pause` stops.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Consumers get nothing more; messages are still accepted
    Delivery,
    /// Publishes are refused, and bindings wait; messages are still delivered
    Publishing,
    /// Both
    Everything,
}

/// Options of `millrace cancel`.
#[derive(Debug, clap::Args)]
pub(crate) struct CancelArgs {
    #[command(flatten)]
    pub(crate) queue: QueueArgs,
    /// Offsets of the messages, as `millrace peek` shows them; at most 1000
    #[arg(value_name = "OFFSET", required = true, num_args = 1..=1000)]
    offsets: Vec<u64>,
}

/// Options of `millrace retry`.
#[derive(Debug, clap::Args)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    pub(crate) queue: QueueArgs,
    /// Offsets of the messages, as `millrace peek` shows them; at most 1000
    /// [default: all parked messages]
    #[arg(value_name = "OFFSET", num_args = 0..=1000)]
    offsets: Vec<u64>,
}

impl QueueArgs {
    async fn open(&self) -> Result<(Client, Address), Failure> {
        self.target.queue()?;
        let client = self.connection.client()?;
        let address = call::reach(&client, &self.target, Duration::ZERO).await?;
        Ok((client, address))
    }
}

/// Runs `millrace purge`, and prints how many messages were removed.
pub(crate) async fn purge(args: PurgeArgs) -> Result<(), Failure> {
    let (client, address) = args.queue.open().await?;
    let request = PurgeRequest {
        address: address.to_string(),
        in_flight: args.in_flight,
        dedup_ids: args.dedup_ids,
        copies: args.copies,
    };
    let purged = match args.dry_run {
        true => forecast(&client, &request).await?,
        false => {
            let purged = client.purge_with(request).await;
            purged.map_err(|error| Failure::call(&address, client.url(), &error))?
        }
    };
    if purged.left_in_topics > 0 {
        tell::line(format_args!(
            "up to {} older messages still wait in the topics of {address} and will be copied; \
             --copies skips them",
            purged.left_in_topics
        ));
    }
    let json = json!({
        "address": address.to_string(),
        "removed": purged.removed,
        "left_in_topics": purged.left_in_topics,
        "dry_run": args.dry_run,
    });
    args.queue.format.print(&json, &purged.removed.to_string())
}

/// What a purge would do, by the figures of the queue. An older broker would ignore an option for
/// that in the request, and purge.
async fn forecast(client: &Client, request: &PurgeRequest) -> Result<PurgeResponse, Failure> {
    let address = &request.address;
    let described = client.admin().describe(address).await;
    let described = described.map_err(|error| Failure::call(address, client.url(), &error))?;
    let Some(Stats::Queue(stats)) = described.summary.and_then(|it| it.stats) else {
        let text = format_args!("{address} has no figures now: its shard has no leader");
        return Err(Failure::failed(text));
    };
    let (held, stay) = match request.in_flight {
        true => (stats.in_flight, 0),
        false => (0, stats.in_flight),
    };
    let removed = stats.ready + stats.delayed + held;
    let removed = removed + described.condition.unwrap_or_default().blocked;
    let rest = match stay {
        0 => String::new(),
        stay => format!("; {stay} that consumers hold would stay, unless --in-flight is given"),
    };
    tell::line(format_args!(
        "dry run: nothing was changed; {address} would lose {removed} messages{rest}"
    ));
    let uncopied = described.bindings.iter().filter(|_| !request.copies);
    Ok(PurgeResponse {
        removed,
        left_in_topics: uncopied.map(|it| it.lag).sum(),
    })
}

fn paused_json(address: &Address, paused: Paused) -> serde_json::Value {
    let stops = |part| paused == part || paused == Paused::EverythingPaused;
    json!({
        "address": address.to_string(),
        "delivery_paused": stops(Paused::DeliveryPaused),
        "publishing_paused": stops(Paused::PublishingPaused),
    })
}

/// Runs `millrace pause`, and says what is stopped now: a pause replaces the one before.
pub(crate) async fn pause(args: PauseArgs) -> Result<(), Failure> {
    let (client, address) = args.queue.open().await?;
    let stopped = match args.stop {
        Part::Delivery => Paused::DeliveryPaused,
        Part::Publishing => Paused::PublishingPaused,
        Part::Everything => Paused::EverythingPaused,
    };
    let paused = client.pause_queue(&address.to_string(), stopped).await;
    paused.map_err(|error| Failure::call(&address, client.url(), &error))?;
    // The declaration may pause more. A caller without the right to browse does not learn that.
    let described = client.admin().describe(&address.to_string()).await;
    let condition = described.ok().and_then(|described| described.condition);
    let paused = condition.map_or(stopped, |condition| condition.paused());
    let result = match paused {
        Paused::NothingPaused => "nothing is paused",
        Paused::DeliveryPaused => "delivery is paused; publishing goes on",
        Paused::PublishingPaused => "publishing is paused; delivery goes on",
        Paused::EverythingPaused => "publishing and delivery are paused",
    };
    tell::line(format_args!("{address}: {result}"));
    args.queue.format.result(&paused_json(&address, paused))
}

/// Runs `millrace resume`, and says if the declaration still pauses the queue.
pub(crate) async fn resume(args: QueueArgs) -> Result<(), Failure> {
    let (client, address) = args.open().await?;
    let failed = |error| Failure::call(&address, client.url(), &error);
    let text = address.to_string();
    let resumed = client.pause_queue(&text, Paused::NothingPaused).await;
    resumed.map_err(failed)?;
    let described = client.admin().describe(&text).await.map_err(failed)?;
    let condition = described.condition.unwrap_or_default();
    args.format
        .result(&paused_json(&address, condition.paused()))?;
    if condition.paused() != Paused::NothingPaused {
        tell::line(format_args!(
            "{address} is still paused by its declaration, `spec.paused`"
        ));
        return Err(Failure::refused());
    }
    Ok(())
}

/// Runs `millrace retry`, prints how many messages are delivered again, and names those that are
/// not parked.
pub(crate) async fn retry(args: RetryArgs) -> Result<(), Failure> {
    let (client, address) = args.queue.open().await?;
    let text = address.to_string();
    let retried = client.retry_parked(&text, &args.offsets).await;
    let (count, missed) = retried.map_err(|error| Failure::call(&address, client.url(), &error))?;
    let json = json!({"address": text, "retried": count, "missed": missed});
    args.queue.format.print(&json, &count.to_string())?;
    for offset in &missed {
        tell::line(format_args!(
            "message {offset} of {address} is not parked, or does not exist"
        ));
    }
    match missed.is_empty() {
        true => Ok(()),
        false => Err(Failure::refused()),
    }
}

/// Runs `millrace cancel`, and names the messages that it could not remove.
pub(crate) async fn cancel(args: CancelArgs) -> Result<(), Failure> {
    let (client, address) = args.queue.open().await?;
    let cancelled = client.cancel(&address.to_string(), &args.offsets).await;
    let missed = cancelled.map_err(|error| Failure::call(&address, client.url(), &error))?;
    let json = json!({"address": address.to_string(), "missed": missed});
    args.queue.format.result(&json)?;
    for offset in &missed {
        tell::line(format_args!(
            "message {offset} of {address} was delivered already, or does not exist"
        ));
    }
    match missed.is_empty() {
        true => Ok(()),
        false => Err(Failure::refused()),
    }
}
