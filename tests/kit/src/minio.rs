//! Runs MinIO on loopback as the S3 of a test, with one bucket. The program `minio` has to be on
//! the `PATH`, where `cargo xtask` puts it.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::ports;
use crate::process::Process;
use crate::wait::until;

/// Name of the bucket.
pub const BUCKET: &str = "backups";
/// Id of the access key.
pub const KEY_ID: &str = "millrace-tests";
/// The secret access key.
pub const SECRET: &str = "never-in-a-log";
/// The server's region, which is also the default of clients.
pub const REGION: &str = "us-east-1";
/// The variables that give a command or a broker the access key.
pub const CREDENTIALS: [[&str; 2]; 3] = [
    ["AWS_ACCESS_KEY_ID", KEY_ID],
    ["AWS_SECRET_ACCESS_KEY", SECRET],
    ["AWS_SESSION_TOKEN", ""],
];

/// Time limit for a start, on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(120);

/// A server and its objects. Dropping it kills the process and deletes them.
#[derive(Debug)]
pub struct Minio {
    process: Option<Process>,
    dir: TempDir,
    address: SocketAddr,
}

impl Minio {
    /// Starts a server with its files below this directory, and waits until it serves.
    ///
    /// # Errors
    /// When the program is missing, or ends.
    pub async fn start_in(parent: &Path) -> Result<Self> {
        let dir = TempDir::with_prefix_in("millrace-minio-", parent)?;
        // On a single drive, each directory is a bucket.
        fs::create_dir_all(dir.path().join("data").join(BUCKET))?;
        let (process, address) = (None, ports::free()?);
        let mut minio = Self {
            process,
            dir,
            address,
        };
        minio.restart().await?;
        Ok(minio)
    }

    /// Where it listens, without TLS.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Kills the process.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the process if it runs, and starts one with the same objects and address.
    ///
    /// # Errors
    /// When the program is missing, or ends.
    pub async fn restart(&mut self) -> Result<()> {
        self.kill();
        let (address, log) = (self.address, self.dir.path().join("log"));
        let mut command = Command::new("minio");
        command.arg("server").arg(self.dir.path().join("data"));
        command.args(["--quiet", "--address", &address.to_string()]);
        command.env_clear().env("HOME", self.dir.path());
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.envs([
            ("MINIO_ROOT_USER", KEY_ID),
            ("MINIO_ROOT_PASSWORD", SECRET),
            ("MINIO_SITE_REGION", REGION),
            // It would ask its makers' servers, and open a second port.
            ("MINIO_UPDATE", "off"),
            ("MINIO_CALLHOME_ENABLE", "off"),
            ("MINIO_BROWSER", "off"),
        ]);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?);
        let process = Process::spawn(&mut command).context("MinIO has to be on the PATH")?;
        let process = self.process.insert(process);
        until("MinIO to serve", START_LIMIT, async || {
            if let Some(status) = process.try_wait()? {
                bail!("MinIO ended with {status}:\n{}", fs::read_to_string(&log)?);
            }
            Ok(is_healthy(address).await.unwrap_or(false).then_some(()))
        })
        .await
    }
}

async fn is_healthy(address: SocketAddr) -> Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    let request = "GET /minio/health/cluster HTTP/1.1\r\nHost: minio\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer.starts_with("HTTP/1.1 200"))
}
