//! Writes messages to stdout, one on each line, and flushes each, so that a pipe gets it at once.
//! When the reader closes the pipe, as `head` does, the command ends without an error.

use std::io::{self, Write as _};

use clap::ValueEnum;
use serde_json::Value;

use crate::exit::Failure;
use crate::list::ListFormat;
use crate::terminal;

/// How messages are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum MessageFormat {
    /// One JSON object per line: payload, key, subject, headers, offset and more. A payload that is
    /// not UTF-8 is in payload_base64, and a key in key_base64
    Json,
    /// The payload alone, followed by a line end
    Raw,
}

/// Options that choose between a table and JSON.
#[derive(Debug, clap::Args)]
pub(crate) struct TableOrJson {
    /// Output format
    #[arg(
        short,
        long,
        value_enum,
        default_value = "table",
        hide_possible_values = true
    )]
    #[arg(value_name = "table|json")]
    output: ListFormat,
    /// The same as -o json
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

impl TableOrJson {
    pub(crate) const fn is_json(&self) -> bool {
        self.json || matches!(self.output, ListFormat::Json)
    }
}

/// Whether the reader of stdout still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// The line was written.
    There,
    /// The reader has closed the pipe.
    Gone,
}

/// Writes the bytes and a line end.
pub(crate) fn line(bytes: &[u8]) -> Result<Reader, Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout
        .write_all(&terminal::for_stdout(bytes))
        .and_then(|()| stdout.write_all(b"\n"))
        .and_then(|()| stdout.flush());
    match written {
        Ok(()) => Ok(Reader::There),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(Failure::local("cannot write to stdout", &error)),
    }
}

/// Writes a message. `value` is called only for the JSON format.
pub(crate) fn message(
    format: MessageFormat,
    payload: &[u8],
    value: impl FnOnce() -> Value,
) -> Result<Reader, Failure> {
    match format {
        MessageFormat::Json => line(value().to_string().as_bytes()),
        MessageFormat::Raw => line(payload),
    }
}

/// Writes a text with any number of lines.
pub fn text(text: &str) -> Result<(), Failure> {
    line(text.trim_end().as_bytes()).map(drop)
}
