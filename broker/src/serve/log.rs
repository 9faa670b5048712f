//! The log of a node, on stderr: text on a terminal, otherwise JSON lines. `MILLRACE_LOG` or
//! `RUST_LOG` sets the filter; the default is `info`. The filter can be changed while the node
//! runs.
//!
//! The audit log goes to stdout, always as JSON lines, and no filter applies to it. A reader of
//! either that stalls does not stop the node.

mod outlet;

use std::env::{self, VarError};
use std::io::{self, IsTerminal as _};
use std::sync::Arc;

use millrace_crds::log_filter;
use tracing::{Metadata, Subscriber};
use tracing_subscriber::filter::{FilterExt as _, filter_fn};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, fmt, registry};

use outlet::Outlet;

/// Millrace's own variable. An invalid filter is an error.
const MILLRACE_LOG: &str = "MILLRACE_LOG";
/// The variable that many Rust programs use. It may be set for another program, so an invalid
/// filter only causes a warning, and the default is used.
const RUST_LOG: &str = "RUST_LOG";

/// Target of the lines of the audit log.
const AUDIT: &str = "audit";

/// Format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum LogFormat {
    /// Text on a terminal, JSON otherwise
    Auto,
    /// Plain text
    Text,
    /// One JSON object per line
    Json,
}

/// Changes the filter of this process's log.
pub(super) struct Filter(Box<dyn Fn(EnvFilter) + Send + Sync>);

impl Filter {
    fn of<S: 'static>(handle: Handle<EnvFilter, S>) -> Self {
        Self(Box::new(move |filter| {
            // Fails only if the log does not exist any more.
            handle.reload(filter).ok();
        }))
    }

    /// Replaces the filter. `text` has the same format as `MILLRACE_LOG`.
    ///
    /// # Errors
    /// When the filter is invalid; the old one stays in use.
    pub(super) fn set(&self, text: &str) -> Result<(), String> {
        (self.0)(parse(text)?);
        Ok(())
    }
}

fn parse(text: &str) -> Result<EnvFilter, String> {
    let directives = log_filter(text).map_err(|error| error.to_string())?;
    EnvFilter::try_new(directives).map_err(|error| error.to_string())
}

/// The filter in an environment variable, if it is set.
fn of_variable(name: &str) -> Result<Option<EnvFilter>, String> {
    let filter = match env::var(name) {
        Ok(text) => parse(&text),
        Err(VarError::NotPresent) => return Ok(None),
        Err(error @ VarError::NotUnicode(_)) => Err(error.to_string()),
    };
    match filter {
        Ok(filter) => Ok(Some(filter)),
        Err(why) => Err(format!("{name} cannot be read: {why}")),
    }
}

/// Starts the log of this process.
///
/// # Errors
/// When the environment has an invalid filter.
pub(super) fn start(format: LogFormat, default_filter: &str) -> Result<Filter, String> {
    let (filter, ignored) = match of_variable(MILLRACE_LOG)? {
        Some(filter) => (Some(filter), None),
        None => match of_variable(RUST_LOG) {
            Ok(filter) => (filter, None),
            Err(why) => (None, Some(why)),
        },
    };
    let filter = filter.map_or_else(|| parse(default_filter), Ok)?;
    let terminal = io::stderr().is_terminal();
    let json = match format {
        LogFormat::Auto => !terminal,
        LogFormat::Text => false,
        LogFormat::Json => true,
    };
    let no_thread = |error| format!("cannot start a thread for the log: {error}");
    let stderr = Outlet::start(io::stderr(), if json { json_gap } else { text_gap });
    let stdout = Outlet::start(io::stdout(), audit_gap).map_err(no_thread)?;
    let log = fmt::layer().with_writer(stderr.map_err(no_thread)?);
    let log = match json {
        true => log.json().flatten_event(true).boxed(),
        false => log.with_ansi(terminal).with_target(false).boxed(),
    };
    let (filter, handle) = reload::Layer::new(filter);
    let log = log.with_filter(filter.and(filter_fn(|line| !is_audit(line))));
    // Fails only if the process already has a log, which then stays in use.
    registry().with(log).with(audit(stdout)).try_init().ok();
    let filter = Filter::of(handle);
    if let Some(why) = ignored {
        tracing::warn!(why, "the log is written as by default");
    }
    Ok(filter)
}

fn is_audit(line: &Metadata<'_>) -> bool {
    line.target() == AUDIT
}

fn audit<S: Subscriber + for<'a> LookupSpan<'a>>(stdout: Arc<Outlet>) -> impl Layer<S> {
    let log = fmt::layer().json().flatten_event(true);
    log.with_writer(stdout).with_filter(filter_fn(is_audit))
}

/// The message of the line that stands for dropped ones.
const GAP: &str = "lines were dropped because the log was not read";

fn text_gap(lines: u64) -> String {
    format!("WARN {GAP} lines={lines}\n")
}

fn json_gap(lines: u64) -> String {
    gap_for("millrace", lines)
}

fn audit_gap(lines: u64) -> String {
    gap_for(AUDIT, lines)
}

fn gap_for(target: &str, lines: u64) -> String {
    let line =
        serde_json::json!({"level": "WARN", "message": GAP, "lines": lines, "target": target});
    format!("{line}\n")
}
