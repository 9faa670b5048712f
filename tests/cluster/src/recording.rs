//! Recordings: data directories that released versions wrote, with what their brokers held at the
//! end. They lie in `broker/node/golden/released/VERSION/NAME`; `millrace-record` makes them.

mod protocols;

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use millrace_proto::v1::admin_client::AdminClient;
use millrace_proto::v1::consumer_client::ConsumerClient;
use millrace_proto::v1::stream_reader_client::StreamReaderClient;
use millrace_proto::v1::{
    DescribeRequest, DescribeResponse, PeekRequest, PeekedMessage, ReadRequest, StreamMessage,
    TopologyState,
};
use prost::Message as _;
use tonic::transport::Channel;

pub use self::protocols::{ClientState, Clients};

/// The data directory, or that of the backups. An archive keeps empty directories, and journal
/// files are mostly zeros.
const DATA: &str = "data.tar.gz";
/// The encoded [`Held`].
const HELD: &str = "held.binpb";
/// More messages than a queue or partition of a recording has.
const MESSAGES_MAX: u32 = 1000;
/// In [`HeldObject::stored`], a longer payload is replaced by its CRC-32C.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

/// The answers of the released broker just before it was killed. The tests of `millrace-node` have
/// the same two types, without `clients`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Held {
    /// Time of day, in milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    pub at_ms: u64,
    /// The objects of resources and topology files.
    #[prost(message, required, tag = "2")]
    pub topology: TopologyState,
    /// All queues and topics, and the dead-letter queues that have messages.
    #[prost(message, repeated, tag = "3")]
    pub objects: Vec<HeldObject>,
    /// Only in the recordings to which [`Clients`] have written.
    #[prost(message, optional, tag = "4")]
    pub clients: Option<ClientState>,
}

/// A queue or topic with its messages. An orphan is described as it was before its removal.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HeldObject {
    /// Address in full, with the namespace.
    #[prost(string, tag = "1")]
    pub address: String,
    /// Declaration, counts, consumers and cursors.
    #[prost(message, required, tag = "2")]
    pub description: DescribeResponse,
    /// The messages of a queue.
    #[prost(message, repeated, tag = "3")]
    pub queued: Vec<PeekedMessage>,
    /// The messages of a topic, one partition after the other.
    #[prost(message, repeated, tag = "4")]
    pub stored: Vec<StreamMessage>,
    /// True if the resource was removed and the messages are kept.
    #[prost(bool, tag = "5")]
    pub is_orphan: bool,
}

impl HeldObject {
    /// Asks a broker for a queue or topic, with calls that change nothing.
    ///
    /// # Errors
    /// When the broker refuses a call.
    pub async fn fetch(channel: &Channel, address: &str) -> Result<Self> {
        let address = address.to_owned();
        let describe = DescribeRequest {
            address: address.clone(),
        };
        let mut admin = AdminClient::new(channel.clone());
        let description = admin.describe(describe).await?.into_inner();
        let (mut queued, mut stored) = (Vec::new(), Vec::new());
        if address.starts_with("queue/") {
            let peek = PeekRequest {
                address: address.clone(),
                from: 0,
                messages_max: MESSAGES_MAX,
            };
            let mut consumer = ConsumerClient::new(channel.clone());
            let answer = consumer.peek(peek).await?.into_inner();
            ensure!(answer.next.is_none(), "{address} has too many messages");
            queued = answer.messages;
        }
        let mut reader = StreamReaderClient::new(channel.clone());
        for partition in &description.partitions {
            let mut from = millrace_client::Position::Earliest;
            // An answer ends where a restore has skipped offsets.
            loop {
                let read = ReadRequest {
                    address: address.clone(),
                    partition: partition.partition,
                    from: Some(from.into()),
                    messages_max: MESSAGES_MAX,
                    bytes_max: 1 << 20,
                };
                let answer = reader.read(read).await?.into_inner();
                if answer.messages.is_empty() {
                    break;
                }
                from = millrace_client::Position::Offset(answer.next);
                stored.extend(answer.messages);
            }
        }
        for message in stored.iter_mut().filter_map(|it| it.message.as_mut()) {
            if message.payload.len() > PAYLOAD_BYTES_MAX {
                message.payload = crc32c::crc32c(&message.payload).to_string().into();
            }
        }
        Ok(Self {
            address,
            description,
            queued,
            stored,
            is_orphan: false,
        })
    }
}

/// Saves the data directory of a broker that has ended, and what it held, as a new recording.
///
/// # Errors
/// When a file cannot be read or written.
pub fn save(recording: &Path, data_dir: &Path, held: &Held) -> Result<()> {
    fs::create_dir_all(recording)?;
    let file = File::create_new(recording.join(DATA))?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::best()));
    archive.mode(tar::HeaderMode::Deterministic);
    archive.sparse(false);
    archive.append_dir_all(".", data_dir)?;
    archive.into_inner()?.finish()?;
    Ok(fs::write(recording.join(HELD), held.encode_to_vec())?)
}

/// Unpacks the data directory of a recording, and returns what its broker held.
///
/// # Errors
/// When a file cannot be read or written.
pub fn unpack(recording: &Path, data_dir: &Path) -> Result<Held> {
    let file = File::open(recording.join(DATA));
    let file = file.with_context(|| format!("cannot open {}", recording.display()))?;
    tar::Archive::new(GzDecoder::new(file)).unpack(data_dir)?;
    Ok(Held::decode(&*fs::read(recording.join(HELD))?)?)
}
