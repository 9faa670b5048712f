//! Notices that the disk of a node without peers is a copy, by its file `incarnation` and the id of
//! its volume. Nobody has later data, so the node goes on, with offsets that no lost message had.

use std::path::Path;

use millrace_node::Broker;
use millrace_storage::OwnIncarnation;
use tracing::warn;

use super::{Memory, VouchError, volume};

/// Checks the disk and records the start. Has to return before clients are served.
pub(crate) async fn begin(
    memory: &Memory,
    broker: &Broker,
    volume_id_file: Option<&Path>,
) -> Result<(), VouchError> {
    if let Some(file) = volume_id_file {
        volume::learn_alone(memory, broker, file).await?;
    }
    let synced = broker.recovered();
    if let Some(why) = memory.change(move |own| Ok(own.doubt(synced))).await? {
        renumber(broker, why).await?;
    }
    // A node with a full disk has to start, so that its consumers can make room.
    if let Err(error) = memory.change(OwnIncarnation::begin).await {
        warn!(%error, "the start is not recorded");
    }
    Ok(())
}

/// Records the graceful stop, after which a copy of the disk is as good as the original.
pub(crate) async fn end(memory: &Memory, broker: &Broker) {
    let synced = broker.synced();
    if let Err(error) = memory.change(move |own| own.end(synced)).await {
        warn!(%error, "the clean end is not recorded");
    }
}

pub(super) async fn renumber(broker: &Broker, why: &str) -> Result<(), VouchError> {
    warn!(why, "later messages may be lost, so offsets jump past them");
    Ok(broker.renumber_only_copies().await?)
}
