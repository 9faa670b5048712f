//! Makes a batch ready for the cluster: packed as it came where possible, and else converted. The
//! unpacked size is unknown in advance, so the memory for it is taken from the budget in steps.

use bytes::Bytes;
use millrace_cluster::{Entries, Layout};
use millrace_front::{Link, MemoryAccount, Reservation, Share};
use millrace_proto::v1;
use millrace_records::{BatchError, KafkaBatch, Limits, ProducerSequence, unpacked_bytes_max};
use millrace_types::{BATCH_MESSAGES_MAX, ErrorCode, Refusal, STREAMS_LEVEL};

use super::BatchFault;
use super::appender::Producing;

/// The first attempt has room for this many bytes at least.
const ATTEMPT_BYTES_MIN: usize = 16 << 10;
/// Each attempt has this many times the room of the one before.
const GROWTH: usize = 8;
/// Attempts with more room run on a blocking thread.
const INLINE_BYTES_MAX: usize = 256 << 10;
/// A batch without compression is checked in place up to this size. Only its lengths are read.
const PLAIN_BYTES_MAX: usize = 1 << 20;

/// What is published at once, with its memory.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) entries: Entries,
    pub(super) memory: Reservation,
}

/// One part, unless a converted batch exceeds the limits of a batch of messages.
pub(super) async fn parts(
    request: &Producing<'_>,
    account: &MemoryAccount,
    batch: &KafkaBatch,
    layout: &Layout,
) -> Result<Vec<Part>, BatchFault> {
    let part = |entries: Entries| Part {
        memory: account.enter(Share::Publishes, entries.amount().bytes),
        entries,
    };
    let most = unpacked_bytes_max(account.budget().limit(Share::Publishes) / 2);
    // Compaction frees the room of a packed batch only with its last record.
    let is_converted = layout.is_compacted && batch.count <= BATCH_MESSAGES_MAX;
    if !is_converted && let Some(entries) = packed(request, batch, layout, most).await? {
        return Ok(vec![part(entries)]);
    }
    let message_bytes_max = layout.message_bytes_max as usize;
    let convert = move |batch: &KafkaBatch, unpacked_bytes_max| {
        batch.convert(Limits {
            unpacked_bytes_max,
            message_bytes_max,
        })
    };
    // A compressed batch is in memory twice for a moment: unpacked, and converted.
    let copies = 1 + usize::from(batch.is_compressed());
    let all = match in_steps(request, batch, (copies, most), convert).await {
        // Kafka's limit is for the batch as it was sent, which can fit although a message does not.
        Err(fault) if is_converted && fault.refusal.code == ErrorCode::MessageTooLarge => {
            let entries = packed(request, batch, layout, most).await?;
            return Ok(vec![part(entries.ok_or(fault)?)]);
        }
        all => all?,
    };
    let (mut parts, mut before) = (Vec::new(), 0);
    for mut converted in all {
        converted.producer = batch.producer.map(|first| producer(first, before));
        before += converted.count;
        parts.push(part(Entries::new(Vec::new(), vec![converted])?));
    }
    Ok(parts)
}

/// The batch as it came; `None` if it has to be converted. It may unpack to `most` bytes.
async fn packed(
    request: &Producing<'_>,
    batch: &KafkaBatch,
    layout: &Layout,
    most: usize,
) -> Result<Option<Entries>, BatchFault> {
    if layout.address.is_queue() || !request.call.cluster.has_level(STREAMS_LEVEL).await {
        return Ok(None);
    }
    let checked = match batch.is_compressed() || batch.sent_bytes() > PLAIN_BYTES_MAX {
        true => in_steps(request, batch, (1, most), KafkaBatch::check).await?,
        false => batch.check(most)?,
    };
    let Some(checked) = checked else {
        return Ok(None);
    };
    let producer = batch.producer.map(|first| producer(first, 0));
    Ok(Some(Entries::packed(checked, producer)?))
}

/// Runs `work` with a growing limit of at most `most`, and with memory for `copies` times of it.
async fn in_steps<T: Send + 'static>(
    request: &Producing<'_>,
    batch: &KafkaBatch,
    (copies, most): (usize, usize),
    work: impl Fn(&KafkaBatch, usize) -> Result<T, BatchError> + Copy + Send + 'static,
) -> Result<T, BatchFault> {
    let guess = batch.sent_bytes() * if batch.is_compressed() { GROWTH } else { 2 };
    let mut room = guess.clamp(ATTEMPT_BYTES_MIN, most);
    let held = request.memory.map_or(0, Reservation::bytes);
    loop {
        if let Some(memory) = request.memory {
            let bytes = held + (copies * room) as u64;
            Link::grow(Some(&request.call.link), memory, bytes).await?;
        }
        let done = attempt(batch, room, work).await;
        if let Some(memory) = request.memory {
            memory.shrink(held);
        }
        match done? {
            Err(BatchError::UnpackedSize { .. }) if room < most => room = most.min(room * GROWTH),
            done => return Ok(done?),
        }
    }
}

async fn attempt<T: Send + 'static>(
    batch: &KafkaBatch,
    room: usize,
    work: impl Fn(&KafkaBatch, usize) -> T + Send + 'static,
) -> Result<T, Refusal> {
    if room <= INLINE_BYTES_MAX {
        tokio::task::consume_budget().await;
        return Ok(work(batch, room));
    }
    let batch = batch.clone();
    let done = tokio::task::spawn_blocking(move || work(&batch, room)).await;
    done.map_err(|error| {
        let text = format!("a batch could not be unpacked: {error}");
        Refusal::new(ErrorCode::Internal, text)
    })
}

/// The producer of the part that begins `before` records into its batch.
fn producer(first: ProducerSequence, before: u32) -> v1::Producer {
    v1::Producer {
        id: Bytes::copy_from_slice(&first.id.to_be_bytes()),
        sequence: first.after(before).sequence.into(),
        floor: 0,
        order: Some(v1::ProducerOrder {
            epoch: first.epoch.into(),
            continues: before > 0,
            transaction: Bytes::new(),
        }),
    }
}
