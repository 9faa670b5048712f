//! Finds the binary `millrace`, and runs its commands.

use std::env;
use std::io::{self, Read, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context as _, Result, bail};
use tokio::task::spawn_blocking;

use crate::process::Process;

/// Environment variable with the path of the binary. Without it, the binary beside the tests
/// is used as it is.
pub const BINARY_ENV: &str = "MILLRACE_BIN";

/// The binary under test.
///
/// # Errors
/// When it is not there.
pub fn path() -> Result<&'static Path> {
    static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let found = BINARY.get_or_init(|| find().map_err(|error| format!("{error:#}")));
    match found {
        Ok(path) => Ok(path),
        Err(error) => bail!("{error}"),
    }
}

fn find() -> Result<PathBuf> {
    if let Some(path) = env::var_os(BINARY_ENV) {
        // Make the path absolute, because a test may change its directory.
        return Path::new(&path)
            .canonicalize()
            .with_context(|| format!("{BINARY_ENV} is {}", Path::new(&path).display()));
    }
    workspace_binary("millrace").with_context(|| {
        format!("run `cargo build --workspace --bin millrace` first, or set {BINARY_ENV}")
    })
}

/// Path of a binary of the workspace that was built together with this one.
///
/// # Errors
/// When the binary is not there.
pub fn workspace_binary(name: &str) -> Result<PathBuf> {
    // Tests are in `build/PACKAGE/HASH/out`, below the directory of the binaries.
    let own = env::current_exe()?;
    let mut places = own.ancestors().skip(1).take(5).map(|dir| dir.join(name));
    places
        .find(|path| path.is_file())
        .with_context(|| format!("no {name} beside {}", own.display()))
}

/// Creates a command with the arguments in `line`, which are separated by spaces.
///
/// # Errors
/// When the binary is not there.
pub fn command(line: &str) -> Result<Command> {
    Ok(command_of(path()?, line))
}

/// Like [`command`], for another binary than the one under test.
#[must_use]
pub fn command_of(binary: &Path, line: &str) -> Command {
    let mut command = Command::new(binary);
    command.args(line.split_whitespace());
    // Settings in the caller's shell must not affect the tests.
    for name in ["MILLRACE_SERVER", "MILLRACE_NAMESPACE", "RUST_LOG"] {
        command.env_remove(name);
    }
    command
}

/// Result of a program that has ended.
#[derive(Debug)]
pub struct Said {
    /// Its exit code; `None` when a signal ended it.
    pub code: Option<i32>,
    /// Lines of stdout.
    pub lines: Vec<String>,
    /// Text of stderr.
    pub stderr: String,
}

/// Runs a command with this stdin, and waits for its end. Dropping the future kills the process.
///
/// # Errors
/// When it cannot be started.
pub async fn run(mut command: Command, stdin: &str) -> Result<Said> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = Process::spawn(&mut command)?;
    let mut input = child.stdin.take().context("stdin is piped")?;
    let stdout = child.stdout.take().context("stdout is piped")?;
    let stderr = child.stderr.take().context("stderr is piped")?;
    let stdin = stdin.to_owned();
    let writer = spawn_blocking(move || input.write_all(stdin.as_bytes()));
    let stdout = spawn_blocking(move || read_all(stdout));
    let stderr = spawn_blocking(move || read_all(stderr));
    let stdout = stdout.await??;
    let stderr = stderr.await??;
    let status = child.ended().await?;
    // Writing fails if the program ends before it has read everything.
    drop(writer.await);
    let stdout = str::from_utf8(&stdout)
        .with_context(|| format!("stdout is no text: {}", String::from_utf8_lossy(&stdout)))?;
    Ok(Said {
        code: status.code(),
        lines: stdout.lines().map(str::to_owned).collect(),
        stderr: String::from_utf8_lossy(&stderr).into_owned(),
    })
}

/// Runs a command to its end.
///
/// # Errors
/// When it fails. The error has its output.
pub async fn succeed(command: Command) -> Result<()> {
    let shown = format!("{command:?}");
    let said = run(command, "").await?;
    if said.code != Some(0) {
        bail!("{shown}\n{}\n{}", said.lines.join("\n"), said.stderr);
    }
    Ok(())
}

fn read_all(mut pipe: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    pipe.read_to_end(&mut bytes)?;
    Ok(bytes)
}
