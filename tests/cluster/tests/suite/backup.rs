//! Backups of busy brokers, and their restores, judged by the ledger's timeline.

mod clients;
mod expired;
mod grown;
mod long;
mod place;
mod restored;
mod traffic;

use anyhow::Result;
use millrace_test_kit::broker::Node;

use self::place::Place;
use self::traffic::{TOPOLOGY, Traffic};

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_in_a_directory_restores_a_busy_broker_as_it_was_at_one_moment() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let place = Place::of_directory(directory.path());
    let mut node = Node::new(TOPOLOGY)?;
    let broker = node.start().await?;
    let traffic = Traffic::start(&broker.client()?);
    traffic.goes_on().await?;
    let backup = place.back_up(&broker, "").await?;
    traffic.goes_on().await?;
    let timeline = traffic.stop().await?;
    drop((broker, node));

    place.succeed("verify").await?;
    let census = restored::on_one_broker(&place, &backup, &timeline).await?;
    assert!(
        census.restored > 0 && census.done > 0 && census.published_later > 0,
        "{census:?}"
    );
    Ok(())
}
