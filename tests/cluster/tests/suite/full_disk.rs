//! Tests a broker whose disk becomes full, and gets free space again.

use anyhow::{Context as _, Result};
use millrace_client::{Applied, Client};
use millrace_test_kit::broker::Node;
use millrace_test_kit::numbered::Book;
use millrace_test_kit::small_disk::SmallDisk;

use crate::given;

const QUEUE: &str = "queue/default/orders";
/// Size of the disk: the reserve of 64 MiB, a few journal files of 4 MiB, and some messages.
const DISK_MEBIBYTES: u64 = 160;
/// A size that users choose for first experiments.
const SMALL_DISK_MEBIBYTES: u64 = 250;
const MESSAGE_BYTES: usize = 128 << 10;
/// More messages than fit on the disk.
const MESSAGES_MAX: usize = 3_000;

/// Creates a broker with a disk of limited size.
fn node() -> Result<(Node, SmallDisk)> {
    let node = Node::new(given::TOPOLOGY)?
        .with(["--memory-limit", "32Mi"])
        .with(["--journal-file-size", "4Mi"]);
    let disk = SmallDisk::mount(&node.data_dir(), &node.file("image"), DISK_MEBIBYTES)?;
    println!("  the disk is {:?} of {DISK_MEBIBYTES} MiB", disk.kind());
    Ok((node, disk))
}

/// Publishes until the broker reports that the disk is full.
async fn fill(client: &Client) -> Result<Book> {
    let mut book = Book::new(client, QUEUE, MESSAGE_BYTES);
    let error = book.publish_until("DISK_FULL", MESSAGES_MAX).await?;
    assert_eq!(error.applied, Applied::No, "{error:?}");
    let acknowledged = book.ledger().acknowledged();
    anyhow::ensure!(acknowledged > 0, "it was full from the start");
    println!("  full after {acknowledged} messages");
    Ok(book)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_publishes_and_loses_nothing() -> Result<()> {
    let (mut node, disk) = node()?;
    let broker = node.start().await?;
    let client = broker.client()?;
    let mut book = fill(&client).await?;

    // Messages can be settled on a full disk, which frees space without a restart.
    book.take_all(&client).await?;
    book.publish_when_possible()
        .await
        .with_context(|| format!("{:?} bytes are free", disk.free_bytes()))?;

    // Fill the disk a second time.
    book.publish_until("DISK_FULL", MESSAGES_MAX).await?;
    book.take_all(&client).await?;
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_killed_at_a_full_disk_starts_again_and_has_everything() -> Result<()> {
    let (mut node, _disk) = node()?;
    let broker = node.start().await?;
    let mut book = fill(&broker.client()?).await?;

    broker.kill();
    let broker = node.start().await?;

    let client = broker.client()?;
    // At its start, the broker deletes files that it no longer needs, so there may be space for
    // some messages.
    book.reconnect(&client);
    if let Err(error) = book.publish().await {
        assert_eq!(error.reason, "DISK_FULL", "{error:?}");
    }
    book.take_all(&client).await?;
    book.publish_when_possible().await?;
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_others_fill_to_the_last_block_stops_publishing_only() -> Result<()> {
    let (mut node, disk) = node()?;
    let broker = node.start().await?;
    let client = broker.client()?;
    let mut book = Book::new(&client, QUEUE, 1000);
    for _ in 0..200 {
        book.publish().await?;
    }
    disk.fill()?;
    let error = book.publish_until("DISK_FULL", MESSAGES_MAX).await?;
    assert_eq!(error.applied, Applied::No, "{error:?}");
    println!("  {} bytes free", disk.free_bytes()?);

    // The preallocated files are enough for settlements and for a restart.
    assert!(book.take_some(&client, given::SOON).await?? > 0);
    broker.kill();
    let broker = node.start().await?;
    let client = broker.client()?;

    disk.free()?;
    book.reconnect(&client);
    book.publish_when_possible().await?;
    book.take_all(&client).await?;
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_disk_with_default_options_has_room_again_once_all_is_taken() -> Result<()> {
    let mut node = Node::new_in(&std::env::temp_dir(), given::TOPOLOGY)?;
    let disk = SmallDisk::mount(&node.data_dir(), &node.file("image"), SMALL_DISK_MEBIBYTES)?;
    let broker = node.start().await?;
    let mut book = fill(&broker.client()?).await?;
    broker.kill();
    let broker = node.start().await.context("on a full disk")?;

    let client = broker.client()?;
    book.take_all(&client).await?;
    book.publish_when_possible()
        .await
        .with_context(|| format!("{:?} bytes are free", disk.free_bytes()))?;
    broker.stop().await?;
    node.start().await?.stop().await
}
