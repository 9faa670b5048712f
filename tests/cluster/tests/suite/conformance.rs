//! The scenarios of the conformance suite that each client has to pass on every change. The others
//! run in `cargo xtask test --long clients`.

use anyhow::Result;
use millrace_cluster_tests::conformance::language::Language;
use millrace_cluster_tests::conformance::on_each_change;

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_conforms() -> Result<()> {
    on_each_change(Language::Rust).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_python_client_conforms() -> Result<()> {
    on_each_change(Language::Python).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_go_client_conforms() -> Result<()> {
    on_each_change(Language::Go).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_node_client_conforms() -> Result<()> {
    on_each_change(Language::Node).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_java_client_conforms() -> Result<()> {
    on_each_change(Language::Java).await
}
