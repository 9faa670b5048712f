//! The area `backup` of the long tests, with MinIO as the bucket.

mod bad_input;
mod compaction;
mod gate;
mod kills;
mod lost;
mod providers;
mod rounds;

use anyhow::Result;
use millrace_test_kit::minio::Minio;
use millrace_test_kit::nodes::Nodes;

async fn minio() -> Result<Minio> {
    Minio::start_in(&std::env::temp_dir()).await
}

/// Starts the brokers, and waits until all shards have their replicas.
async fn start(mut nodes: Nodes) -> Result<Nodes> {
    nodes.start_all().await?;
    nodes.whole().await?;
    Ok(nodes)
}
