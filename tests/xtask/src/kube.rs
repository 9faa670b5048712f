//! Runs the Kubernetes tests (`tests/kube`): builds the binaries and the image, and starts the
//! suite with the given cluster, or with the project's own test cluster.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};

use crate::house::{House, succeed, test_program};
use crate::machine::Machine;
use crate::needs::Need;
use crate::released;
use crate::tally::Tally;

/// The image under test, as containerd names it. The chart calls it `millrace`, and its tag is the
/// chart's `appVersion`.
const IMAGE: &str = concat!("docker.io/library/millrace:", env!("CARGO_PKG_VERSION"));

/// The same image with another tag, which is installed by an upgrade.
const NEXT_IMAGE: &str = concat!(
    "docker.io/library/millrace:",
    env!("CARGO_PKG_VERSION"),
    "-next"
);

/// What the project's own test cluster needs. `tests/kube/testbed/build` installs the rest.
pub(crate) const NEEDS: [Need; 3] = [Need::Namespaces, Need::Apt, Need::Go];

/// Directory of the test cluster's scripts.
const TESTBED: &str = "tests/kube/testbed";

/// Suites that use no nodes, and therefore no image.
const NODELESS: [&str; 3] = ["deletion", "crash", "scale"];

/// Suites with a case that upgrades to [`NEXT_IMAGE`].
const UPGRADING: [&str; 2] = ["main", "lifecycle"];

/// Options of `cargo xtask kube`.
#[derive(Default, clap::Args)]
pub(crate) struct Options {
    /// Suite to run: short, main, replicas, lifecycle, losses, storage, restore, backup, helm,
    /// keda, link, measure, deletion, crash or scale
    #[arg(long, default_value = "short")]
    suite: String,
    /// Version of Kubernetes in the project's own test cluster
    #[arg(long, default_value = "default", conflicts_with = "kubeconfig")]
    kubernetes: Kubernetes,
    /// Kubeconfig of the cluster to use; by default, the project's own test cluster is started
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// How to load images and stop nodes: testbed, kind, minikube or plain
    #[arg(long)]
    driver: Option<Driver>,
    /// With `plain`: an image that the cluster can pull
    #[arg(long)]
    image: Option<String>,
    /// Keep all objects at the end, and the test cluster running
    #[arg(long)]
    keep: bool,
    /// Run only cases whose names contain this text
    #[arg(long)]
    only: Option<String>,
    /// With `scale`: seconds for which the test checks that nothing is written
    #[arg(long)]
    quiet_seconds: Option<u64>,
    /// With `lifecycle`: minimum number of seconds for which the API server is stopped
    #[arg(long)]
    away_seconds: Option<u64>,
    /// With `measure`: GiB of messages that move from broker to broker
    #[arg(long)]
    gib: Option<u64>,
}

impl Options {
    /// All cases of a suite, on the project's own test cluster.
    pub(crate) fn of_suite(name: &str) -> Self {
        Self {
            suite: name.to_owned(),
            ..Self::default()
        }
    }

    /// The same cases on another version of Kubernetes.
    pub(crate) fn on(self, kubernetes: Kubernetes) -> Self {
        Self { kubernetes, ..self }
    }

    fn driver(&self) -> Driver {
        match (self.driver, &self.kubeconfig) {
            (Some(driver), _) => driver,
            (None, Some(_)) => Driver::Plain,
            (None, None) => Driver::Testbed,
        }
    }
}

/// The versions of Kubernetes that `tests/kube/testbed/build` pins.
#[derive(Clone, Copy, Default, clap::ValueEnum)]
pub(crate) enum Kubernetes {
    #[default]
    Default,
    /// The oldest that the charts accept; needs micromamba
    Oldest,
    /// The newest that is tested; it is compiled once
    Newest,
}

impl Kubernetes {
    /// Creates a command that selects this version of the test cluster.
    fn command(self, house: &House, program: &Path) -> Command {
        let name = match self {
            Self::Default => "default",
            Self::Newest => "newest",
            Self::Oldest => "oldest",
        };
        let mut command = house.command(program);
        command.env("TESTBED_KUBERNETES", name);
        command
    }
}

/// The kinds of clusters that the suites support.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Driver {
    Testbed,
    Kind,
    Minikube,
    Plain,
}

impl Driver {
    fn name(self) -> &'static str {
        match self {
            Self::Testbed => "testbed",
            Self::Kind => "kind",
            Self::Minikube => "minikube",
            Self::Plain => "plain",
        }
    }
}

/// Builds what is missing and runs a suite.
///
/// # Errors
/// When something is missing or does not build. Failed cases are counted and are not an error.
pub(crate) fn run(house: &House, options: &Options) -> Result<Tally> {
    Tally::count(&mut suite_command(house, options)?)
}

/// Installs the programs of the test cluster that the suite uses. It does not call cargo.
///
/// # Errors
/// When something cannot be installed.
pub(crate) fn install(house: &House, options: &Options) -> Result<()> {
    let testbed = house.root().join(TESTBED);
    let build = || options.kubernetes.command(house, &testbed.join("build"));
    if options.driver() == Driver::Testbed {
        let machine = Machine::of(house);
        let met = NEEDS.iter().try_for_each(|need| machine.require(*need));
        met.context("the test cluster cannot start; --kubeconfig names another")?;
        let extra = match options.suite.as_str() {
            "scale" => Some("kwok"),
            "keda" => Some("keda"),
            "storage" | "restore" => Some("volumes"),
            _ => None,
        };
        succeed(build().args(extra))?;
    }
    if options.suite == "backup" {
        Machine::of(house).require(Need::Minio)?;
    }
    if options.suite == "helm" {
        // Only this suite also tests Helm 3.
        succeed(build().arg("helm3"))?;
    }
    Ok(())
}

/// Builds everything, and returns the command that runs the suite.
fn suite_command(house: &House, options: &Options) -> Result<Command> {
    install(house, options)?;
    let has_nodes = !NODELESS.contains(&options.suite.as_str());
    let mut binaries = vec!["millrace-operator", "millrace-kube-tests"];
    if has_nodes {
        binaries.extend(["millrace", "kubectl-millrace"]);
    }
    house.build(&binaries)?;
    let mut suite = options
        .kubernetes
        .command(house, &house.binary("millrace-kube-tests"));
    suite.args([
        "--suite",
        &options.suite,
        "--driver",
        options.driver().name(),
    ]);
    suite
        .arg("--chart")
        .arg(house.root().join("charts/millrace"));
    suite.arg("--testbed").arg(house.root().join(TESTBED));
    suite.arg("--cli").arg(house.binary("millrace"));
    suite.arg("--plugin").arg(house.binary("kubectl-millrace"));
    suite
        .arg("--operator")
        .arg(house.binary("millrace-operator"));
    let numbers = [
        ("--quiet-seconds", options.quiet_seconds),
        ("--away-seconds", options.away_seconds),
        ("--gib", options.gib),
    ];
    for (name, number) in numbers {
        if let Some(number) = number {
            suite.args([name, &number.to_string()]);
        }
    }
    if let Some(kubeconfig) = &options.kubeconfig {
        suite.arg("--kubeconfig").arg(kubeconfig);
    }
    // Only one case of `main` runs this test program, and it takes long to build.
    let only = options.only.as_deref();
    if options.suite == "main" && only.is_none_or(|only| only.contains("verdict")) {
        suite.arg("--verdict").arg(test_program(house, "verdict")?);
    }
    match &options.image {
        _ if !has_nodes => {}
        Some(image) => {
            suite.args(["--image", image]);
        }
        None => add_images(house, &options.suite, &mut suite)?,
    }
    if options.keep {
        suite.arg("--keep");
    }
    if let Some(only) = &options.only {
        suite.args(["--only", only]);
    }
    Ok(suite)
}

/// Adds options for the images that the suite has to load.
fn add_images(house: &House, name: &str, suite: &mut Command) -> Result<()> {
    let mut broker = house.binary("millrace");
    if name == "measure" {
        house.build_release("millrace", &[])?;
        broker = house.release_binary("millrace");
    }
    let image = Image::of(house, broker)?;
    suite.args(["--image", IMAGE, "--image-archive"]);
    suite.arg(image.archive(house, IMAGE, "millrace.tar")?);
    if UPGRADING.contains(&name) {
        suite.args(["--next-image", NEXT_IMAGE, "--next-image-archive"]);
        suite.arg(image.archive(house, NEXT_IMAGE, "millrace-next.tar")?);
    }
    if name == "helm" {
        let last = released::last(house)?;
        let tag = format!("docker.io/library/millrace:{}", last.version);
        let binaries = [
            ("millrace", last.broker),
            ("millrace-operator", last.operator),
        ];
        let image = Image { binaries, ..image };
        suite.arg("--released-chart").arg(last.chart);
        suite.arg("--released-image-archive");
        suite.arg(image.archive(house, &tag, "millrace-released.tar")?);
    }
    Ok(())
}

/// Packs the binaries of the directory `built`, and returns the path of the archive in `place`.
///
/// # Errors
/// When a binary is missing, or the archive cannot be written.
pub(crate) fn pack(house: &House, built: &Path, place: PathBuf) -> Result<PathBuf> {
    let image = Image {
        place,
        binaries: ["millrace", "millrace-operator"].map(|name| (name, built.join(name))),
        ..Image::of(house, built.join("millrace"))?
    };
    image.archive(house, IMAGE, "millrace.tar")
}

/// Both binaries, packed like the last stage of the Dockerfile, but without Docker.
struct Image {
    /// Directory of the archives. Clones and profiles do not share it.
    place: PathBuf,
    /// Each binary with its name in the image.
    binaries: [(&'static str, PathBuf); 2],
    mkimage: PathBuf,
    dockerfile: String,
}

impl Image {
    fn of(house: &House, broker: PathBuf) -> Result<Self> {
        let operator = house.binary("millrace-operator");
        Ok(Self {
            place: broker.with_file_name("millrace-images"),
            binaries: [("millrace", broker), ("millrace-operator", operator)],
            mkimage: house.root().join(TESTBED).join("mkimage"),
            dockerfile: fs::read_to_string(house.root().join("Dockerfile"))?,
        })
    }

    /// Path of the archive with this tag. It is packed unless its inputs are unchanged.
    fn archive(&self, house: &House, tag: &str, file_name: &str) -> Result<PathBuf> {
        let place = &self.place;
        fs::create_dir_all(place).with_context(|| format!("cannot make {}", place.display()))?;
        let lock = File::create(place.join("lock"))?;
        lock.lock().context("cannot lock the images")?;
        let archive = place.join(file_name);
        let record = archive.with_extension("inputs");
        let inputs = self.inputs(tag)?;
        if archive.exists() && fs::read_to_string(&record).is_ok_and(|known| known == inputs) {
            return Ok(archive);
        }
        // The record goes first and returns last, so an interrupted run leaves none.
        if record.exists() {
            fs::remove_file(&record)?;
        }
        self.pack(house, tag, &archive)
            .with_context(|| format!("cannot pack {}", archive.display()))?;
        fs::write(&record, inputs)?;
        Ok(archive)
    }

    /// Describes everything that an archive is made from. Files count as changed when their size
    /// or time of modification differs.
    fn inputs(&self, tag: &str) -> Result<String> {
        let mut lines = vec![tag.to_owned(), settings(&self.dockerfile).join(" ")];
        let binaries = self.binaries.iter().map(|(_, binary)| binary);
        for file in binaries.chain([&self.mkimage]) {
            let shown = file.display();
            let metadata = fs::metadata(file).with_context(|| format!("{shown} is missing"))?;
            let (bytes, modified) = (metadata.len(), metadata.modified()?);
            lines.push(format!("{shown} {bytes} {modified:?}"));
        }
        Ok(lines.join("\n"))
    }

    /// Replaces the archive in one step, because another run may be reading it.
    fn pack(&self, house: &House, tag: &str, archive: &Path) -> Result<()> {
        let parts = self.place.join("parts");
        if parts.exists() {
            fs::remove_dir_all(&parts)?;
        }
        // Programs that outlive an interrupted run write to another path.
        let own = parts.join(std::process::id().to_string());
        fs::create_dir_all(&own)?;
        let packed = own.join("image.tar");
        let mut command = house.command(&self.mkimage);
        command.args(settings(&self.dockerfile)).arg(&packed);
        command.args([tag, "/millrace"]);
        for (name, binary) in &self.binaries {
            let stripped = strip(binary, &own.join(name))?;
            command.arg(format!("{}=/{name}", stripped.display()));
        }
        succeed(&mut command)?;
        File::open(&packed)?.sync_all()?;
        fs::rename(&packed, archive)?;
        Ok(fs::remove_dir_all(&parts)?)
    }
}

/// User and environment variables of a Dockerfile's last stage, as options of `mkimage`.
fn settings(dockerfile: &str) -> Vec<&str> {
    let (_, stage) = dockerfile.rsplit_once("\nFROM ").unwrap_or_default();
    let options = [("ENV ", "--env"), ("USER ", "--user")];
    let lines = stage.lines().flat_map(|line| {
        let find = |(keyword, option)| Some([option, line.strip_prefix(keyword)?]);
        options.into_iter().find_map(find)
    });
    lines.flatten().collect()
}

/// Removes debug information if the program `strip` is installed, because the image is then ten
/// times smaller.
fn strip(from: &Path, to: &Path) -> Result<PathBuf> {
    let mut strip = Command::new("strip");
    strip
        .args(["--strip-debug", "-o"])
        .arg(to)
        .arg(from)
        .stderr(Stdio::null());
    if strip.status().is_ok_and(|status| status.success()) {
        return Ok(to.to_path_buf());
    }
    fs::metadata(from).with_context(|| format!("{} is not built", from.display()))?;
    Ok(from.to_path_buf())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_of_the_tests_has_user_and_variables_of_the_shipped_one() {
        let dockerfile = include_str!("../../../Dockerfile");
        assert_eq!(
            settings(dockerfile),
            [
                "--env",
                "MALLOC_MMAP_THRESHOLD_=131072",
                "--user",
                "65532:65532"
            ]
        );
    }
}
