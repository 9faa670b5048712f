//! Reads the id of the volume from a file that is written only after the node has started: in
//! Kubernetes, only the operator can tell a pod which volume claim it has.

use std::io;
use std::path::Path;
use std::time::Duration;

use millrace_node::Broker;
use millrace_storage::OwnIncarnation;
use tokio::fs;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Memory, VouchError, partners};
use crate::founding::seat::Seat;
use crate::mesh::Mesh;

/// Time limit for the content of the file. The operator and a kubelet need about a second.
const WRITTEN_WITHIN: Duration = Duration::from_secs(15);
/// Interval at which the file is read.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Reads the id of the volume and compares it with the id from the previous start: another id means
/// that the disk was restored from a copy. The node waits a while for the id. Then it continues
/// without one, because it must also start while the operator is not running. Other nodes still
/// notice most outdated disks.
///
/// # Errors
/// When the disk fails.
pub(crate) async fn learn(
    seat: &Seat,
    broker: &Broker,
    file: &Path,
    mesh: &Mesh,
) -> Result<(), VouchError> {
    let (memory, synced) = (seat.memory(), broker.recovered());
    let is_whole = move |own: &mut OwnIncarnation| {
        Ok(!own.depends_on_volume(synced) && own.doubt(synced).is_none())
    };
    if partners(seat, broker) == 0 && memory.change(is_whole).await? {
        // The id is only recorded for the next start, so clients need not wait for it.
        broker.set_awaits_disk_check(false);
    }
    mesh.hinder("waits for the id of its volume".into());
    learn_within(memory, file, WRITTEN_WITHIN).await
}

/// Like `learn`, for a node without a peer port. It waits only if the id can make a difference.
pub(super) async fn learn_alone(
    memory: &Memory,
    broker: &Broker,
    file: &Path,
) -> Result<(), VouchError> {
    let synced = broker.recovered();
    let matters = memory.change(move |own| Ok(own.depends_on_volume(synced)));
    let within = matters.await?.then_some(WRITTEN_WITHIN);
    learn_within(memory, file, within.unwrap_or_default()).await
}

async fn learn_within(memory: &Memory, file: &Path, within: Duration) -> Result<(), VouchError> {
    match read(file, within).await {
        Ok(Some(id)) => set(memory, id).await,
        // The configuration has no such file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        unknown => {
            let error = unknown.err().map(|error| error.to_string());
            warn!(
                file = %file.display(),
                error,
                "the id of the volume is not known, so the restore of a snapshot may be missed"
            );
            Ok(())
        }
    }
}

async fn set(memory: &Memory, id: String) -> Result<(), VouchError> {
    let set = memory.change(move |own| {
        own.set_volume(&id);
        Ok(())
    });
    set.await
}

/// Reads the file until it has content; `None` if it stays empty.
async fn read(file: &Path, within: Duration) -> io::Result<Option<String>> {
    let until = Instant::now() + within;
    loop {
        let text = fs::read_to_string(file).await?;
        let id = text.trim();
        if !id.is_empty() {
            return Ok(Some(id.to_owned()));
        }
        if Instant::now() >= until {
            return Ok(None);
        }
        sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_id_may_be_written_after_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("volume_id");
        let missing = read(&file, WRITTEN_WITHIN).await.unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);

        std::fs::write(&file, "").unwrap();
        assert_eq!(read(&file, Duration::ZERO).await.unwrap(), None);
        let writing = async {
            sleep(LOOK_EVERY).await;
            std::fs::write(&file, "claim-1\n").unwrap();
        };
        let (found, ()) = tokio::join!(read(&file, WRITTEN_WITHIN), writing);
        assert_eq!(found.unwrap().as_deref(), Some("claim-1"));
    }
}
