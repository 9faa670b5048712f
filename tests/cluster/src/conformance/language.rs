//! The clients in different languages, and how their drivers are built and started.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use clap::ValueEnum;
use millrace_test_kit::program;
use serde::Deserialize;

use crate::python::Environment;
use crate::{cache, java, npm};

/// A client, by its language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, ValueEnum)]
#[serde(rename_all = "camelCase")]
pub enum Language {
    /// `broker/client`
    Rust,
    /// `proto/clients/python`
    Python,
    /// `proto/clients/go`
    Go,
    /// `proto/clients/node`
    Node,
    /// `proto/clients/java`
    Java,
}

impl fmt::Display for Language {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Rust => "rust",
            Self::Python => "python",
            Self::Go => "go",
            Self::Node => "node",
            Self::Java => "java",
        })
    }
}

/// A driver that has been built.
#[derive(Clone, Debug)]
pub struct Program {
    path: PathBuf,
    arguments: Vec<OsString>,
    environment: Vec<(&'static str, OsString)>,
}

impl Program {
    fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            arguments: Vec::new(),
            environment: Vec::new(),
        }
    }

    /// Command line that starts the driver.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments);
        command.envs(self.environment.iter().cloned());
        command
    }
}

impl Language {
    /// Builds the driver.
    ///
    /// # Errors
    /// If the build fails.
    pub async fn program(self) -> Result<Program> {
        let clients = super::folder().join("..");
        match self {
            Self::Rust => Ok(Program::new(program::workspace_binary("millrace-conform")?)),
            Self::Python => {
                let folder = clients.join("python");
                Ok(Program {
                    arguments: vec![folder.join("conform.py").into()],
                    environment: vec![
                        ("PYTHONPATH", folder.join("src").into()),
                        ("PYTHONDONTWRITEBYTECODE", "1".into()),
                    ],
                    ..Program::new(Environment::Default.interpreter().await?)
                })
            }
            Self::Go => {
                let build = async |folder: &Path| {
                    let mut go = Command::new("go");
                    go.current_dir(clients.join("go")).args(["build", "-o"]);
                    go.arg(folder).arg("./cmd/conform");
                    program::succeed(go).await
                };
                let folder = cache::prepared("go-conform", &["proto/clients/go"], build).await?;
                Ok(Program::new(folder.join("conform")))
            }
            Self::Node => Ok(Program {
                arguments: vec![npm::client().await?.join("build/test/conform.js").into()],
                ..Program::new("node")
            }),
            Self::Java => {
                let folder = java::client().await?;
                let parts = ["test-classes", "classes", "dependency/*"];
                let paths = parts.map(|part| folder.join(part));
                Ok(Program {
                    arguments: vec![
                        "-cp".into(),
                        std::env::join_paths(paths)?,
                        "dev.millrace.conform.Conform".into(),
                    ],
                    ..Program::new("java")
                })
            }
        }
    }
}
