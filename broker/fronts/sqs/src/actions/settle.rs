//! `DeleteMessage`, `ChangeMessageVisibility` and their batches.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use millrace_cluster::{QueueDeclaration, Settle, SettleTag};
use millrace_types::{ErrorCode, Offset, Refusal};
use serde::Deserialize;
use serde_json::Value;

use super::batch;
use crate::call::Call;
use crate::fault::{Fault, Shape};
use crate::names::is_fifo;
use crate::number::{Number, within};

/// Longest time for which a message is invisible, in seconds.
pub(super) const VISIBILITY_SECONDS_MAX: u32 = 12 * 3600;

/// A request about one message, or an entry of a batch.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Delete {
    id: Option<String>,
    queue_url: Option<String>,
    receipt_handle: Option<String>,
}

/// A request to change the visibility timeout of one message, or an entry of a batch.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Change {
    id: Option<String>,
    queue_url: Option<String>,
    receipt_handle: Option<String>,
    visibility_timeout: Option<Number>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(super) struct Handles<T> {
    queue_url: Option<String>,
    #[serde(default = "Vec::new")]
    entries: Vec<T>,
}

/// Encodes a delivery tag as a receipt handle.
pub(super) fn handle(tag: &Bytes) -> String {
    URL_SAFE_NO_PAD.encode(tag)
}

fn tag(handle: Option<String>) -> Result<Bytes, Fault> {
    let handle = handle.ok_or_else(|| Fault::missing("ReceiptHandle"))?;
    match URL_SAFE_NO_PAD.decode(&handle) {
        Ok(tag) if !tag.is_empty() => Ok(tag.into()),
        _ => Err(invalid()),
    }
}

fn invalid() -> Fault {
    let text = "The input receipt handle is invalid.";
    Fault::new(Shape::ReceiptHandleIsInvalid, text)
}

impl Delete {
    fn settlement(self) -> Result<SettleTag, Fault> {
        Ok(SettleTag {
            tag: tag(self.receipt_handle)?,
            settle: Settle::Accept,
            lease: None,
        })
    }
}

impl Change {
    fn settlement(self) -> Result<SettleTag, Fault> {
        let (name, timeout) = ("VisibilityTimeout", self.visibility_timeout);
        let seconds = within(name, timeout, (0, VISIBILITY_SECONDS_MAX))?;
        let seconds = seconds.ok_or_else(|| Fault::missing(name))?;
        let tag = tag(self.receipt_handle)?;
        Ok(match seconds {
            // With a timeout of 0, the message is visible again at once. It counts as a failed
            // delivery, because SQS counts each receive.
            0 => SettleTag {
                tag,
                settle: Settle::Retry {
                    delay_ms: Some(0),
                    note: String::new(),
                },
                lease: None,
            },
            seconds => SettleTag {
                tag,
                settle: Settle::Extend,
                lease: Some(Duration::from_secs(seconds.into())),
            },
        })
    }
}

pub(super) async fn delete(call: &Call, request: Delete) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref()).await?;
    one(call, &queue, request.settlement()).await
}

pub(super) async fn change(call: &Call, request: Change) -> Result<Value, Fault> {
    let queue = call.queue(request.queue_url.as_deref()).await?;
    one(call, &queue, request.settlement()).await
}

pub(super) async fn delete_batch(call: &Call, batch: Handles<Delete>) -> Result<Value, Fault> {
    let entries = batch.entries.into_iter().map(|mut entry| BatchEntry {
        id: entry.id.take().unwrap_or_default(),
        handle: entry.receipt_handle.clone().unwrap_or_default(),
        settlement: entry.settlement(),
    });
    let name = "DeleteMessageBatchRequestEntry";
    several(call, name, batch.queue_url.as_deref(), entries.collect()).await
}

pub(super) async fn change_batch(call: &Call, batch: Handles<Change>) -> Result<Value, Fault> {
    let entries = batch.entries.into_iter().map(|mut entry| BatchEntry {
        id: entry.id.take().unwrap_or_default(),
        handle: entry.receipt_handle.clone().unwrap_or_default(),
        settlement: entry.settlement(),
    });
    let name = "ChangeMessageVisibilityBatchRequestEntry";
    several(call, name, batch.queue_url.as_deref(), entries.collect()).await
}

async fn one(
    call: &Call,
    queue: &QueueDeclaration,
    settlement: Result<SettleTag, Fault>,
) -> Result<Value, Fault> {
    let settled = settle(call, queue, vec![settlement]).await?;
    settled.into_iter().next().unwrap_or(Ok(()))?;
    Ok(Value::Null)
}

/// An entry of a batch.
struct BatchEntry {
    id: String,
    /// The receipt handle, for the text of an error.
    handle: String,
    settlement: Result<SettleTag, Fault>,
}

async fn several(
    call: &Call,
    kind: &str,
    url: Option<&str>,
    entries: Vec<BatchEntry>,
) -> Result<Value, Fault> {
    let queue = call.queue(url).await?;
    let (mut names, mut settlements) = (Vec::new(), Vec::new());
    for entry in entries {
        names.push((entry.id, entry.handle));
        settlements.push(entry.settlement);
    }
    batch::check_handles(kind, &names)?;
    let settled = settle(call, &queue, settlements).await?;
    let results = names
        .into_iter()
        .zip(settled)
        .map(|((id, handle), result)| {
            let result = result.map(|()| Value::Null).map_err(|fault| {
                if fault.shape != Shape::ReceiptHandleIsInvalid {
                    return fault;
                }
                let text =
                    format!("The input receipt handle \"{handle}\" is not a valid receipt handle.");
                Fault::new(fault.shape, text)
            });
            (id, result)
        });
    batch::answer(call, results.collect())
}

/// Settles the messages of all valid entries, and returns one result for each entry.
async fn settle(
    call: &Call,
    queue: &QueueDeclaration,
    settlements: Vec<Result<SettleTag, Fault>>,
) -> Result<Vec<Result<(), Fault>>, Fault> {
    let tags: Vec<SettleTag> = settlements.iter().flatten().cloned().collect();
    let settled = match tags.is_empty() {
        true => Vec::new(),
        false => {
            let (cluster, address) = (&call.front.cluster, Some(&queue.address));
            cluster.settle(&call.caller, address, tags).await?
        }
    };
    let mut settled = settled.into_iter();
    let mut results = Vec::with_capacity(settlements.len());
    for settlement in settlements {
        results.push(match settlement {
            Err(fault) => Err(fault),
            Ok(settlement) => match settled.next() {
                Some(Err(refusal)) => refused(call, queue, &settlement, refusal).await,
                Some(Ok(())) | None => Ok(()),
            },
        });
    }
    Ok(results)
}

/// Converts the refusal of a settlement. To delete a message with an outdated receipt handle counts
/// as a success, as in SQS, unless a FIFO queue still has the message.
async fn refused(
    call: &Call,
    queue: &QueueDeclaration,
    settlement: &SettleTag,
    refusal: Refusal,
) -> Result<(), Fault> {
    if refusal.code == ErrorCode::InvalidTag {
        return Err(invalid());
    }
    if refusal.code != ErrorCode::StaleDelivery {
        return Err(refusal.into());
    }
    let deletes = settlement.settle == Settle::Accept;
    if deletes && !is_fifo(queue) {
        return Ok(());
    }
    let reason = match (deletes, has_message(call, queue, &refusal).await?) {
        // An earlier deletion has succeeded: SDKs repeat a request when its answer is lost.
        (true, false) => return Ok(()),
        (true, true) => "The receipt handle has expired.",
        (false, false) => {
            "Message does not exist or is not available for visibility timeout change."
        }
        (false, true) => return Err(refusal.into()),
    };
    Err(Fault::value(
        "ReceiptHandle",
        handle(&settlement.tag),
        reason,
    ))
}

/// True unless the message of an outdated receipt handle is known to have left its queue.
///
/// # Errors
/// If a leader of version 0.2.0, whose refusal does not say it, cannot be asked.
async fn has_message(
    call: &Call,
    queue: &QueueDeclaration,
    refusal: &Refusal,
) -> Result<bool, Fault> {
    if let Some(state) = refusal.metadata.get("message") {
        return Ok(state != "gone");
    }
    let offset = refusal.metadata.get("offset");
    let Some(offset) = offset.and_then(|offset| offset.parse().ok()) else {
        // The queue itself is gone.
        return Ok(false);
    };
    match call.message_at(&queue.address, Offset::new(offset)).await {
        Ok(message) => Ok(message.is_some()),
        Err(refusal) if refusal.code == ErrorCode::Forbidden => Ok(true),
        Err(refusal) => Err(refusal.into()),
    }
}
