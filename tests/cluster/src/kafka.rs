//! Kafka's own tools, and the broker that Kafka's clients are tested against.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::Result;
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::ports;

use crate::{cache, java};

/// Environment variable with the address of one broker of Apache Kafka. If it is set, the tests
/// that use a [`KafkaBroker`] run against that broker, as a control.
pub const CONTROL_ENV: &str = "MILLRACE_KAFKA_CONTROL";

/// One broker on which clients may create topics: Millrace, or the control.
#[derive(Debug)]
pub struct KafkaBroker {
    /// The value for `bootstrap.servers`.
    pub address: String,
    /// `None` for the control.
    own: Option<(Broker, Node)>,
}

impl KafkaBroker {
    /// Starts Millrace, unless there is a control.
    ///
    /// # Errors
    /// When the broker does not start.
    pub async fn start() -> Result<Self> {
        if let Ok(address) = std::env::var(CONTROL_ENV) {
            return Ok(Self { address, own: None });
        }
        Self::millrace().await
    }

    /// Starts Millrace, also if there is a control.
    ///
    /// # Errors
    /// When the broker does not start.
    pub async fn millrace() -> Result<Self> {
        let address = ports::free()?.to_string();
        let mut node = Node::new("")?.with(["--client-objects", "1000"]);
        node.set(["--kafka-listen", &address]);
        let own = Some((node.start().await?, node));
        Ok(Self { address, own })
    }

    /// True for Apache Kafka.
    #[must_use]
    pub const fn is_control(&self) -> bool {
        self.own.is_none()
    }

    /// Stops Millrace, and leaves the control running.
    ///
    /// # Errors
    /// When the broker has ended by itself, or does not end cleanly.
    pub async fn stop(self) -> Result<()> {
        match self.own {
            Some((broker, _node)) => broker.stop().await,
            None => Ok(()),
        }
    }
}

/// A name for a topic or group that no earlier run against the control has used.
#[must_use]
pub fn unique(name: &str) -> String {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{name}-{}", now.as_millis())
}

/// Path of a file in `tests/cluster/kafka`.
#[must_use]
pub fn source(name: &str) -> PathBuf {
    cache::source("tests/cluster/kafka").join(name)
}

/// The command `java` with the libraries that `tests/cluster/kafka/PROJECT/pom.xml` names.
///
/// # Errors
/// When they cannot be fetched.
pub async fn java_with(project: &str) -> Result<Command> {
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
    java.arg(libraries(project).await?.join("*"));
    Ok(java)
}

/// The directory with the jars that `tests/cluster/kafka/PROJECT/pom.xml` names.
///
/// # Errors
/// When they cannot be fetched.
pub async fn libraries(project: &str) -> Result<PathBuf> {
    let pom = format!("tests/cluster/kafka/{project}/pom.xml");
    let install = async |folder: &Path| {
        fs::copy(cache::source(&pom), folder.join("pom.xml"))?;
        java::maven(folder, "dependency:copy-dependencies -DoutputDirectory=lib").await
    };
    let folder = cache::prepared(&format!("kafka-{project}"), &[&pom], install).await?;
    Ok(folder.join("lib"))
}

/// Runs a class below `org.apache.kafka.tools`. `line` is its name and its arguments, separated by
/// spaces.
///
/// # Errors
/// When the tools cannot be fetched.
pub async fn tool(line: &str) -> Result<Command> {
    let mut java = java_with("tools").await?;
    java.args(format!("org.apache.kafka.tools.{line}").split_whitespace());
    Ok(java)
}
