//! The conformance suite for clients (`tests/cluster`, `proto/clients/conformance`): one set of
//! scenarios for all languages, against real brokers.

use anyhow::Result;

use crate::house::House;
use crate::machine::Machine;
use crate::needs::Need;
use crate::tally::Tally;

/// The clients, with what each needs.
pub(crate) const LANGUAGES: [(&str, &[Need]); 5] = [
    ("rust", &[]),
    ("python", &[Need::Python]),
    ("go", &[Need::Go]),
    ("node", &[Need::Node]),
    ("java", &[Need::Java]),
];

/// Options of `cargo xtask clients`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Only these clients: rust, python, go, node, java
    #[arg(long, value_name = "NAME,NAME")]
    language: Option<String>,
    /// Only these scenarios of `proto/clients/conformance/scenarios.yaml`.
    #[arg(long, value_name = "NAME,NAME")]
    scenario: Option<String>,
}

impl Options {
    /// All scenarios with one client.
    pub(crate) fn of_language(language: &str) -> Self {
        Self {
            language: Some(language.to_owned()),
            scenario: None,
        }
    }
}

/// Builds the broker and runs the suite.
///
/// # Errors
/// When something does not build or start; a failed scenario is counted, not an error.
pub(crate) fn run(house: &House, options: &Options) -> Result<Tally> {
    for (language, needs) in LANGUAGES {
        let names = options.language.as_deref().unwrap_or(language);
        if names.split(',').any(|name| name == language) {
            let machine = Machine::of(house);
            needs.iter().try_for_each(|need| machine.require(*need))?;
        }
    }
    house.build(&["millrace", "millrace-clients", "millrace-conform"])?;
    let mut command = house.command(house.binary("millrace-clients"));
    command.env("MILLRACE_BIN", house.binary("millrace"));
    for (name, value) in [
        ("--language", &options.language),
        ("--scenario", &options.scenario),
    ] {
        if let Some(value) = value {
            command.args([name, value]);
        }
    }
    Tally::count(&mut command)
}
