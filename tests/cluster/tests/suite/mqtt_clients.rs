//! The scenarios through MQTT with libraries other than paho-mqtt. They run in `cargo xtask test
//! --long mqtt`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use millrace_cluster_tests::{cache, java, npm};
use millrace_test_kit::broker::Node;
use millrace_test_kit::{ports, program};

use crate::fronts::mqtt::client::{Library, UNKNOWN};

const FOLDER: &str = "tests/cluster/mqtt";

fn source(name: &str) -> PathBuf {
    cache::source(FOLDER).join(name)
}

/// Defines a module with the scenarios for a library.
macro_rules! with_library {
    ($module:ident, $library:ident) => {
        mod $module {
            use crate::fronts::mqtt::{Mqtt, lasting};

            millrace_test_kit::scenarios!(Mqtt<super::$library>);

            #[tokio::test(flavor = "multi_thread")]
            async fn a_lasting_session_gets_each_message_once() -> anyhow::Result<()> {
                lasting::gets_each_message_once_while_nodes_die::<super::$library>().await
            }
        }
    };
}

with_library!(hivemq_java_client, HiveMq);
with_library!(paho_golang, PahoGo);
with_library!(javascript_in_chromium, MqttJs);

struct HiveMq;

impl Library for HiveMq {
    async fn program() -> Result<Command> {
        let build = async |folder: &Path| {
            fs::copy(source("java/pom.xml"), folder.join("pom.xml"))?;
            let goal = "dependency:copy-dependencies -DoutputDirectory=dependency";
            java::maven(folder, goal).await?;
            let mut javac = Command::new("javac");
            javac
                .current_dir(folder)
                .args(["-cp", "dependency/*", "-d", "classes"]);
            javac.arg(source("java/Driver.java"));
            program::succeed(javac).await
        };
        let folder = cache::prepared("mqtt-java", &[&format!("{FOLDER}/java")], build).await?;
        let classes = format!("{0}/classes:{0}/dependency/*", folder.display());
        let mut driver = Command::new("java");
        driver.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
        driver.args([&classes, "Driver"]);
        Ok(driver)
    }
}

struct PahoGo;

impl Library for PahoGo {
    async fn program() -> Result<Command> {
        let build = async |folder: &Path| {
            let mut go = Command::new("go");
            go.current_dir(source("go"));
            go.args(["build", "-buildvcs=false", "-o"]);
            go.arg(folder.join("driver")).arg(".");
            program::succeed(go).await
        };
        let folder = cache::prepared("mqtt-go", &[&format!("{FOLDER}/go")], build).await?;
        Ok(Command::new(folder.join("driver")))
    }
}

struct MqttJs;

impl Library for MqttJs {
    const HOLDS_MESSAGES: bool = false;

    async fn program() -> Result<Command> {
        let install = async |folder: &Path| {
            // Node searches packages beside the program.
            for name in ["driver.js", "page.js", "package.json", "package-lock.json"] {
                fs::copy(source("browser").join(name), folder.join(name))?;
            }
            program::succeed(npm::command(folder, "ci --ignore-scripts")).await
        };
        let sources = format!("{FOLDER}/browser");
        let folder = cache::prepared("mqtt-browser", &[&sources], install).await?;
        let mut driver = Command::new("node");
        driver.arg(folder.join("driver.js"));
        Ok(driver)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn javascript_in_chromium_connects_only_from_an_allowed_origin() -> Result<()> {
    let (address, allowed, foreign) = (ports::free()?, ports::free()?, ports::free()?);
    let mut node = Node::new("")?.with(["--mqtt-listen", &address.to_string()]);
    node.set(["--mqtt-allowed-origins", &format!("http://{allowed}")]);
    let broker = node.start().await?;

    for (page, connack, console) in [(allowed, 0, ""), (foreign, UNKNOWN, "code: 403")] {
        let mut driver = MqttJs::program().await?;
        driver.args([&address.port().to_string(), "page", "0"]);
        driver.env("PAGE_PORT", page.port().to_string());
        let said = program::run(driver, "{\"command\": \"connect\"}\n").await?;
        assert_eq!(said.lines, [connack.to_string()], "{}", said.stderr);
        assert!(said.stderr.contains(console), "{}", said.stderr);
    }
    broker.stop().await
}
