//! `cargo xtask package`: makes the files of a release, with checksums and licence texts.

mod binaries;
mod sources;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

pub(crate) use self::binaries::accept;
use crate::house::{House, output, succeed};
use crate::machine::Machine;
use crate::needs::Need;
use crate::report::Report;
use crate::tally::Tally;
use crate::{licences, version};

/// The programs that make the packages.
const NEEDS: [Need; 4] = [Need::Helm, Need::Python, Need::Node, Need::Java];
/// The file with the licence texts of everything in the binaries.
const LICENCES: &str = "LICENSES.txt";
/// Settings that keep npm and pip from asking for anything but packages.
const NO_LOOKUPS: [(&str, &str); 4] = [
    ("PIP_DISABLE_PIP_VERSION_CHECK", "1"),
    ("npm_config_audit", "false"),
    ("npm_config_fund", "false"),
    ("npm_config_update_notifier", "false"),
];

/// Options of `cargo xtask package`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Directory for the packages; it must be empty or not exist [default: target/packages]
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// Take millrace and kubectl-millrace from this directory instead of compiling them. They must
    /// be static, of this version and for this machine; their copies are stripped
    #[arg(long, value_name = "DIRECTORY")]
    binaries: Option<PathBuf>,
    /// Then install each package outside the clone, and send messages with them
    #[arg(long)]
    check: bool,
}

/// A release that is being packed.
struct Packing<'a> {
    house: &'a House,
    version: String,
    /// Absolute path of the directory with the finished packages.
    out: PathBuf,
    scratch: Scratch,
}

/// A temporary directory outside the clone. Dropping it deletes the directory.
pub(crate) struct Scratch(PathBuf);

/// Makes the packages, and checks them if the options say so.
///
/// # Errors
/// When a package cannot be made, or fails its check.
pub(crate) fn run(house: &House, options: &Options) -> Result<()> {
    let out = match &options.out {
        Some(directory) => std::path::absolute(directory)?,
        None => house.root().join("target/packages"),
    };
    make(house, options.binaries.as_deref(), &out)?;
    if options.check {
        Machine::of(house).require(Need::Go)?;
        let tally = install(house, &out)?;
        ensure!(tally.failed == 0, "the check of the packages: {tally}");
    }
    Ok(())
}

/// The long area `packages`. It packs the binaries of the dev profile, which other tests share.
pub(crate) fn test(house: &House, report: &Report) {
    report.run("workflows", &[Need::Shellcheck, Need::Actionlint], || {
        let linted = succeed(&mut house.command("actionlint"));
        Ok(Tally::check("actionlint", linted))
    });
    report.run("packages", &[&NEEDS[..], &[Need::Go]].concat(), || {
        house.build(&binaries::NAMES)?;
        let out = Scratch::new("packages")?;
        make(house, house.binary("millrace").parent(), out.path())?;
        install(house, out.path())
    });
}

fn make(house: &House, prebuilt: Option<&Path>, out: &Path) -> Result<()> {
    let drifted = version::drift(house.root())?;
    ensure!(
        drifted.is_empty(),
        "the version differs from that of Cargo.toml in {}: run `cargo xtask generate`",
        drifted.join(", ")
    );
    fs::create_dir_all(out).with_context(|| format!("cannot make {}", out.display()))?;
    ensure!(
        names(out)?.is_empty(),
        "{} is not empty: remove it, or name another directory with --out",
        out.display()
    );
    for need in NEEDS {
        Machine::of(house).require(need)?;
    }
    let packing = Packing {
        house,
        version: version::read(house.root())?,
        out: out.to_owned(),
        scratch: Scratch::new("packing")?,
    };
    let built = match prebuilt {
        Some(directory) => std::path::absolute(directory)?,
        None => binaries::build(house)?,
    };
    for name in binaries::NAMES {
        accept(&built, name, &packing.version)?;
    }
    copy(&house.root().join("LICENSE"), &out.join("LICENSE"))?;
    licences::write(house, house.triple(), &out.join(LICENCES))?;
    for name in binaries::NAMES {
        binaries::pack(&packing, &built, name)?;
    }
    sources::charts(&packing)?;
    sources::wheel(&packing)?;
    sources::npm_package(&packing)?;
    sources::jar(&packing)?;
    // The checksums come last: a directory without them is incomplete.
    let mut sha256sum = house.command("sha256sum");
    let sums = output(sha256sum.current_dir(out).args(names(out)?))?;
    fs::write(out.join("SHA256SUMS"), &sums).context("cannot write SHA256SUMS")?;
    print!("{} has:\n{sums}", out.display());
    Ok(())
}

fn install(house: &House, packages: &Path) -> Result<Tally> {
    let mut script = house.command(house.root().join("tests/packages/install"));
    script.envs(NO_LOOKUPS).arg(packages);
    Tally::count(script.arg(version::read(house.root())?).arg(house.triple()))
}

/// Names of the entries of a directory, in order.
fn names(directory: &Path) -> Result<Vec<std::ffi::OsString>> {
    let entries = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name()));
    let mut names = entries.collect::<Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// Copies a file, and makes the directories above the copy.
fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to.parent().context("a file is in a directory")?)?;
    let copied = fs::copy(from, to).map(drop);
    copied.with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
}

impl Scratch {
    /// # Errors
    /// When the directory cannot be made, or exists.
    pub(crate) fn new(name: &str) -> Result<Self> {
        let now = std::time::UNIX_EPOCH.elapsed()?.as_nanos();
        let name = format!("millrace-{name}-{}-{now}", std::process::id());
        let path = std::path::absolute(std::env::temp_dir().join(name))?;
        fs::create_dir(&path).with_context(|| format!("cannot make {}", path.display()))?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}
