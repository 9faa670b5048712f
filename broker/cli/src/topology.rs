//! `millrace topology check`: validates topology and access files without a cluster.

mod access;

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use millrace_crds::Report;
use millrace_crds::access::AccessFile;
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::{output, tell};

/// Commands for topology files.
#[derive(Debug, clap::Subcommand)]
pub enum TopologyVerb {
    /// Check files as a cluster would, without a cluster
    #[command(after_help = EXIT_CODES)]
    Check(Args),
}

const EXIT_CODES: &str = "\
Exit codes:
  0  every document is valid; there may be warnings
  1  a document is invalid, or a file cannot be read
  2  wrong usage";

/// How to print the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ReportFormat {
    /// One error or warning per line
    #[value(alias = "table")]
    Text,
    /// JSON: errors, warnings, and the resources with their defaults filled in
    Json,
}

/// Options of `millrace topology check`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// YAML or JSON files with Queue, Topic, QueuePolicy, BrokerCluster, BrokerBackup and
    /// ClusterLink resources, also in a List, or access files for `serve --auth`; - reads stdin
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Namespace of resources that name none
    #[arg(short, long, env = "MILLRACE_NAMESPACE", default_value = "default")]
    namespace: String,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: ReportFormat,
}

/// Runs a command for topology files.
pub fn run(verb: TopologyVerb) -> Result<(), Failure> {
    let TopologyVerb::Check(args) = verb;
    let mut is_accepted = true;
    let mut verdicts = Vec::new();
    for file in &args.files {
        let name = file.display().to_string();
        let text = read(file).map_err(|error| Failure::local(&name, &error))?;
        let is_access = AccessFile::is_meant(&text);
        let report = match is_access {
            true => access::check(&text, file),
            false => millrace_crds::check(&text, &args.namespace),
        };
        is_accepted &= report.is_accepted();
        match args.output {
            ReportFormat::Text if is_access => {
                tell_problems(&name, &report);
                if report.is_accepted() {
                    output::text(&format!("{name}: a valid access file"))?;
                }
            }
            ReportFormat::Text => print(&name, &report)?,
            ReportFormat::Json => verdicts.push(value(&name, &report)),
        }
    }
    if args.output == ReportFormat::Json {
        output::text(&format!("{:#}", Value::Array(verdicts)))?;
    }
    if is_accepted {
        Ok(())
    } else {
        Err(Failure::refused())
    }
}

pub(crate) fn read(file: &Path) -> io::Result<String> {
    let bytes = if file.as_os_str() == "-" {
        let mut bytes = Vec::new();
        io::stdin().lock().read_to_end(&mut bytes)?;
        bytes
    } else {
        std::fs::read(file)?
    };
    millrace_crds::decode(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Prints errors and warnings to stderr, and a summary of valid files to stdout.
pub(crate) fn print(name: &str, report: &Report) -> Result<(), Failure> {
    tell_problems(name, report);
    if report.is_accepted() {
        let count = report.objects.len();
        output::text(&format!("{name}: {count} resources, all valid"))?;
    }
    Ok(())
}

/// Prints errors and warnings in the format of compilers.
fn tell_problems(name: &str, report: &Report) {
    for (kind, problems) in [("error", &report.errors), ("warning", &report.warnings)] {
        for problem in problems {
            let (line, object) = (problem.line, &problem.object);
            let place = match (object.as_str(), problem.field.as_str()) {
                ("", field) => field.to_owned(),
                (object, "") => object.to_owned(),
                (object, field) => format!("{object}: {field}"),
            };
            let place = if place.is_empty() {
                place
            } else {
                format!("{place}: ")
            };
            tell::line(format_args!(
                "{name}:{line}: {kind}: {place}{}",
                problem.message
            ));
        }
    }
}

fn value(name: &str, report: &Report) -> Value {
    let problems = |problems: &[millrace_crds::Problem]| -> Value {
        let value = |problem: &millrace_crds::Problem| {
            json!({
                "line": problem.line,
                "object": problem.object,
                "field": problem.field,
                "message": problem.message,
            })
        };
        problems.iter().map(value).collect()
    };
    json!({
        "file": name,
        "accepted": report.is_accepted(),
        "errors": problems(&report.errors),
        "warnings": problems(&report.warnings),
        "resources": report.objects,
    })
}
