//! Copies the version of the workspace's `Cargo.toml` to the other files that name it. Cargo itself
//! renews `Cargo.lock`.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

/// Files that name the version, and the texts that it follows there.
struct Mentions {
    files: &'static [&'static str],
    markers: &'static [&'static str],
    /// True if each file has to have each marker, so that a new layout cannot hide a version.
    is_required: bool,
}

const MAVEN: &str = "<artifactId>millrace-client</artifactId>\n  <version>";
const NPM: &str = "\"name\": \"millrace-client\",\n  \"version\": \"";

const MENTIONS: [Mentions; 9] = [
    Mentions::required(&["Dockerfile"], &["image.version=\"", "millrace:"]),
    Mentions::required(
        &[
            "charts/millrace/Chart.yaml",
            "charts/millrace/charts/crds/Chart.yaml",
            "charts/millrace-cluster/Chart.yaml",
        ],
        &["\nversion: ", "\nappVersion: "],
    ),
    Mentions::required(
        &["charts/millrace/Chart.yaml"],
        &["- name: crds\n  version: ", "image: millrace:"],
    ),
    Mentions::required(
        &["proto/clients/python/pyproject.toml"],
        &["\nversion = \""],
    ),
    Mentions::required(&["proto/clients/java/pom.xml"], &[MAVEN]),
    Mentions::required(&["proto/clients/node/package.json"], &[NPM]),
    Mentions::required(
        &["proto/clients/node/package-lock.json"],
        &[NPM, "\"name\": \"millrace-client\",\n      \"version\": \""],
    ),
    Mentions {
        files: &[
            "tests/kube/golden/cluster.yaml",
            "tests/kube/golden/operator.yaml",
            "tests/kube/golden/operator-namespaced.yaml",
        ],
        markers: &[
            "app.kubernetes.io/version: ",
            "app.kubernetes.io/version: \"",
            "helm.sh/chart: millrace-",
            "helm.sh/chart: millrace-cluster-",
            "millrace:",
        ],
        is_required: false,
    },
    Mentions {
        files: &[
            "README.md",
            "charts/millrace/README.md",
            "docs/examples/docker/compose.yaml",
            "docs/examples/kubernetes/worker.yaml",
            "docs/start/docker.md",
            "docs/start/install.md",
            "docs/start/kubernetes.md",
            "proto/clients/go/README.md",
            "proto/clients/java/README.md",
            "proto/clients/node/README.md",
            "proto/clients/python/README.md",
            "tests/kube/testbed/README.md",
        ],
        markers: &[
            "millrace:",
            "millrace-",
            "millrace-cluster-",
            "millrace-client-",
            "millrace-client:",
            "millrace_client-",
            MAVEN,
        ],
        is_required: false,
    },
];

impl Mentions {
    const fn required(files: &'static [&'static str], markers: &'static [&'static str]) -> Self {
        Self {
            files,
            markers,
            is_required: true,
        }
    }

    fn renew(&self, mut text: String, version: &str) -> Result<String> {
        for marker in self.markers {
            match replace_after(&text, marker, version) {
                Some(renewed) => text = renewed,
                None => ensure!(!self.is_required, "no version follows {marker:?}"),
            }
        }
        Ok(text)
    }
}

/// The version of the clone at `root`.
///
/// # Errors
/// When it is not three numbers: the registries of the clients spell other versions differently.
pub(crate) fn read(root: &Path) -> Result<String> {
    let manifest = fs::read_to_string(root.join("Cargo.toml")).context("cannot read Cargo.toml")?;
    let table = manifest.split_once("[workspace.package]\n");
    let lines = table.into_iter().flat_map(|(_, table)| table.lines());
    let version = lines
        .take_while(|line| !line.starts_with('['))
        .find_map(|line| line.strip_prefix("version = \"")?.split('"').next())
        .context("Cargo.toml has no version in [workspace.package]")?;
    ensure!(
        after_version(version) == Some(""),
        "the version {version:?} in Cargo.toml is not MAJOR.MINOR.PATCH"
    );
    Ok(version.to_owned())
}

/// Writes the version to the files that have another one.
///
/// # Errors
/// When a file cannot be read or written, or lacks a version that it has to have.
pub(crate) fn write(root: &Path) -> Result<()> {
    for (file, text) in renewed(root)? {
        fs::write(root.join(file), text).with_context(|| format!("cannot write {file}"))?;
        println!("wrote {file}");
    }
    Ok(())
}

/// Paths of the files that have another version.
///
/// # Errors
/// When a file cannot be read, or lacks a version that it has to have.
pub(crate) fn drift(root: &Path) -> Result<Vec<String>> {
    let files = renewed(root)?.into_iter();
    Ok(files.map(|(file, _)| file.to_owned()).collect())
}

fn files() -> Vec<&'static str> {
    let mut files: Vec<_> = MENTIONS.iter().flat_map(|it| it.files).copied().collect();
    files.sort_unstable();
    files.dedup();
    files
}

/// The files that have another version, each with its new text.
fn renewed(root: &Path) -> Result<Vec<(&'static str, String)>> {
    let version = read(root)?;
    let mut changed = Vec::new();
    for file in files() {
        let old = fs::read_to_string(root.join(file));
        let old = old.with_context(|| format!("cannot read {file}"))?;
        let mut text = old.clone();
        for mentions in MENTIONS.iter().filter(|it| it.files.contains(&file)) {
            text = mentions.renew(text, &version).context(file)?;
        }
        if text != old {
            changed.push((file, text));
        }
    }
    Ok(changed)
}

/// Replaces each version that follows `marker`; `None` if there is none.
fn replace_after(text: &str, marker: &str, version: &str) -> Option<String> {
    let mut parts = text.split(marker);
    let mut renewed = parts.next()?.to_owned();
    let mut is_found = false;
    for part in parts {
        renewed.push_str(marker);
        match after_version(part) {
            Some(rest) => {
                renewed.extend([version, rest]);
                is_found = true;
            }
            None => renewed.push_str(part),
        }
    }
    is_found.then_some(renewed)
}

/// The rest of a text that begins with `MAJOR.MINOR.PATCH`.
fn after_version(text: &str) -> Option<&str> {
    ["", ".", "."].iter().try_fold(text, |rest, separator| {
        let number = rest.strip_prefix(separator)?;
        let rest = number.trim_start_matches(|it: char| it.is_ascii_digit());
        (rest.len() < number.len()).then_some(rest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::Scratch;

    /// Copies the files that name the version, and gives `Cargo.toml` another one.
    fn clone_with(version: &str) -> (Scratch, String) {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let copy = Scratch::new(&format!("version-{version}")).unwrap();
        for file in files() {
            let to = copy.path().join(file);
            fs::create_dir_all(to.parent().unwrap()).unwrap();
            fs::copy(root.join(file), to).unwrap();
        }
        let manifest = format!("[workspace.package]\nversion = \"{version}\"\n");
        fs::write(copy.path().join("Cargo.toml"), manifest).unwrap();
        (copy, read(&root).unwrap())
    }

    #[test]
    fn a_new_version_is_a_difference_until_it_is_written() {
        let (copy, old) = clone_with("71.20.3");
        let drifted = drift(copy.path()).unwrap();
        assert!(drifted.contains(&"Dockerfile".to_owned()), "{drifted:?}");

        write(copy.path()).unwrap();

        assert_eq!(drift(copy.path()).unwrap(), [""; 0]);
        // Prose and the versions of dependencies may have the old number for other reasons.
        let is_exact = |file: &&str| file.ends_with(".yaml") || *file == "Dockerfile";
        for file in files().into_iter().filter(is_exact) {
            let text = fs::read_to_string(copy.path().join(file)).unwrap();
            assert!(text.contains("71.20.3") && !text.contains(&old), "{file}");
        }
    }

    #[test]
    fn a_manifest_whose_version_is_not_found_is_an_error() {
        let (copy, _) = clone_with("71.20.4");
        fs::write(copy.path().join("proto/clients/java/pom.xml"), "<project/>").unwrap();
        let error = format!("{:#}", drift(copy.path()).unwrap_err());
        assert!(error.contains("pom.xml: no version follows"), "{error}");
    }

    #[test]
    fn a_version_with_a_suffix_is_refused() {
        let (copy, _) = clone_with("1.0.0-rc.1");
        let error = read(copy.path()).unwrap_err().to_string();
        assert!(error.contains("not MAJOR.MINOR.PATCH"), "{error}");
    }

    #[test]
    fn only_versions_after_the_marker_change() {
        let text = "since 0.1.0: a-0.1.0.tgz a-b a-1.2 a-10.0.11-x";
        let renewed = replace_after(text, "a-", "2.0.0").unwrap();
        assert_eq!(renewed, "since 0.1.0: a-2.0.0.tgz a-b a-1.2 a-2.0.0-x");
    }
}
