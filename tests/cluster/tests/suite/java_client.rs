//! The project's own client for Java: its compiler's warnings, its formatting and its tests, which
//! start brokers.

use anyhow::Result;
use millrace_cluster_tests::{java, program};

pub(crate) async fn the_java_client_passes_its_linters_and_tests() -> Result<()> {
    let folder = java::client("java-client", &["--activate-profiles", "check"]).await?;
    let mut maven = java::maven(&folder, "verify --activate-profiles check");
    maven.env("MILLRACE_BIN", program::path()?);
    program::succeed(maven).await
}
