//! Checks the dependencies between the crates of the workspace against the architecture.

use serde::Deserialize;

/// Each crate of the workspace with the crates that it may depend on. Dependencies of tests are not
/// restricted.
const ALLOWED: [(&str, &[&str]); 26] = [
    ("millrace-types", &[]),
    ("millrace-engine", &["millrace-types"]),
    ("millrace-storage", &["millrace-types"]),
    ("millrace-replica", &["millrace-types"]),
    ("millrace-proto", &[]),
    ("millrace-crds", &["millrace-proto", "millrace-types"]),
    ("millrace-access", &["millrace-crds", "millrace-types"]),
    ("millrace-client", &["millrace-proto"]),
    (
        "millrace-peers",
        &["millrace-proto", "millrace-replica", "millrace-types"],
    ),
    (
        "millrace-node",
        &[
            "millrace-engine",
            "millrace-proto",
            "millrace-replica",
            "millrace-storage",
            "millrace-types",
        ],
    ),
    (
        "millrace-cluster",
        &[
            "millrace-access",
            "millrace-engine",
            "millrace-node",
            "millrace-peers",
            "millrace-proto",
            "millrace-types",
        ],
    ),
    ("millrace-grpc", &FRONT),
    ("millrace-sqs", &FRONT),
    (
        "millrace-server",
        &[
            "millrace-access",
            "millrace-cluster",
            "millrace-crds",
            "millrace-engine",
            "millrace-grpc",
            "millrace-node",
            "millrace-peers",
            "millrace-proto",
            "millrace-sqs",
            "millrace-storage",
            "millrace-types",
        ],
    ),
    (
        "millrace",
        &[
            "millrace-client",
            "millrace-crds",
            "millrace-proto",
            "millrace-server",
            "millrace-types",
        ],
    ),
    (
        "millrace-kubectl",
        &["millrace", "millrace-client", "millrace-crds"],
    ),
    (
        "millrace-operator",
        &["millrace-client", "millrace-crds", "millrace-proto"],
    ),
    (
        "millrace-bench",
        &[
            "millrace-access",
            "millrace-client",
            "millrace-crds",
            "millrace-proto",
            "millrace-test-kit",
        ],
    ),
    (
        "millrace-cluster-tests",
        &["millrace-client", "millrace-proto", "millrace-test-kit"],
    ),
    (
        "millrace-test-kit",
        &["millrace-access", "millrace-client", "millrace-proto"],
    ),
    (
        "millrace-fuzz",
        &[
            "millrace-crds",
            "millrace-engine",
            "millrace-node",
            "millrace-peers",
            "millrace-proto",
            "millrace-replica",
            "millrace-server",
            "millrace-storage",
            "millrace-types",
        ],
    ),
    (
        "millrace-kube-tests",
        &[
            "millrace-client",
            "millrace-cluster-tests",
            "millrace-crds",
            "millrace-proto",
            "millrace-test-kit",
        ],
    ),
    (
        "millrace-sim",
        &[
            "millrace-engine",
            "millrace-node",
            "millrace-proto",
            "millrace-replica",
            "millrace-storage",
            "millrace-types",
        ],
    ),
    ("millrace-demo", &["millrace-test-kit"]),
    ("millrace-tidy", &[]),
    ("millrace-xtask", &[]),
];

/// Crates that a front may depend on: the cluster as one broker, and messages.
const FRONT: [&str; 3] = ["millrace-cluster", "millrace-proto", "millrace-types"];

/// A crate as `cargo metadata` describes it.
#[derive(Clone, Debug, Deserialize)]
pub struct Package {
    name: String,
    dependencies: Vec<Dependency>,
}

#[derive(Clone, Debug, Deserialize)]
struct Dependency {
    name: String,
    kind: Option<String>,
    path: Option<String>,
}

/// The packages in the output of `cargo metadata --no-deps --format-version 1`.
///
/// # Errors
/// When the text is something else.
pub fn packages(metadata: &str) -> Result<Vec<Package>, serde_json::Error> {
    #[derive(Deserialize)]
    struct Metadata {
        packages: Vec<Package>,
    }
    serde_json::from_str::<Metadata>(metadata).map(|metadata| metadata.packages)
}

/// Dependencies between crates of the workspace that the architecture does not allow.
#[must_use]
pub fn forbidden_edges(packages: &[Package]) -> Vec<String> {
    let mut broken = Vec::new();
    for package in packages {
        let Some((_, allowed)) = ALLOWED.iter().find(|(name, _)| *name == package.name) else {
            broken.push(format!("{}: not in the table of crates", package.name));
            continue;
        };
        let own = |edge: &&Dependency| edge.path.is_some() && edge.kind.as_deref() != Some("dev");
        for edge in package.dependencies.iter().filter(own) {
            if !allowed.contains(&edge.name.as_str()) {
                broken.push(format!("{} must not depend on {}", package.name, edge.name));
            }
        }
    }
    broken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_arrows_of_the_architecture_are_allowed() {
        let metadata = r#"{"packages": [
            {"name": "millrace-engine", "dependencies": [
                {"name": "millrace-types", "kind": null, "path": "x"},
                {"name": "bytes", "kind": null, "path": null},
                {"name": "millrace-client", "kind": "dev", "path": "x"},
                {"name": "millrace-storage", "kind": null, "path": "x"}]},
            {"name": "millrace-surprise", "dependencies": []}]}"#;
        let found = forbidden_edges(&packages(metadata).unwrap());
        let expected = [
            "millrace-engine must not depend on millrace-storage",
            "millrace-surprise: not in the table of crates",
        ];
        assert_eq!(found, expected);
    }
}
