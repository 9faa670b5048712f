//! Writes messages to stdout, one on each line, and flushes each, so that a pipe gets it at once.
//! When the reader closes the pipe, as `head` does, the command ends without an error.

use std::io::{self, Write as _};

use clap::{Arg, ArgAction, Command, ValueEnum};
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
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct TableOrJson {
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
    #[arg(long)]
    json: bool,
}

impl TableOrJson {
    /// Whether JSON was chosen.
    #[must_use]
    pub const fn is_json(&self) -> bool {
        self.json || matches!(self.output, ListFormat::Json)
    }

    /// Prints a result as JSON or as text.
    ///
    /// # Errors
    /// When stdout cannot be written.
    pub fn print(&self, json: &Value, table: &str) -> Result<(), Failure> {
        match self.is_json() {
            true => text(&format!("{json:#}")),
            false if table.is_empty() => Ok(()),
            false => text(table),
        }
    }

    /// Prints the result of a command whose only text for people is a note on stderr.
    pub(crate) fn result(&self, json: &Value) -> Result<(), Failure> {
        self.print(json, "")
    }
}

/// Options that choose between YAML and JSON.
#[derive(Debug, clap::Args)]
pub(crate) struct YamlOrJson {
    /// Output format
    #[arg(short, long, value_enum, default_value = "yaml")]
    output: ResourceFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ResourceFormat {
    /// A document for each resource
    Yaml,
    /// A List, as `kubectl get -o json` writes it
    Json,
}

impl YamlOrJson {
    /// Prints Kubernetes resources.
    pub(crate) fn resources(&self, items: &[Value]) -> Result<(), Failure> {
        if self.output == ResourceFormat::Json {
            let list = serde_json::json!({"apiVersion": "v1", "kind": "List", "items": items});
            return self.document(&list);
        }
        let texts: Result<Vec<String>, _> = items.iter().map(millrace_crds::to_yaml).collect();
        match texts.map_err(Failure::failed)?.as_slice() {
            [] => Ok(()),
            texts => text(&texts.join("---\n")),
        }
    }

    pub(crate) fn document(&self, document: &Value) -> Result<(), Failure> {
        text(&match self.output {
            ResourceFormat::Yaml => millrace_crds::to_yaml(document).map_err(Failure::failed)?,
            ResourceFormat::Json => format!("{document:#}"),
        })
    }
}

/// Lets every command that has `--output` or `--format` take `-o`, `--output`, `--format` and
/// `--json`. In a command with both, `--format` is that of the input.
pub(crate) fn with_spellings(command: Command) -> Command {
    let command = command.mut_subcommands(with_spellings);
    let has = |id: &str| command.get_arguments().any(|arg| arg.get_id() == id);
    let (id, alias) = match (has("output"), has("format")) {
        (true, false) => ("output", "format"),
        (false, true) => ("format", "output"),
        _ => return command,
    };
    let json = Arg::new("json").long("json").help("The same as -o json");
    let json = json.action(ArgAction::SetTrue).conflicts_with(id);
    let json = (!has("json")).then_some(json);
    let spelled = |arg: Arg| match arg.get_id() == id {
        true => (arg.short('o').alias(alias)).default_value_if("json", "true", "json"),
        false => arg,
    };
    command.mut_args(spelled).args(json)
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
