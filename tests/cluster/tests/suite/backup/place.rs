//! Where a test keeps its backups, and the commands that use that place.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use millrace_client::timestamp;
use millrace_proto::v1::BackupRun;
use millrace_test_kit::broker::{Broker, Node};
use millrace_test_kit::minio::{BUCKET, CREDENTIALS, REGION};
use millrace_test_kit::program::{self, Said};
use millrace_test_kit::wait::until;
use serde_json::Value;

use super::traffic::LIMIT;

/// A directory, or a prefix in a bucket on loopback.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) url: String,
    pub(super) endpoint: Option<String>,
    /// Credentials for a provider other than S3.
    pub(super) login: Option<(&'static str, String)>,
}

/// A backup that has succeeded.
#[derive(Clone, Debug)]
pub(super) struct Taken {
    pub(super) name: String,
    pub(super) moment: SystemTime,
    pub(super) run: BackupRun,
}

impl Place {
    pub(super) fn of_directory(path: &Path) -> Self {
        let url = path.display().to_string();
        Self {
            url,
            endpoint: None,
            login: None,
        }
    }

    pub(super) fn of_s3(server: SocketAddr, prefix: &str) -> Self {
        Self {
            url: format!("s3://{BUCKET}/{prefix}"),
            endpoint: Some(format!("http://{server}")),
            login: None,
        }
    }

    /// The command `backup create`, with further options.
    pub(super) fn create(&self, broker: &Broker, options: &str) -> Result<Command> {
        let control = broker.addresses().control;
        self.command(&format!("create --control http://{control} {options} --to"))
    }

    pub(super) async fn back_up(&self, broker: &Broker, options: &str) -> Result<Taken> {
        let said = program::run(self.create(broker, options)?, "").await?;
        Taken::of(&said, broker).await
    }

    /// Runs a verb of `millrace backup` that needs no broker.
    pub(super) async fn run(&self, line: &str) -> Result<Said> {
        program::run(self.command(&format!("{line} --from"))?, "").await
    }

    pub(super) async fn succeed(&self, line: &str) -> Result<String> {
        let said = self.run(line).await?;
        ensure!(said.code == Some(0), "backup {line}: {said:?}");
        Ok(said.lines.join("\n"))
    }

    /// The names of the backups, the oldest first.
    pub(super) async fn list(&self) -> Result<Vec<String>> {
        let listed: Vec<Value> = serde_json::from_str(&self.succeed("list --json").await?)?;
        let name = |backup: &Value| Some(backup["name"].as_str()?.to_owned());
        listed
            .iter()
            .map(name)
            .collect::<Option<_>>()
            .context("a backup has no name")
    }

    /// Lets a node restore a backup when it starts.
    pub(super) fn restore_on(&self, node: &mut Node, backup: &str) {
        node.set(["--restore-from", &self.url]);
        node.set(["--restore-backup", backup]);
        if let Some((name, value)) = &self.login {
            node.set_variable([name, value]);
        }
        if let Some(endpoint) = &self.endpoint {
            node.set(["--restore-endpoint", endpoint]);
            node.set(["--restore-region", REGION]);
            for variable in CREDENTIALS {
                node.set_variable(variable);
            }
        }
    }

    /// The line ends with the option that takes the URL.
    fn command(&self, line: &str) -> Result<Command> {
        let mut command = program::command(&format!("backup {line}"))?;
        command
            .arg(&self.url)
            .env_remove("AWS_ENDPOINT_URL")
            .env_remove("AWS_REGION")
            .env_remove("AZURE_STORAGE_KEY")
            .envs(self.login.clone());
        if let Some(endpoint) = &self.endpoint {
            command.args(["--endpoint", endpoint]);
            command.envs(CREDENTIALS.map(|[name, value]| (name, value)));
        }
        Ok(command)
    }
}

impl Taken {
    /// The backup that `backup create` has printed, as the broker's status has it.
    pub(super) async fn of(said: &Said, broker: &Broker) -> Result<Self> {
        ensure!(said.code == Some(0), "backup create: {said:?}");
        let (name, control) = (said.lines.concat(), broker.control("")?);
        let what = format!("{name} in the status");
        let run = until(&what, LIMIT, async || {
            let series = control.backup_status().await?.series.into_iter();
            Ok(series
                .filter_map(|it| it.last_success)
                .find(|run| run.backup == name))
        });
        let run = run.await?;
        let moment = timestamp(Some(run.moment.context("the backup has no moment")?));
        Ok(Self { name, moment, run })
    }
}
