//! Builds the demonstration (`tests/demo`) and the broker, and runs or tests it.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::report::Report;
use crate::tally::Tally;

/// The fronts besides gRPC that the demonstration uses.
const FRONTS: &[&str] = &["ui"];
/// The same with `--protocols`.
const PROTOCOL_FRONTS: &[&str] = &["amqp", "kafka", "sqs", "ui"];

/// Options of `cargo xtask demo`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Keep the brokers running at the end, with some traffic, until Ctrl-C
    #[arg(long)]
    stay: bool,
    /// Send one order through clients of Kafka, AMQP, SQS and gRPC, on three brokers; needs Python
    #[arg(long)]
    protocols: bool,
}

/// Replaces this process by the demonstration, which then handles Ctrl-C alone.
///
/// # Errors
/// When something is missing, does not build, or cannot be started.
pub(crate) fn run(house: &House, options: &Options) -> Result<()> {
    let fronts = if options.protocols {
        Machine::of(house).require(Need::Python)?;
        PROTOCOL_FRONTS
    } else {
        FRONTS
    };
    let mut demo = command(house, fronts)?;
    demo.args(options.stay.then_some("--stay"));
    demo.args(options.protocols.then_some("--protocols"));
    Err(demo.exec()).context("cannot start the demonstration")
}

/// The area `demo` of the long tests: a broker without fronts, and both demonstrations, each also
/// with `--stay`.
pub(crate) fn test(house: &House, report: &Report) {
    report.run("without fronts", &[], || {
        without_fronts(house).map(|()| Tally::of(true))
    });
    for (flag, fronts, needs) in [
        (None, FRONTS, &[][..]),
        (Some("--protocols"), PROTOCOL_FRONTS, &[Need::Python][..]),
    ] {
        let name = flag.map_or_else(|| "demo".to_owned(), |flag| format!("demo {flag}"));
        report.run(&name, needs, || {
            let mut tally = Tally::count(command(house, fronts)?.args(flag))?;
            let stayed = stay_and_interrupt(house, command(house, fronts)?.args(flag));
            tally += Tally::check(&format!("{name} --stay"), stayed);
            Ok(tally)
        });
    }
}

/// Builds only the demonstration and a broker with these fronts, and shows cargo's progress. Cargo
/// keeps the results beside those of the tests, and shares dependencies that have equal features.
fn build(house: &House, fronts: &[&str]) -> Result<()> {
    let mut cargo = house.cargo(["build", "--package=millrace", "--package=millrace-demo"]);
    cargo.arg("--no-default-features");
    cargo.args(fronts.iter().map(|it| format!("--features=millrace/{it}")));
    succeed(cargo.env("CARGO_INCREMENTAL", "0"))
}

fn command(house: &House, fronts: &[&str]) -> Result<Command> {
    eprintln!("building the broker and the demonstration (the first time takes minutes)");
    build(house, fronts)?;
    let mut demo = house.command(house.binary("millrace-demo"));
    demo.env("MILLRACE_BIN", house.binary("millrace"));
    Ok(demo)
}

/// Builds the broker with no front but gRPC, as `cargo profiling` does, though not optimised. It
/// has to refuse the listener of another front.
fn without_fronts(house: &House) -> Result<()> {
    build(house, &[])?;
    let data = house.cache().join("without-fronts");
    // A broker that has the front would not end by itself.
    let mut serve = house.command("timeout");
    serve.arg("60").arg(house.binary("millrace"));
    serve.args(["serve", "--kafka-listen=127.0.0.1:0", "--data-dir"]);
    let ended = serve.arg(data).output().context("cannot start timeout")?;
    let (status, text) = (ended.status, String::from_utf8_lossy(&ended.stderr));
    let is_refused = status.code() == Some(2) && text.contains("--features kafka");
    ensure!(is_refused, "the broker ended with {status}: {text}");
    Ok(())
}

/// Checks that the page stays until Ctrl-C, and that neither it nor any data is left afterwards.
fn stay_and_interrupt(house: &House, demo: &mut Command) -> Result<()> {
    let data = house.cache().join(format!("demo-{}", std::process::id()));
    fs::create_dir_all(&data)?;
    demo.arg("--stay").env("TMPDIR", &data);
    let mut demo = demo.stdout(Stdio::piped()).spawn()?;
    let stdout = demo.stdout.take().context("stdout is piped")?;
    let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
    let mut page = String::new();
    for line in lines.by_ref().take_while(|it| !it.starts_with("Ctrl-C")) {
        if let Some(address) = line.strip_prefix("The web page is at http://") {
            address.trim_end_matches('/').clone_into(&mut page);
        }
    }
    let had_page = TcpStream::connect(&page).is_ok();
    let had_data = fs::read_dir(&data).is_ok_and(|mut files| files.next().is_some());
    let interrupt = format!("kill -INT {}", demo.id());
    succeed(house.command("sh").args(["-c", &interrupt]))?;
    let status = demo.wait()?;
    let left = fs::read_dir(&data)?.count();
    fs::remove_dir_all(&data)?;
    ensure!(status.success(), "the demonstration ended with {status}");
    ensure!(had_page, "no page was served at {page:?}");
    ensure!(had_data, "the brokers had no data in {}", data.display());
    ensure!(left == 0, "{left} data directories were left");
    ensure!(TcpStream::connect(&page).is_err(), "a broker was left");
    Ok(())
}
