//! Builds the demonstrations (`tests/demo`) and what they show, and runs or tests them.

use std::env;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::house::{House, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::report::Report;
use crate::tally::Tally;
use crate::{kube, package, progress};

/// The fronts besides gRPC that the demonstration uses.
const FRONTS: &[&str] = &["ui"];
/// The same with `--protocols`.
const PROTOCOL_FRONTS: &[&str] = &["amqp", "kafka", "sqs", "ui"];
/// Every build selects all these packages, whichever programs it makes. Their dependencies then
/// have the same features, so that one demonstration compiles nothing again after another.
const PACKAGES: [&str; 4] = [
    "millrace",
    "millrace-demo",
    "millrace-kubectl",
    "millrace-operator",
];
const LOCAL_PROGRAMS: [&str; 3] = ["millrace", "millrace-demo", "millrace-demo-worker"];
const KUBERNETES_PROGRAMS: [&str; 3] = ["millrace", "millrace-operator", PLUGIN];
const PLUGIN: &str = "kubectl-millrace";
/// Directory of the scripts for Kubernetes.
const SCRIPTS: &str = "tests/demo/kubernetes";

/// Options of `cargo xtask demo`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Keep the brokers running at the end, with some traffic, until Ctrl-C; with --kubernetes,
    /// keep the cluster and print what to type next
    #[arg(long)]
    stay: bool,
    /// Send one order through clients of Kafka, AMQP, SQS and gRPC, on three brokers; needs Python
    #[arg(long)]
    protocols: bool,
    /// Make a Kubernetes cluster, install the chart, run three brokers and a worker, and delete a
    /// broker's pod; needs kind or minikube with kubectl and Helm, or else root on Debian
    #[arg(long, conflicts_with = "protocols")]
    kubernetes: bool,
    /// What makes the cluster [default: kind or minikube if installed, else testbed]
    #[arg(long, requires = "kubernetes", value_parser = ["kind", "minikube", "testbed"])]
    driver: Option<String>,
    /// Compile nothing, as with `cargo xtask image --binaries`
    #[arg(long, requires = "kubernetes", value_name = "DIRECTORY")]
    binaries: Option<PathBuf>,
}

/// Options of `cargo xtask image`.
#[derive(Default, clap::Args)]
pub(crate) struct ImageOptions {
    /// Take millrace, millrace-operator and kubectl-millrace from this directory instead of
    /// compiling them. They must be static and of this version
    #[arg(long, value_name = "DIRECTORY")]
    binaries: Option<PathBuf>,
}

/// Replaces this process by the demonstration, which then handles Ctrl-C alone.
///
/// # Errors
/// When something is missing, does not build, or cannot be started.
pub(crate) fn run(house: &House, options: &Options) -> Result<()> {
    if options.kubernetes {
        return Err(on_kubernetes(house, options)?.exec()).context("cannot start bash");
    }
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

/// The script first checks the machine, and only then calls this program to make the image.
fn on_kubernetes(house: &House, options: &Options) -> Result<Command> {
    let mut script = house.command(house.root().join(SCRIPTS).join("demo"));
    script.arg(options.driver.as_deref().unwrap_or("any"));
    script.arg(if options.stay { "stay" } else { "delete" });
    script.arg(env::current_exe()?).arg("image");
    if let Some(directory) = &options.binaries {
        let directory = std::path::absolute(directory)?;
        script.arg("--binaries").arg(directory);
    }
    Ok(script)
}

/// Puts an image archive and the plugin for kubectl into `target/image`.
///
/// # Errors
/// When a program does not build or could not run in the image, or the image cannot be packed.
pub(crate) fn image(house: &House, options: &ImageOptions) -> Result<()> {
    let built = if let Some(directory) = &options.binaries {
        std::path::absolute(directory)?
    } else {
        eprintln!(
            "building the broker, the operator and the plugin (the first time takes minutes)"
        );
        progress::during("the build", || build(house, FRONTS, &KUBERNETES_PROGRAMS))?;
        house.binary("")
    };
    for name in KUBERNETES_PROGRAMS {
        package::accept(&built, name, env!("CARGO_PKG_VERSION"))?;
    }
    eprintln!("packing the image");
    let pack = || kube::pack(house, &built, house.root().join("target/image"));
    let archive = progress::during("packing", pack)?;
    let plugin = archive.with_file_name(PLUGIN);
    // A program that is running cannot be overwritten.
    if plugin.exists() {
        fs::remove_file(&plugin)?;
    }
    fs::copy(built.join(PLUGIN), &plugin)
        .with_context(|| format!("cannot make {}", plugin.display()))?;
    println!("{}\n{}", archive.display(), plugin.display());
    Ok(())
}

/// The area `kube-demo` of the long tests: `--kubernetes` with each driver, and the tutorial.
pub(crate) fn test_on_kubernetes(house: &House, report: &Report) {
    report.run("demo --kubernetes", &kube::NEEDS, || {
        image(house, &ImageOptions::default())?;
        let mut script = house.command(house.root().join(SCRIPTS).join("test"));
        Tally::count(script.arg(env::current_exe()?))
    });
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

/// Builds only these programs, the broker with these fronts, and shows cargo's progress. Cargo
/// keeps the results beside those of the tests, and shares dependencies that have equal features.
fn build(house: &House, fronts: &[&str], programs: &[&str]) -> Result<()> {
    let mut cargo = house.cargo(["build", "--no-default-features"]);
    cargo.args(PACKAGES.map(|it| format!("--package={it}")));
    cargo.args(programs.iter().map(|it| format!("--bin={it}")));
    cargo.args(fronts.iter().map(|it| format!("--features=millrace/{it}")));
    succeed(cargo.env("CARGO_INCREMENTAL", "0"))
}

fn command(house: &House, fronts: &[&str]) -> Result<Command> {
    eprintln!("building the broker and the demonstration (the first time takes minutes)");
    build(house, fronts, &LOCAL_PROGRAMS)?;
    let mut demo = house.command(house.binary("millrace-demo"));
    demo.env("MILLRACE_BIN", house.binary("millrace"));
    Ok(demo)
}

/// Builds the broker with no front but gRPC, as `cargo profiling` does, though not optimised. It
/// has to refuse the listener of another front.
fn without_fronts(house: &House) -> Result<()> {
    build(house, &[], &["millrace"])?;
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
