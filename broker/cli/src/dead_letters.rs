//! `millrace dead-letters`: counts the dead letters of a queue by their cause.

use std::cmp::Reverse;
use std::time::Duration;

use clap::ValueEnum as _;
use millrace_client::{Client, death::Reason, timestamp};
use millrace_proto::v1::{CauseCount, CausesResponse, SearchRequest};
use millrace_types::Address;
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{self, TableOrJson};
use crate::redrive::Why;
use crate::table::{age, table};
use crate::target::Target;
use crate::{call, json, tell};

/// Upper bound for the causes in one reply of a broker, and in the output.
const LISTED_MAX: usize = 50;
/// How long a call is repeated while the broker is busy or the queue has no leader.
const PATIENCE: Duration = Duration::from_secs(10);

/// Options of `millrace dead-letters`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) connection: Connection,
    #[command(flatten)]
    format: TableOrJson,
}

/// The sum of a broker's replies.
struct Counted {
    all: CausesResponse,
    /// True if a cause may have more letters, in a part where it was not among the most frequent.
    may_be_low: bool,
}

/// Runs `millrace dead-letters`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let address = args.target.address()?;
    if !address.is_queue() {
        return Err(Failure::usage(format_args!(
            "{address} is a topic, and has no dead letters; name a queue that is bound to it"
        )));
    }
    let client = args.connection.client()?;
    let named = call::reach(&client, &args.target, Duration::ZERO).await?;
    let address = holder(&client, named).await?;
    let Counted { all, may_be_low } = count(&client, &address).await?;
    if may_be_low {
        tell::line("warning: there are too many causes to count; each may have more messages");
    }
    if args.format.is_json() {
        let causes: Value = all.causes.iter().map(as_json).collect();
        let (others, before) = (all.others, all.before);
        let all = json!({"address": address, "causes": causes, "others": others, "before": before});
        return output::text(&format!("{all:#}"));
    }
    if all.causes.is_empty() {
        tell::line(format_args!("no dead letters wait in {address}"));
    } else {
        let head = ["LETTERS", "DIED IN", "REASON", "FIRST", "LAST", "NOTE"];
        let rows: Vec<_> = all.causes.iter().map(row).collect();
        output::text(&table(&head, &rows))?;
        tell::line(format_args!(
            "to send one cause back: millrace redrive {address} --before {} --died-in QUEUE \
             --reason REASON --whole-note NOTE",
            all.before
        ));
    }
    if all.others > 0 {
        tell::line(format_args!(
            "not listed: {} that have a rarer cause or none, are in flight, or are being sent back",
            all.others
        ));
    }
    Ok(())
}

/// The queue with the letters: the named one if it has any, or else its dead-letter queue.
async fn holder(client: &Client, named: Address) -> Result<String, Failure> {
    let Some(own) = named.dead_letter() else {
        return Ok(named.to_string());
    };
    let address = named.to_string();
    let oldest = SearchRequest {
        address: address.clone(),
        oldest_first: true,
        payload_bytes_max: Some(0),
        ..SearchRequest::default()
    };
    let page = call::repeat(client, &named, PATIENCE, || client.search(oldest.clone())).await?;
    let mut messages = page
        .messages
        .into_iter()
        .filter_map(|it| it.peeked?.message);
    if messages.any(|message| message.death.is_some()) {
        return Ok(address);
    }
    let described = client.admin().describe(&address).await;
    let described = described.map_err(|error| Failure::call(&named, client.url(), &error))?;
    let spec = described
        .effective_queue()
        .and_then(|it| it.dead_letter.clone());
    let spec = spec.unwrap_or_default();
    if !spec.topic.is_empty() || spec.by_subject {
        tell::line(format_args!(
            "{named} routes its dead letters to other queues; name one of these"
        ));
    }
    if spec.queue.is_empty() {
        return Ok(own.to_string());
    }
    tell::line(format_args!(
        "the dead letters of {named} go to {}",
        spec.queue
    ));
    Ok(spec.queue)
}

/// Counts as many messages as the queue has at the start, in as many calls as that takes.
async fn count(client: &Client, address: &str) -> Result<Counted, Failure> {
    let ask = |from: u64| {
        call::repeat(client, address, PATIENCE, move || {
            client.causes(address, from)
        })
    };
    let (mut all, mut may_be_low) = (ask(0).await?, false);
    while all.scanned < all.total {
        let part = ask(all.before).await?;
        if part.before <= all.before {
            break;
        }
        may_be_low |= all.causes.len().max(part.causes.len()) >= LISTED_MAX;
        add(&mut all, part);
    }
    Ok(Counted { all, may_be_low })
}

/// Adds the counts of the next part of a queue.
fn add(all: &mut CausesResponse, part: CausesResponse) {
    for new in part.causes {
        match all.causes.iter_mut().find(|it| it.cause == new.cause) {
            Some(known) => (known.letters, known.last) = (known.letters + new.letters, new.last),
            None => all.causes.push(new),
        }
    }
    all.causes.sort_by_key(|count| Reverse(count.letters));
    all.causes.truncate(LISTED_MAX);
    (all.scanned, all.before) = (all.scanned + part.scanned, part.before);
    let listed: u64 = all.causes.iter().map(|count| count.letters).sum();
    all.others = all.scanned.saturating_sub(listed);
}

fn row(count: &CauseCount) -> Vec<String> {
    let cause = count.cause.clone().unwrap_or_default();
    let mut reasons = Why::value_variants().iter();
    let why = reasons.find(|why| Reason::from(**why) == cause.reason());
    let why = why.and_then(Why::to_possible_value);
    vec![
        count.letters.to_string(),
        cause.queue,
        why.map_or_else(|| "<unknown>".to_owned(), |why| why.get_name().to_owned()),
        age(count.first),
        age(count.last),
        match cause.note.is_empty() {
            true => "<none>".to_owned(),
            false => cause.note,
        },
    ]
}

fn as_json(count: &CauseCount) -> Value {
    let cause = count.cause.clone().unwrap_or_default();
    json!({
        "letters": count.letters,
        "queue": cause.queue,
        "reason": cause.reason().as_str_name(),
        "note": cause.note,
        "first": json::time(timestamp(count.first)),
        "last": json::time(timestamp(count.last)),
    })
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::Cause;

    use super::*;

    #[test]
    fn the_parts_of_a_long_queue_add_up() {
        let part = |counts: &[(&str, u64)], scanned: u64, before| CausesResponse {
            causes: Vec::from_iter(counts.iter().map(|(note, letters)| CauseCount {
                cause: Some(Cause {
                    note: (*note).to_owned(),
                    ..Cause::default()
                }),
                letters: *letters,
                ..CauseCount::default()
            })),
            others: scanned - counts.iter().map(|it| it.1).sum::<u64>(),
            scanned,
            total: 20,
            before,
        };
        let mut all = part(&[("a", 5), ("b", 4)], 10, 12);
        add(&mut all, part(&[("b", 6), ("c", 2)], 10, 30));
        assert_eq!(all, part(&[("b", 10), ("a", 5), ("c", 2)], 20, 30));
    }
}
