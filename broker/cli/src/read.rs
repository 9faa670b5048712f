//! `millrace read`: prints the messages of a topic, one partition after the other, or waits for new
//! ones in all partitions.

mod group;

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use millrace_client::{
    Client, Event, PartitionStart, Position, ReadOptions, StoredMessage, SubscribeOptions,
};
use millrace_proto::v1::summary::Stats;
use millrace_types::Address;
use tokio::time::{Instant, sleep_until};

use crate::argument::{self, duration};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::{self, MessageFormat, Reader};
use crate::target::Target;
use crate::{call, json, stdout, tell};

/// Number of messages that are requested in one call.
const PAGE_MESSAGES: u32 = 1000;

/// Options of `millrace read`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// Where to start: earliest, latest, an offset, or a time: 2026-01-31T09:30:00Z, or 15m for
    /// 15 minutes ago. Messages that retention has removed are reported on stderr
    #[arg(long, value_name = "POSITION", default_value = "earliest", value_parser = position)]
    from: Position,
    /// Stop after this many messages
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// How each message is written
    #[arg(long, value_enum, default_value = "json")]
    format: MessageFormat,
    /// Read only this partition. Without it, all partitions are read, one after the other or, with
    /// --follow, at the same time
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Read as a member of this consumer group: only the partitions that the broker assigns, from
    /// the group's committed offsets on, which move with the output. Implies --follow; --from
    /// counts only for a group that is new to the topic. NAME, or group/NAMESPACE/NAME
    #[arg(long, value_name = "GROUP", conflicts_with = "partition")]
    group: Option<String>,
    /// With --group: keep the partitions for 30 seconds after the end, for a reader with this id
    #[arg(long, value_name = "ID", requires = "group")]
    instance: Option<String>,
    /// Wait for new messages at the end of the topic, instead of stopping there
    #[arg(short, long)]
    follow: bool,
    /// Like --follow, but stop when no message has arrived for this long
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// How long to keep trying while the server cannot be reached
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
}

pub(crate) fn position(text: &str) -> Result<Position, String> {
    match text {
        "earliest" => return Ok(Position::Earliest),
        "latest" | "now" => return Ok(Position::Latest),
        _ => {}
    }
    if let Ok(offset) = text.parse() {
        return Ok(Position::Offset(offset));
    }
    let time = argument::time(text).map(Position::Time);
    time.map_err(|why| format!("not earliest, latest or an offset, and {why}"))
}

/// Runs `millrace read`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    args.target.topic()?;
    let client = args.connection.client()?;
    let address = call::reach(&client, &args.target, args.timeout).await?;
    if let Some(name) = &args.group {
        group::run(&args, name, &client, &address).await
    } else if args.follow || args.wait.is_some() {
        follow(&args, &client, &address).await
    } else {
        replay(&args, &client, &address).await
    }
}

/// Prints the messages that exist, one partition after the other.
async fn replay(args: &Args, client: &Client, address: &Address) -> Result<(), Failure> {
    let mut left = args.count.unwrap_or(u64::MAX);
    for partition in partitions(args, client, address).await? {
        let mut from = args.from;
        let mut end = None;
        while left > 0 {
            let options = ReadOptions {
                partition,
                from,
                messages_max: u32::try_from(left).unwrap_or(u32::MAX).min(PAGE_MESSAGES),
                bytes_max: 0,
            };
            let reader = client.reader(address.to_string());
            let answer = reader.read(options).await;
            let answer = answer.map_err(|error| {
                let doing = format_args!("{address}, partition {partition}");
                Failure::call(doing, client.url(), &error)
            })?;
            if let Position::Offset(asked) = from
                && asked < answer.available.first
            {
                tell_gap(address, partition, asked..answer.available.first);
            }
            // End of the partition at the first call. Later messages are not printed, otherwise the
            // command might never end on a busy topic.
            let end = *end.get_or_insert(answer.available.end);
            for message in answer
                .messages
                .iter()
                .filter(|message| message.offset < end)
            {
                if write(args, message)? == Reader::Gone {
                    return Ok(());
                }
                left = left.saturating_sub(1);
            }
            if answer.next >= end || answer.messages.is_empty() {
                break;
            }
            from = Position::Offset(answer.next);
        }
    }
    Ok(())
}

async fn partitions(args: &Args, client: &Client, address: &Address) -> Result<Vec<u32>, Failure> {
    if let Some(partition) = args.partition {
        return Ok(vec![partition]);
    }
    let described = client.admin().describe(&address.to_string()).await;
    let described = described.map_err(|error| Failure::call(address, client.url(), &error))?;
    let count = match described.summary.and_then(|summary| summary.stats) {
        // An exchange has no partitions, and the broker's refusal says why.
        Some(Stats::Topic(stats)) => stats.partitions.max(1),
        Some(Stats::Queue(_)) | None => 1,
    };
    Ok((0..count).collect())
}

/// Prints existing and new messages of all partitions, until the command is interrupted or
/// `--count` or `--wait` ends it.
async fn follow(args: &Args, client: &Client, address: &Address) -> Result<(), Failure> {
    let from = args.from;
    let only = args
        .partition
        .map(|partition| PartitionStart { partition, from });
    let mut subscription = client
        .reader(address.to_string())
        .subscribe(SubscribeOptions {
            partitions: only.into_iter().collect(),
            from,
            give_up_after: Some(args.timeout),
            ..SubscribeOptions::default()
        });
    let mut interrupts = Interrupts::listen()?;
    let mut heard = Instant::now();
    let mut count = 0_u64;
    let mut closed = pin!(stdout::closed());
    while args.count.is_none_or(|limit| count < limit) {
        let idle = args.wait.map(|wait| heard + wait);
        let event = tokio::select! {
            biased;
            () = interrupts.next() => return Ok(()),
            () = &mut closed => return Ok(()),
            event = subscription.next() => event,
            () = sleep_until(idle.unwrap_or(heard)), if idle.is_some() => {
                return idle_after(args, address, count);
            }
        };
        match event {
            Some(Ok(Event::Message(message))) => {
                heard = Instant::now();
                if write(args, &message)? == Reader::Gone {
                    return Ok(());
                }
                count += 1;
            }
            Some(Ok(Event::Gap { partition, missing })) => {
                tell_gap(address, partition, missing.first..missing.end);
            }
            Some(Err(error)) => return Err(Failure::call(address, client.url(), &error)),
            None => return Ok(()),
        }
    }
    Ok(())
}

/// Prints a note about messages that are missing in the output, because the topic's retention has
/// removed them or a restore has lost them.
fn tell_gap(address: &Address, partition: u32, missing: Range<u64>) {
    let Range { start, end } = missing;
    tell::line(format_args!(
        "{address}, partition {partition}: offsets {start} to {} are gone: retention has removed \
         them, or a restore has lost them; the first message is at {end}",
        end.saturating_sub(1)
    ));
}

fn idle_after(args: &Args, address: &Address, count: u64) -> Result<(), Failure> {
    match args.count {
        Some(limit) => Err(Failure::idle(format_args!(
            "{address}: no message arrived for {:?}, after {count} of {limit} messages",
            args.wait.unwrap_or_default()
        ))),
        None => Ok(()),
    }
}

fn write(args: &Args, message: &StoredMessage) -> Result<Reader, Failure> {
    output::message(args.format, &message.message.payload, || {
        json::stored(message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::SystemTime;

    #[test]
    fn positions_are_told_apart() {
        assert_eq!(position("earliest"), Ok(Position::Earliest));
        assert_eq!(position("latest"), Ok(Position::Latest));
        assert_eq!(position("17"), Ok(Position::Offset(17)));
        let second = SystemTime::UNIX_EPOCH + Duration::from_secs(1);
        assert_eq!(position("1970-01-01T00:00:01Z"), Ok(Position::Time(second)));
        assert_eq!(
            position("1970-01-01T01:00:01+01:00"),
            Ok(Position::Time(second))
        );
        assert!(position("yesterday").unwrap_err().contains("yesterday"));
    }
}
