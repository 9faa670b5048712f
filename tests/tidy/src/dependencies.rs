//! Rules about the crates of other projects: their licences, where they come from, and that no
//! crate is compiled in several versions without need.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// Licences that a dependency may have. The MPL applies to unmodified files only, and no dependency
/// is modified, because all of them come from the registry.
const LICENCES: [&str; 9] = [
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "MIT",
    "MPL-2.0",
    "Unicode-3.0",
    "Zlib",
];

/// The only registry that crates may come from.
const REGISTRY: &str = "registry+https://github.com/rust-lang/crates.io-index";

/// Crates of which other crates need different versions.
const SEVERAL_VERSIONS: [&str; 28] = [
    "base64",
    "bit-vec",
    "bitflags",
    "block-buffer",
    "cpufeatures",
    "crypto-common",
    "digest",
    "getrandom",
    "granit-parser",
    "hashbrown",
    "heck",
    "jiff",
    "jiff-core",
    "lock_api",
    "ordered-float",
    "parking_lot",
    "parking_lot_core",
    "proc-macro2-diagnostics",
    "rand",
    "rand_core",
    "serde-saphyr",
    "sha2",
    "smallvec",
    "syn",
    "thiserror",
    "thiserror-impl",
    "unicode-width",
    "untrusted",
];

/// A crate as `cargo metadata` describes it.
#[derive(Clone, Debug, Deserialize)]
pub struct Crate {
    name: String,
    version: String,
    license: Option<String>,
    source: Option<String>,
}

/// The crates of other projects in the output of `cargo metadata --format-version 1`.
///
/// # Errors
/// When the text is something else.
pub fn dependencies(metadata: &str) -> Result<Vec<Crate>, serde_json::Error> {
    #[derive(Deserialize)]
    struct CrateMetadata {
        packages: Vec<Crate>,
    }
    let mut packages = serde_json::from_str::<CrateMetadata>(metadata)?.packages;
    packages.retain(|package| package.source.is_some());
    Ok(packages)
}

/// Crates whose licence is missing or not in the list.
#[must_use]
pub fn refused_licences(dependencies: &[Crate]) -> Vec<String> {
    let refused = dependencies.iter().filter_map(|it| {
        let licence = it.license.as_deref().unwrap_or("no licence");
        let text = format!("{} {}: {licence}", it.name, it.version);
        (!is_allowed(licence)).then_some(text)
    });
    refused.collect()
}

/// Crates that do not come from the registry.
#[must_use]
pub fn foreign_sources(dependencies: &[Crate]) -> Vec<String> {
    let foreign = dependencies.iter().filter_map(|it| {
        let source = it.source.as_deref().unwrap_or_default();
        (source != REGISTRY).then(|| format!("{} {}: from {source}", it.name, it.version))
    });
    foreign.collect()
}

/// Crates that are compiled in several versions and are not in the list.
#[must_use]
pub fn several_versions(dependencies: &[Crate]) -> Vec<String> {
    let mut versions: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for Crate { name, version, .. } in dependencies {
        versions.entry(name).or_default().insert(version);
    }
    versions.retain(|name, versions| versions.len() > 1 && !SEVERAL_VERSIONS.contains(name));
    let text = |(name, versions): (&str, BTreeSet<&str>)| {
        let versions: Vec<&str> = versions.into_iter().collect();
        format!("{name}: versions {}", versions.join(", "))
    };
    versions.into_iter().map(text).collect()
}

/// Evaluates an SPDX expression. Old crates separate alternatives by a slash.
fn is_allowed(expression: &str) -> bool {
    let spaced = expression
        .replace('/', " OR ")
        .replace('(', " ( ")
        .replace(')', " ) ");
    let words: Vec<&str> = spaced.split_whitespace().collect();
    let mut rest = words.as_slice();
    any(&mut rest) && rest.is_empty()
}

/// `A OR B`: one licence is enough.
fn any(rest: &mut &[&str]) -> bool {
    let mut allowed = all(rest);
    while let ["OR", after @ ..] = *rest {
        *rest = after;
        allowed |= all(rest);
    }
    allowed
}

/// `A AND B`: all licences apply.
fn all(rest: &mut &[&str]) -> bool {
    let mut allowed = one(rest);
    while let ["AND", after @ ..] = *rest {
        *rest = after;
        allowed &= one(rest);
    }
    allowed
}

/// A licence, a licence with an exception, or an expression in brackets.
fn one(rest: &mut &[&str]) -> bool {
    match *rest {
        ["(", inside @ ..] => {
            *rest = inside;
            let allowed = any(rest);
            let [")", after @ ..] = *rest else {
                return false;
            };
            *rest = after;
            allowed
        }
        [licence, "WITH", exception, after @ ..] => {
            *rest = after;
            let licence = format!("{licence} WITH {exception}");
            LICENCES.contains(&licence.as_str())
        }
        [licence, after @ ..] => {
            *rest = after;
            LICENCES.contains(licence)
        }
        [] => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_are_evaluated_with_their_alternatives() {
        for allowed in [
            "MIT",
            "Apache-2.0/MIT",
            "GPL-3.0 OR MIT",
            "ISC AND (Apache-2.0 OR OpenSSL)",
            "Apache-2.0 WITH LLVM-exception",
        ] {
            assert!(is_allowed(allowed), "{allowed}");
        }
        for refused in [
            "GPL-3.0",
            "MIT AND GPL-3.0",
            "(MIT OR GPL-3.0) AND OpenSSL",
            "GPL-2.0 WITH Classpath-exception-2.0",
            "(MIT",
            "MIT MIT",
            "",
        ] {
            assert!(!is_allowed(refused), "{refused}");
        }
    }

    #[test]
    fn crates_are_named_with_what_is_wrong() {
        let metadata = r#"{"packages": [
            {"name": "own", "version": "1.0.0", "license": null, "source": null},
            {"name": "a", "version": "1.0.0", "license": null, "source": "git+https://x"},
            {"name": "a", "version": "2.0.0", "license": "MIT", "source": "git+https://x"}]}"#;
        let found = dependencies(metadata).unwrap();
        assert_eq!(refused_licences(&found), ["a 1.0.0: no licence"]);
        assert_eq!(foreign_sources(&found).len(), 2);
        assert_eq!(several_versions(&found), ["a: versions 1.0.0, 2.0.0"]);
    }
}
