//! Tests Millrace on a real Kubernetes cluster. `cargo xtask kube` builds and runs this program.
//!
//! It prints a line for each case (`ok`, `FAILED`, or `SKIPPED` with the reason), then the ledger
//! of acknowledged and delivered lines, and finally the totals. The exit code is 1 if a case has
//! failed.

mod broker;
mod case;
mod disk;
mod driver;
mod forward;
mod lab;
mod lines;
mod load;
mod minio;
mod options;
mod pods;
mod shell;
mod story;
mod wait;
mod world;

use std::process::ExitCode;

use clap::Parser as _;

use crate::options::{Options, Suite};
use crate::world::World;

fn main() -> ExitCode {
    let options = Options::parse();
    match run(options) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: Options) -> anyhow::Result<ExitCode> {
    let keep = options.keep;
    let has_nodes = options.suite.has_nodes();
    let cases = match options.suite {
        Suite::Short => story::SHORT,
        Suite::Main => story::MAIN,
        Suite::Replicas => story::REPLICAS,
        Suite::Lifecycle => story::LIFECYCLE,
        Suite::Losses => story::LOSSES,
        Suite::Storage => story::STORAGE,
        Suite::Restore => story::RESTORE,
        Suite::Backup => story::BACKUP,
        Suite::Link => story::LINK,
        Suite::Helm => story::HELM,
        Suite::Deletion => story::DELETION,
        Suite::Crash => story::CRASH,
        Suite::Scale => story::SCALE,
        Suite::Keda => story::KEDA,
        Suite::Measure => story::MEASURE,
    };
    let mut world = World::start(options)?;
    let totals = case::run_all(cases, &mut world);
    if has_nodes {
        println!("{}", world.ledger.summary());
    }
    println!("{totals}");
    world.finish(keep)?;
    Ok(totals.exit_code())
}
