//! `millrace restore`: a new beginning after disks were restored from copies.

use std::time::{Duration, UNIX_EPOCH};

use millrace_proto::membership::v1::{RestoreRequest, RestoredShard};

use crate::connection::ControlPort;
use crate::exit::Failure;
use crate::output::TableOrJson;
use crate::{json, tell};

/// Number of digits of a node's id.
const ID_DIGITS: usize = 16;

/// Options of `millrace restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// A node that is gone for good, by its whole id; all others have to answer
    #[arg(long, value_name = "NODE")]
    without: Vec<String>,
    /// Only say how each shard would go on
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(crate) port: ControlPort,
    #[command(flatten)]
    format: TableOrJson,
}

/// Runs `millrace restore`.
pub(crate) async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    if let Some(short) = args.without.iter().find(|id| id.len() != ID_DIGITS) {
        // Without a catalogue, names and the first digits of an id mean nothing.
        let text = format!("--without takes all {ID_DIGITS} digits of a node's id, not {short:?}");
        return Err(Failure::usage(text));
    }
    let control = args.port.open()?;
    let wanted = RestoreRequest {
        without_node_ids: args.without,
        dry_run: args.dry_run,
    };
    let restored = control.restore(wanted).await;
    let restored = restored.map_err(|error| args.port.failed("cannot restore", &error))?;
    for shard in &restored.shards {
        tell::line(line(shard));
    }
    let shards = Vec::from_iter(restored.shards.iter().map(as_json));
    args.format
        .result(&serde_json::json!({"dry_run": args.dry_run, "shards": shards}))
}

fn as_json(restored: &RestoredShard) -> serde_json::Value {
    let at = UNIX_EPOCH + Duration::from_millis(restored.at_ms);
    serde_json::json!({
        "shard": restored.shard,
        "node": restored.node_id,
        "was_led": restored.was_led,
        "last_index": restored.last_index,
        "at": (restored.at_ms > 0).then(|| json::time(at)),
    })
}

fn line(restored: &RestoredShard) -> String {
    let (shard, node) = (restored.shard, &restored.node_id);
    if restored.was_led {
        return format!("shard {shard} goes on with what it has");
    }
    let moment = match restored.at_ms {
        0 => format!("after entry {}", restored.last_index),
        millis => {
            let at = json::time(UNIX_EPOCH + Duration::from_millis(millis));
            format!("as it was at {at}")
        }
    };
    format!("shard {shard} goes on from node {node}, {moment}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_says_from_which_moment_it_goes_on() {
        let mut restored = RestoredShard {
            shard: 2,
            node_id: "00000000000000aa".into(),
            last_index: 40,
            at_ms: 1_000,
            was_led: false,
        };
        let from = "shard 2 goes on from node 00000000000000aa,";
        assert_eq!(
            line(&restored),
            format!("{from} as it was at 1970-01-01T00:00:01.000Z")
        );
        restored.at_ms = 0;
        assert_eq!(line(&restored), format!("{from} after entry 40"));
        restored.was_led = true;
        assert_eq!(line(&restored), "shard 2 goes on with what it has");
    }
}
