//! The scenarios through AMQP 0-9-1, with clients other than pika. They run in `cargo xtask test
//! --long rabbitmq`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::{cache, npm};
use millrace_test_kit::broker::Node;
use millrace_test_kit::{ports, program};

const FOLDER: &str = "tests/cluster/rabbitmq";

fn source(name: &str) -> PathBuf {
    cache::source(FOLDER).join(name)
}

/// Defines a module with the scenarios, for the driver that a function prepares.
macro_rules! with_driver {
    ($module:ident, $driver:ident) => {
        mod $module {
            use millrace_test_kit::broker::Node;
            use millrace_test_kit::fronts::{Connection, Front, Habits, Subprocess};

            use crate::fronts::amqp::Amqp;

            millrace_test_kit::scenarios!(Client);

            struct Client;

            impl Front for Client {
                type Driver = Subprocess;

                const HABITS: Habits = Amqp::HABITS;

                fn listen(node: &mut Node, address: std::net::SocketAddr) {
                    Amqp::listen(node, address);
                }

                async fn connect(connection: &Connection) -> anyhow::Result<Subprocess> {
                    let mut driver = super::$driver().await?;
                    driver.arg(connection.service.port().to_string());
                    driver.args(&connection.token_file);
                    Subprocess::start(driver)
                }
            }
        }
    };
}

with_driver!(amqplib_for_javascript, node_driver);
with_driver!(amqp091_go, go_driver);
with_driver!(java_client, java_driver);

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_over_ten_thousand_queues_holds_up_no_client() -> Result<()> {
    let addresses = [ports::free()?, ports::free()?];
    let mut node = Node::new("")?.with(["--client-objects", "20000"]);
    node.set(["--amqp-listen", &addresses[0].to_string()]);
    node.set(["--rabbithttp-listen", &addresses[1].to_string()]);
    let _broker = node.start().await?;
    program::succeed(crate::amqp::pika("policies_many.py", &addresses).await?).await
}

async fn node_driver() -> Result<Command> {
    let install = async |folder: &Path| {
        // Node searches packages beside the program.
        for name in ["driver.js", "package.json", "package-lock.json"] {
            fs::copy(source("node").join(name), folder.join(name))?;
        }
        program::succeed(npm::command(folder, "ci --ignore-scripts")).await
    };
    let folder = cache::prepared("rabbitmq-node", &[&format!("{FOLDER}/node")], install).await?;
    let mut driver = Command::new("node");
    driver.arg(folder.join("driver.js"));
    Ok(driver)
}

async fn go_driver() -> Result<Command> {
    let build = async |folder: &Path| {
        let mut go = Command::new("go");
        go.current_dir(source("go"));
        go.args(["build", "-o"]).arg(folder.join("driver")).arg(".");
        program::succeed(go).await
    };
    let folder = cache::prepared("rabbitmq-go", &[&format!("{FOLDER}/go")], build).await?;
    Ok(Command::new(folder.join("driver")))
}

async fn java_driver() -> Result<Command> {
    let folder = cache::directory()?.join("rabbitmq");
    let _lock = cache::lock("maven").await?;
    let mut install = Command::new(source("install"));
    install.arg(&folder).arg("java");
    program::succeed(install).await?;
    let classes = format!("{0}/java/classes:{0}/java/dependency/*", folder.display());
    let mut driver = Command::new("java");
    driver.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
    driver.args([&classes, "Driver"]);
    Ok(driver)
}
