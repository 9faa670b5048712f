//! Tests a power failure. After `kill -9`, the kernel still has everything that the process has
//! written, so that does not show whether the broker had synced what it acknowledged. Here, the
//! file system below the broker is shut down, and unsynced data is gone after the next mount. Torn
//! sectors and reordered writes are tested by the simulator (`tests/sim`).

use anyhow::Result;
use millrace_test_kit::broker::Node;
use millrace_test_kit::numbered::Book;
use millrace_test_kit::small_disk::SmallDisk;
use millrace_test_kit::wait::until;

use crate::given::{self, SOON};

const QUEUE: &str = "queue/default/orders";
const DISK_MEBIBYTES: u64 = 200;
/// Number of power failures. Each hits another moment of journal files and checkpoints.
const CUTS: usize = 4;
const MESSAGES: usize = 150;
const MESSAGE_BYTES: usize = 20_000;

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_when_the_power_goes() -> Result<()> {
    let mut node = Node::new(given::TOPOLOGY)?
        .with(["--memory-limit", "16Mi"])
        .with(["--journal-file-size", "1Mi"]);
    let disk = SmallDisk::mount(&node.data_dir(), &node.file("image"), DISK_MEBIBYTES)?;
    let mut broker = node.start().await?;
    let mut book = Book::new(&broker.client()?, QUEUE, MESSAGE_BYTES);
    for cut in 1..=CUTS {
        for _ in 0..MESSAGES {
            book.publish_when_possible().await?;
        }
        disk.cut_power()?;
        // The file system now answers with errors, so the broker must end.
        until("the broker to end", SOON, async || {
            if broker.has_ended()? {
                return Ok(Some(()));
            }
            // The broker notices the errors only when it writes.
            drop(book.publish().await);
            Ok(None)
        })
        .await?;
        broker.kill();
        disk.remount()?;
        broker = node.start().await?;
        println!("  cut {cut}: {} acknowledged", book.ledger().acknowledged());
        if cut % 2 == 0 {
            book.take_all(&broker.client()?).await?;
        }
    }
    broker.stop().await
}
