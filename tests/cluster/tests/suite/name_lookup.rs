//! Tests that the static program needs none of the host's name service modules.

use std::process::Command;

use anyhow::Result;
use millrace_test_kit::broker::Node;

use crate::given::{self, assert_has};

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_found_whatever_modules_the_host_lists() -> Result<()> {
    let mut node = Node::new(given::TOPOLOGY)?;
    let broker = node.start().await?;
    let settings = node.file("nsswitch.conf");
    std::fs::write(&settings, "hosts: missing [UNAVAIL=return] files\n")?;
    let script = r#"mount --bind "$0" /etc/nsswitch.conf && exec "$1" list --server "$2""#;
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-c", script])
        .arg(settings)
        .arg(std::fs::read_link(format!("/proc/{}/exe", broker.pid()))?)
        .arg(broker.url().replace("127.0.0.1", "localhost"))
        .output()?;
    assert!(output.status.success(), "{output:?}");
    assert_has(&String::from_utf8(output.stdout)?, "orders");
    Ok(())
}
