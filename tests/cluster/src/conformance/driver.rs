//! A driver: a small program in the language of a client. It reads commands from stdin and reports
//! events on stdout, one JSON object per line. The format is described in
//! `proto/clients/conformance/README.md`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::Result;
use millrace_test_kit::piped::Piped;
use serde_json::Value;

use super::books::SharedRecord;
use super::language::Program;

/// A running driver, which is killed when this is dropped.
#[derive(Debug)]
pub(super) struct Driver {
    pub(super) process: Piped,
    /// Commands that never finish. If the driver is replaced, the new one gets them, too.
    pub(super) standing: Vec<Value>,
}

impl Driver {
    /// Starts the program. Its output is recorded and copied to files in the folder.
    pub(super) fn start(
        program: &Program,
        name: &str,
        environment: &BTreeMap<String, String>,
        folder: &Path,
        books: &SharedRecord,
    ) -> Result<Self> {
        let open = |kind| {
            File::options()
                .create(true)
                .append(true)
                .open(folder.join(format!("driver-{name}.{kind}")))
        };
        let (mut said, log) = (open("said")?, open("log")?);
        let mut command = program.command();
        command.envs(environment);
        command.env_remove("MILLRACE_NAMESPACE");
        command.stderr(log);
        let (name, books) = (name.to_owned(), books.clone());
        let process = Piped::start(command, move |line| match line {
            Some(line) => {
                // The copy is for people. The run does not need it.
                drop(writeln!(said, "{line}"));
                books.open().hear(&name, &line);
            }
            None => books.open().fell_silent(&name),
        })?;
        let standing = Vec::new();
        Ok(Self { process, standing })
    }
}
